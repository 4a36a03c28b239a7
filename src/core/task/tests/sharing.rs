//! Delegated runs: known members, rejections, and the requests served by a previous leader's run.

use std::collections::BTreeMap;

use quorate_proto::MemberId;

use super::*;
use crate::task::assigner::{AFFINITY_WAIT, Assigner};

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn executor(capacity: usize) -> Executor {
    Executor { labels: BTreeMap::new(), capacity }
}

fn on(name: &str, member: &str) -> TaskSpec {
    let mut spec = without_retry(command(name));
    spec.run.run_on.ids = [member.to_owned()].into();
    spec
}

/// `a1` is about to become the leader; the members in `here` have already reported.
fn shared(specs: Vec<TaskSpec>, here: &[&str]) -> World {
    let mut world = World::new(specs);
    world.tasks.enable_delegation(Assigner::new(id("a1"), executor(2)));
    let (here, alive) = (here.iter().map(|name| (id(name), executor(2))).collect(), ["a1", "a2", "a3"].map(id));
    world.tasks.failover().begin_delegation(BTreeMap::new(), BTreeSet::new(), alive.into(), here, world.now);
    world
}

fn adopted(task: &str, tickets: &[u64]) -> AdoptedRun {
    AdoptedRun {
        instances: None,
        task: task.into(),
        run: RunId::from_u128(7),
        executor: id("a2"),
        trigger: Trigger::Request,
        started_at: Timestamp::from_second(1_793_491_100).unwrap(),
        attempt: 0,
        tickets: tickets.to_vec(),
        inputs_hash: None,
    }
}

#[test]
fn an_executor_known_before_the_leadership_need_not_announce_itself_again() {
    let mut world = shared(vec![on("t", "a2")], &["a2", "a3"]);
    world.lead(1);
    assert_eq!(world.started().executor, Some(id("a2")));
}

#[test]
fn a_refused_run_goes_to_another_member_and_is_offered_again_later() {
    let mut world = shared(vec![without_retry(command("any")), on("third", "a3")], &["a2", "a3"]);
    world.lead(1);
    let refuse = |world: &mut World, start: &StartAttempt| {
        let member = start.executor.clone().unwrap_or_else(|| id("a1"));
        let why = format!("{member} refuses the run: no provider");
        world.tasks.executors().handle_rejection(&start.task, &member, why.clone(), world.now);
        world.finish(start, Outcome::Interrupted(why));
        member
    };
    let starts = std::mem::take(&mut world.starts);
    let mut refused: Vec<MemberId> = starts.iter().map(|start| refuse(&mut world, start)).collect();
    // The next attempt starts immediately, and never on the same member.
    let next = world.started();
    assert_eq!(next.task, "any");
    refused.push(refuse(&mut world, &next));
    assert_ne!(refused[0], refused[2]);
    let unplaced = world.report("third").no_executor_reason.unwrap();
    assert_eq!(unplaced, "all members rejected the task: a3 refuses the run: no provider");
    world.pass(1.0);
    assert!(world.starts.iter().any(|start| start.task == "third"), "it is asked again");
}

#[test]
fn a_full_cluster_leaves_no_timer_behind() {
    let mut world = shared(["a", "b", "c", "d", "e"].map(|name| on(name, "a2")).to_vec(), &["a2", "a3"]);
    world.lead(1);
    assert_eq!(world.starts.len(), 2);
    // `pass` fails if an expired timer remains.
    world.pass(AFFINITY_WAIT.as_secs_f64() * 3.0);
    assert_eq!(world.starts.len(), 2);
}

#[test]
fn an_adopted_run_completes_the_request_that_it_was_started_for() {
    for (of_run, served) in [(vec![41], true), (vec![40], false)] {
        let mut world = shared(vec![without_retry(command("t"))], &["a2", "a3"]);
        world.tasks.failover().restore_run_request("t", 41, Some("token b".to_owned()), AcceptedLoss::Everything);
        let until = world.now.mono + Duration::from_secs(30);
        world.lead_after(2, vec![PreviousRunWait { task: "t".into(), until, text: String::new() }]);
        assert!(world.tasks.failover().adopt(adopted("t", &of_run), Epoch(2), world.now));
        world.drain();
        assert_eq!(world.starts, []);
        world.tasks.run(RunId::from_u128(7)).record_process_exit(
            MemberId::new("a2").unwrap(),
            None,
            Some([7; 32]),
            world.now.wall,
        );
        world.tasks.handle_run_finished(RunId::from_u128(7), Outcome::Success, world.now);
        world.drain();
        assert_eq!(world.served == [(41, None)], served);
        let start = world.started();
        // Without changes, only tasks without a requested run are skipped.
        assert_eq!((start.skip_if_fingerprint.is_some(), start.tickets.is_empty()), (served, served), "{start:?}");
        world.finish(&start, if served { Outcome::Unchanged } else { Outcome::Success });
        assert_eq!(world.served, [(41, None)]);
    }
}

#[test]
fn a_task_waits_for_an_unadopted_run_to_exit() {
    let mut world = shared(vec![command("t")], &["a2", "a3"]);
    let until = world.now.mono + Duration::from_secs(1);
    world.lead_after(2, vec![PreviousRunWait { task: "t".into(), until, text: String::new() }]);
    let until = world.now.mono + Duration::from_secs(5);
    world.tasks.failover().wait_for_previous_run("t", &id("a2"), until, world.now);
    world.pass(4.9);
    assert_eq!(world.starts, []);
    world.pass(0.2);
    assert_eq!(world.starts.len(), 1);
}

#[test]
fn an_adopted_run_with_unknown_instances_keeps_the_previous_guard_baseline() {
    let mut world = shared(vec![command("t")], &["a2", "a3"]);
    let kept = SavedHistory {
        last_success: LastSuccess { instances: Some(BTreeSet::from([7])), ..LastSuccess::default() },
        ..SavedHistory::default()
    };
    world.tasks.failover().restore(BTreeMap::from([("t".into(), kept)]), &BTreeSet::new());
    let until = world.now.mono + Duration::from_secs(30);
    world.lead_after(2, vec![PreviousRunWait { task: "t".into(), until, text: String::new() }]);
    assert!(world.tasks.failover().adopt(adopted("t", &[]), Epoch(2), world.now));
    world.tasks.handle_run_finished(RunId::from_u128(7), Outcome::Success, world.now);
    assert_eq!(world.tasks.view().history("t").unwrap().last_success.instances, Some(BTreeSet::from([7])));
}

const ADOPTED: RunId = RunId::from_u128(7);

/// The task has had a successful run with the member `a1`. An hour later, a new leader sees `members` and adopts
/// another run with the inputs of the first one.
fn adopting(spec: TaskSpec, members: &[&str]) -> World {
    let mut world = shared(vec![without_retry(spec)], &["a2", "a3"]);
    world.members(&["a1"]);
    world.lead(1);
    world.request("t").unwrap();
    let mut inputs_hash = None;
    while let Some(start) = world.starts.pop() {
        inputs_hash = Some(start.inputs.hash(&start.spec));
        world.finish(&start, Outcome::Success);
    }
    world.lose();
    world.members(members);
    world.pass(3600.0);
    let kept = BTreeMap::from([("t".into(), world.tasks.view().history("t").unwrap().clone())]);
    world.tasks.failover().restore(kept, &BTreeSet::from(["t".into()]));
    let until = world.now.mono + Duration::from_secs(30);
    world.lead_after(2, vec![PreviousRunWait { task: "t".into(), until, text: String::new() }]);
    assert!(world.tasks.failover().adopt(AdoptedRun { inputs_hash, ..adopted("t", &[]) }, Epoch(2), world.now));
    world
}

fn end_adopted(world: &mut World, outcome: Outcome) {
    world.tasks.handle_run_finished(ADOPTED, outcome, world.now);
    world.drain();
}

fn results() -> [Outcome; 4] {
    let why = || "why".to_owned();
    [Outcome::Success, Outcome::Failure(why()), Outcome::TimedOut(why()), Outcome::Cancelled(why())]
}

/// The first schedule has a tick between the two leaders, the second has none.
fn kinds() -> [TaskSpec; 5] {
    let (hourly, yearly) = (on_schedule("t", "0 * * * *"), on_schedule("t", "0 0 1 1 *"));
    [module(hourly.clone()), hourly, yearly, command("t"), on_members("t", None)]
}

#[test]
fn an_adopted_run_with_the_present_inputs_is_not_repeated() {
    for spec in kinds() {
        for outcome in results() {
            let mut world = adopting(spec.clone(), &["a1"]);
            end_adopted(&mut world, outcome.clone());
            assert_eq!(world.starts, [], "{outcome:?}");
        }
    }
}

#[test]
fn an_adopted_run_is_repeated_if_it_is_interrupted() {
    for spec in kinds() {
        let mut world = adopting(spec, &["a1"]);
        end_adopted(&mut world, Outcome::Interrupted("its member died".to_owned()));
        world.pass(30.0);
        assert_eq!(world.started().skip_if_fingerprint, None);
    }
}

#[test]
fn a_trigger_before_or_after_an_adoption_is_not_lost() {
    for outcome in results() {
        let mut before = adopting(on_members("t", None), &["a1", "a4"]);
        let mut after = adopting(on_members("t", None), &["a1"]);
        after.members(&["a1", "a4"]);
        for world in [&mut before, &mut after] {
            end_adopted(world, outcome.clone());
            assert_eq!(world.starts.len(), 1, "{outcome:?}");
        }
    }
}

#[test]
fn a_new_revision_still_runs_after_an_adopted_run_with_current_inputs() {
    let mut world = adopting(on_members("t", None), &["a1"]);
    world.tasks.definitions().handle_reload([&"t".into()], world.now);
    world.drain();
    end_adopted(&mut world, Outcome::Success);
    assert_eq!((world.starts.len(), world.reason("t")), (1, Some("running")));
}

#[test]
fn a_cancel_of_an_adopted_run_reports_a_queued_run_only_after_a_change() {
    for (members, queued) in [(&["a1"][..], None), (&["a1", "a4"], Some(Trigger::Failover))] {
        let mut world = adopting(on_members("t", None), members);
        world.drain();
        assert_eq!(world.tasks.requests().cancel("t", "a test", world.now).unwrap().queued_trigger, queued);
    }
}

#[test]
fn an_inspection_goes_to_its_member_even_if_that_is_full_and_to_the_leader_if_it_refuses() {
    let mut world = shared(vec![on("one", "a2"), on("two", "a2")], &["a2", "a3"]);
    world.lead(1);
    assert_eq!(world.take_starts().len(), 2);
    world.tasks.executors().handle_rejection("refused", &id("a2"), "it lacks a provider".to_owned(), world.now);
    for (task, executor) in [("taken", Some(id("a2"))), ("refused", None)] {
        world.tasks.begin_one_off(module(on(task, "a2")), RunKind::Inspect, None, world.now).unwrap();
        world.drain();
        assert_eq!(world.started().executor, executor);
    }
}

#[test]
fn an_inherited_run_uses_capacity_until_its_executor_had_time_to_report_it() {
    for is_adopted in [false, true] {
        let mut world = shared(["t", "u", "v"].map(|name| on(name, "a2")).into(), &["a2", "a3"]);
        world.tasks.failover().reserve_capacity([(RunId::from_u128(7), id("a2"))].into());
        let until = world.now.mono + Duration::from_secs(30);
        world.lead_after(2, vec![PreviousRunWait { task: "t".into(), until, text: String::new() }]);
        assert_eq!(world.starts.len(), 1);
        if is_adopted {
            assert!(world.tasks.failover().adopt(adopted("t", &[]), Epoch(2), world.now));
        }
        world.pass(1.0);
        assert_eq!(world.starts.len(), if is_adopted { 1 } else { 2 });
    }
}
