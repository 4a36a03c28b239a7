use std::time::Duration;

use super::*;
use crate::cluster::View;
use crate::records::plans::{self, Decision};
use crate::task::report::{Activity, Status};
use crate::task::{RunId, Trigger};

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

pub(in crate::agent) fn cluster(epoch: u64, members: &[(&str, MemberState)]) -> ClusterSnapshot {
    let view = View { leader: Some(id("a1")), ..crate::samples::view(epoch, members) };
    ClusterSnapshot {
        view,
        since: BTreeMap::new(),
        leader_since: None,
        leader_why: "lowest id alive".to_owned(),
        leaderships: Arc::default(),
        high_availability: true,
        state_at_rest: None,
        leading: true,
    }
}

pub(in crate::agent) fn event(run: u128, epoch: u64) -> RunEvent {
    RunEvent {
        id: RunId::from_u128(run),
        success: true,
        start_time: DateTime::UNIX_EPOCH.into(),
        end_time: (DateTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(run).unwrap())).into(),
        error: None,
        epoch,
        trigger: "schedule".to_owned(),
        cut_short: None,
        agent: None,
        exit_code: None,
        revision: None,
        asked_by: None,
        resources: None,
        changed: None,
    }
}

fn run(run: u128, cancelled_by: Option<&str>) -> ActiveRun {
    ActiveRun {
        id: RunId::from_u128(run),
        start_time: DateTime::UNIX_EPOCH.into(),
        trigger: Trigger::Schedule,
        cancelled_by: cancelled_by.map(str::to_owned),
        changed: None,
        agent: None,
    }
}

/// One task with these events, newest first.
pub(in crate::agent) fn tasks(events: &[RunEvent], run: Option<ActiveRun>) -> TasksSnapshot {
    let report = TaskReport {
        name: "web".into(),
        enabled: true,
        status: Status::Unknown,
        events: events.to_vec(),
        activity: Activity::Idle,
        source: String::new(),
        providers: Vec::new(),
        next_run: None,
        next_retry: None,
        progress: None,
        deleted: false,
        holds: Vec::new(),
        run,
        grace: Duration::ZERO,
        timeout: None,
        drift: None,
        agent: None,
        unplaced: None,
    };
    TasksSnapshot { leading: true, tasks: vec![Arc::new(report)], ..TasksSnapshot::default() }
}

const TWO: &[(&str, MemberState)] = &[("a1", MemberState::Alive), ("a2", MemberState::Alive)];

fn see(stream: &EventStream, cluster: &ClusterSnapshot, tasks: &TasksSnapshot) {
    stream.observe(cluster, tasks, DateTime::UNIX_EPOCH);
}

fn told(stream: &EventStream, after: Option<(u64, u64)>) -> Vec<String> {
    let batch = stream.after(after, 1000).unwrap();
    assert!(!batch.gap);
    let words = |entry: &Entry| match &entry.happened {
        ClusterEvent::Leads { leader, .. } => format!("{leader} leads"),
        ClusterEvent::Member { id, state, .. } => format!("{id} {}", state.map_or("gone", MemberState::as_str)),
        ClusterEvent::Started { run, .. } => format!("started {}", run.id.uuid().as_u128()),
        ClusterEvent::Cancelled { run, .. } => format!("cancelled {}", run.id.uuid().as_u128()),
        ClusterEvent::Ended { event, .. } => format!("ended {}", event.id.uuid().as_u128()),
        ClusterEvent::Drift { state, .. } => {
            format!("drift {}", state.found.as_ref().map_or("gone", |found| &found.text))
        }
        ClusterEvent::Hold { hold, .. } => format!("hold {}", hold.reason.as_str()),
        ClusterEvent::Plan { what, plan, .. } => format!("plan {} {}", plan.id.uuid().as_u128(), what.as_str()),
    };
    batch.entries.iter().map(words).collect()
}

#[test]
fn events_are_sent_in_order_and_once() {
    let stream = EventStream::default();
    assert_eq!(stream.after(None, 9), None);
    see(&stream, &cluster(7, TWO), &tasks(&[], None));
    assert_eq!(told(&stream, Some((7, 0))), ["a1 leads"]);
    see(&stream, &cluster(7, TWO), &tasks(&[], Some(run(1, None))));
    see(&stream, &cluster(7, TWO), &tasks(&[], Some(run(1, Some("somebody")))));
    let down = [("a1", MemberState::Alive), ("a2", MemberState::Down)];
    see(&stream, &cluster(7, &down), &tasks(&[event(1, 7)], Some(run(2, None))));
    see(&stream, &cluster(7, &down[..1]), &tasks(&[event(3, 7), event(2, 7), event(1, 7)], None));
    let rest = ["started 1", "cancelled 1", "a2 down", "ended 1", "started 2", "a2 gone", "ended 2", "ended 3"];
    assert_eq!(told(&stream, Some((7, 1))), rest);
    assert_eq!(told(&stream, None), Vec::<String>::new());
    assert_eq!(stream.after(None, 9).unwrap().upto, 9);
    assert_eq!(stream.after(Some((7, 2)), 2).unwrap().upto, 4);
}

#[test]
fn a_drift_check_has_an_end_event_too() {
    let stream = EventStream::default();
    let check = |id: u128| ActiveRun { trigger: Trigger::DriftCheck, ..run(id, None) };
    let with = |run: Option<ActiveRun>, checked: u64, error: Option<&str>| {
        let mut tasks = tasks(&[], run);
        let checked = (DateTime::UNIX_EPOCH + Duration::from_secs(checked)).into();
        let drift = DriftState { checked, found: None, error: error.map(str::to_owned) };
        Arc::make_mut(&mut tasks.tasks[0]).drift = Some(drift);
        tasks
    };
    see(&stream, &cluster(7, TWO), &with(Some(check(1)), 1, None));
    see(&stream, &cluster(7, TWO), &with(None, 2, None));
    see(&stream, &cluster(7, TWO), &with(Some(check(3)), 2, None));
    see(&stream, &cluster(7, TWO), &with(Some(run(4, None)), 3, Some("no provider")));
    see(&stream, &cluster(7, TWO), &with(Some(check(5)), 3, None));
    see(&stream, &cluster(7, TWO), &with(None, 3, None));
    let rest = ["started 1", "ended 1", "started 3", "ended 3", "started 4", "started 5", "ended 5"];
    assert_eq!(told(&stream, Some((7, 1))), rest);
    let entries = stream.after(Some((7, 1)), 99).unwrap().entries;
    let outcomes = entries.iter().filter_map(|entry| match &entry.happened {
        ClusterEvent::Ended { event, .. } => Some(event.outcome()),
        _ => None,
    });
    assert_eq!(outcomes.collect::<Vec<_>>(), ["success", "failure", "interrupted"]);
}

#[test]
fn plan_changes_are_sent_and_a_new_leader_repeats_a_waiting_plan() {
    let stream = EventStream::default();
    let decided = |plan: &PlanView, approved| {
        let decision = Decision { plan: plan.id, approved, by: "b".to_owned(), at: 9 };
        PlanView { decision: Some(decision), ..plan.clone() }
    };
    let with = |plan: Option<PlanView>| TasksSnapshot {
        plans: plan.map(|plan| ("web".into(), Arc::new(plan))).into_iter().collect(),
        ..tasks(&[], None)
    };
    let first = plans::sample(1).shown(None);
    see(&stream, &cluster(7, TWO), &with(Some(first.clone())));
    see(&stream, &cluster(7, TWO), &with(Some(first.clone())));
    see(&stream, &cluster(7, TWO), &with(Some(decided(&first, true))));
    see(&stream, &cluster(7, TWO), &with(None));
    let second = plans::sample(2).shown(None);
    see(&stream, &cluster(7, TWO), &with(Some(decided(&second, false))));
    let rest = ["a1 leads", "plan 1 waits", "plan 1 approved", "plan 1 gone", "plan 2 rejected"];
    assert_eq!(told(&stream, Some((7, 0))), rest);
    see(&stream, &cluster(9, TWO), &with(Some(plans::sample(3).shown(None))));
    assert_eq!(told(&stream, Some((7, 44))), ["a1 leads", "plan 3 waits"]);
}

#[test]
fn a_new_leader_tells_the_ends_of_the_epoch_before_again() {
    let stream = EventStream::default();
    see(&stream, &cluster(9, TWO), &tasks(&[event(5, 7), event(4, 7), event(1, 3)], Some(run(6, None))));
    assert_eq!(told(&stream, Some((7, 44))), ["ended 4", "ended 5", "a1 leads", "started 6"]);
    assert_eq!(told(&stream, Some((9, 2))), ["a1 leads", "started 6"]);
}

#[test]
fn a_new_leader_tells_which_members_are_not_well() {
    let stream = EventStream::default();
    let members = [("a1", MemberState::Alive), ("a2", MemberState::Down), ("a3", MemberState::Alive)];
    see(&stream, &cluster(9, &members), &tasks(&[], None));
    assert_eq!(told(&stream, Some((8, 3))), ["a1 leads", "a2 down"]);
}

#[test]
fn a_client_that_may_have_missed_the_end_of_a_run_is_notified() {
    let after = |stream: &EventStream, of: u64, number: u64| stream.after(Some((of, number)), 99).unwrap().gap;
    let stream = EventStream::default();
    see(&stream, &cluster(9, TWO), &tasks(&[event(5, 7), event(4, 7)], None));
    assert!(!after(&stream, 7, 3) && !after(&stream, 8, 1), "all that ended under epoch 7 is here");
    assert!(after(&stream, 5, 3), "something may have ended between");
    assert!(after(&stream, 9, 400) && !after(&stream, 9, 1), "no such number was told");
    // The report has the maximum number of events, so older ones may be missing.
    let stream = EventStream::default();
    let many: Vec<RunEvent> = (1..=5).rev().map(|run| event(run, 7)).collect();
    see(&stream, &cluster(9, TWO), &tasks(&many, None));
    assert!(after(&stream, 7, 3) && !after(&stream, 8, 3));
}

#[test]
fn a_lease_that_is_away_for_a_moment_does_not_change_the_numbers() {
    let stream = EventStream::default();
    see(&stream, &cluster(7, TWO), &tasks(&[], None));
    see(&stream, &ClusterSnapshot { leading: false, ..cluster(7, TWO) }, &TasksSnapshot::default());
    assert_eq!(stream.after(Some((7, 0)), 9), None);
    see(&stream, &cluster(7, TWO), &tasks(&[event(1, 7)], None));
    assert_eq!(told(&stream, Some((7, 1))), ["ended 1"]);
}

#[test]
fn a_client_that_was_away_too_long_is_notified() {
    let stream = EventStream::default();
    see(&stream, &cluster(7, TWO), &tasks(&[], None));
    for n in 0..2_500 {
        see(&stream, &cluster(7, TWO), &tasks(&[event(n, 7)], None));
    }
    let batch = stream.after(Some((7, 5)), 10).unwrap();
    assert!(batch.gap && batch.entries.len() == 10);
    assert!(!stream.after(Some((7, batch.upto)), 10).unwrap().gap);
}
