//! Data from Consul: triggers, first responses, guards, parking.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::*;
use crate::definition::consul_query::{CatalogQuery, KvQuery, ServiceQuery};
use crate::definition::{Data, Instance, Query, ResponseInfo};

pub(super) fn named(name: &str) -> NamedService {
    let query = ServiceQuery { name: name.to_owned(), ..ServiceQuery::default() };
    NamedService { query, meta: BTreeMap::new() }
}

pub(super) fn on_services(name: &str, services: &[&str]) -> TaskSpec {
    let services = Services::Names(services.iter().map(|name| named(name)).collect());
    TaskSpec { condition: Condition::Services { services, use_as_module_input: true }, ..command(name) }
}

pub(super) fn service(name: &str) -> Query {
    Query::from(named(name).query)
}

pub(super) fn instances(ids: &[&str]) -> Data {
    Data::Services(
        ids.iter()
            .map(|id| Instance { id: (*id).to_owned(), status: "passing".to_owned(), ..Instance::default() })
            .collect::<Vec<_>>()
            .into(),
    )
}

impl World {
    pub(super) fn data(&mut self, query: &Query, data: Data) {
        self.tasks.inputs().handle_data([(query.clone(), Arc::new(data), ResponseInfo::default())], self.now);
        self.drain();
    }

    fn succeed_all(&mut self) {
        while !self.starts.is_empty() {
            let start = self.starts.remove(0);
            self.finish(&start, Outcome::Success);
        }
    }

    /// Finishes the current run successfully.
    pub(super) fn succeed(&mut self) -> StartAttempt {
        let start = self.started();
        self.finish(&start, Outcome::Success);
        start
    }
}

#[test]
fn a_failover_run_waits_for_the_first_response_to_every_query() {
    let mut world = World::new(vec![on_services("a", &["web", "db"])]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    assert!(world.starts.is_empty(), "db is not known yet");
    let Activity::Waiting { reason, .. } = world.report("a").activity else { panic!("it waits") };
    assert_eq!(reason, "no-inputs: waiting for the first response from Consul for service \"db\"");
    world.data(&service("db"), instances(&[]));
    let start = world.succeed();
    assert_eq!((start.trigger, start.inputs.data.len()), (Trigger::Failover, 2));
    assert!(world.starts.is_empty(), "a first answer is no trigger");
}

#[test]
fn a_report_counts_distinct_instances_once_they_are_known() {
    let mut world = World::new(vec![on_services("a", &["web", "db"]), command("plain")]);
    let counts = |world: &World, task| (world.report(task).applied_instances, world.report(task).discovered_instances);
    world.lead(1);
    world.succeed();
    world.data(&service("web"), instances(&["x", "y"]));
    assert_eq!([counts(&world, "a"), counts(&world, "plain")], [(None, None); 2]);
    world.data(&service("db"), instances(&["y", "z"]));
    assert_eq!(counts(&world, "a"), (None, Some(3)));
    world.succeed();
    world.data(&service("web"), instances(&[]));
    assert_eq!(counts(&world, "a"), (Some(3), Some(2)));
}

#[test]
fn a_query_error_is_not_attributed_to_another_query_for_the_same_service() {
    let of = |filter: &str, namespace: &str| {
        let (filter, namespace) = (filter.to_owned(), namespace.to_owned());
        ServiceQuery { name: "web".to_owned(), filter, namespace, ..ServiceQuery::default() }
    };
    let on = |name: &str, query: &ServiceQuery| {
        let services = Services::Names(vec![NamedService { query: query.clone(), meta: BTreeMap::new() }]);
        TaskSpec { condition: Condition::Services { services, use_as_module_input: true }, ..command(name) }
    };
    let (filtered, team) = (of("wrong", ""), of("", "team"));
    let mut world = World::new(vec![on("a", &filtered), on("b", &team)]);
    world.lead(1);
    world.tasks.inputs().handle_faults(BTreeMap::from([(
        Query::from(filtered),
        crate::definition::QueryFault::new("Selector is not valid"),
    )]));
    world.drain();
    let waits = |world: &World, name: &str| {
        let Activity::Waiting { reason, .. } = world.report(name).activity else { panic!("{name} waits") };
        reason
    };
    let first = "no-inputs: waiting for the first response from Consul for service \"web\"";
    assert_eq!(waits(&world, "a"), format!("{first} with filter `wrong`: Selector is not valid"));
    assert_eq!(waits(&world, "b"), format!("{first} in namespace \"team\""));
}

#[test]
fn a_change_triggers_matching_conditions_and_only_updates_module_inputs() {
    let run_inputs =
        TaskSpec { inputs: vec![ModuleInput::Services(Services::Names(vec![named("web")]))], ..command("fed") };
    let mut world = World::new(vec![on_services("a", &["web"]), on_services("b", &["db"]), run_inputs]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    world.data(&service("db"), instances(&["d1"]));
    world.succeed_all();
    world.data(&service("web"), instances(&["w1"]));
    assert!(world.starts.is_empty(), "the same answer is no change");
    world.data(&service("web"), instances(&["w1", "w2"]));
    let start = world.succeed();
    assert_eq!((start.task.as_str(), start.trigger), ("a", Trigger::Services));
    assert_eq!(*start.inputs.data[&service("web")], instances(&["w1", "w2"]));
    assert!(world.starts.is_empty());
    world.tasks.requests().trigger("fed", None, world.now).unwrap();
    world.drain();
    assert_eq!(*world.started().inputs.data[&service("web")], instances(&["w1", "w2"]), "the newest");
}

#[test]
fn changes_during_a_run_cause_one_more_run_with_the_latest_data() {
    let mut world = World::new(vec![on_services("a", &["web"])]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    let first = world.started();
    world.data(&service("web"), instances(&["w1", "w2"]));
    world.data(&service("web"), instances(&["w3"]));
    assert!(world.starts.is_empty());
    world.finish(&first, Outcome::Success);
    let second = world.succeed();
    assert_eq!(*second.inputs.data[&service("web")], instances(&["w3"]));
    assert!(world.starts.is_empty(), "exactly one");
}

#[test]
fn catalog_name_changes_and_kv_changes_trigger_runs_but_tag_changes_do_not() {
    let catalog = CatalogQuery { regexp: "web".to_owned(), ..CatalogQuery::default() };
    let kv = KvQuery { path: "a".to_owned(), ..KvQuery::default() };
    let condition = Condition::CatalogServices { catalog: catalog.clone(), use_as_module_input: true };
    let names = TaskSpec { condition, ..command("names") };
    let condition = Condition::ConsulKv { kv: kv.clone(), use_as_module_input: true };
    let keys = TaskSpec { condition, ..command("keys") };
    let (catalog, kv) = (Query::from(catalog), Query::from(kv));
    let with = |names: &[(&str, &str)]| {
        Data::Catalog(names.iter().map(|(name, tag)| ((*name).to_owned(), vec![(*tag).to_owned()])).collect())
    };
    let value = |value: &str| Data::Kv(BTreeMap::from([("a".to_owned(), value.to_owned())]));
    let mut world = World::new(vec![names, keys]);
    world.lead(1);
    world.data(&catalog, with(&[("web", "v1")]));
    world.data(&kv, value("1"));
    world.succeed_all();
    world.data(&catalog, with(&[("web", "v2")]));
    assert!(world.starts.is_empty(), "a tag is no trigger");
    world.data(&catalog, with(&[("web", "v2"), ("web-2", "v1")]));
    assert_eq!(world.succeed().trigger, Trigger::CatalogServices);
    world.data(&kv, value("2"));
    assert_eq!(world.succeed().trigger, Trigger::ConsulKv);
    world.data(&kv, Data::Kv(BTreeMap::new()));
    assert_eq!(world.succeed().trigger, Trigger::ConsulKv, "a key that is gone");
}

#[test]
fn a_run_triggered_by_a_new_service_includes_its_instances() {
    let catalog = CatalogQuery { regexp: "web".to_owned(), ..CatalogQuery::default() };
    let condition = Condition::CatalogServices { catalog: catalog.clone(), use_as_module_input: true };
    let inputs = vec![ModuleInput::Services(Services::Names(vec![named("web")]))];
    let mut world = World::new(vec![TaskSpec { condition, inputs, ..command("a") }]);
    world.lead(1);
    world.data(&Query::from(catalog.clone()), Data::Catalog(BTreeMap::new()));
    world.data(&service("web"), instances(&[]));
    world.succeed();
    world.data(&Query::from(catalog), Data::Catalog(BTreeMap::from([("web".to_owned(), Vec::new())])));
    assert!(world.starts.is_empty());
    world.pass(0.1);
    world.data(&service("web"), instances(&["w1"]));
    world.pass(0.4);
    assert_eq!(*world.succeed().inputs.data[&service("web")], instances(&["w1"]));
    assert!(world.starts.is_empty());
}

#[test]
fn a_tick_without_changes_records_an_event_without_running() {
    let inputs = vec![ModuleInput::Services(Services::Names(vec![named("web")]))];
    let mut world = World::new(vec![module(TaskSpec { inputs, ..on_schedule("a", "* * * * *") })]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    world.succeed();
    world.pass(60.0);
    assert!(world.starts.is_empty());
    assert_eq!(world.report("a").events.len(), 2, "the tick is an event");
    assert!(world.logs.iter().any(|log| log.text == "scheduled task triggered but had no changes"));
    world.data(&service("web"), instances(&["w2"]));
    assert!(world.starts.is_empty(), "data is no trigger of a schedule");
    world.pass(60.0);
    assert_eq!(world.succeed().trigger, Trigger::Schedule);
}

#[test]
fn a_scheduled_command_runs_on_every_tick_even_without_changes() {
    let inputs = vec![ModuleInput::Services(Services::Names(vec![named("web")]))];
    let mut world = World::new(vec![TaskSpec { inputs, ..on_schedule("a", "* * * * *") }]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    for _ in 0..3 {
        world.pass(60.0);
        assert_eq!(world.succeed().trigger, Trigger::Schedule);
    }
}

#[test]
fn trigger_only_data_is_kept_separate_from_module_inputs() {
    let condition = |use_as_module_input| Condition::Services {
        services: Services::Names(vec![named("web")]),
        use_as_module_input,
    };
    let inputs = Inputs { data: BTreeMap::from([(service("web"), Arc::new(instances(&["w1"])))]), ..Inputs::default() };
    let [given, watched] = [true, false].map(|given| TaskSpec { condition: condition(given), ..command("a") });
    assert!(inputs.trigger_only_data(&given).is_none() && inputs.document(&given).to_map().contains_key("services"));
    assert!(
        inputs.trigger_only_data(&watched).unwrap().to_string().contains("w1")
            && inputs.document(&watched).to_map().is_empty()
    );
}

#[test]
fn a_regained_lease_waits_for_fresh_data_after_results_are_cleared() {
    let mut world = World::new(vec![on_services("a", &["web"])]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    world.succeed();
    world.lose();
    world.tasks.inputs().clear_results();
    world.lead(3);
    assert!(world.starts.is_empty(), "nothing is known until Consul has answered again");
    world.data(&service("web"), instances(&["w1"]));
    assert_eq!(world.succeed().trigger, Trigger::Failover);
}

#[test]
fn min_instances_blocks_a_run_with_too_few_instances() {
    let guards = Guards { min_instances: Some(2), max_change_percent: None };
    let mut world = World::new(vec![TaskSpec { guards, ..on_services("a", &["web"]) }]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1", "w2", "w3"]));
    world.succeed();
    world.data(&service("web"), instances(&["w1"]));
    assert!(world.starts.is_empty());
    let Activity::Waiting { reason, .. } = world.report("a").activity else { panic!("it is held") };
    assert!(reason.starts_with("guard: only 1 instance is available and min_instances is 2"), "{reason}");
    world.data(&service("web"), instances(&["w1", "w4"]));
    world.succeed();
    world.data(&service("web"), instances(&[]));
    world.tasks.requests().override_guard("a", None, world.now).unwrap();
    world.drain();
    assert_eq!(world.succeed().trigger, Trigger::Services, "an operator overrules the guard");
}

#[test]
fn max_change_percent_blocks_a_large_loss_even_after_failover() {
    let guards = Guards { min_instances: None, max_change_percent: Some(50) };
    let spec = TaskSpec { guards, ..on_services("a", &["web"]) };
    let mut world = World::new(vec![spec.clone()]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1", "w2", "w3", "w4"]));
    world.succeed();
    world.data(&service("web"), instances(&["w1", "w2", "new"]));
    world.succeed();
    let kept = world.tasks.view().history("a").unwrap().clone();
    let mut next = World::new(vec![spec]);
    next.tasks.failover().restore(BTreeMap::from([("a".into(), kept)]), &BTreeSet::default());
    next.lead(2);
    next.data(&service("web"), instances(&["w2", "other", "one", "more"]));
    assert!(next.starts.is_empty(), "two of three are gone");
    next.data(&service("web"), instances(&["w2", "w1"]));
    next.succeed();
}

/// The task `a` with `max_change_percent = 50`.
fn guarded() -> TaskSpec {
    TaskSpec { guards: Guards { min_instances: None, max_change_percent: Some(50) }, ..on_services("a", &["web"]) }
}

#[test]
fn a_new_guard_uses_the_previous_success_as_its_baseline() {
    let mut world = World::new(vec![on_services("a", &["web"])]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1", "w2", "w3"]));
    world.succeed();
    world.reload(guarded());
    let check = world.started();
    world.finish(&check, Outcome::Unchanged);
    world.data(&service("web"), instances(&["w1"]));
    assert!(world.starts.is_empty(), "two of three are gone");
}

#[test]
fn a_guard_does_not_use_an_unapplied_plan_as_its_baseline() {
    let mut world = World::new(vec![guarded()]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1", "w2", "w3", "w4"]));
    world.succeed();
    world.data(&service("web"), instances(&["w1", "w2"]));
    let plan = world.started();
    world.finish(&plan, Outcome::Planned("it waits".to_owned()));
    world.reload(guarded());
    let check = world.started();
    world.finish(&check, Outcome::Unchanged);
    world.data(&service("web"), instances(&["w1"]));
    assert!(world.starts.is_empty(), "three of four are gone");
}

#[test]
fn a_run_request_does_not_override_a_guard_for_a_later_loss() {
    let mut world = World::new(vec![guarded()]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1", "w2", "w3"]));
    world.succeed();
    world.request("a").unwrap();
    let first = world.started();
    world.data(&service("web"), instances(&["w1"]));
    world.fail(&first, "no");
    world.pass(60.0);
    assert!(world.starts.is_empty() && world.tasks.view().long_lived_obstacle("a").is_some());
    assert_eq!(world.tasks.view().accepted_loss("a"), &AcceptedLoss::Nothing);
    assert_eq!(
        (world.tasks.view().has_run("a"), world.events("a")[0].is_failure(), world.served.len()),
        (false, true, 1)
    );
    world.request("a").unwrap();
    world.succeed();
    assert_eq!(world.served.len(), 2);
}

#[test]
fn a_run_request_overrides_a_guard_only_for_the_loss_at_request_time() {
    let min = Guards { min_instances: Some(4), max_change_percent: None };
    let share = Guards { min_instances: None, max_change_percent: Some(40) };
    let cases: [(_, &[&str], _); 5] = [
        (min, &["w1", "w2"], false),
        (min, &["w1", "w2", "w9"], true),
        (share, &["w1"], false),
        (share, &["w1", "w2"], true),
        (share, &["w3", "w4", "w5", "w6"], true),
    ];
    for (guards, later, is_tried_again) in cases {
        let mut world = World::new(vec![TaskSpec { guards, ..guarded() }]);
        world.lead(1);
        world.data(&service("web"), instances(&["w1", "w2", "w3", "w4", "w5", "w6"]));
        world.succeed();
        world.data(&service("web"), instances(&["w1", "w2", "w3"]));
        world.request("a").unwrap();
        let first = world.started();
        world.data(&service("web"), instances(later));
        world.fail(&first, "no");
        world.pass(60.0);
        assert_eq!(!world.starts.is_empty(), is_tried_again, "{guards:?} {later:?}");
    }
}

#[test]
fn a_guard_added_at_the_same_time_as_a_loss_blocks_the_run() {
    let mut world = World::new(vec![on_services("a", &["web"])]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1", "w2", "w3"]));
    world.succeed();
    world.replace(vec![guarded()]);
    world.data(&service("web"), instances(&["w1"]));
    assert_eq!((world.take_starts(), world.reason("a")), (vec![], Some("guard")));
}

#[test]
fn a_confirmed_plan_overrides_no_guard() {
    let mut world = World::idle_leader(vec![guarded()]);
    world.data(&service("web"), instances(&["w1", "w2", "w3"]));
    world.succeed();
    world.data(&service("web"), instances(&["w1"]));
    world.tasks.requests().apply_plan("a", None, world.now).unwrap();
    world.drain();
    assert_eq!((world.take_starts(), world.reason("a")), (vec![], Some("guard")));
}

#[test]
fn a_run_request_before_the_first_response_does_not_override_a_guard() {
    let guards = Guards { min_instances: Some(2), max_change_percent: None };
    let mut world = World::new(vec![TaskSpec { guards, ..on_services("a", &["web"]) }]);
    world.lead(1);
    world.request("a").unwrap();
    world.data(&service("web"), instances(&[]));
    assert!(world.starts.is_empty());
    world.data(&service("web"), instances(&["w1", "w2"]));
    world.succeed();
    assert_eq!(world.served.len(), 1);
}

#[test]
fn a_tick_is_not_skipped_after_the_task_is_reenabled_or_changed() {
    let condition = on_schedule("a", "* * * * *").condition;
    let inputs = vec![ModuleInput::Services(Services::Names(vec![named("web")]))];
    let spec = module(TaskSpec { condition, inputs, ..command("a") });
    let mut world = World::new(vec![spec.clone()]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    let first = world.started();
    world.finish(&first, Outcome::Planned("it waits".to_owned()));
    world.pass(60.0);
    let outcomes: Vec<_> = world.events("a").iter().map(RunEvent::outcome).collect();
    assert_eq!((world.take_starts(), outcomes), (vec![], vec!["planned"; 2]));

    world.enable("a", false).unwrap();
    world.enable("a", true).unwrap();
    world.pass(60.0);
    world.succeed();
    world.replace(vec![TaskSpec { description: "other".to_owned(), ..spec }]);
    world.pass(60.0);
    world.succeed();
}

#[test]
fn a_guard_uses_an_adopted_run_as_its_baseline() {
    for (ends_first, is_stored) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut former = World::new(vec![guarded()]);
        former.lead(1);
        former.data(&service("web"), instances(&["w1"]));
        former.succeed();
        former.data(&service("web"), instances(&["w1", "w2", "w3"]));
        let start = former.started();

        let mut next = World::new(vec![guarded()]);
        next.tasks.failover().restore(
            BTreeMap::from([("a".into(), former.tasks.view().history("a").unwrap().clone())]),
            &BTreeSet::new(),
        );
        next.lead(2);
        let adopted = AdoptedRun {
            instances: if is_stored { former.tasks.view().run_instances(start.run).cloned() } else { None },
            task: "a".into(),
            run: start.run,
            executor: quorate_proto::MemberId::new("b").unwrap(),
            trigger: start.trigger,
            started_at: next.now.wall,
            attempt: 0,
            tickets: Vec::new(),
            inputs_hash: Some(start.inputs.hash(&start.spec)),
        };
        assert!(next.tasks.failover().adopt(adopted, Epoch(2), next.now));
        if ends_first {
            next.finish(&start, Outcome::Success);
        }
        // With the stored names, the next leader does not need to see that run's inputs.
        next.data(&service("web"), instances(if is_stored { &["w1"] } else { &["w1", "w2", "w3"] }));
        if !ends_first {
            next.finish(&start, Outcome::Success);
        }
        next.data(&service("web"), instances(&["w1"]));
        assert!(next.starts.is_empty(), "two of three are gone");
    }
}

#[test]
fn a_task_that_keeps_failing_is_parked_for_longer_each_time() {
    let park = Park { after: 2, base: Duration::from_mins(1), cap: Duration::from_secs(90) };
    let mut world = World::new(vec![without_retry(TaskSpec { park: Some(park), ..on_services("a", &["web"]) })]);
    world.lead(1);
    world.data(&service("web"), instances(&["0"]));
    let fail = |world: &mut World, id: &str| {
        let start = world.started();
        world.finish(&start, Outcome::Failure("no".to_owned()));
        world.data(&service("web"), instances(&[id]));
    };
    fail(&mut world, "1");
    fail(&mut world, "2");
    assert!(world.starts.is_empty(), "parked");
    assert!(matches!(world.report("a").activity, Activity::Waiting { until: Some(_), .. }));
    world.pass(59.0);
    assert!(world.starts.is_empty());
    world.pass(1.0);
    fail(&mut world, "3");
    world.pass(89.0);
    assert!(world.starts.is_empty(), "for longer");
    world.pass(1.0);
    let start = world.started();
    world.finish(&start, Outcome::Success);
    world.data(&service("web"), instances(&["4"]));
    world.succeed();
}

#[test]
fn a_reload_runs_only_the_changed_tasks() {
    let mut world = World::idle_leader(vec![command("a"), command("b")]);
    world.tasks.definitions().handle_reload(&["a".into()], world.now);
    world.drain();
    let start = world.succeed();
    assert_eq!((start.task.as_str(), start.trigger), ("a", Trigger::Reload));
    assert!(world.starts.is_empty());
}
