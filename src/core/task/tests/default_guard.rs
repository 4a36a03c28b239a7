//! The guard of a task without guard keys. The simulator adds failovers (`tests/sim/agent/emptied.rs`).

use std::sync::Arc;

use super::data::{instances, on_services, service};
use super::*;
use crate::definition::consul_query::{CatalogQuery, KvQuery};
use crate::definition::{Data, Instance, Query, QueryFault, ResponseInfo};
use crate::task::seen_names::names_in_inputs;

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
        self.respond_with(&service(name), instances(&[]), info);
    }

    pub(super) fn respond_with(&mut self, query: &Query, data: Data, info: ResponseInfo) {
        self.tasks.inputs().handle_data([(query.clone(), Arc::new(data), info)], self.now);
        self.drain();
    }

    /// Finishes the current run successfully, and stores the names in its inputs as the coordinator does.
    pub(super) fn succeed_and_record(&mut self) -> StartAttempt {
        let start = &self.starts[0];
        self.tasks.histories().set_seen_input_names(&start.task, names_in_inputs(&start.inputs, |_| 0));
        self.succeed()
    }

    pub(super) fn override_guard(&mut self) {
        self.tasks.requests().override_guard("lb", None, self.now).unwrap();
        self.drain();
    }

    pub(super) fn is_guarded(&self) -> bool {
        self.starts.is_empty() && self.reason("lb") == Some("guard")
    }
}

fn balancer() -> TaskSpec {
    on_services("lb", &["web", "backup"])
}

fn failing(ids: &[&str]) -> Data {
    let instance = |id: &&str| Instance { id: (*id).to_owned(), is_failing: true, ..Instance::default() };
    Data::Services(Arc::new(ids.iter().map(instance).collect()))
}

fn prefix(path: &str) -> KvQuery {
    KvQuery { path: path.to_owned(), recurse: true, ..KvQuery::default() }
}

fn on_keys(kv: KvQuery) -> TaskSpec {
    TaskSpec { condition: Condition::ConsulKv { kv, use_as_module_input: true }, ..command("lb") }
}

fn keys(paths: &[&str]) -> Data {
    Data::Kv(paths.iter().map(|path| ((*path).to_owned(), String::new())).collect())
}

fn catalog(names: &[&str]) -> Data {
    Data::Catalog(names.iter().map(|name| ((*name).to_owned(), Vec::new())).collect())
}

/// Returns a task, its query, a response with entries and one without, for keys and for catalog services.
pub(super) fn other_kinds() -> [(TaskSpec, Query, Data, Data); 2] {
    let condition = Condition::CatalogServices { catalog: CatalogQuery::default(), use_as_module_input: true };
    let on_catalog = TaskSpec { condition, ..command("lb") };
    [
        (on_keys(prefix("allow/")), prefix("allow/").into(), keys(&["allow/a", "allow/b"]), keys(&[])),
        (on_catalog, CatalogQuery::default().into(), catalog(&["consul", "api", "web"]), catalog(&["consul"])),
    ]
}

fn with_entries(spec: TaskSpec, query: &Query, data: Data) -> World {
    let mut world = World::new(vec![spec]);
    world.lead(1);
    world.data(query, data);
    world.succeed_and_record();
    world
}

pub(super) fn after_gap() -> ResponseInfo {
    ResponseInfo { follows_gap: true, ..ResponseInfo::default() }
}

#[test]
fn failing_instances_stay_until_those_of_the_baseline_are_deregistered() {
    let mut world = World::with_applied(balancer(), &["w1", "w2"]);
    world.data(&service("web"), failing(&["w1", "w2", "never-applied"]));
    assert!(world.is_guarded());
    world.data(&service("web"), failing(&["w2", "never-applied"]));
    assert_eq!(*world.succeed().inputs.data[&service("web")], instances(&["w2"]));
    assert!(world.is_guarded());
    world.data(&service("web"), failing(&["never-applied"]));
    world.succeed();
    assert_eq!(world.reason("lb"), None);
}

#[test]
fn an_instance_stops_counting_as_failing_when_a_run_removes_it() {
    let mut world = World::with_applied(balancer(), &["w1", "w2"]);
    world.data(&service("web"), instances(&["w2"]));
    world.data(&service("web"), failing(&["w1"]));
    world.succeed();
    world.pass(0.0);
    assert!(world.succeed().inputs.data[&service("web")].is_empty());
}

#[test]
fn an_instance_that_fails_during_its_first_run_stays() {
    let mut world = World::with_applied(balancer(), &[]);
    world.data(&service("web"), instances(&["w1"]));
    world.data(&service("web"), failing(&["w1"]));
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
        world.data(&service("web"), failing(&["w1"]));
        assert_eq!(world.take_starts(), ["lb services 0"], "{guards:?}");
    }
}

#[test]
fn the_default_guard_notifies_only_after_warn_behind() {
    let mut world = World::with_applied(balancer(), &["w1"]);
    let needs_attention = |world: &World| world.report("lb").out_of_sync.unwrap().needs_attention();
    world.data(&service("web"), failing(&["w1"]));
    world.pass(599.0);
    assert!(world.is_guarded() && world.notifications.is_empty() && !needs_attention(&world));
    world.pass(1.0);
    assert!(world.notifications == ["guard"] && needs_attention(&world));
}

#[test]
fn the_last_keys_or_catalog_services_leave_only_if_the_leader_saw_them_go() {
    for (spec, query, full, empty) in other_kinds() {
        let mut world = with_entries(spec, &query, full.clone());
        world.respond_with(&query, empty.clone(), after_gap());
        assert!(world.is_guarded(), "{query}");
        let text = world.report("lb").out_of_sync.unwrap().reason.text;
        assert!(text.contains("An override removes 2 missing "), "{text}");
        world.data(&query, full);
        world.succeed_and_record();
        world.data(&query, empty.clone());
        assert_eq!(*world.succeed_and_record().inputs.data[&query], empty);
    }
}

#[test]
fn an_override_or_a_minimum_of_zero_applies_lost_keys_and_catalog_services() {
    for (spec, query, full, empty) in other_kinds() {
        for (min_instances, is_guarded) in [(None, true), (Some(0), false)] {
            let guards = Guards { min_instances, max_change_percent: Some(100) };
            let mut world = with_entries(TaskSpec { guards, ..spec.clone() }, &query, full.clone());
            world.respond_with(&query, empty.clone(), after_gap());
            assert_eq!(world.is_guarded(), is_guarded);
            if is_guarded {
                world.override_guard();
            }
            assert_eq!(*world.succeed_and_record().inputs.data[&query], empty);
            assert_eq!(world.reason("lb"), None);
        }
    }
}

#[test]
fn a_misspelled_prefix_removes_no_key() {
    let mut world = with_entries(on_keys(prefix("allow/")), &prefix("allow/").into(), keys(&["allow/a"]));
    world.replace(vec![on_keys(prefix("alow/"))]);
    world.data(&prefix("alow/").into(), keys(&[]));
    assert!(world.is_guarded());
}

#[test]
fn a_single_key_and_a_block_that_only_triggers_have_no_guard() {
    let key = KvQuery { recurse: false, ..prefix("a") };
    let trigger =
        TaskSpec { condition: Condition::ConsulKv { kv: prefix("a"), use_as_module_input: false }, ..command("lb") };
    for (spec, query) in [(on_keys(key.clone()), key), (trigger, prefix("a"))] {
        let mut world = with_entries(spec, &query.clone().into(), keys(&["a"]));
        world.respond_with(&query.into(), keys(&[]), after_gap());
        assert_eq!(world.starts.len(), 1);
    }
}

#[test]
fn an_override_for_keys_does_not_cover_instances_that_vanish_later() {
    let query = Query::from(prefix("allow/"));
    let mut world = World::new(vec![TaskSpec {
        inputs: vec![ModuleInput::ConsulKv(prefix("allow/"))],
        ..on_services("lb", &["web"])
    }]);
    world.lead(1);
    world.data(&query, keys(&["allow/a"]));
    world.data(&service("web"), instances(&["w1"]));
    world.succeed_and_record();
    world.respond_with(&query, keys(&[]), after_gap());
    world.tasks.requests().override_guard("lb", None, world.now).unwrap();
    world.respond_empty("web", after_gap());
    assert!(world.is_guarded());
}

#[test]
fn a_wait_for_lost_entries_advises_the_override_and_expects_a_response_after_it() {
    let mut world = World::with_applied(balancer(), &["w1"]);
    let fault = QueryFault { incomplete_data: Some(Arc::new(instances(&[]))), ..QueryFault::new("the index fell") };
    world.tasks.inputs().handle_faults([(service("web"), fault)].into());
    world.drain();
    let out_of_sync = world.report("lb").out_of_sync.unwrap();
    assert_eq!(out_of_sync.reason.command(), Some("quorate task run -override-guard lb"));
    assert!(!out_of_sync.needs_attention());
    assert_eq!(world.tasks.inputs().end_waits("lb"), [service("web")].into());
    assert!(world.tasks.view().expects_response("lb"));
    world.respond_empty("web", after_gap());
    assert!(!world.tasks.view().expects_response("lb"));
}
