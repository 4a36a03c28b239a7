//! The failing instances that tasks with `per_service` keep, and the services and instances that commands report.

use std::sync::Arc;

use super::wait::{name, question};
use super::*;
use crate::definition::consul_query::RegexpQuery;
use crate::definition::{CommandReport, FailedServices, Query, UnreadyInstances};
use crate::rollout::device::InstanceState;
use crate::rollout::wait::Goal;
use crate::task::next::NextAction;
use crate::task::report::Status;
use crate::task::run_search::TaskRuns;

const KEEP_SECONDS: f64 = 300.0;

#[test]
fn failing_instances_leave_only_while_half_of_their_service_passes() {
    let mut world = applied(vec![balancer()], &["web-1", "web-2", "web-3", "web-4", "api-1"]);
    world.catalog(&["web-2", "web-3", "web-4", "api-1"], &["web-1"]);
    assert_eq!(world.applies(), ["lb: api-1 web-2 web-3 web-4"]);
    world.catalog(&["web-3", "web-4", "api-1"], &["web-1", "web-2"]);
    assert_eq!(world.applies(), ["lb: api-1 web-3 web-4"]);
    world.catalog(&["web-4", "api-1"], &["web-1", "web-2", "web-3"]);
    world.catalog(&[], &["web-1", "web-2", "web-3", "web-4", "api-1", "new-1"]);
    world.pass(KEEP_SECONDS - 1.0);
    assert_eq!((world.applies(), world.reason("lb")), (vec![], None));
    assert_eq!(world.report("lb").services_with_kept_failing, ["api", "web"]);
    assert_eq!(world.notifications, [""; 0]);

    world.catalog(&["web-1", "api-1"], &["web-2", "web-3", "web-4"]);
    assert_eq!(world.applies(), ["lb: api-1 web-1 web-3 web-4"]);
    world.catalog(&["web-1", "web-2", "api-1"], &["web-3", "web-4"]);
    assert_eq!(world.applies(), ["lb: api-1 web-1 web-2"]);
    assert_eq!(world.report("lb").services_with_kept_failing, [""; 0]);
}

#[test]
fn a_kept_instance_leaves_after_five_minutes_in_which_another_always_passed() {
    let mut world = applied(vec![balancer()], &["web-1", "web-2", "web-3"]);
    world.catalog(&["web-1"], &["web-2", "web-3"]);
    world.pass(KEEP_SECONDS - 1.0);
    world.catalog(&[], &["web-1", "web-2", "web-3"]);
    world.catalog(&["web-1"], &["web-2", "web-3"]);
    world.pass(KEEP_SECONDS - 1.0);
    assert_eq!(world.applies(), [""; 0], "the service had no passing instance for a moment");

    world.fail_over(2);
    world.catalog(&["web-1"], &["web-2", "web-3"]);
    world.pass(KEEP_SECONDS - 1.0);
    assert_eq!(world.applies(), ["lb: web-1 web-2 web-3"], "a failover restarts the time");
    world.pass(1.0);
    assert_eq!(world.applies(), ["lb: web-1"]);
}

#[test]
fn service_names_are_compared_without_case_and_only_registered_instances_count() {
    let mut world = applied(vec![balancer()], &["web-1", "Web-2", "WEB-3", "web-4"]);
    world.catalog(&["web-1"], &["Web-2"]);
    assert_eq!(world.applies(), ["lb: web-1"]);
}

#[test]
fn a_kept_instance_is_as_last_applied_and_is_a_pending_removal() {
    let with_weight = |weight: &str, instance| Instance {
        meta: Arc::new([("weight".to_owned(), weight.to_owned())].into()),
        ..instance
    };
    let mut world = site(vec![balancer()], 0);
    world.respond(vec![with_weight("7", passing("web-1"))]);
    world.applies();
    world.respond(vec![passing("api-1"), with_weight("0", failing("web-1"))]);
    assert_eq!(world.starts[0].inputs.data[&query(true)].instances()[1], with_weight("7", passing("web-1")));
    world.applies();
    let list = world.tasks.waits().instances("lb", 10).instances;
    assert_eq!((list[0].0, list[0].1.id.as_str()), (InstanceState::PendingRemoval, "web-1"));
    assert_eq!((world.is_done(Goal::Removed(name("web-1"))), world.is_done(Goal::Applied)), (false, true));
}

#[test]
fn a_kept_instance_leaves_at_once_if_it_is_gone_or_another_passes_at_its_address() {
    let at_old_address = |instance| Instance { address: "web-1".to_owned(), ..instance };
    let moved = Instance { port: 9, ..failing("web-1") };
    for (instances, expected) in [
        (vec![], &["lb: web-2"][..]),
        (vec![failing("web-1"), at_old_address(passing("api-1"))], &["lb: api-1 web-2"]),
        (vec![failing("web-1"), at_old_address(failing("api-1"))], &[]),
        (vec![moved], &[]),
    ] {
        let mut world = applied(vec![balancer()], &["web-1", "web-2"]);
        world.catalog(&[], &["web-1", "web-2"]);
        world.respond([instances, vec![failing("web-2")]].concat());
        assert_eq!(world.applies(), expected);
    }
}

#[test]
fn an_instance_without_a_port_displaces_nothing() {
    let on_host = |instance| Instance { address: "host".to_owned(), port: 0, ..instance };
    let mut world = site(vec![balancer()], 0);
    world.respond(vec![on_host(passing("web-1")), on_host(passing("api-1"))]);
    world.applies();
    world.respond(vec![on_host(failing("web-1")), on_host(passing("api-1"))]);
    assert_eq!((world.applies(), world.reason("lb")), (vec![], None));
}

#[test]
fn a_demoted_primary_leaves_as_soon_as_another_passes() {
    let mut world = site(vec![balancer()], 0);
    world.catalog(&["db-1"], &["db-2", "db-3"]);
    world.applies();
    for (primary, standbys) in [("db-2", ["db-1", "db-3"]), ("db-3", ["db-1", "db-2"])] {
        world.catalog(&[], &["db-1", "db-2", "db-3"]);
        assert_eq!(world.applies(), [""; 0]);
        world.catalog(&[primary], &standbys);
        assert_eq!(world.applies(), [format!("lb: {primary}")]);
    }
}

#[test]
fn the_recent_pool_forgets_its_size_after_five_minutes() {
    for (wait, expected) in [(KEEP_SECONDS - 1.0, &[][..]), (KEEP_SECONDS, &["lb: web-1"])] {
        let mut world = applied(vec![balancer()], &["web-1", "web-2", "web-3", "web-4"]);
        world.catalog(&["web-1", "web-2"], &["web-3", "web-4"]);
        world.applies();
        world.pass(wait);
        world.catalog(&["web-1"], &["web-2", "web-3", "web-4"]);
        assert_eq!(world.applies(), expected);
        world.pass(1.0);
        assert_eq!(world.report("lb").services_with_kept_failing, [""; 0]);
    }
}

#[test]
fn an_earlier_task_retains_what_a_default_task_keeps_until_remove_within_expires() {
    let mut tasks = vec![on_all_services("fw", false), on_all_services("lb", false)];
    tasks[0].guards.min_instances = Some(0);
    tasks[0].run.rollout.remove_within = Some(Duration::from_secs(30));
    tasks[1].run.rollout.after.insert("fw".into());
    let mut world = applied(tasks, &["web-1", "api-1"]);
    world.catalog(&["api-1"], &["web-1"]);
    world.pass(29.0);
    assert_eq!((world.applies(), world.reason("fw"), world.reason("lb")), (vec![], None, None));
    world.pass(1.0);
    assert_eq!(world.applies(), ["fw: api-1", "lb: api-1 web-1"]);
}

#[test]
fn only_the_last_task_of_a_chain_reports_that_it_has_only_kept_instances() {
    let mut tasks = vec![on_all_services("fw", false), on_all_services("lb", false)];
    tasks[1].run.rollout.after.insert("fw".into());
    let mut world = applied(tasks, &["web-1", "web-2"]);
    world.catalog(&[], &["web-1", "web-2"]);
    assert_eq!((world.applies(), world.reason("fw"), world.reason("lb")), (vec![], None, Some("guard")));
    world.tasks.requests().override_guard("lb", None, world.now).unwrap();
    world.drain();
    assert_eq!((world.applies().len(), world.reason("fw"), world.reason("lb")), (1, Some("guard"), None));
}

#[test]
fn a_task_that_joins_a_chain_or_gets_per_service_under_a_new_leader_keeps_its_instances() {
    for edited in [behind_firewall(), vec![balancer()]] {
        let mut world = applied(vec![on_all_services("lb", false)], &["web-1", "api-1"]);
        world.fail_over(2);
        world.replace(edited);
        world.catalog(&["api-1"], &["web-1", "web-2"]);
        assert_eq!(world.applies().last().unwrap(), "lb: api-1 web-1");
    }
}

#[test]
fn an_attempt_that_began_no_change_does_not_lock_out_a_restarted_instance() {
    for has_changed_nothing in [false, true] {
        let mut tasks = behind_firewall();
        tasks[0].retry.retries = 0;
        let mut world = applied(tasks, &["web-1", "web-2"]);
        world.catalog(&["web-2"], &["web-1"]);
        world.execute();
        let start = world.started();
        world.tasks.run(start.run).record_process_exit("a".parse().unwrap(), Some(1), None, world.now.wall);
        if has_changed_nothing {
            world.tasks.run(start.run).record_nothing_changed(start.attempt);
        }
        world.finish(&start, Outcome::Failure("the plan failed".to_owned()));
        world.catalog(&["web-1", "web-2"], &[]);
        assert_eq!(world.starts.iter().any(|start| start.task == "lb"), has_changed_nothing);
    }
}

#[test]
fn an_earlier_task_retains_no_old_address_for_a_task_that_reported_the_service() {
    let mut world = applied(behind_firewall(), &["web-1", "shop-1", "shop-2"]);
    world.tasks.requests().trigger("lb", None, world.now).unwrap();
    world.drain();
    world.report_failed("Shop");
    world.respond(vec![passing("web-1"), Instance { port: 9, ..passing("shop-1") }]);
    let firewall = world.starts.iter().find(|start| start.task == "fw").unwrap();
    let instances = firewall.inputs.data[&query(false)].instances();
    let endpoints: Vec<_> = instances.iter().map(|instance| (instance.id.as_str(), instance.port)).collect();
    assert_eq!(endpoints, [("shop-1", 9), ("shop-2", 80), ("web-1", 80)]);
}

#[test]
fn an_earlier_task_retains_kept_instances_and_stays_in_sync() {
    let mut tasks = behind_firewall();
    tasks[1].run.rollout.remove_within = Some(Duration::from_secs(30));
    let mut world = applied(tasks, &["web-1", "web-2", "web-3"]);
    world.catalog(&["web-1"], &["web-2", "web-3"]);
    world.pass(KEEP_SECONDS - 1.0);
    assert_eq!((world.applies(), world.reason("fw"), world.reason("lb")), (vec![], None, None));
    world.pass(1.0);
    assert_eq!(world.applies()[..2], ["lb: web-1", "fw: web-1"]);
}

#[test]
fn guards_count_kept_instances_as_present() {
    for keeps_instances in [false, true] {
        let mut task = balancer();
        task.guards = Guards { min_instances: Some(2), max_change_percent: Some(50) };
        task.run.keeps_instances = keeps_instances;
        let mut world = applied(vec![task], &["web-1", "web-2", "web-3"]);
        world.catalog(&["api-1"], &["web-1", "web-2", "web-3"]);
        assert_eq!((world.applies(), world.reason("lb")), (vec!["lb: api-1 web-1 web-2 web-3".to_owned()], None));
        world.catalog(&["api-1"], &[]);
        assert_eq!(world.reason("lb"), Some("guard"));
    }
}

#[test]
fn the_default_guard_does_not_take_kept_instances_for_deregistered() {
    let mut world = applied(vec![balancer()], &["web-1"]);
    world.catalog(&[], &["web-1"]);
    world.fail_over(2);
    world.catalog(&[], &[]);
    assert_eq!((world.applies(), world.reason("lb")), (vec![], Some("guard")));
}

#[test]
fn a_report_confirms_the_changes_of_all_other_services() {
    let mut world = applied(vec![balancer()], &["shop-1", "shop-2", "web-1", "web-2"]);
    world.catalog(&["shop-2", "shop-3", "web-2", "web-3"], &[]);
    for epoch in [2, 3] {
        world.report_failed("SHOP");
        let waits = [Goal::Added(name("web-3")), Goal::Removed(name("web-1")), Goal::Added(name("shop-2"))];
        assert_eq!(waits.map(|goal| world.is_done(goal)), [true; 3]);
        let waits = [Goal::Added(name("shop-3")), Goal::Removed(name("shop-1")), Goal::Applied];
        assert_eq!(waits.map(|goal| world.is_done(goal)), [false; 3]);
        assert_eq!((world.reason("lb"), world.report("lb").status), (Some("failed-services"), Status::Errored));

        world.fail_over(epoch);
        world.catalog(&["shop-2", "shop-3", "web-2", "web-3"], &[]);
        assert_eq!(world.starts[0].skip_if_fingerprint, None);
    }
    world.applies();
    assert!(world.is_done(Goal::Applied) && world.is_done(Goal::Removed(name("shop-1"))));
    assert_eq!((world.reason("lb"), world.report("lb").service_failures), (None, None));
}

#[test]
fn a_report_is_retried_with_a_growing_backoff_and_notifies_as_behind() {
    let mut world = applied(vec![balancer()], &["shop-1", "web-1"]);
    world.catalog(&["shop-2", "web-1"], &[]);
    for seconds in [10.0, 20.0, 40.0, 80.0, 160.0, 300.0] {
        world.report_failed("shop");
        let next = world.report("lb").next.unwrap();
        assert_eq!((next.action, next.at), (NextAction::Retry, Some(world.in_seconds(seconds))));
        world.pass(seconds - 1.0);
        assert_eq!(world.starts, []);
        world.pass(1.0);
        assert_eq!((world.starts[0].trigger, world.starts[0].attempt), (Trigger::Retry, 0));
    }
    world.applies();
    assert_eq!(world.notifications, ["failed-services", "in-sync"]);
    assert!(world.events("lb").iter().all(RunEvent::is_success));
}

#[test]
fn check_output_after_a_report_is_skipped_and_changes_neither_the_status_nor_the_retries() {
    for lists_changes in [false, true] {
        let mut task = balancer();
        task.run.lists_changes = lists_changes;
        let mut world = applied(vec![task], &["shop-1", "web-1"]);
        world.catalog(&["shop-2", "web-1"], &[]);
        let mut revision = 0;
        for seconds in [10, 20, 40] {
            world.report_failed("shop");
            for _ in 0..seconds {
                revision += 1;
                world.respond(vec![passing("shop-2"), Instance { revision, ..passing("web-1") }]);
                assert_eq!((world.execute(), world.reason("lb")), ("lb skipped".to_owned(), Some("failed-services")));
                world.pass(1.0);
            }
            assert_eq!((world.starts[0].trigger, world.starts[0].skip_if_fingerprint), (Trigger::Retry, None));
        }
        world.report_failed("shop");
        world.respond(vec![passing("shop-2"), passing("web-1")]);
        assert_eq!(world.execute(), "lb skipped");
        assert!(!world.is_done(Goal::Added(name("shop-2"))) && !world.is_done(Goal::Removed(name("shop-1"))));
        let history = world.tasks.view().history("lb").unwrap();
        assert!(history.last_success.may_have(&passing("shop-1")), "the guard's baseline stays");
        assert_eq!(TaskRuns::new(&history.events).of_instance(|cause| cause.has_id("shop-2")).added, None);
    }
}

#[test]
fn check_output_that_waits_for_a_target_does_not_take_the_place_of_a_retry() {
    let mut task = balancer();
    task.run.rollout.targets.insert("x".to_owned());
    let mut world = applied(vec![task, at("busy", &["x"])], &["shop-1", "web-1"]);
    world.catalog(&["shop-2", "web-1"], &[]);
    world.report_failed("shop");
    world.request("busy").unwrap();
    world.respond(vec![passing("shop-2"), Instance { revision: 1, ..passing("web-1") }]);
    world.pass(10.0);
    assert_eq!(world.execute_all(), ["busy request", "lb retry"]);
}

#[test]
fn each_further_failed_service_notifies_again() {
    let mut task = balancer();
    task.run.warn_behind = Some(Duration::from_secs(5));
    let mut world = applied(vec![task], &["api-1", "shop-1", "web-1"]);
    for (services, expected) in [("shop", 1), ("shop", 1), ("shop web", 2), ("web", 2)] {
        world.request("lb").unwrap();
        world.report_failed(services);
        world.pass(5.0);
        assert_eq!(world.notifications, vec!["failed-services"; expected], "{services}");
    }
}

#[test]
fn the_history_credits_a_change_to_the_run_that_confirmed_it() {
    let mut world = applied(vec![balancer()], &["shop-1", "web-1"]);
    world.catalog(&["shop-2", "web-2"], &[]);
    world.report_failed("shop");
    world.pass(10.0);
    world.report_failed("shop");
    world.pass(20.0);
    world.applies();
    let events = world.events("lb");
    let runs = |id| TaskRuns::new(&events).of_instance(|cause| cause.has_id(id));
    assert_eq!([runs("shop-2").added, runs("shop-1").removed], [Some(&events[0]); 2]);
    assert_eq!([runs("web-2").added, runs("web-1").removed], [Some(&events[2]); 2]);
}

#[test]
fn a_task_that_gets_the_key_while_its_guard_trips_keeps_the_failing_instances() {
    let mut world = applied(vec![on_all_services("lb", false)], &["web-1"]);
    world.catalog(&[], &["web-1"]);
    assert_eq!(world.reason("lb"), Some("guard"));
    world.replace(vec![balancer()]);
    world.catalog(&[], &["web-1"]);
    assert_eq!((world.applies(), world.reason("lb")), (vec!["lb: web-1".to_owned()], None));
}

#[test]
fn a_repeat_that_reports_a_service_has_an_event() {
    let mut task = balancer();
    task.run.drift = Some(Drift { every: Duration::from_secs(5), corrects: true });
    let mut world = applied(vec![task], &["shop-1", "web-1"]);
    world.pass(5.0);
    world.report_failed("shop");
    assert_eq!(world.events("lb")[0].service_failure.as_deref(), Some("the command failed for shop"));
    world.pass(5.0);
    world.applies();
    assert_eq!((world.events("lb")[0].needs_retry(), world.reason("lb")), (false, None));
}

#[test]
fn the_changes_of_a_reported_service_are_listed_again() {
    let mut task = balancer();
    task.run.lists_changes = true;
    let mut world = applied(vec![task], &["shop-1", "web-1"]);
    world.catalog(&["shop-2", "web-2"], &[]);
    world.report_failed("shop");
    world.pass(10.0);
    let changes = world.starts[0].instance_changes.clone().unwrap();
    let ids = [&changes.added, &changes.removed].map(|list| list.iter().map(|it| &it.instance.id).collect::<Vec<_>>());
    assert_eq!(ids, [["shop-2"], ["shop-1"]]);
}

#[test]
fn a_chain_waits_only_for_the_reported_service() {
    let mut world = applied(behind_firewall(), &["shop-1", "shop-2", "web-1", "web-2"]);
    world.catalog(&["shop-2", "web-2"], &[]);
    world.report_failed("shop");
    assert_eq!(world.applies()[0], "fw: shop-1 shop-2 web-2");
}

#[test]
fn the_guard_baseline_moves_for_all_other_services() {
    let mut task = balancer();
    task.guards.max_change_percent = Some(50);
    let mut world = applied(vec![task], &["shop-1", "shop-2", "web-1", "web-2"]);
    world.catalog(&["shop-2", "shop-3", "web-2", "web-3"], &[]);
    world.report_failed("shop");
    world.catalog(&["shop-3", "web-3"], &[]);
    assert!(world.guard().starts_with("3 of 4 previously applied"), "{}", world.guard());
    world.catalog(&["shop-1", "web-3"], &[]);
    assert_eq!(world.applies(), ["lb: shop-1 web-3"]);
}

#[test]
fn only_the_addition_of_an_unready_instance_waits_also_after_a_failover() {
    for per_service in [false, true] {
        let mut world = applied(vec![on_all_services("lb", per_service)], &["web-1", "web-2"]);
        world.catalog(&["web-2", "web-3", "web-4"], &[]);
        for epoch in [2, 3] {
            world.report_unready("web-3");
            let waits = [Goal::Added(name("web-4")), Goal::Removed(name("web-1")), Goal::Added(name("web-2"))];
            assert_eq!(waits.map(|goal| world.is_done(goal)), [true; 3]);
            assert_eq!([Goal::Added(name("web-3")), Goal::Applied].map(|goal| world.is_done(goal)), [false; 2]);
            assert_eq!((world.reason("lb"), world.report("lb").status), (Some("unready-instances"), Status::Errored));

            world.fail_over(epoch);
            world.catalog(&["web-2", "web-3", "web-4"], &[]);
            assert_eq!(world.starts[0].skip_if_fingerprint, None);
            assert!(!world.is_done(Goal::Added(name("web-3"))));
        }
        world.applies();
        assert!(world.is_done(Goal::Applied) && world.is_done(Goal::Added(name("web-3"))));
        assert_eq!((world.reason("lb"), world.report("lb").unready_instances), (None, None));
    }
}

#[test]
fn unready_instances_are_retried_and_a_skipped_run_confirms_none() {
    let mut world = applied(vec![on_all_services("lb", false)], &["web-1"]);
    world.catalog(&["web-1", "web-2"], &[]);
    for (revision, seconds) in [(1, 10.0), (2, 20.0), (3, 40.0)] {
        world.report_unready("web-2");
        world.respond(vec![Instance { revision, ..passing("web-1") }, passing("web-2")]);
        assert_eq!((world.execute(), world.reason("lb")), ("lb skipped".to_owned(), Some("unready-instances")));
        assert!(!world.is_done(Goal::Added(name("web-2"))));
        assert_eq!(world.starts, []);
        world.pass(seconds);
        assert_eq!((world.starts[0].trigger, world.starts[0].skip_if_fingerprint), (Trigger::Retry, None));
    }
    world.applies();
    assert_eq!(world.reason("lb"), None);
}

#[test]
fn an_unready_instance_counts_as_applied_for_chains_and_changes() {
    let mut tasks = behind_firewall();
    tasks[1].run.lists_changes = true;
    let mut world = applied(tasks, &["web-1", "web-2"]);
    world.catalog(&["web-1", "web-2", "web-3"], &[]);
    world.execute();
    world.report_unready("web-3");
    world.catalog(&["web-2", "web-3"], &[]);
    world.report_unready("web-3");
    assert_eq!(world.starts[0].task, "fw");
    world.execute();
    assert!(world.is_done(Goal::Removed(name("web-1"))));
    world.pass(20.0);
    let retry = world.starts.iter().find(|start| start.task == "lb").unwrap();
    assert!(retry.instance_changes.as_ref().unwrap().is_empty());
}

#[test]
fn the_guard_baseline_includes_an_unready_instance() {
    let mut world = applied(vec![on_all_services("lb", false)], &["web-1"]);
    world.catalog(&["web-1", "web-2"], &[]);
    world.report_unready("web-2");
    let baseline = &world.tasks.view().history("lb").unwrap().last_success;
    assert_eq!(["web-1", "web-2", "web-3"].map(|id| baseline.may_have(&passing(id))), [true, true, false]);
}

#[test]
fn one_run_can_report_a_service_and_an_instance() {
    let mut world = applied(vec![balancer()], &["shop-1", "web-1"]);
    world.catalog(&["shop-1", "shop-2", "web-1", "web-2", "web-3"], &[]);
    let failed = FailedServices::parse(r#"quorate-failed-services: {"shop": "no"}"#, [], str::to_owned);
    world.finish_with(CommandReport { failed, unready: unready("web-2") });
    let waits = ["shop-2", "web-2", "web-3"].map(|id| world.is_done(Goal::Added(name(id))));
    assert_eq!(waits, [false, false, true]);
    let summary = world.events("lb")[0].service_failure.clone().unwrap();
    assert_eq!(summary, "the command failed for shop, and the device cannot use web-2 yet");
    assert_eq!(world.report("lb").out_of_sync.unwrap().reason.text, summary);
}

fn unready(ids: &str) -> Option<UnreadyInstances> {
    let reasons: BTreeMap<_, _> = ids.split(' ').map(|id| (id, "no route")).collect();
    UnreadyInstances::parse(&format!("quorate-unready-instances: {}", serde_json::json!(reasons)), str::to_owned)
}

fn query(includes_failing: bool) -> Query {
    RegexpQuery { includes_failing, ..RegexpQuery::default() }.into()
}

fn on_all_services(name: &str, per_service: bool) -> TaskSpec {
    let query = RegexpQuery { includes_failing: per_service, ..RegexpQuery::default() };
    let services = Services::Regexp { query, meta: BTreeMap::new() };
    let mut task = TaskSpec { condition: Condition::Services { services, use_as_module_input: true }, ..command(name) };
    task.run.per_service = per_service;
    task
}

fn balancer() -> TaskSpec {
    on_all_services("lb", true)
}

fn behind_firewall() -> Vec<TaskSpec> {
    let mut balancer = balancer();
    balancer.run.rollout.after.insert("fw".into());
    vec![on_all_services("fw", false), balancer]
}

/// Creates a leader whose tasks have applied these instances.
fn applied(tasks: Vec<TaskSpec>, ids: &[&str]) -> World {
    let mut world = site(tasks, 0);
    world.catalog(ids, &[]);
    world.applies();
    world
}

/// Returns an instance of the service that its ID starts with. The ID is also its address.
fn passing(id: &str) -> Instance {
    Instance {
        id: id.to_owned(),
        name: id.split('-').next().unwrap().to_owned(),
        address: id.to_owned(),
        port: 80,
        status: "passing".to_owned(),
        ..Instance::default()
    }
}

fn failing(id: &str) -> Instance {
    Instance { status: "critical".to_owned(), is_failing: true, ..passing(id) }
}

impl World {
    fn catalog(&mut self, passing_ids: &[&str], failing_ids: &[&str]) {
        self.respond(
            passing_ids.iter().copied().map(passing).chain(failing_ids.iter().copied().map(failing)).collect(),
        );
    }

    /// Responds to the queries of tasks with and without `per_service`.
    fn respond(&mut self, mut instances: Vec<Instance>) {
        instances.sort();
        self.data(&query(false), Data::Services(instances.clone().into()));
        self.data(&query(true), Data::Services(instances.into()));
    }

    /// Finishes all runs successfully. Returns each one's task and instance IDs.
    fn applies(&mut self) -> Vec<String> {
        self.apply_all().iter().map(|run| run.replace(":80", "").replacen(' ', ": ", 1)).collect()
    }

    /// Finishes the balancer's run with a report of these services.
    fn report_failed(&mut self, services: &str) {
        let reasons: BTreeMap<_, _> = services.split(' ').map(|service| (service, "rejected")).collect();
        let stdout = format!("quorate-failed-services: {}", serde_json::json!(reasons));
        self.finish_with(CommandReport { failed: FailedServices::parse(&stdout, [], str::to_owned), unready: None });
    }

    /// Finishes the balancer's run with a report of these instances.
    fn report_unready(&mut self, ids: &str) {
        self.finish_with(CommandReport { failed: None, unready: unready(ids) });
    }

    fn finish_with(&mut self, report: CommandReport) {
        self.starts.sort_by_key(|start| start.task != "lb");
        let start = &self.starts[0];
        self.tasks.run(start.run).record_report(&start.task, report);
        assert_ne!(self.execute(), "lb skipped");
    }

    fn is_done(&mut self, goal: Goal) -> bool {
        self.pass(0.5);
        let request = question(goal, &["lb"]);
        self.tasks.waits().poll(&request, self.now).unwrap();
        for includes_failing in [false, true] {
            self.tasks.waits().record_fresh(&query(includes_failing), self.now.mono);
        }
        self.tasks.waits().poll(&request, self.now).unwrap().is_done()
    }
}
