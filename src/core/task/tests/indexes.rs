//! An input visits only the affected tasks, with the same result as visiting all of them.

use std::sync::Arc;

use proptest::prelude::*;
use quorate_proto::MemberId;

use super::data::{instances, on_services, service};
use super::*;
use crate::cluster::ClusterVersion;
use crate::hold::{Hold, Reason};
use crate::task::sync::StoredTime;
use crate::task::task_state::TaskState;

fn specs() -> Vec<TaskSpec> {
    let mut elsewhere = command("elsewhere");
    elsewhere.run.run_on.ids = ["a2".to_owned()].into();
    let mut drifts = module(on_services("drifts", &["db"]));
    drifts.run.drift = Some(Drift { every: Duration::from_secs(7), corrects: true });
    let zoned = Condition::Schedule { cron: "*/9 * * * * * *".to_owned(), timezone: Some("Europe/Oslo".to_owned()) };
    let park = Some(Park { after: 1, base: Duration::from_secs(3), cap: Duration::from_secs(9) });
    vec![
        TaskSpec { park, ..without_retry(command("parks")) },
        on_members("buffered", Some((2, 6))),
        on_schedule("ticks", "*/5 * * * * * *"),
        TaskSpec { condition: zoned, ..command("zoned") },
        TaskSpec {
            guards: Guards { min_instances: Some(2), ..Guards::default() },
            ..on_services("guarded", &["web", "db"])
        },
        elsewhere,
        drifts,
    ]
}

fn after(mut spec: TaskSpec, earlier: &str) -> TaskSpec {
    spec.run.rollout.after.extend((spec.name != earlier && spec.name != "parks").then(|| earlier.into()));
    spec.run.rollout.order_only = spec.name == "drifts";
    spec
}

fn executor() -> Executor {
    Executor { labels: BTreeMap::new(), capacity: 1 }
}

/// Gives one input to the tasks. `a` and `b` choose its arguments.
fn apply(world: &mut World, (input, a, b): (u8, usize, usize), epoch: u64) {
    let (at, mut specs) = (world.now, specs());
    let spec = specs[a % specs.len()].clone();
    let (task, query, yes) = (spec.name.clone(), service(["web", "db"][a % 2]), b.is_multiple_of(2));
    let (other, why, tasks) = (MemberId::new("a2").unwrap(), || "why".to_owned(), &mut world.tasks);
    let until = at.mono + Duration::from_secs(4);
    match input {
        0 | 1 => tasks.handle_lease(Epoch(epoch), vec![PreviousRunWait { task, until, text: why() }], at),
        2 if yes => tasks.handle_lease_lost(),
        2 => tasks.obstacles().begin_transfer(),
        3 => tasks.inputs().handle_members(&[member(&(b % 3).to_string())], at),
        4..=7 => {
            let data = Arc::new(instances(&["x", "y", "z"][..b % 4]));
            tasks.inputs().handle_data([(query, data, ResponseInfo::default())], at);
        }
        8 => tasks
            .inputs()
            .handle_faults(yes.then(|| (query, crate::definition::QueryFault::new(why()))).into_iter().collect()),
        9 => tasks.inputs().clear_results(),
        10 | 11 => drop(tasks.requests().override_guard(&task, None, at)),
        12 => drop(tasks.definitions().set_enabled(&task, !b.is_multiple_of(4), at)),
        13 => drop(tasks.requests().cancel(&task, "me", at)),
        14 => tasks.obstacles().set_pause(b.is_multiple_of(4).then(pause)),
        15 if b.is_multiple_of(4) => {
            tasks.obstacles().set_obstacle(&task, ObstacleKind::RenameCheck.self_clearing(why()));
        }
        15 => tasks.obstacles().clear_obstacle(&task, ObstacleKind::RenameCheck),
        16 => {
            let hold = b.is_multiple_of(3).then(|| Hold::new(&task, Reason::Renamed, why()));
            tasks.obstacles().set_holds(&task, hold.as_slice(), at);
        }
        17 => tasks.definitions().remove(&task, at),
        18 => {
            specs.rotate_left(b % 3);
            tasks.definitions().replace(specs, at);
        }
        19 => drop(tasks.begin_one_off(spec, if yes { RunKind::FirstApply } else { RunKind::Inspect }, None, at)),
        20 if yes => tasks.definitions().confirm_creation(&task),
        20 => drop(tasks.requests().cancel_one_off(&task, "me")),
        21 => tasks.executors().set_members(yes.then(|| (other, executor())).into_iter().collect()),
        22 => tasks.executors().handle_rejection(&task, &other, why(), at),
        23 => {
            tasks.handle_version(&ClusterVersion { number: if yes { 12 } else { 11 }, ..Default::default() });
        }
        24..=31 if !world.starts.is_empty() => {
            let outcomes =
                [Outcome::Failure(why()), Outcome::Interrupted(why()), Outcome::Drifted(why()), Outcome::Success];
            let start = world.starts.remove(a % world.starts.len());
            tasks.handle_run_finished(start.run, outcomes[b % 4].clone(), at);
        }
        32 => tasks.definitions().update([if yes { on_services(&task, &["cache"]) } else { spec }], at),
        33 => tasks.definitions().update([after(spec, ["parks", "guarded"][b % 2])], at),
        _ => {
            world.go_to(at.mono + Duration::from_millis(500 * (b % 12) as u64));
            world.tasks.handle_timeout(world.now);
        }
    }
    world.drain();
}

proptest! {
    #[test]
    fn incremental_scheduling_matches_a_full_scan(
        inputs in proptest::collection::vec((0..40_u8, 0..84_usize, 0..84_usize), 0..150),
        delegates in any::<bool>(),
    ) {
        let [mut few, mut all] = [(); 2].map(|()| World::with(specs(), SchedulerSettings { max_parallel: Some(2), ..SchedulerSettings::default() }));
        if delegates {
            for world in [&mut few, &mut all] {
                world.tasks.enable_delegation(Assigner::new(MemberId::new("a1").unwrap(), executor()));
            }
        }
        for (epoch, input) in (1..).zip(inputs) {
            all.tasks.mark_all_dirty();
            apply(&mut few, input, epoch);
            apply(&mut all, input, epoch);
            prop_assert_eq!((&few.starts, &few.served), (&all.starts, &all.served));
            prop_assert_eq!(std::mem::take(&mut few.logs), std::mem::take(&mut all.logs));
            prop_assert_eq!(few.tasks.poll_timeout(), all.tasks.poll_timeout());
            prop_assert_eq!(few.tasks.task_states().process_count(), few.starts.len());
            let states = few.tasks.task_states();
            prop_assert!(states.iter().filter(|it| it.definition.is_hidden()).map(TaskState::name).eq(states.hidden().map(TaskState::name)));
            let mut expected = all.uncached_reports();
            expected.retain(|report| all.tasks.view().history(&report.name).is_some() || all.tasks.view().removed_specs().any(|it| it.name == report.name));
            let reports: Vec<_> = few.tasks.reports().iter().map(|it| TaskReport::clone(it)).collect();
            prop_assert_eq!(reports, expected);
            let specs: Vec<_> = few.tasks.reports_and_specs().1.iter().cloned().collect();
            let view = few.tasks.view();
            prop_assert_eq!(specs, view.specs().chain(view.removed_specs().cloned()).collect::<Vec<_>>());
            for query in view.all_specs().flat_map(TaskSpec::queries) {
                let users = view.all_specs().filter(|spec| spec.queries().contains(&query));
                prop_assert!(users.eq(view.specs_using(&[query.clone()].into())));
            }
        }
    }

    #[test]
    fn lookups_and_watches_follow_every_change(
        inputs in proptest::collection::vec((0..40_u8, 0..84_usize, 0..84_usize), 0..100),
    ) {
        let (mut world, mut watched) = (World::new(specs()), BTreeSet::new());
        for (epoch, input) in (1..).zip(inputs) {
            apply(&mut world, input, epoch);
            match world.tasks.definitions().take_changed_queries() {
                Some(changed) => watched.extend(changed),
                None => watched = world.tasks.definitions().prune_queries(),
            }
            prop_assert_eq!(&watched, &world.tasks.task_states().queries());
            let reports = world.tasks.reports();
            let enabled = reports.filter_map(|report| report.enabled.then(|| report.clone()));
            for TaskSpec { name, .. } in specs() {
                let report = reports.iter().find(|report| report.name == name);
                prop_assert_eq!(reports.get(&name), report);
                prop_assert_eq!(enabled.contains(&name), report.is_some_and(|report| report.enabled));
                let view = world.tasks.view();
                let dependents = view.all_specs().filter(|spec| spec.depends_on().any(|other| *other == name));
                prop_assert!(dependents.eq(view.dependents(&name)));
            }
        }
    }
}

#[test]
fn a_blocked_task_records_a_scheduled_time_without_an_input_even_if_it_is_already_out_of_sync() {
    for outcome in [Outcome::Success, Outcome::Failure("why".to_owned())] {
        let mut world = World::idle_leader(vec![without_retry(on_schedule("ticks", "*/5 * * * * * *"))]);
        world.pass(5.0);
        let start = world.started();
        world.finish(&start, outcome.clone());
        world.lose();
        let until = world.now.mono + Duration::from_secs(7);
        world.tasks.failover().restore_run_request("ticks", 1, None, AcceptedLoss::Everything);
        world.lead_after(2, vec![PreviousRunWait { task: "ticks".into(), until, text: "why".to_owned() }]);
        assert_eq!(world.reason("ticks").is_none(), outcome == Outcome::Success);

        let next_tick = world.in_seconds(5.0);
        world.pass(6.0);
        let recorded = world.tasks.view().history("ticks").unwrap().sync.tick;
        assert_eq!(recorded.map(StoredTime::time), Some(next_tick), "after {outcome:?}");
    }
}

#[test]
fn a_finished_run_updates_only_its_task_and_the_next_queued_task() {
    let mut world = World::new((0..100).map(|number| command(&format!("t{number}"))).collect());
    world.lead(1);
    let before = world.tasks.reports();
    let first = world.starts.remove(0);
    world.finish(&first, Outcome::Success);
    assert_eq!(world.tasks.task_states().dirty_ids().len(), 1, "the task that has started");
    let after = world.tasks.reports();
    let new = before.iter().zip(after.iter()).filter(|(before, after)| !Arc::ptr_eq(before, after));
    assert_eq!(new.map(|(_, report)| report.name.as_str()).collect::<Vec<_>>(), ["t0", "t8"]);
}

#[test]
fn updating_a_task_keeps_its_position_and_visits_no_other_task() {
    let mut world = World::idle_leader(["a", "b", "c"].map(command).into());
    world.tasks.handle_timeout(world.now);
    world.tasks.definitions().update([on_services("b", &["web"])], world.now);
    assert_eq!(world.tasks.task_states().dirty_ids().len(), 1);
    assert_eq!(world.tasks.definitions().take_changed_queries(), Some([service("web")].into()));
    assert_eq!(world.tasks.reports().iter().map(|report| report.name.as_str()).collect::<Vec<_>>(), ["a", "b", "c"]);
}

#[test]
fn chains_are_recomputed_only_for_a_task_that_affects_them() {
    let chain = [command("first"), after(command("second"), "first"), after(command("waits"), "missing")];
    for (changed, affects_chains) in [
        (command("other"), false),
        (command("first"), true),
        (command("second"), true),
        (command("missing"), true),
        (after(command("other"), "first"), true),
    ] {
        let mut order = crate::rollout::RolloutOrder::default();
        order.compute_positions(&chain.each_ref());
        order.record_definition(&changed);
        assert_eq!(!order.has_current_positions(), affects_chains, "{}", changed.name);
    }
}
