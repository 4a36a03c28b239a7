//! The guard of a task without guard keys. The simulator adds failovers (`tests/sim/agent/emptied.rs`).

use std::sync::Arc;

use super::data::{instances, on_services, service};
use super::*;

impl World {
    /// Creates a leader whose task has applied these instances of `web`.
    fn with_applied(spec: TaskSpec, ids: &[&str]) -> Self {
        let mut world = Self::new(vec![spec]);
        world.lead(1);
        world.data(&service("backup"), instances(&[]));
        world.data(&service("web"), instances(ids));
        world.succeed();
        world
    }

    fn respond_empty(&mut self, name: &str, info: ResponseInfo) {
        self.tasks.inputs().handle_data([(service(name), Arc::new(instances(&[])), info)], self.now);
        self.drain();
    }

    fn is_guarded(&self) -> bool {
        self.starts.is_empty() && self.reason("lb") == Some("guard")
    }
}

fn balancer() -> TaskSpec {
    on_services("lb", &["web", "backup"])
}

fn failing(ids: &[&str]) -> ResponseInfo {
    ResponseInfo { failing: instances(ids).instances().iter().map(hashed_name).collect(), ..ResponseInfo::default() }
}

fn after_gap() -> ResponseInfo {
    ResponseInfo { follows_gap: true, ..ResponseInfo::default() }
}

#[test]
fn failing_instances_stay_until_those_of_the_baseline_are_deregistered() {
    let mut world = World::with_applied(balancer(), &["w1", "w2"]);
    world.respond_empty("web", failing(&["w1", "w2", "never-applied"]));
    assert!(world.is_guarded());
    world.respond_empty("web", failing(&["w2", "never-applied"]));
    assert!(world.is_guarded());
    world.respond_empty("web", failing(&["never-applied"]));
    world.succeed();
    assert_eq!(world.reason("lb"), None);
}

#[test]
fn an_instance_stops_counting_as_failing_when_a_run_removes_it() {
    let mut world = World::with_applied(balancer(), &["w1", "w2"]);
    world.data(&service("web"), instances(&["w2"]));
    world.respond_empty("web", failing(&["w1"]));
    world.succeed();
    world.pass(0.0);
    assert!(world.succeed().inputs.data[&service("web")].is_empty());
}

#[test]
fn an_instance_that_fails_during_its_first_run_stays() {
    let mut world = World::with_applied(balancer(), &[]);
    world.data(&service("web"), instances(&["w1"]));
    world.respond_empty("web", failing(&["w1"]));
    world.succeed();
    assert!(world.is_guarded());
}

#[test]
fn a_backup_service_takes_over() {
    let mut world = World::with_applied(balancer(), &["w1"]);
    world.respond_empty("web", after_gap());
    assert!(world.is_guarded());
    world.data(&service("backup"), instances(&["b1"]));
    assert!(world.succeed().inputs.data[&service("web")].is_empty());
}

#[test]
fn an_edit_empties_nothing_even_if_its_query_has_responded() {
    for name in ["wbe", "backup"] {
        let mut world = World::with_applied(balancer(), &["w1"]);
        world.replace(vec![on_services("lb", &[name])]);
        world.respond_empty("wbe", ResponseInfo::default());
        world.tasks.requests().apply_plan("lb", None, world.now).unwrap();
        world.drain();
        assert!(world.is_guarded(), "{name}");
    }
}

#[test]
fn accepting_hidden_instances_counts_as_seeing_them_leave() {
    let mut world = World::with_applied(balancer(), &["w1"]);
    world.tasks.inputs().accept_hidden(&[service("web")]);
    world.respond_empty("web", after_gap());
    assert_eq!(world.take_starts(), ["lb services 0"]);
}

#[test]
fn a_guard_key_turns_the_default_off() {
    let no_minimum = Guards { min_instances: Some(0), max_change_percent: None };
    let any_share = Guards { min_instances: None, max_change_percent: Some(100) };
    for guards in [no_minimum, any_share] {
        let mut world = World::with_applied(TaskSpec { guards, ..balancer() }, &["w1"]);
        world.respond_empty("web", failing(&["w1"]));
        assert_eq!(world.take_starts(), ["lb services 0"], "{guards:?}");
    }
}

#[test]
fn the_default_guard_notifies_only_after_warn_behind() {
    let mut world = World::with_applied(balancer(), &["w1"]);
    let needs_attention = |world: &World| world.report("lb").out_of_sync.unwrap().needs_attention();
    world.respond_empty("web", failing(&["w1"]));
    world.pass(599.0);
    assert!(world.is_guarded() && world.notifications.is_empty() && !needs_attention(&world));
    world.pass(1.0);
    assert!(world.notifications == ["guard"] && needs_attention(&world));
}
