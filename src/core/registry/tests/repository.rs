//! Which commit is older, and how long a rollback lasts for a pipeline.

use super::*;

#[test]
fn ancestry_orders_commits_before_their_time_does() {
    let commit = |id: &str, parent: &str, time| Commit { id: id.to_owned(), parents: vec![parent.to_owned()], time };
    let latest = commit("b", "a", 100);
    for (job, ancestor, is_older) in [
        (commit("b", "a", 999), None, false),
        (commit("c", "b", 1), None, false),
        (commit("d", "c", 1), Some("b"), false),
        (commit("d", "c", 1), Some("a"), true),
        (commit("a", "0", 999), None, true),
        (commit("0", "", 99), None, true),
        (commit("amended", "a", 100), None, false),
    ] {
        assert_eq!(job.is_older_than(&latest, ancestor), is_older, "{job:?}");
    }
}

#[test]
fn a_rollback_lasts_until_the_task_is_deployed_again() {
    let mut cluster = Cluster::new(&[]);
    for zone in ["good", "bad"] {
        cluster.send(&module(&[("zone", zone)])).unwrap();
        cluster.run("1");
    }
    cluster.roll_back("m");
    for version in 0..2 * REVISIONS_MAX {
        cluster.submit("m", Source::Upgrade).unwrap();
        cluster.run(&version.to_string());
    }
    assert_eq!(cluster.registry.entry("m").rolled_back_revision().map(|it| it.number), Some(2));
    cluster.send(&module(&[("zone", "better")])).unwrap();
    assert!(cluster.registry.entry("m").rolled_back_revision().is_none());
}
