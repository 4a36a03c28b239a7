//! Tasks with holds and warnings.

use super::*;
use crate::hold::{Hold, Reason};

impl World {
    fn hold(&mut self, task: &str, holds: &[Hold]) {
        self.tasks.obstacles().set_holds(task, holds, self.now);
        self.drain();
    }
}

fn unsaved() -> Hold {
    Hold::new("net", Reason::UnsavedState, "the state is in a file".to_owned())
}

#[test]
fn no_retry_follows_an_apply_whose_state_was_not_stored() {
    let mut world = World::idle_leader(vec![module(on_members("net", None))]);
    world.request("net").unwrap();
    let start = world.started();
    world.hold("net", &[unsaved()]);
    world.fail(&start, "not saved");
    world.members(&["a", "b"]);
    world.pass(7200.0);
    assert!(world.starts.is_empty() && !world.events("net")[0].is_success());
    assert!(
        matches!(world.activity("net"), Activity::Waiting { reason, .. } if reason.contains("quorate state dismiss net"))
    );
    world.hold("net", &[]);
    assert_eq!(world.take_starts(), ["net members 0"], "the trigger was kept");
}

#[test]
fn a_hold_persists_across_a_new_lease_and_a_new_definition() {
    let mut world = World::new(Vec::new());
    world.hold("net", &[unsaved()]);
    world.replace(vec![module(command("net")), command("other")]);
    world.lead(2);
    assert_eq!(world.take_starts(), ["other take-over 0"]);
}

#[test]
fn a_lost_apply_warning_stops_retries_of_that_run_only() {
    let mut world = World::idle_leader(vec![module(command("net"))]);
    world.request("net").unwrap();
    let start = world.started();
    world.hold("net", &[Hold::lost_apply("net", start.run, &"a")]);
    world.fail(&start, "killed");
    world.pass(10.0);
    assert!(world.starts.is_empty());
    world.request("net").unwrap();
    let next = world.started();
    world.fail(&next, "another error");
    world.pass(10.0);
    assert_eq!(world.take_starts(), ["net request 1"]);
}

#[test]
fn a_hold_allows_inspection_but_blocks_a_first_apply() {
    let spec = module(command("net"));
    let mut world = World::idle_leader(vec![spec.clone()]);
    world.hold("net", &[unsaved()]);
    for (kind, starts) in [(RunKind::FirstApply, 0), (RunKind::Inspect, 1)] {
        world.tasks.begin_one_off(spec.clone(), kind, None, world.now).unwrap();
        world.drain();
        assert_eq!(world.starts.len(), starts, "{kind:?}");
    }
}

#[test]
fn a_held_task_is_not_in_sync_although_no_run_is_due() {
    let mut world = World::idle_leader(vec![command("net")]);
    let reason =
        |world: &mut World| world.tasks.reports().iter().next()?.out_of_sync.as_ref().map(|behind| behind.reason.kind);
    world.hold("net", &[unsaved()]);
    assert_eq!(reason(&mut world), Some(ObstacleKind::Held));
    world.hold("net", &[]);
    assert_eq!(reason(&mut world), None);
}
