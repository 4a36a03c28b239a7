//! A task's recent events, its status, and failure messages.

use std::collections::{BTreeSet, VecDeque};

use jiff::Timestamp;
use quorate_cluster::text::{Keep, truncate};

use super::applied::{AttemptBasis, DesiredState, LastSuccess};
use super::drift::DriftState;
use super::output::Trigger;
use super::report::{ERROR_MAX, EVENTS_MAX, EVENTS_SHOWN, RunEvent, RunResult, SAME_ERROR, Status};
use super::retention::drop_old_events;
use super::stale_runs::StaleRuns;
use super::sync::SyncState;
use super::{Attempts, RunId, SyncDifference};
use crate::definition::UnreadyInstances;
use crate::definition::fingerprint::Fingerprint;
use crate::extensible::UnknownFields;

/// A task's persisted history, which the next leader restores. `records::history` and `records::applied` define its
/// register layout.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SavedHistory {
    /// The total number of events ever recorded.
    pub count: u64,
    /// The latest [`EVENTS_MAX`] events, and as many that are not repeated, latest first.
    pub events: VecDeque<RunEvent>,
    /// The task's latest successful apply.
    pub last_success: LastSuccess,
    /// The attempts since the last successful apply.
    pub attempts: Attempts,
    /// The Unix time, in seconds, before which missed scheduled runs are not caught up.
    pub due_since: Option<i64>,
    /// The result of the last drift check.
    pub drift: Option<DriftState>,
    /// The latest run, if it was canceled.
    pub cancelled: Option<Box<CancelledRun>>,
    /// When and why the task went out of sync.
    pub sync: SyncState,
    /// Unknown fields written by a later release.
    pub unknown: UnknownFields,
}

impl SavedHistory {
    /// Whether the latest run succeeded and did not stop after planning.
    pub fn latest_run_applied(&self) -> bool {
        self.events.front().is_some_and(is_applied)
    }

    /// Whether the latest event records that this run succeeded.
    pub(crate) fn is_latest_success(&self, run: RunId) -> bool {
        self.events.front().is_some_and(|event| event.id == run && event.is_success())
    }
}

/// A canceled run. The next leader does not restart the task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelledRun {
    /// The run's event, created by the first cancel request.
    pub event: RunEvent,
    /// A hash of the watched data at the time of cancellation. Any later change is a new trigger.
    pub watched_data_hash: Fingerprint,
    /// Whether a trigger was queued behind the canceled run. That trigger still causes a run.
    pub has_queued_trigger: bool,
}

/// The parts of a history that also change between runs.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReportedSyncState {
    sync: SyncState,
    success: Option<RunId>,
    applied: Option<DesiredState>,
    includes_manual_edit: bool,
    stale_runs: StaleRuns,
}

impl ReportedSyncState {
    fn from_history(history: &SavedHistory) -> Self {
        // Only `needs_run` is stored of a difference. A new leader must not rewrite the record when it finds the cause.
        let difference = history.sync.needs_run().then_some(SyncDifference::Unknown);
        Self {
            sync: SyncState { difference, ..history.sync.clone() },
            success: history.last_success.run,
            applied: history.last_success.desired,
            includes_manual_edit: history.attempts.includes_manual_edit,
            stale_runs: history.attempts.stale_runs.clone(),
        }
    }
}

/// A task's finished runs and what they applied.
#[derive(Debug, Default)]
pub(super) struct History {
    saved: SavedHistory,
    reported: ReportedSyncState,
    /// Whether the events or the last success have changes that were not yet reported to the coordinator.
    is_dirty: bool,
}

impl History {
    /// Replaces the history with one that a previous leader stored.
    pub(super) fn restore(&mut self, mut saved: SavedHistory) {
        drop_old_events(&mut saved.events);
        saved.attempts.restore(saved.events.iter().rev());
        self.is_dirty = false;
        self.reported = ReportedSyncState::from_history(&saved);
        self.saved = saved;
        // The leader that canceled a run may not have stored its result.
        if let Some(cancelled) = &self.saved.cancelled {
            self.record_once(cancelled.event.clone(), AttemptBasis::default());
        }
    }

    /// Returns what is retained under a removed task's name: the guard baseline of its Terraform state, and the input
    /// names that it saw. The coordinator decides when to discard them.
    pub(super) fn into_retained(self) -> Self {
        let mut retained = Self::default();
        retained.saved.last_success.inherited_baseline = self.saved.last_success.inherited_baseline;
        retained.saved.attempts.latest.seen_names = self.saved.attempts.latest.seen_names;
        retained
    }

    /// Returns whether the history must be persisted, and assumes that the caller does so.
    pub(super) fn take_dirty(&mut self) -> bool {
        std::mem::take(&mut self.is_dirty)
    }

    /// Returns whether the parts that change between runs must be persisted, and assumes that the caller does so.
    pub(super) fn take_sync_dirty(&mut self) -> bool {
        let before = std::mem::replace(&mut self.reported, ReportedSyncState::from_history(&self.saved));
        before != self.reported
    }

    pub(super) fn saved(&self) -> &SavedHistory {
        &self.saved
    }

    /// Returns the instances that the last success applied, but that the device could not use.
    pub(super) fn unready(&self) -> Option<&UnreadyInstances> {
        self.saved.sync.unready.as_deref()
    }

    pub(super) fn sync_mut(&mut self) -> &mut SyncState {
        &mut self.saved.sync
    }

    pub(super) fn last_success_mut(&mut self) -> &mut LastSuccess {
        &mut self.saved.last_success
    }

    pub(super) fn attempts(&self) -> &Attempts {
        &self.saved.attempts
    }

    pub(super) fn attempts_mut(&mut self) -> &mut Attempts {
        &mut self.saved.attempts
    }

    /// Records a run's event. If the run applied successfully, its inputs and revision become the last success.
    pub(super) fn record(&mut self, mut event: RunEvent, basis: AttemptBasis) {
        self.saved.attempts.add_run(&event, basis.results.clone());
        if basis.input_hashes.is_some() {
            self.saved.attempts.latest.hashes.clone_from(&basis.input_hashes);
        }
        if self.saved.sync.differs_since != basis.outdated_since && !event.has_trigger(Trigger::Destroy) {
            event.out_of_sync_since = self.saved.sync.differs_since;
        }
        let success = &mut self.saved.last_success;
        if event.is_success() {
            success.fingerprint = basis.fingerprint;
            self.saved.attempts.includes_manual_edit = false;
        }
        if is_applied(&event) {
            success.run = Some(event.id);
            self.saved.attempts.stale_runs.unrepaired.take_if(|_| basis.follows_stale_runs);
            // If the task no longer uses instances, an empty set replaces the stored one.
            success.instances.iter_mut().for_each(BTreeSet::clear);
            self.saved.sync.unready.clone_from(&basis.unready);
            self.set_applied(basis);
            if let Some(drift) = &mut self.saved.drift {
                drift.record_correction(&event);
                drift.error = None;
            }
        }
        self.push(event);
    }

    /// Records that an attempt's inputs are applied to the device. Only changes after the attempt started leave the
    /// task out of sync.
    fn set_applied(&mut self, basis: AttemptBasis) {
        let success = &mut self.saved.last_success;
        success.desired = basis.desired;
        success.results = basis.results;
        success.inputs_taken_at = basis.inputs_taken_at;
        if basis.instances.is_some() {
            success.instances = basis.instances;
        }
        self.saved.sync.differs_since = basis.outdated_since;
        if basis.outdated_since.is_none() {
            self.saved.sync.difference = None;
        }
    }

    /// Adds the latest event, and drops the events that the history no longer keeps.
    fn push(&mut self, mut event: RunEvent) {
        event.error = event.error.map(|error| truncate_error(error, ERROR_MAX));
        // Each run has one event. It already exists if it reached a majority before this leadership term.
        if self.saved.events.front().is_some_and(|latest| latest.id == event.id) {
            self.saved.events.pop_front();
        } else {
            self.saved.count += 1;
        }
        self.is_dirty = true;
        self.saved.events.push_front(event);
        drop_old_events(&mut self.saved.events);
    }

    /// Stores the result of a drift check.
    pub(super) fn record_drift(&mut self, drift: DriftState) {
        self.saved.drift = Some(drift);
        self.is_dirty = true;
    }

    /// Records a successful repeat, which has no event and leaves only its time.
    pub(super) fn record_repeat(&mut self, run: RunId, basis: AttemptBasis, at: Timestamp) {
        self.saved.last_success.fingerprint = basis.fingerprint;
        self.saved.attempts.latest.end_run();
        self.confirm_applied(basis);
        self.record_no_drift(run, at);
    }

    /// Restarts the drift interval, as a check that finds no drift does.
    pub(super) fn record_no_drift(&mut self, run: RunId, at: Timestamp) {
        self.record_drift(DriftState::after_check(None, Ok(None), run, at));
    }

    /// Returns when the last drift check, repeat or run that `counts` finished.
    pub(super) fn idle_since(&self, counts: impl Fn(&RunEvent) -> bool) -> Timestamp {
        let finished_at = self.saved.events.iter().find(|event| counts(event)).map(|event| event.end_time);
        finished_at.max(self.saved.drift.as_ref().map(|drift| drift.checked_at)).unwrap_or_default()
    }

    /// Whether the last check detected drift.
    pub(super) fn has_drifted(&self) -> bool {
        self.saved.drift.as_ref().is_some_and(|drift| drift.detected.is_some())
    }

    /// Returns the listeners that were last killed, unless a later run succeeded without leaving any behind.
    pub(super) fn killed_listeners(&self) -> Vec<String> {
        let is_decisive = |it: &&RunEvent| !it.killed_listeners.is_empty() || is_applied(it) && !it.is_skipped;
        self.saved.events.iter().find(is_decisive).map_or_default(|event| event.killed_listeners.clone())
    }

    /// Returns the latest event.
    pub(super) fn latest(&self) -> Option<&RunEvent> {
        self.saved.events.front()
    }

    /// Returns the fingerprint of the latest run, if it succeeded.
    pub(super) fn latest_success_fingerprint(&self) -> Option<Fingerprint> {
        self.saved.events.front().filter(|event| event.is_success()).and(self.saved.last_success.fingerprint)
    }

    /// Replaces the fingerprint of the last success with an equivalent one, unless it was cleared.
    pub(super) fn replace_fingerprint(&mut self, fingerprint: Fingerprint) {
        if let Some(stored) = &mut self.saved.last_success.fingerprint {
            self.is_dirty |= std::mem::replace(stored, fingerprint) != fingerprint;
        }
    }

    /// Clears the fingerprint of the last success, so that no run is skipped. Returns whether there was one.
    pub(super) fn clear_fingerprint(&mut self) -> bool {
        self.saved.last_success.fingerprint.take().is_some()
    }

    /// Prevents the next change-triggered or scheduled run from being skipped, because an operator is about to edit the
    /// Terraform state.
    pub(super) fn record_state_edited(&mut self) {
        self.saved.attempts.includes_manual_edit = true;
    }

    /// Records that the latest run also covers these inputs and this revision, as shown by a skipped run.
    pub(super) fn confirm_applied(&mut self, basis: AttemptBasis) {
        if self.saved.latest_run_applied() {
            self.is_dirty |= basis.instances.is_some() && basis.instances != self.saved.last_success.instances;
            self.set_applied(basis);
        }
    }

    /// Whether the latest run succeeded.
    pub(super) fn latest_succeeded(&self) -> bool {
        self.saved.events.front().is_some_and(RunEvent::is_success)
    }

    /// Whether the latest run stopped at a plan that needs approval.
    pub(super) fn latest_run_only_planned(&self) -> bool {
        self.latest().is_some_and(|event| event.result == RunResult::Planned)
    }

    /// Returns the latest run, if it was canceled.
    pub(super) fn cancelled(&self) -> Option<&CancelledRun> {
        // If the run finished before the cancellation reached it, its event has the real result.
        let latest = self.latest().filter(|event| event.result == RunResult::Cancelled).map(|event| event.id);
        self.saved.cancelled.as_deref().filter(|run| latest == Some(run.event.id))
    }

    /// Clears the stored cancellation because the task was triggered. Returns whether the latest run was canceled.
    pub(super) fn clear_cancellation(&mut self) -> bool {
        self.saved.cancelled = None;
        self.latest().is_some_and(|event| event.result == RunResult::Cancelled)
    }

    /// Adds the event of a run, unless the history has one for it. Returns whether it is new.
    pub(super) fn record_once(&mut self, event: RunEvent, basis: AttemptBasis) -> bool {
        if self.saved.events.iter().any(|existing| existing.id == event.id) {
            return false;
        }
        self.record(event, basis);
        true
    }

    /// Returns the events since the last successful run, latest first. It omits the oldest ones, which may have gaps.
    pub(super) fn since_success(&self) -> impl Iterator<Item = &RunEvent> {
        self.since_full_success().take_while(|event| !event.is_success())
    }

    /// Like [`Self::since_success`], but a run whose command reported services or instances is no success.
    pub(super) fn since_full_success(&self) -> impl Iterator<Item = &RunEvent> {
        self.runs().take(EVENTS_MAX).take_while(|event| !event.is_success() || event.needs_retry())
    }

    /// Returns the latest run if it failed, or its command reported services or instances.
    pub(super) fn run_to_retry(&self) -> Option<&RunEvent> {
        self.runs().next().filter(|event| event.needs_retry())
    }

    /// Returns the events, latest first, except the skips that leave the result of the previous run in effect.
    pub(super) fn runs(&self) -> impl Iterator<Item = &RunEvent> {
        let follows_success = |index: usize| self.saved.events.get(index + 1).is_some_and(RunEvent::is_success);
        let events = self.saved.events.iter().enumerate();
        events.filter(move |(index, event)| !(event.is_skipped && follows_success(*index))).map(|(_, event)| event)
    }

    /// Records a skipped run. The previous run's inputs and plan remain valid.
    pub(super) fn record_skipped(&mut self, event: RunEvent) {
        let result = self.latest().filter(|latest| latest.is_success()).map_or(event.result, |latest| latest.result);
        let revision = event.revision.or(self.latest().and_then(|latest| latest.revision));
        self.push(RunEvent { result, revision, is_skipped: true, ..event });
    }

    /// Records a run that was not needed, because the resources already match `basis`.
    pub(super) fn record_unneeded(&mut self, event: RunEvent, basis: AttemptBasis) {
        self.saved.attempts.add_run(&event, None);
        self.saved.drift.iter_mut().for_each(|drift| drift.record_correction(&event));
        self.saved.last_success.fingerprint = basis.fingerprint;
        self.record_skipped(event);
        self.confirm_applied(basis);
    }

    /// Returns the latest events, up to the number that a report shows.
    pub(super) fn events(&self) -> Vec<RunEvent> {
        self.saved.events.iter().take(EVENTS_SHOWN).cloned().collect()
    }

    /// Computes the status by CTS's rule, ignoring interrupted runs because CTS has none. A canceled run is an error,
    /// as is an interrupted destroy, which is never retried. Only failures make a task critical.
    pub(super) fn status(&self) -> Status {
        let affects_status = |event: &&RunEvent| !event.is_interrupted() || event.has_trigger(Trigger::Destroy);
        let mut events = self.saved.events.iter().filter(affects_status).take(EVENTS_SHOWN);
        match events.next() {
            None => Status::Unknown,
            Some(latest) if latest.is_success() => Status::Successful,
            Some(latest) if events.chain([latest]).filter(|event| event.is_failure()).count() > 1 => Status::Critical,
            Some(_) => Status::Errored,
        }
    }
}

/// Whether a run succeeded and did not stop after planning.
fn is_applied(event: &RunEvent) -> bool {
    event.result == RunResult::Success
}

/// Truncates a long error message to its tail, which contains the cause.
pub(super) fn truncate_error(text: String, max: usize) -> String {
    let tail = truncate(&text, max, Keep::End);
    match text.len() - tail.len() {
        0 => text,
        omitted => format!("{}{omitted} bytes are omitted) {tail}", super::report::TRUNCATED),
    }
}

/// Formats an event's error as CTS does: the retries, latest first, without the first attempt. If there was no retry,
/// returns the first attempt's error. The log contains all of them.
pub(super) fn failure_text(errors: &[String]) -> String {
    let Some((first, retries)) = errors.split_first() else { return String::new() };
    if retries.is_empty() {
        return first.clone();
    }
    let texts: Vec<_> = retries
        .iter()
        .enumerate()
        .rev()
        .map(|(n, cause)| format!("retry attempt #{} failed '{cause}'", n + 1))
        .collect();
    texts.join(": ")
}

/// Returns the [`failure_text`] for an event. If that is too long, only the latest retry is quoted, because truncating
/// the whole text would leave the oldest.
pub(super) fn stored_failure_text(errors: &[String]) -> String {
    /// The room for the words around each retry.
    const OVERHEAD: usize = 64;
    let text = failure_text(errors);
    let Some((latest, earlier @ [_, ..])) = errors.split_last().filter(|_| text.len() > ERROR_MAX) else { return text };
    let abbreviate = |error: &String| if error == latest { SAME_ERROR } else { "see the log" }.to_owned();
    let max = ERROR_MAX.saturating_sub(OVERHEAD * errors.len()).max(ERROR_MAX / 2);
    let text =
        failure_text(&earlier.iter().map(abbreviate).chain([truncate_error(latest.clone(), max)]).collect::<Vec<_>>());
    truncate(&text, ERROR_MAX, Keep::Start).to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use jiff::Timestamp;

    use super::*;

    #[test]
    fn status_depends_on_the_latest_run_and_recent_failures() {
        check(&[], Status::Unknown);
        check(&[true], Status::Successful);
        check(&[false, false, true], Status::Successful);
        check(&[true, true, false], Status::Errored);
        check(&[false, true, true, false], Status::Critical);
        // The old failure has fallen out of the last five.
        check(&[false, true, true, true, true, false], Status::Errored);
        check(&[true, false, true, true, true, false], Status::Critical);
    }

    #[test]
    fn the_sync_record_is_written_only_if_its_contents_change() {
        let mut history = History::default();
        let differences = [SyncDifference::Unknown, SyncDifference::Attempt, SyncDifference::Inputs];
        let are_written = differences.map(|difference| {
            history.sync_mut().difference = Some(difference);
            history.take_sync_dirty()
        });
        assert_eq!(are_written, [true, false, true]);
    }

    #[test]
    fn cancelled_runs_do_not_make_a_task_critical() {
        let mut history = History::default();
        let cancelled = || RunEvent { result: RunResult::Cancelled, ..event(false) };
        for event in [cancelled(), cancelled(), event(false)] {
            history.record(event, AttemptBasis::default());
            assert_eq!(history.status(), Status::Errored);
        }
        for event in [event(false), cancelled()] {
            history.record(event, AttemptBasis::default());
            assert_eq!(history.status(), Status::Critical);
        }
    }

    #[test]
    fn history_keeps_a_hundred_events_and_shows_the_latest_five() {
        let mut history = History::default();
        for n in 0..107 {
            history.record(RunEvent { epoch: n, ..event(true) }, AttemptBasis::default());
        }
        assert_eq!(history.events().iter().map(|event| event.epoch).collect::<Vec<_>>(), [106, 105, 104, 103, 102]);
        assert_eq!((history.saved().count, history.saved().events.len()), (107, 100));
    }

    #[test]
    fn the_success_fingerprint_is_available_only_if_the_latest_run_succeeded() {
        let mut history = History::default();
        assert_eq!(history.latest_success_fingerprint(), None);
        history.record(event(true), AttemptBasis { fingerprint: Some([7; 32]), ..AttemptBasis::default() });
        assert_eq!(history.latest_success_fingerprint(), Some([7; 32]));
        history.record(event(false), AttemptBasis::default());
        assert_eq!(history.latest_success_fingerprint(), None, "a failure came after it");
        history.record(event(true), AttemptBasis::default());
        assert_eq!(history.latest_success_fingerprint(), None, "its inputs are unknown");
    }

    #[test]
    fn a_long_error_is_truncated_at_the_start() {
        let mut history = History::default();
        let text = "\u{e9}".repeat(ERROR_MAX) + " at the end";
        history.record(RunEvent { error: Some(text), ..event(false) }, AttemptBasis::default());
        let error = history.events()[0].error.clone().unwrap();
        assert!(error.len() < ERROR_MAX + 64 && error.ends_with(" at the end") && error.starts_with("(the first "));
    }

    #[test]
    fn failure_text_lists_retries_newest_first() {
        let errors = ["a", "b", "c"].map(str::to_owned);
        assert_eq!(failure_text(&errors[..1]), "a");
        assert_eq!(failure_text(&errors[..2]), "retry attempt #1 failed 'b'");
        assert_eq!(failure_text(&errors), "retry attempt #2 failed 'c': retry attempt #1 failed 'b'");
    }

    #[test]
    fn a_long_failure_is_stored_with_its_latest_retry() {
        let text = stored_failure_text(&["a", "b", "c", "c"].map(|cause| "x".repeat(ERROR_MAX) + cause));
        assert!(text.len() <= ERROR_MAX && text.starts_with("retry attempt #3 failed '(the first "), "{text}");
        assert!(text.ends_with("xc': retry attempt #2 failed 'the same error': retry attempt #1 failed 'see the log'"));
    }

    /// Asserts the status after `outcomes`, which are listed oldest first.
    fn check(outcomes: &[bool], expected: Status) {
        let mut history = History::default();
        for success in outcomes {
            history.record(event(*success), AttemptBasis::default());
        }
        assert_eq!(history.status(), expected, "{outcomes:?}");
    }

    static EVENTS: AtomicU64 = AtomicU64::new(1);

    fn event(success: bool) -> RunEvent {
        let time = Timestamp::UNIX_EPOCH;
        let id = RunId::from_u128(u128::from(EVENTS.fetch_add(1, Ordering::Relaxed)));
        RunEvent::new(id, if success { RunResult::Success } else { RunResult::Failure }, "take-over", 1, time)
    }

    #[test]
    fn an_interrupted_run_is_recorded_but_not_as_a_failure() {
        let mut history = History::default();
        history.record(event(true), AttemptBasis { fingerprint: Some([7; 32]), ..AttemptBasis::default() });
        let cut_off = RunEvent { result: RunResult::Interrupted, ..event(false) };
        assert!(history.record_once(cut_off.clone(), AttemptBasis::default()));
        assert!(!history.record_once(cut_off, AttemptBasis::default()), "it is there");
        let failures = |history: &History| history.since_success().filter(|event| event.is_failure()).count();
        assert_eq!((history.status(), failures(&history)), (Status::Successful, 0));
        assert_eq!(history.latest_success_fingerprint(), None, "the task runs again");
        history.record(event(false), AttemptBasis::default());
        assert_eq!((history.status(), failures(&history)), (Status::Errored, 1));
        assert_eq!(history.events()[1].outcome(), "interrupted");
    }

    #[test]
    fn a_duplicate_event_is_not_counted_twice() {
        let mut history = History::default();
        history.record(event(true), AttemptBasis::default());
        let latest = event(false);
        history.record(latest.clone(), AttemptBasis::default());
        let saved = history.saved().clone();
        assert_eq!(saved.count, 2);
        history.restore(saved.clone());
        history.record(latest, AttemptBasis::default());
        assert_eq!(*history.saved(), saved);
    }
}
