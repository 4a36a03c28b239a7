//! A `buffer_period` that is written with the values of the default.

use super::*;
use crate::definition::spec::Buffer;

fn default_buffer(argument: &str) -> TaskSpec {
    TaskSpec { buffer: Some(Buffer::DEFAULT), ..command("a", argument) }
}

fn written(argument: &str) -> TaskSpec {
    let mut spec = default_buffer(argument);
    spec.run.has_written_buffer = true;
    spec
}

impl Cluster {
    fn raise_version(&mut self) {
        self.leader.reader_version = 14;
        self.reconciler().handle_version_raised();
        self.followers_catch_up();
    }

    fn revision_count(&self) -> usize {
        self.registry.entry("a").revisions.len()
    }
}

#[test]
fn an_upgrade_adds_one_revision_that_a_rollback_passes_over() {
    let mut cluster = Cluster::new(&[written("1")]);
    cluster.reload(&[written("2")]);
    assert_eq!(cluster.registry.tasks(), [default_buffer("2")]);
    cluster.raise_version();
    cluster.take_over("a2", &[written("2")]);
    assert_eq!((cluster.registry.tasks(), cluster.revision_count()), (vec![written("2")], 3));

    cluster.submit("a", Source::Rollback(None)).unwrap();
    assert_eq!(cluster.registry.tasks(), [written("1")]);
    cluster.reload(&[written("1")]);
    cluster.followers_catch_up();
    assert_eq!((cluster.held_back("a"), cluster.revision_count()), (None, 4));
}

#[test]
fn an_upgrade_changes_no_other_revision_and_no_hash_of_the_files() {
    let mut cluster = Cluster::new(&[default_buffer("1")]);
    cluster.raise_version();
    assert_eq!(cluster.revision_count(), 1);
    let files = |spec| LocalConfig::new(vec![spec], LocalSettings::default()).files("a", &Task::default());
    assert_eq!(files(written("1")), files(default_buffer("1")));
    assert_eq!(hash(&written("1")), hash(&default_buffer("1")));
}

#[test]
fn an_upgrade_undoes_no_deployment_and_the_files_still_catch_up_with_it() {
    let mut cluster = Cluster::new(&[written("1")]);
    cluster.send(&written("2")).unwrap();
    cluster.raise_version();
    assert_eq!(cluster.registry.tasks(), [default_buffer("2")]);
    cluster.reload(&[written("2")]);
    cluster.followers_catch_up();
    assert_eq!((cluster.registry.tasks(), cluster.held_back("a")), (vec![written("2")], None));
}

#[test]
fn a_reload_or_a_deployment_may_change_only_whether_the_period_is_written() {
    for (before, after) in [(default_buffer("1"), written("1")), (written("1"), default_buffer("1"))] {
        let [mut reloaded, mut deployed] = [(); 2].map(|()| Cluster::new(std::slice::from_ref(&before)));
        reloaded.raise_version();
        reloaded.reload(std::slice::from_ref(&after));
        deployed.raise_version();
        deployed.send(&after).unwrap();
        deployed.followers_catch_up();
        assert_eq!(deployed.held_back("a"), Some(HeldBack::Deployed));
        assert_eq!([reloaded.registry.tasks(), deployed.registry.tasks()], [[after.clone()], [after]]);
    }
}
