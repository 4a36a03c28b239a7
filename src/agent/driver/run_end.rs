//! Stores the end of a run: the journal's record, the task's events and the fulfilled request go to a majority in one
//! batch. The agent reports the end only after that.

use std::time::Duration;

use quorate_proto::Epoch;
use quorate_proto::message::Entry;

use super::{Internal, Loop};
use crate::clock;
use crate::journal;
use crate::run::history::{self, REQUESTED_PREFIX};
use crate::run::runner::RunOutcome;
use crate::task::report::RunEvent;
use crate::task::{Conclusion, Fingerprint, Outcome, RunId, SavedHistory};

/// A run that has ended. Its end is in the journal, or could not be written.
#[derive(Debug)]
pub(super) struct EndedRun {
    run: RunId,
    task: String,
    outcome: Outcome,
    fingerprint: Option<Fingerprint>,
    begun: Option<Duration>,
    /// The epoch under which it ran, if it began.
    epoch: Option<Epoch>,
    /// A majority has stored everything about the end of the run.
    is_kept: bool,
    written: Option<Written>,
}

/// The data about a task that is stored before the end is reported.
#[derive(Debug, Clone)]
pub(super) struct Written {
    /// The number of events, including the newest.
    count: u64,
    /// The newest event.
    newest: Option<RunEvent>,
    /// The run fulfils all open requests for runs of this task.
    keeps_promise: bool,
}

impl Loop {
    /// A run has ended, or never started. Stores its end.
    pub(super) async fn run_over(&mut self, run: RunId, carried: RunOutcome) {
        let RunOutcome { task, outcome, fingerprint, end, begun, exit_code } = carried;
        let epoch = end.as_ref().map(|end| end.epoch);
        let mut ended = EndedRun { run, task, outcome, fingerprint, begun, epoch, is_kept: true, written: None };
        let Some(mut end) = end else { return self.run_ended(ended).await };
        self.tasks.set_executor(run, end.agent.clone(), exit_code);
        let conclusion = self.tasks.conclusion(run, &ended.outcome, fingerprint, clock::wall());
        // After a failed attempt the next leader makes the next attempt. After a drift check it has nothing to do.
        let is_tried_again = matches!(ended.outcome, Outcome::Failure(_)) && conclusion.is_none();
        end.interrupted = (end.interrupted || is_tried_again) && !self.tasks.is_drift_check(run);
        // Nothing is stored of a deleted task. A missing entry in the journal means the same as a finished one.
        let mut entries: Vec<Entry> = if self.sources.roster.has(&ended.task) {
            end.entry(&ended.task).into_iter().collect()
        } else {
            journal::forget(&ended.task)
        };
        // If an older write of the same registers is under way, the events are written after it.
        if let Some(Conclusion { kept, tickets }) = conclusion.filter(|_| !self.recording.is_in_flight(&ended.task)) {
            entries.extend(history::entries(&ended.task, &kept));
            // The deletion of a request must not overtake the write that stores it. An interrupted run is repeated, so
            // its request stays.
            let is_over = !kept.events.front().is_some_and(RunEvent::is_interrupted);
            let is_fulfilled = self.runs.requested.is_fulfilled_by(&ended.task, &tickets);
            let keeps_promise = is_over && is_fulfilled && self.recording.writer.is_idle();
            if keeps_promise {
                entries.push(Entry::new(format!("{REQUESTED_PREFIX}{}", ended.task), None));
            }
            ended.written = Some(Written { count: kept.count, newest: kept.events.front().cloned(), keeps_promise });
        }
        let outcome = self.cluster.propose(end.epoch, entries).await;
        let internal = self.internal.clone();
        let span = self.runs.runner.observers.traces.span(run, "event");
        tokio::spawn(async move {
            let journalled = outcome.await;
            span.end(journalled.as_ref().err().map(ToString::to_string).as_deref());
            ended.is_kept = journalled.is_ok();
            ended.written = ended.written.filter(|_| ended.is_kept);
            ended.outcome = journal::outcome(ended.outcome, journalled);
            drop(internal.send(Internal::RunEnded(Box::new(ended))));
        });
    }

    /// The end of the run is stored, so it can be reported.
    pub(super) async fn run_ended(&mut self, ended: EndedRun) {
        let EndedRun { run, task, outcome, fingerprint, begun, epoch, is_kept, written } = ended;
        self.runs.runner.report_end(&task, run, begun, &outcome);
        if let Some(written) = written {
            self.recording.set_written(&task, written);
        }
        if self.runs.current.end(run) {
            self.runs.runner.leader.end_is_kept(run.0, is_kept);
        }
        self.runs.runner.processes.interruptions.forget(run);
        self.tasks.note_fingerprint(run, fingerprint);
        // A drift check without a difference gets no log. Hundreds of these would displace the useful logs.
        let says_nothing = self.tasks.is_drift_check(run) && outcome == Outcome::Success;
        self.tasks.handle_run_finished(run, outcome, clock::now(), clock::wall());
        // The next attempt adds to the log. A deleted task has no log.
        match epoch {
            Some(_) if says_nothing => self.runs.runner.observers.logs.discard(run),
            Some(epoch) if self.sources.roster.has(&task) => {
                self.runs.runner.observers.logs.ended(run, epoch, !self.tasks.is_open(run));
            }
            Some(_) => self.runs.runner.observers.logs.discard(run),
            None if self.tasks.is_open(run) => {}
            None => self.runs.runner.observers.logs.close(run),
        }
        self.publish();
        self.check_lost().await;
        self.check_hand_over().await;
    }

    /// Whether a majority already has the events of this task. If so, everything that waited for this continues.
    ///
    /// This is false if the run was cancelled while its end was being written, because the newest event has changed
    /// since.
    pub(super) fn is_written(&mut self, task: &str) -> bool {
        let Some(written) = self.recording.take_written(task) else { return false };
        let is_same =
            |kept: &SavedHistory| kept.count == written.count && kept.events.front() == written.newest.as_ref();
        if self.recording.is_in_flight(task) || !self.tasks.kept(task).is_some_and(is_same) {
            return false;
        }
        if written.keeps_promise {
            self.runs.requested.take_fulfilled(task);
        }
        self.kept_on_majority(task, true);
        true
    }
}
