//! Definitions that need a higher cluster version.

use super::*;

#[test]
fn a_change_stays_pending_until_the_cluster_version_supports_it() {
    let mut cluster = pinned(&[command("a", "1")]);
    let files = [ordered("a"), ordered("new")];
    cluster.reload(&files);
    cluster.take_over("a2", &files);
    cluster.followers_catch_up();
    assert_eq!(cluster.registry.tasks(), [command("a", "1"), ordered("new")]);
    assert_eq!(cluster.due_definition("a"), Some(&files[0]));

    cluster.leader.reader_version = 12;
    cluster.reconciler().handle_version_raised();
    assert_eq!(cluster.registry.tasks(), files);
}

#[test]
fn a_reverted_change_leaves_nothing_in_the_store() {
    let mut cluster = pinned(&[command("a", "1")]);
    let before = cluster.store().clone();
    cluster.reload(&[ordered("a")]);
    cluster.store();
    cluster.reload(&[command("a", "1")]);
    cluster.followers_catch_up();
    assert_eq!(*cluster.store(), before);
}

fn pinned(files: &[TaskSpec]) -> Cluster {
    let mut cluster = Cluster::new(files);
    cluster.leader.reader_version = 11;
    cluster
}

fn ordered(name: &str) -> TaskSpec {
    let mut spec = command(name, "1");
    spec.run.rollout.order_only = true;
    spec
}
