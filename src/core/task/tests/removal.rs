//! What an override would remove, and the check of its ID. `tests/ui/confirmations.rs` adds a failover.

use std::sync::Arc;

use super::data::{on_services, service};
use super::default_guard::{after_gap, other_kinds};
use super::failing::{on_all_services, response};
use super::*;

#[test]
fn an_id_confirms_only_the_instances_that_were_missing() {
    let mut world = applied(with_min_instances(4), &["web-1", "web-2", "web-3", "web-4", "web-5"]);
    world.web_has(&["web-1", "web-2", "web-3"], &[]);
    let shown = world.removal();
    assert_eq!(names(&shown), ["web-4", "web-5"]);
    world.web_has(&[], &["web-1", "web-2", "web-3"]);
    assert!(!world.confirms(&shown), "more would go");
    world.web_has(&["web-1", "web-2", "web-4"], &[]);
    assert!(!world.confirms(&shown), "as many would go, but others");
    world.web_has(&["web-1", "web-2", "web-3", "web-4", "web-5"], &[]);
    assert!(!world.confirms(&shown), "nothing would go");
    world.web_has(&["web-1", "web-2", "web-3"], &["web-4"]);
    assert!(world.confirms(&shown), "it does not matter why they are missing");
}

#[test]
fn the_removal_has_the_instances_of_a_task_that_has_only_kept_ones() {
    let mut world = applied(on_services("lb", &["web"]), &["web-1", "web-2"]);
    world.web_has(&[], &["web-1", "web-2", "web-3"]);
    assert_eq!(names(&world.removal()), ["web-1", "web-2"]);
}

#[test]
fn the_removal_has_lost_keys_and_catalog_services() {
    for (spec, query, full, empty) in other_kinds() {
        let mut world = World::idle_leader(vec![spec]);
        world.data(&query, full.clone());
        world.succeed_and_record();
        assert_eq!(world.removal().total(), 0, "{query}");
        world.respond_with(&query, empty.clone(), after_gap());
        assert_eq!(names(&world.removal()).len(), full.len() - empty.len(), "{query}");
    }
}

#[test]
fn the_removal_has_what_a_withheld_response_lost_but_no_instance_that_would_be_kept() {
    let mut world = applied(on_services("lb", &["web"]), &["web-1", "web-2", "web-3"]);
    world.withhold(&["web-1"], &["web-2"]);
    assert!(world.removal().ends_wait());
    assert_eq!(names(&world.removal()), ["web-2", "web-3"]);
    world.withhold(&[], &["web-1", "web-2"]);
    assert_eq!(names(&world.removal()), ["web-3"]);
}

#[test]
fn an_override_that_ended_a_wait_may_remove_less_but_not_more() {
    for (passing, is_confirmed) in [(&["web-1", "web-2"][..], true), (&["web-1"], true), (&[], false)] {
        let mut world = applied(with_min_instances(3), &["web-1", "web-2", "web-3"]);
        world.withhold(&["web-1"], &[]);
        let shown = world.removal();
        assert!(world.confirms(&shown));
        world.tasks.inputs().handle_faults(BTreeMap::new());
        world.web_has(passing, &[]);
        assert_eq!(world.confirms(&shown), is_confirmed, "{passing:?}");
    }
}

#[test]
fn a_regexp_has_the_services_that_it_found_even_if_they_fail_or_were_just_lost() {
    let mut world = World::idle_leader(vec![on_all_services(), on_services("named", &["db"])]);
    world.catalog_has(&["lost-1", "web-1"], &[]);
    world.succeed_and_record();
    world.catalog_has(&["web-1"], &["api-1"]);
    let tasks = |service| world.tasks.view().tasks_with_service(service).map(TaskName::as_str).collect::<Vec<_>>();
    assert_eq!(["WEB", "api", "lost", "db"].map(tasks), [["lb"], ["lb"], ["lb"], ["named"]]);
    assert_eq!(tasks("failing"), [""; 0]);
}

fn with_min_instances(count: u32) -> TaskSpec {
    TaskSpec { guards: Guards { min_instances: Some(count), ..Guards::default() }, ..on_services("lb", &["web"]) }
}

/// Creates a leader whose task has applied these instances of `web`.
fn applied(spec: TaskSpec, ids: &[&str]) -> World {
    let mut world = World::idle_leader(vec![spec]);
    world.web_has(ids, &[]);
    world.succeed_and_record();
    world
}

fn names(removal: &GuardedRemoval) -> Vec<&str> {
    assert_eq!(removal.named().len(), removal.total());
    removal.named().into_iter().map(|entry| entry.name.as_str()).collect()
}

impl World {
    fn web_has(&mut self, passing: &[&str], failing: &[&str]) {
        self.data(&service("web"), response(passing, failing));
    }

    fn withhold(&mut self, passing: &[&str], failing: &[&str]) {
        let incomplete_data = Some(Arc::new(response(passing, failing)));
        let fault = QueryFault { incomplete_data, ..QueryFault::new("the index fell") };
        self.tasks.inputs().handle_faults([(service("web"), fault)].into());
        self.drain();
    }

    fn removal(&self) -> GuardedRemoval {
        self.tasks.view().removal("lb", self.now)
    }

    fn confirms(&mut self, shown: &GuardedRemoval) -> bool {
        self.tasks.requests().confirm_removal("lb", &shown.id(), self.now)
    }
}
