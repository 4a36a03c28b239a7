//! Callers that wait for tasks.

mod names;

use super::*;
use crate::access::ScopedRoles;
use crate::rollout::wait::{Goal, InstanceName, WaitError, WaitPoll, WaitStage, WaitStatus};

#[test]
fn concurrent_waits_share_reads_but_never_use_one_that_predates_them() {
    let mut world = chain(&["lb"]);
    let callers: Vec<_> = (0..100).map(|id| WaitPoll { id: id.to_string(), ..question(Goal::Applied, &[]) }).collect();
    let mut reads = Vec::new();
    for expected in [0, 1, 99] {
        let mut done = 0;
        for caller in &callers[usize::from(expected == 99)..] {
            world.pass(0.01);
            let at = world.now;
            done += usize::from(world.tasks.waits().poll(caller, at).unwrap().is_done());
            reads.extend(world.tasks.waits().poll_refresh().into_iter().map(|query| (query, at.mono)));
        }
        assert_eq!(done, expected);
        let (query, requested_at) = reads.last().unwrap();
        world.tasks.waits().record_fresh(query, *requested_at);
    }
    assert_eq!((reads.len(), world.starts.len()), (2, 0));
}

#[test]
fn a_wait_ignores_later_changes_but_waits_for_deferred_ones() {
    let mut world = chain(&["fw", "lb"]);
    let all = question(Goal::Applied, &[]);
    world.pass(1.0);
    world.register("a:1 b:1");
    assert_eq!(world.open(&all), ["fw Applying", "lb Applying"]);
    world.request("lb").unwrap();
    assert_eq!(world.end("lb", Outcome::Success), "lb a:1");
    world.register("a:1 b:1 c:1");
    world.end("fw", Outcome::Success);
    assert_eq!(world.open(&all), ["lb Applying"]);
    world.end("fw", failure());
    assert_eq!(world.end("lb", Outcome::Success), "lb a:1 b:1");
    assert_eq!(world.open(&all), [""; 0]);
}

#[test]
fn a_wait_for_an_added_instance_includes_the_downstream_commit_task() {
    let mut commit = without_retry(command("commit"));
    commit.run.rollout.after.insert("fw".into());
    let mut world = site([vec![commit], linked(&["fw"])].concat(), 0);
    world.register("a:1");
    world.apply_all();
    let added = question(Goal::Added(name("b")), &["fw"]);
    assert_eq!(world.open(&added), ["fw NotListed", "commit Following"]);
    world.register("a:1 b:1");
    assert_eq!(world.open(&added), ["fw Applying", "commit Following"]);
    world.end("fw", Outcome::Success);
    world.end("commit", failure());
    assert_eq!(world.open(&added), ["commit Applying"]);
    world.request("commit").unwrap();
    world.apply_all();
    assert_eq!(world.open(&added), [""; 0]);
    world.register("a:1 b:2");
    assert_eq!(world.open(&added)[0], "fw Applying", "the old port does not count");
}

#[test]
fn a_removal_wait_covers_failed_applies_and_ignores_unrelated_tasks() {
    for names in [&["fw"][..], &["fw", "lb"]] {
        let mut world = site([linked(names), vec![on_services("without-answer", &["db"])]].concat(), 0);
        world.register("a:1");
        world.apply_all();
        let removed = question(Goal::Removed(name("b")), &[]);
        world.register("a:1 b:1");
        world.end("fw", failure());
        assert_eq!(world.open(&removed)[0], "fw StillListed");
        world.register("a:1");
        assert_eq!(world.open(&removed), ["fw Applying"]);
        world.apply_all();
        assert_eq!(world.open(&removed), [""; 0]);
    }
}

#[test]
fn a_wait_reports_that_a_module_input_does_not_trigger_a_run() {
    let inputs = vec![ModuleInput::Services(Services::Names(vec![named("web")]))];
    let mut world = site(vec![TaskSpec { inputs, ..command("fed") }], 0);
    world.register("a:1");
    world.apply_all();
    world.register("a:1 b:1");
    let added = question(Goal::Added(name("b")), &["fed"]);
    assert_eq!(world.open(&added), ["fed Untriggered"]);
    world.request("fed").unwrap();
    world.apply_all();
    assert_eq!(world.open(&added), [""; 0]);
}

#[test]
fn an_instance_that_a_failed_apply_may_have_changed_is_not_listed_as_applied() {
    for names in [&["fw"][..], &["fw", "lb"]] {
        let mut world = site([linked(names), vec![on_services("without-answer", &["db"])]].concat(), 0);
        let listed = |world: &mut World| -> Vec<String> {
            let list = world.tasks.waits().instances("fw", 10);
            list.instances.iter().map(|(state, it)| format!("{} {state:?}", it.id)).collect()
        };
        world.register("a:1");
        assert_eq!(listed(&mut world), ["a Pending"]);
        world.apply_all();
        world.register("a:1 b:1");
        world.end("fw", failure());
        assert_eq!(listed(&mut world), ["b Pending", "a Applied"]);
        world.register("a:1");
        assert_eq!(listed(&mut world), ["b PendingRemoval", "a Applied"]);
        world.apply_all();
        assert_eq!(listed(&mut world), ["a Applied"]);
        assert!(!world.tasks.waits().instances("without-answer", 10).is_complete);
    }
}

#[test]
fn a_wait_needs_a_task() {
    let mut world = site(vec![command("backup")], 0);
    for (request, error) in [
        (question(Goal::Applied, &[]), WaitError::NoTask),
        (question(Goal::Applied, &["backup", "x*"]), WaitError::NoMatch("x*".to_owned())),
        (question(Goal::Removed(name("a")), &["backup"]), WaitError::NoInstances),
    ] {
        assert_eq!(world.tasks.waits().poll(&request, world.now), Err(error));
    }
}

pub(super) fn name(text: &str) -> InstanceName {
    InstanceName::parse(text).unwrap()
}

pub(super) fn question(goal: Goal, patterns: &[&str]) -> WaitPoll {
    let patterns = patterns.iter().map(ToString::to_string).collect();
    WaitPoll { id: "caller".to_owned(), goal, patterns, roles: ScopedRoles::unrestricted(), was_seen: false }
}

impl World {
    /// Polls a wait, with sources that respond immediately.
    fn wait_status(&mut self, request: &WaitPoll) -> Result<WaitStatus, WaitError> {
        self.pass(1.0);
        let at = self.now;
        let mut status = self.tasks.waits().poll(request, at)?;
        for query in self.tasks.waits().poll_refresh() {
            self.tasks.waits().record_fresh(&query, at.mono);
            status = self.tasks.waits().poll(request, at)?;
        }
        self.pass(1.0);
        Ok(status)
    }

    /// The tasks that are not done.
    pub(super) fn open(&mut self, request: &WaitPoll) -> Vec<String> {
        let status = self.wait_status(request).unwrap();
        let open = status.tasks.iter().filter(|(_, stage)| *stage != WaitStage::Done);
        open.map(|(task, stage)| format!("{task} {stage:?}")).collect()
    }
}
