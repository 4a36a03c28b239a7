//! States that a run could not save, and applies that were lost.

use serde_json::json;

use super::*;
use crate::hold::{HoldChange, Reason};
use crate::state::holds::HoldCause;

const LIMIT: u64 = 1000;

fn with(serial: u64, ids: &[&str]) -> Vec<u8> {
    let resource = |id| json!({"mode": "managed", "type": "t", "name": "n", "instances": [{"attributes": {"id": id}}]});
    let resources: Vec<_> = ids.iter().map(resource).collect();
    json!({"lineage": "l", "serial": serial, "resources": resources}).to_string().into_bytes()
}

fn aside_of(token: Token, content: &[u8]) -> UnsavedStateRecord {
    UnsavedStateRecord::new(
        &StateMetadata::parse(content).unwrap(),
        token,
        agent("a1"),
        "/w/errored.tfstate".to_owned(),
        0,
    )
}

impl World {
    /// Starts a run and locks the state for an apply.
    fn begin_apply(&mut self, token: Token) {
        self.start(token);
        let info = json!({"ID": "i", "Operation": "OperationTypeApply"}).to_string().into_bytes();
        assert_eq!(self.run(token, StateRequest::Lock { info }), StateResponse::Done);
    }

    fn rescue(&mut self, token: Token, content: Vec<u8>) -> StateResponse {
        self.ask(
            StateCaller::Agent(agent("a1")),
            StateRequest::UploadUnsaved { record: aside_of(token, &content), content },
        )
    }

    /// Returns the reason for each hold that a request places, and whether the hold blocks applies.
    fn placed(&mut self, caller: StateCaller, request: StateRequest) -> Vec<(Reason, bool)> {
        let call = StateCall { task: "fw".into(), caller, request };
        let (cause, before) = (HoldCause::from_call(&call), self.document());
        assert_eq!(self.ask(call.caller, call.request), StateResponse::Done);
        let reason =
            |change| if let HoldChange::Place(hold) = change { Some((hold.reason, hold.blocks)) } else { None };
        cause.changes("fw", &before, &self.document(), LIMIT).placed.into_iter().filter_map(reason).collect()
    }
}

#[test]
fn an_unsaved_state_is_pushed_if_there_was_no_later_write() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    world.put(token(1, 1), "i", with(1, &["old"]));
    world.start(token(2, 2));
    assert!(matches!(world.rescue(token(1, 1), with(1, &["new"])), StateResponse::Conflict(_)), "the serial");
    for _ in 0..2 {
        assert_eq!(world.rescue(token(1, 1), with(2, &["new"])), StateResponse::Done);
    }
    assert_eq!((world.document().latest_version, world.document().lock), (2, None));
}

#[test]
fn an_unsaved_state_does_not_take_the_lock_of_the_next_attempt_on_another_member() {
    let mut world = World::new();
    world.start(token(1, 1));
    let next_attempt = StateCaller::Run { token: token(1, 1), agent: agent("a2") };
    assert_eq!(world.ask(next_attempt, StateRequest::Lock { info: info("i") }), StateResponse::Done);
    assert!(matches!(world.rescue(token(1, 1), with(1, &["a"])), StateResponse::Locked { .. }));
    assert!(world.document().lock.is_some());
}

#[test]
fn redelivering_an_unsaved_state_clears_no_warning() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    world.put(token(1, 1), "i", with(1, &["a"]));
    let content = with(2, &["a", "b"]);
    let cause = HoldCause::UploadUnsaved(aside_of(token(1, 1), &content));
    for is_first in [true, false] {
        let before = world.document();
        assert_eq!(world.rescue(token(1, 1), content.clone()), StateResponse::Done);
        let released = cause.changes("fw", &before, &world.document(), LIMIT).released;
        assert_eq!(released.iter().any(|it| matches!(it, HoldChange::Saved { .. })), is_first);
    }
}

#[test]
fn a_higher_serial_does_not_erase_the_resources_of_a_later_run() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    world.put(token(1, 1), "i", with(1, &["a"]));
    world.begin_apply(token(2, 2));
    assert!(matches!(world.rescue(token(1, 1), with(5, &["a", "b"])), StateResponse::Locked { .. }));
    world.put(token(2, 2), "i", with(2, &["a", "c"]));
    world.finish();
    assert!(matches!(world.rescue(token(1, 1), with(5, &["a", "b"])), StateResponse::Conflict(_)));
    assert_eq!(world.rescue(token(1, 1), with(5, &["a", "b", "c"])), StateResponse::Done);
}

#[test]
fn orphaned_resources_are_listed_until_they_are_dismissed() {
    let mut world = World::new();
    world.begin_apply(token(2, 2));
    world.put(token(2, 2), "i", with(2, &["a", "c"]));
    world.finish();
    let unsaved = with(5, &["a", "b"]);
    assert!(matches!(world.rescue(token(1, 1), unsaved.clone()), StateResponse::Conflict(_)));
    world.ask(StateCaller::Agent(agent("a1")), StateRequest::ReportUnsaved(aside_of(token(1, 1), &unsaved)));

    let expected = Orphans { count: 1, addresses: vec!["t.n".to_owned()] };
    assert_eq!(summary("fw", &world.document()).errored[0].orphaned.0, Some(expected));
    assert_eq!(world.registers[&index_key("fw")][0], 0x81);
    world.ask(StateCaller::Operator, StateRequest::DismissUnsaved);
    assert_eq!(world.registers[&index_key("fw")][0], 1);
}

#[test]
fn an_unsaved_state_does_not_overwrite_an_operator_push() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    world.put(token(1, 1), "i", with(1, &["a"]));
    world.finish();
    let push = StateRequest::Push { content: with(2, &["a", "imported"]), force: false };
    assert_eq!(world.placed(StateCaller::Operator, push), [(Reason::LostApply, false)], "the push removes the lock");
    assert!(matches!(world.rescue(token(1, 1), with(5, &["a", "b"])), StateResponse::Conflict(_)));
    world.placed(StateCaller::Operator, StateRequest::Push { content: with(3, &[]), force: true });
    assert!(matches!(world.rescue(token(1, 1), with(5, &["a", "b"])), StateResponse::Conflict(_)), "\"a\" was removed");
}

#[test]
fn an_unsaved_state_does_not_overwrite_state_recovered_from_an_earlier_run() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    world.put(token(1, 1), "i", with(1, &["a"]));
    world.begin_apply(token(2, 2));
    world.finish();
    assert_eq!(world.rescue(token(1, 1), with(2, &["a", "b"])), StateResponse::Done);
    assert!(matches!(world.rescue(token(2, 2), with(5, &["a", "c"])), StateResponse::Conflict(_)));
}

#[test]
fn an_unsaved_state_from_a_previous_backend_is_rejected_as_the_initial_state() {
    let mut world = World::new();
    assert!(matches!(world.rescue(token(0, 9), with(5, &["a"])), StateResponse::Conflict(_)));
    world.begin_apply(token(1, 1));
    assert_eq!(world.rescue(token(1, 1), with(1, &["a"])), StateResponse::Done);
}

#[test]
fn a_lock_left_by_an_exited_apply_adds_one_warning() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    world.start(token(2, 2));
    let next = || StateCaller::Run { token: token(2, 2), agent: agent("a2") };
    assert_eq!(world.placed(next(), StateRequest::RunExited), [(Reason::LostApply, false)]);
    assert_eq!(world.placed(next(), StateRequest::RunExited), []);
    world.run(token(2, 2), StateRequest::Lock { info: br#"{"ID":"p","Operation":"OperationTypePlan"}"#.to_vec() });
    assert_eq!(world.placed(next(), StateRequest::RunExited), []);
}

#[test]
fn a_state_near_the_size_limit_adds_a_warning_and_one_above_it_adds_a_hold() {
    let mut world = World::new();
    world.finish();
    let sized = |serial, size| with(serial, &[&"x".repeat(size - with(serial, &[""]).len())]);
    let push = |content| StateRequest::Push { content, force: true };
    assert_eq!(world.placed(StateCaller::Operator, push(sized(1, 799))), []);
    assert_eq!(world.placed(StateCaller::Operator, push(sized(2, 800))), [(Reason::StateNearLimit, false)]);
    for (size, reason) in [(1000, Reason::UnsavedState), (1001, Reason::StateTooLarge)] {
        let report = StateRequest::ReportUnsaved(aside_of(token(1, 1), &sized(3, size)));
        assert_eq!(world.placed(StateCaller::Agent(agent("a1")), report), [(reason, true)]);
    }
}

#[test]
fn a_run_from_before_a_restore_does_not_replace_the_restored_state() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    world.put(token(1, 1), "i", with(1, &["old"]));
    world.restored = Epoch(2);
    assert!(matches!(world.put(token(1, 1), "i", with(2, &["new"])), StateResponse::Fenced { .. }));
    assert!(matches!(world.rescue(token(1, 1), with(2, &["new"])), StateResponse::Conflict(_)));
    world.begin_apply(token(2, 2));
    assert_eq!(world.rescue(token(2, 2), with(2, &["new"])), StateResponse::Done);
}

impl World {
    /// Delivers a conflicting file as its agent does, and returns the holds that its report places.
    fn deliver(&mut self, token: Token, content: &[u8]) -> Vec<HoldChange> {
        assert_ne!(self.rescue(token, content.to_vec()), StateResponse::Done);
        let (record, before) = (aside_of(token, content), self.document());
        let response = self.ask(StateCaller::Agent(agent("a1")), StateRequest::ReportUnsaved(record.clone()));
        HoldCause::ReportUnsaved(record)
            .changes_for(&response, "fw", (&before, &self.document()), LIMIT, self.restored)
            .placed
    }

    fn after_two_applies() -> Self {
        let mut world = Self::new();
        world.begin_apply(token(1, 1));
        world.put(token(1, 1), "i", with(1, &["a"]));
        world.begin_apply(token(2, 2));
        world.put(token(2, 2), "i", with(2, &["a", "c"]));
        world
    }
}

#[test]
fn a_file_that_conflicts_only_with_a_later_run_is_superseded_and_lists_its_orphans() {
    for serial in [2, 5] {
        let mut world = World::after_two_applies();
        world.finish();
        let changes = world.deliver(token(1, 1), &with(serial, &["a", "b"]));
        let [HoldChange::Supersede { hold, writers }] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!((writers.as_slice(), hold.resources.0.changes.len()), ([token(2, 2).run].as_slice(), 1));
    }
}

#[test]
fn a_file_that_waited_for_a_later_run_is_superseded_when_that_run_has_finished() {
    let (mut world, content) = (World::after_two_applies(), with(5, &["a", "b"]));
    assert!(matches!(world.deliver(token(1, 1), &content)[..], [HoldChange::Place(_)]));
    world.finish();
    let upload = |world: &mut World| {
        let (before, response) = (world.document(), world.rescue(token(1, 1), content.clone()));
        let cause = HoldCause::UploadUnsaved(aside_of(token(1, 1), &content));
        cause.changes_for(&response, "fw", (&before, &world.document()), LIMIT, Epoch(0)).placed
    };
    assert!(matches!(upload(&mut world)[..], [HoldChange::Supersede { .. }]));
    world.ask(StateCaller::Operator, StateRequest::DismissUnsaved);
    assert_eq!(upload(&mut world), []);
}

#[test]
fn a_conflict_with_an_operator_a_restore_or_another_lineage_still_holds() {
    let content = with(5, &["a", "b"]);
    let unrelated = String::from_utf8(content.clone()).unwrap().replace(r#""l""#, r#""other""#).into_bytes();
    for (is_edited, restored, run, content) in [
        (true, 0, token(1, 1), &content),
        (false, 2, token(1, 1), &content),
        (false, 0, token(1, 1), &unrelated),
        (false, 0, token(0, 9), &content),
    ] {
        let mut world = World::after_two_applies();
        world.finish();
        world.restored = Epoch(restored);
        if is_edited {
            world.ask(StateCaller::Operator, StateRequest::Push { content: with(3, &["c"]), force: true });
        }
        let changes = world.deliver(run, content);
        assert!(matches!(&changes[..], [HoldChange::Place(hold)] if hold.blocks), "{changes:?}");
    }
}

#[test]
fn a_run_that_lost_nothing_releases_its_lock_without_a_warning() {
    let mut world = World::new();
    world.begin_apply(token(1, 1));
    let report = |world: &mut World, id| {
        assert_eq!(world.placed(StateCaller::Agent(agent(id)), StateRequest::NothingLost(token(1, 1).run)), []);
        world.document().lock.is_some()
    };
    assert!(report(&mut world, "a1"), "the run's next attempt may have the lock");
    world.start(token(2, 2));
    assert_eq!([report(&mut world, "a2"), report(&mut world, "a1")], [true, false]);
}
