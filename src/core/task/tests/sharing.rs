//! Delegated runs: known members, refusals, and the promises of a former leader's run.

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

/// `a1` is about to lead; the members in `here` have already reported.
fn shared(specs: Vec<TaskSpec>, here: &[&str]) -> World {
    let mut world = World::new(specs);
    world.tasks.delegate_with(Assigner::new(id("a1"), executor(2)));
    let (here, alive) = (here.iter().map(|name| (id(name), executor(2))).collect(), ["a1", "a2", "a3"].map(id));
    world.tasks.begin_delegation(BTreeMap::new(), BTreeSet::new(), alive.into(), here, world.now());
    world
}

fn adopted(task: &str, tickets: &[u64]) -> AdoptedRun {
    AdoptedRun {
        task: task.to_owned(),
        run: RunId(uuid::Uuid::from_u128(7)),
        executor: id("a2"),
        trigger: Trigger::Request,
        began: DateTime::from_timestamp(1_793_491_100, 0).unwrap().with_timezone(&Local),
        attempt: 0,
        tickets: tickets.to_vec(),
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
    let refuse = |world: &mut World, start: &Start| {
        let member = start.executor.clone().unwrap_or_else(|| id("a1"));
        let why = format!("{member} refuses the run: no provider");
        world.tasks.handle_refusal(&start.task, &member, why.clone(), world.now(), world.wall);
        world.finish(start, Outcome::Interrupted(why));
        member
    };
    let starts = std::mem::take(&mut world.starts);
    let mut refused: Vec<MemberId> = starts.iter().map(|start| refuse(&mut world, start)).collect();
    // The next attempt comes at once, and never on the same member.
    let next = world.started();
    assert_eq!(next.task, "any");
    refused.push(refuse(&mut world, &next));
    assert_ne!(refused[0], refused[2]);
    let unplaced = world.report("third").unplaced.unwrap();
    assert_eq!(unplaced, "all members refuse the task: a3 refuses the run: no provider");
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
fn a_run_that_is_taken_over_keeps_the_promise_that_it_was_made_for() {
    for (of_run, served) in [(vec![41], true), (vec![40], false)] {
        let mut world = shared(vec![without_retry(command("t"))], &["a2", "a3"]);
        world.tasks.note_promise("t", 41, Some("token b".to_owned()));
        let until = world.mono + Duration::from_secs(30);
        world.lead_after(2, vec![Unfinished { task: "t".to_owned(), until, text: String::new() }]);
        world.tasks.hold_for_adoption("t", &id("a2"));
        assert!(world.tasks.adopt(adopted("t", &of_run), Epoch(2), world.now(), world.wall));
        world.drain();
        assert_eq!(world.starts, []);
        world.tasks.note_fingerprint(RunId(uuid::Uuid::from_u128(7)), Some([7; 32]));
        world.tasks.handle_run_finished(RunId(uuid::Uuid::from_u128(7)), Outcome::Success, world.now(), world.wall);
        world.drain();
        assert_eq!(world.served == [(41, None)], served);
        let start = world.started();
        // Without changes, only tasks without a promised run are skipped.
        assert_eq!((start.unless.is_some(), start.tickets.is_empty()), (served, served), "{start:?}");
        world.finish(&start, if served { Outcome::Unchanged } else { Outcome::Success });
        assert_eq!(world.served, [(41, None)]);
    }
}

#[test]
fn a_task_whose_run_was_not_taken_over_waits_until_that_is_over() {
    let mut world = shared(vec![command("t")], &["a2", "a3"]);
    let until = world.mono + Duration::from_secs(30);
    world.lead_after(2, vec![Unfinished { task: "t".to_owned(), until, text: String::new() }]);
    world.tasks.hold_for_adoption("t", &id("a2"));
    world.pass(60.0);
    assert_eq!(world.starts, [], "however long that takes");
    let until = world.mono + Duration::from_secs(5);
    world.tasks.hold_until("t", &id("a2"), until, world.now(), world.wall);
    world.pass(4.9);
    assert_eq!(world.starts, []);
    world.pass(0.2);
    assert_eq!(world.starts.len(), 1);
}

#[test]
fn after_a_run_that_was_taken_over_the_guard_compares_with_the_run_before() {
    let mut world = shared(vec![command("t")], &["a2", "a3"]);
    let kept = SavedHistory { applied: Some(BTreeSet::from([7])), ..SavedHistory::default() };
    world.tasks.restore(BTreeMap::from([("t".to_owned(), kept)]), &BTreeSet::new());
    let until = world.mono + Duration::from_secs(30);
    world.lead_after(2, vec![Unfinished { task: "t".to_owned(), until, text: String::new() }]);
    assert!(world.tasks.adopt(adopted("t", &[]), Epoch(2), world.now(), world.wall));
    world.tasks.handle_run_finished(RunId(uuid::Uuid::from_u128(7)), Outcome::Success, world.now(), world.wall);
    assert_eq!(world.tasks.kept("t").unwrap().applied, Some(BTreeSet::from([7])));
}

const ADOPTED: RunId = RunId(uuid::Uuid::from_u128(7));

/// The task has had a successful run. An hour later, a new leader adopts another run of it.
fn adopting(spec: TaskSpec, trigger: Trigger) -> World {
    let mut world = shared(vec![without_retry(spec)], &["a2", "a3"]);
    world.lead(1);
    world.request("t").unwrap();
    while let Some(start) = world.starts.pop() {
        world.tasks.note_fingerprint(start.run, Some([1; 32]));
        world.finish(&start, Outcome::Success);
    }
    world.lose();
    world.pass(3600.0);
    let kept = BTreeMap::from([("t".to_owned(), world.tasks.kept("t").unwrap().clone())]);
    world.tasks.restore(kept, &BTreeSet::from(["t".to_owned()]));
    let until = world.mono + Duration::from_secs(30);
    world.lead_after(2, vec![Unfinished { task: "t".to_owned(), until, text: String::new() }]);
    assert!(world.tasks.adopt(AdoptedRun { trigger, ..adopted("t", &[]) }, Epoch(2), world.now(), world.wall));
    world.tasks.note_fingerprint(ADOPTED, Some([7; 32]));
    world
}

fn end_adopted(world: &mut World, outcome: Outcome) {
    world.tasks.handle_run_finished(ADOPTED, outcome, world.now(), world.wall);
    world.drain();
}

#[test]
fn an_adopted_command_with_a_schedule_runs_once() {
    // The first schedule had a tick since the newest event, the second had none.
    for cron in ["0 * * * *", "0 0 1 1 *"] {
        let why = || "why".to_owned();
        for outcome in [Outcome::Success, Outcome::Failure(why()), Outcome::TimedOut(why()), Outcome::Cancelled(why())]
        {
            let mut world = adopting(on_schedule("t", cron), Trigger::Schedule);
            end_adopted(&mut world, outcome.clone());
            assert_eq!(world.starts, [], "{cron}, {outcome:?}");
        }
    }
}

#[test]
fn an_adopted_command_with_a_schedule_runs_again_if_it_is_interrupted() {
    let mut world = adopting(on_schedule("t", "0 0 1 1 *"), Trigger::Request);
    end_adopted(&mut world, Outcome::Interrupted("its member died".to_owned()));
    world.pass(30.0);
    assert_eq!(world.started().unless, None);
}

#[test]
fn an_adopted_module_with_a_schedule_runs_again_only_with_other_inputs() {
    let mut world = adopting(module(on_schedule("t", "0 * * * *")), Trigger::Schedule);
    end_adopted(&mut world, Outcome::Success);
    assert_eq!(world.started().unless, Some([7; 32]));
}

#[test]
fn an_adopted_run_that_is_cancelled_runs_again_only_with_other_inputs() {
    let mut world = adopting(command("t"), Trigger::Request);
    world.tasks.cancel("t", "cancelled by a test", world.now(), world.wall).unwrap();
    end_adopted(&mut world, Outcome::Interrupted("stopped".to_owned()));
    let check = world.started();
    assert_eq!(check.unless, Some([7; 32]));
    world.finish(&check, Outcome::Unchanged);
    world.request("t").unwrap();
    assert_eq!(world.started().unless, None);
}
