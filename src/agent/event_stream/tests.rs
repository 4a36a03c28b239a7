use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::View;
use quorate_cluster::member::MemberState;
use quorate_core::coordinator::TaskEventKind;
use quorate_core::records::plans;
use quorate_proto::Epoch;

use super::*;

const TWO: &[(&str, MemberState)] = &[("a1", MemberState::Alive), ("a2", MemberState::Alive)];
const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn cluster(epoch: u64, members: &[(&str, MemberState)]) -> ClusterSnapshot {
    let view = View { leader: Some(id("a1")), ..quorate_cluster::samples::view(epoch, members) };
    ClusterSnapshot {
        health: std::sync::Arc::default(),
        view,
        member_state_since: BTreeMap::new(),
        leader_since: None,
        leader_reason: "lowest id alive".to_owned(),
        past_leaders: Arc::default(),
        high_availability: true,
        encrypted_at_rest: None,
        is_leader: true,
    }
}

fn event(task: &str) -> TaskEvent {
    TaskEvent { task: task.into(), kind: TaskEventKind::Plan(Arc::new(plans::sample(1).view(None))) }
}

fn of_task(task: &str) -> ClusterEvent {
    ClusterEvent::Task(event(task).into())
}

fn a2(state: Option<MemberState>) -> MemberChange {
    MemberChange { id: id("a2"), state, voter: true, gossip_version: (1, 0, 0) }
}

fn begun(recap: EventReplay) -> EventStream {
    let stream = EventStream::default();
    stream.start_epoch(EventReplay { epoch: Epoch(9), ..recap }, &cluster(9, TWO), NOW);
    stream
}

fn told(stream: &EventStream, after: Option<(u64, u64)>) -> Vec<String> {
    let batch = stream.entries_after(after, 1000).unwrap();
    assert!(!batch.has_gap);
    let words = |entry: &Entry| match &entry.event {
        ClusterEvent::LeaderElected { leader, .. } => format!("{leader} leads"),
        ClusterEvent::Member(MemberChange { id, state, .. }) => {
            format!("{id} {}", state.map_or("gone", MemberState::as_str))
        }
        ClusterEvent::Task(event) => event.task.to_string(),
    };
    batch.entries.iter().map(words).collect()
}

#[test]
fn events_are_sent_in_order_and_once() {
    assert_eq!(EventStream::default().entries_after(None, 9), None);
    let stream = begun(EventReplay::default());
    for state in [Some(MemberState::Down), None] {
        for happened in [of_task("web"), of_task("db"), ClusterEvent::Member(a2(state))] {
            stream.add(happened, NOW);
        }
    }
    assert_eq!(told(&stream, Some((9, 0))), ["a1 leads", "web", "db", "a2 down", "web", "db", "a2 gone"]);
    assert_eq!(told(&stream, None), Vec::<String>::new());
    assert_eq!(stream.entries_after(None, 9).unwrap().last_number, 7);
    assert_eq!(stream.entries_after(Some((9, 2)), 2).unwrap().last_number, 4);
}

#[test]
fn a_new_leader_replays_run_end_events_first_and_reports_down_members() {
    let absent = vec![a2(Some(MemberState::Down))];
    let recap = EventReplay {
        end_events: vec![event("ended")],
        absent_members: absent,
        holds_and_plans: vec![event("standing")],
        ..EventReplay::default()
    };
    assert_eq!(told(&begun(recap), Some((7, 44))), ["ended", "a1 leads", "a2 down", "standing"]);
}

#[test]
fn a_client_that_may_have_missed_the_end_of_a_run_is_notified() {
    let after =
        |stream: &EventStream, of: u64, number: u64| stream.entries_after(Some((of, number)), 99).unwrap().has_gap;
    let stream = begun(EventReplay { previous_epoch: Some(7), ..EventReplay::default() });
    assert!(!after(&stream, 7, 3) && !after(&stream, 8, 1), "all that ended under epoch 7 is here");
    assert!(after(&stream, 5, 3), "something may have ended between");
    assert!(after(&stream, 9, 400) && !after(&stream, 9, 1), "no such number was told");
    let stream = begun(EventReplay { previous_epoch: Some(7), is_truncated: true, ..EventReplay::default() });
    assert!(after(&stream, 7, 3) && !after(&stream, 8, 3));
}

#[test]
fn a_brief_lease_lapse_preserves_events_and_their_sequence_numbers() {
    let stream = begun(EventReplay::default());
    stream.observe(&ClusterSnapshot { is_leader: false, ..cluster(9, TWO) });
    stream.add(of_task("web"), NOW);
    assert_eq!(stream.entries_after(Some((9, 0)), 9), None);
    stream.observe(&cluster(9, TWO));
    assert_eq!(told(&stream, Some((9, 1))), ["web"]);
    stream.observe(&cluster(11, TWO));
    assert_eq!(stream.entries_after(Some((9, 0)), 9), None, "the next leadership has not begun to tell");
}

#[test]
fn a_client_that_was_away_too_long_is_notified() {
    let stream = begun(EventReplay::default());
    for _ in 0..2_500 {
        stream.add(of_task("web"), NOW);
    }
    let batch = stream.entries_after(Some((9, 5)), 10).unwrap();
    assert!(batch.has_gap && batch.entries.len() == 10);
    assert!(!stream.entries_after(Some((9, batch.last_number)), 10).unwrap().has_gap);
}
