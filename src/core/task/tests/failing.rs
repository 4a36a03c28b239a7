//! The failing instances that a task with default settings keeps. `rollout/per_service.rs` covers `per_service` and chains.

use std::collections::BTreeMap;

use super::data::{named, on_services, service};
use super::*;
use crate::definition::consul_query::{KvQuery, RegexpQuery};
use crate::definition::{Data, Instance, Query, ResponseInfo};
use crate::task::seen_names::names_in_inputs;

const BUFFER: Buffer = Buffer { min: Duration::from_secs(5), max: Duration::from_secs(20) };

#[test]
fn a_regexp_keeps_the_failing_instances_of_each_service_that_has_no_passing_one() {
    let mut world = applied(on_all_services(), &["api-1", "api-2", "web-1", "web-2"]);
    world.catalog_has(&["web-1"], &["api-1", "api-2", "api-3", "web-2"]);
    assert_eq!(world.applied_ids(), ["api-1", "api-2", "web-1"]);
    world.pass(3600.0);
    assert_eq!((world.reason("lb"), world.notifications.len()), (None, 0));
    assert_eq!(world.report("lb").services_with_kept_failing, ["api"]);
    world.catalog_has(&["web-1"], &["api-2", "api-3"]);
    assert_eq!(world.applied_ids(), ["api-2", "web-1"]);
}

#[test]
fn names_are_one_group_so_that_a_backup_takes_over() {
    let mut world = World::idle_leader(vec![on_services("lb", &["web", "backup"])]);
    world.data(&service("backup"), response(&[], &["backup-1"]));
    world.data(&service("web"), response(&["web-1"], &[]));
    world.succeed();
    world.data(&service("web"), response(&[], &["web-1"]));
    assert!(world.is_guarded());
    world.data(&service("backup"), response(&["backup-1"], &[]));
    assert_eq!(world.applied_ids(), ["backup-1"]);
}

#[test]
fn keeping_causes_no_run_even_under_a_new_leader() {
    let mut world = applied(on_all_services(), &["api-1", "web-1"]);
    let applied = world.tasks.view().inputs_for(&on_all_services()).hash(&on_all_services());
    world.catalog_has(&["web-1"], &["api-1"]);
    world.catalog_has(&["web-1"], &["api-1", "new-1"]);
    assert!(world.starts.is_empty());
    world.tasks.inputs().clear_results();
    world.lead(2);
    world.catalog_has(&["web-1"], &["api-1"]);
    let start = world.started();
    assert_eq!((start.trigger, start.inputs.hash(&start.spec)), (Trigger::Failover, applied));
}

#[test]
fn a_task_with_only_kept_instances_is_out_of_sync_but_applies_other_changes() {
    let page = KvQuery { path: "page".to_owned(), ..KvQuery::default() };
    let blocks = vec![on_all_services().condition, Condition::ConsulKv { kv: page.clone(), use_as_module_input: true }];
    let mut world = World::idle_leader(vec![TaskSpec { condition: Condition::Multiple(blocks), ..command("lb") }]);
    world.data(&page.clone().into(), Data::Kv(BTreeMap::new()));
    world.catalog_has(&["consul-1", "quorate-1", "web-1", "web-2"], &[]);
    world.succeed();
    world.catalog_has(&["consul-1", "quorate-1"], &["web-1", "web-2"]);
    assert!(world.is_guarded() && world.report("lb").services_with_kept_failing.is_empty());
    let since = world.report("lb").out_of_sync.unwrap().since;

    world.pass(1.0);
    world.respond_with(&page.into(), Data::Kv([("page".to_owned(), "maintenance".to_owned())].into()), info());
    assert_eq!(world.applied_ids(), ["consul-1", "quorate-1", "web-1", "web-2"]);
    assert!(world.is_guarded() && world.tasks.view().blocking_guard("lb").is_none());
    assert_eq!(world.report("lb").out_of_sync.unwrap().since, since);

    assert_eq!(world.tasks.view().guarded_removals("lb", world.now), Some(2));
    world.override_guard();
    assert_eq!(world.applied_ids(), ["consul-1", "quorate-1"]);
    assert_eq!((world.starts.len(), world.reason("lb")), (0, None));
}

#[test]
fn an_approval_removes_no_kept_instance() {
    let mut world = applied(on_all_services(), &["web-1"]);
    world.catalog_has(&[], &["web-1"]);
    world.tasks.requests().apply_approved("lb", None, world.now).unwrap();
    world.drain();
    assert_eq!(world.applied_ids(), ["web-1"]);
}

#[test]
fn the_plan_of_an_override_stays_until_it_is_approved() {
    let mut world = applied(on_all_services(), &["web-1"]);
    world.catalog_has(&[], &["web-1"]);
    world.override_guard();
    let start = world.started();
    world.tasks.histories().set_seen_input_names(&start.task, names_in_inputs(&start.inputs, |_| 0));
    world.finish(&start, Outcome::Planned("1 to destroy".to_owned()));
    assert!(world.starts.is_empty());
    world.tasks.requests().apply_approved("lb", None, world.now).unwrap();
    world.drain();
    assert_eq!(world.applied_ids(), [""; 0]);
}

#[test]
fn an_override_that_ends_a_wait_removes_no_failing_instance() {
    let mut world = applied(on_all_services(), &["web-1", "web-2"]);
    world.tasks.inputs().handle_data([(all_services(), response(&[], &["web-1"]).into(), info())], world.now);
    world.override_guard();
    assert_eq!(world.applied_ids(), ["web-1"]);
}

#[test]
fn consul_and_the_agents_neither_disarm_nor_trip_the_guard() {
    for (before, is_guarded) in [(&["consul-1", "web-1"], true), (&["consul-1", "quorate-1"], false)] {
        let mut world = applied(on_all_services(), before);
        world.respond_with(&all_services(), response(&["consul-1"], &[]), ResponseInfo { follows_gap: true, ..info() });
        assert_eq!(world.is_guarded(), is_guarded, "{before:?}");
    }
}

#[test]
fn a_block_that_only_triggers_keeps_nothing() {
    let condition = Condition::Services { services: Services::Names(vec![named("web")]), use_as_module_input: false };
    let mut world = World::idle_leader(vec![TaskSpec { condition, ..command("lb") }]);
    world.data(&service("web"), response(&["web-1"], &[]));
    world.succeed();
    world.data(&service("web"), response(&[], &["web-1"]));
    assert_eq!(world.take_starts(), ["lb services 0"]);
}

#[test]
fn the_end_of_keeping_starts_a_full_buffer_period() {
    let mut world = applied(TaskSpec { buffer: Some(BUFFER), ..on_all_services() }, &["web-1", "web-2"]);
    // Another service keeps a buffer period open until it has almost reached its maximum.
    for id in ["api-1", "api-2", "api-3", "api-4"] {
        world.catalog_has(&[id], &["web-1", "web-2"]);
        world.pass(4.9);
    }
    world.catalog_has(&["api-4", "web-1"], &["web-2"]);
    world.tasks.requests().trigger("lb", None, world.now).unwrap();
    world.pass(4.9);
    world.catalog_has(&["api-4", "web-1", "web-2"], &[]);
    assert!(world.starts.is_empty());
    world.pass(5.0);
    assert_eq!(world.applied_ids(), ["api-4", "web-1", "web-2"]);
}

#[test]
fn a_retry_does_not_shorten_the_buffer_period_after_keeping() {
    let mut world = applied(TaskSpec { buffer: Some(BUFFER), ..on_all_services() }, &["web-1", "web-2"]);
    world.catalog_has(&["api-1"], &["web-1", "web-2"]);
    world.pass(5.0);
    let start = world.started();
    world.finish(&start, Outcome::Failure("busy".to_owned()));
    world.catalog_has(&["api-1", "web-1"], &["web-2"]);
    world.pass(4.9);
    assert_eq!((world.starts.len(), world.reason("lb")), (0, Some("buffer-period")));
    world.pass(0.1);
    assert_eq!(world.applied_ids(), ["api-1", "web-1"]);
}

#[test]
fn the_plan_of_an_edit_has_what_the_edited_task_would_keep() {
    let by_name = on_services("lb", &["api"]);
    let no_minimum =
        TaskSpec { guards: Guards { min_instances: Some(0), max_change_percent: None }, ..on_all_services() };
    for (edited, expected) in [(by_name, ["api-1"]), (no_minimum, ["web-1"])] {
        let mut world = applied(on_all_services(), &["api-1", "web-1"]);
        world.catalog_has(&["web-1"], &["api-1"]);
        world.tasks.begin_one_off_as("lb".into(), edited, RunKind::Inspect, None, world.now).unwrap();
        world.data(&service("api"), response(&[], &["api-1"]));
        assert_eq!(world.applied_ids(), expected);
    }
}

#[test]
fn a_module_without_a_baseline_waits_only_if_its_state_may_have_resources() {
    for may_have_resources in [false, true] {
        let mut world = World::idle_leader(vec![module(on_all_services())]);
        world.catalog_has(&["consul-1"], &["web-1"]);
        assert_eq!((world.starts.len(), world.reason("lb")), (0, Some("no-inputs")));
        world.tasks.inputs().handle_state_check("lb", may_have_resources);
        world.drain();
        assert_eq!(world.is_guarded(), may_have_resources);
        if may_have_resources {
            world.override_guard();
        }
        assert_eq!(world.applied_ids(), ["consul-1"]);
    }
}

#[test]
fn one_dead_service_does_not_block_the_first_run_of_a_module() {
    let mut world = World::idle_leader(vec![module(on_all_services())]);
    world.catalog_has(&["api-1"], &["web-1"]);
    assert_eq!(world.applied_ids(), ["api-1"]);
}

fn all_services() -> Query {
    RegexpQuery::default().into()
}

pub(super) fn on_all_services() -> TaskSpec {
    let services = Services::Regexp { query: RegexpQuery::default(), meta: BTreeMap::new() };
    TaskSpec { condition: Condition::Services { services, use_as_module_input: true }, ..command("lb") }
}

/// Creates a leader whose task has applied these instances.
fn applied(spec: TaskSpec, ids: &[&str]) -> World {
    let mut world = World::idle_leader(vec![spec]);
    world.catalog_has(ids, &[]);
    world.succeed_and_record();
    world
}

fn info() -> ResponseInfo {
    ResponseInfo { own_service: "quorate".to_owned(), ..ResponseInfo::default() }
}

/// Returns a response whose instances each belong to the service that their ID starts with.
pub(super) fn response(passing: &[&str], failing: &[&str]) -> Data {
    let instance = |id: &&str| {
        let is_failing = failing.contains(id);
        Instance {
            id: (*id).to_owned(),
            name: id.split('-').next().unwrap().to_owned(),
            status: if is_failing { "critical" } else { "passing" }.to_owned(),
            revision: u64::from(!is_failing),
            is_failing,
            ..Instance::default()
        }
    };
    let mut instances: Vec<_> = passing.iter().chain(failing).map(instance).collect();
    instances.sort();
    Data::Services(instances.into())
}

impl World {
    pub(super) fn catalog_has(&mut self, passing: &[&str], failing: &[&str]) {
        self.respond_with(&all_services(), response(passing, failing), info());
    }

    /// Finishes the current run successfully, and returns the IDs of its instances.
    fn applied_ids(&mut self) -> Vec<String> {
        let start = self.succeed();
        start.inputs.data.values().flat_map(|data| data.instances()).map(|instance| instance.id.clone()).collect()
    }
}
