//! Definitions that need a higher cluster version.

use super::*;

#[test]
fn a_change_stays_pending_until_the_cluster_version_supports_it() {
    let mut cluster = pinned(&[command("a", "1")]);
    let files = [pool("a"), pool("new")];
    cluster.reload(&files);
    cluster.take_over("a2", &files);
    assert_eq!(cluster.registry.tasks(), [command("a", "1"), pool("new")]);
    assert_eq!(Adoption::due_definition(&cluster.registry, "a", &cluster.leader.agents), Some(&files[0]));

    cluster.leader.reader_version = Some(8);
    cluster.reconciler().handle_version_raised();
    assert_eq!(cluster.registry.tasks(), files);
}

#[test]
fn a_reverted_change_leaves_nothing_in_the_store() {
    let mut cluster = pinned(&[command("a", "1")]);
    let before = cluster.store().clone();
    cluster.reload(&[pool("a")]);
    cluster.store();
    cluster.reload(&[command("a", "1")]);
    assert_eq!(*cluster.store(), before);
}

#[test]
fn a_new_leader_drops_a_replaced_revision_that_the_cluster_version_cannot_read() {
    for (version, expected) in [(7, &[1, 3][..]), (8, &[1, 2, 3])] {
        let mut cluster = Cluster::new(&[command("a", "1")]);
        cluster.reload(&[pool("a")]);
        cluster.reload(&[command("a", "1")]);
        cluster.leader.reader_version = Some(version);
        cluster.take_over("a2", &[command("a", "1")]);
        assert_eq!(cluster.registry.entry("a").revisions.iter().map(|it| it.number).collect::<Vec<_>>(), expected);
    }
}

fn pinned(files: &[TaskSpec]) -> Cluster {
    let mut cluster = Cluster::new(files);
    cluster.leader.reader_version = Some(7);
    cluster
}

fn pool(name: &str) -> TaskSpec {
    let blocks = vec![Condition::Members { use_as_module_input: false }; 2];
    TaskSpec { condition: Condition::from_blocks(blocks), ..command(name, "1") }
}
