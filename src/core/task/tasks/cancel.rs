//! Runs that are ended early: on request, or by their timeout.
//!
//! A cancelled run has an event and is not retried. Triggers that came during the run stay and run the task afterwards,
//! because the cancelled run has not seen their data. A take-over is not such a trigger ([`Tasks::stays_cancelled`]).

use chrono::{DateTime, Local};

use super::TaskError;
use super::Tasks;
use crate::cluster::Now;
use crate::task::RunId;
use crate::task::fingerprint::Fingerprint;
use crate::task::output::{Level, Outcome, Trigger};
use crate::task::report::{Activity, CutShort, RunEvent};
use crate::task::slot::{Moment, Slot, Step};
use crate::task::spec::{Condition, TaskSpec};

/// A run that ends because it was cancelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cancelling {
    /// Its event, if it ends at this moment.
    pub event: RunEvent,
    /// A process is under way and must be stopped; otherwise the run is over.
    pub started: bool,
    /// The trigger that runs the task again after this run.
    pub queued: Option<Trigger>,
    /// The queued run was requested and promised.
    pub promised: bool,
    /// The run before it.
    pub before: Option<RunId>,
    /// A hash of what its condition sees now.
    pub watched: Fingerprint,
    /// Its task is deleted, so nothing of the run is stored.
    pub deleted: bool,
}

impl Tasks {
    /// Ends the run of a task. `by`: who asks, for people. The caller stops the process, if there is one, and reports
    /// its end as usual. A second call changes nothing.
    pub fn cancel(&mut self, task: &str, by: &str, now: Now, wall: DateTime<Local>) -> Result<Cancelling, TaskError> {
        let at = Moment { mono: now.mono, wall };
        self.lease.ok_or(TaskError::NotLeading)?;
        let index = self.slots.iter().position(|slot| slot.name() == task);
        let index = index.ok_or_else(|| TaskError::Unknown(task.into()))?;
        let watched = self.watched(&self.slots[index].definition.spec);
        let slot = &mut self.slots[index];
        let before = slot.history.newest().map(|event| event.id);
        let pending = slot.pending.as_ref().filter(|_| slot.definition.is_wanted()).map(|pending| pending.trigger);
        let Some(run) = &mut slot.run else {
            return Err(TaskError::Idle(task.into(), self.why_idle(index)));
        };
        let by = run.cancelled.get_or_insert_with(|| by.to_owned()).clone();
        let cancelling = Cancelling {
            event: run.event(Some(by.clone()), Some(CutShort::Cancelled), at.wall),
            started: matches!(run.step, Step::Started),
            queued: pending,
            promised: !slot.requests.tickets.is_empty(),
            before,
            watched,
            deleted: slot.definition.removed,
        };
        if !cancelling.started {
            let id = run.id;
            self.cut_short(index, id, CutShort::Cancelled, &by, at);
        }
        self.settle(true, at);
        Ok(cancelling)
    }

    /// Ends the run here, with an event and without another attempt.
    pub(super) fn cut_short(&mut self, index: usize, run: RunId, how: CutShort, text: &str, at: Moment) {
        let slot = &mut self.slots[index];
        if let Some(run) = &mut slot.run {
            run.causes = vec![text.to_owned()];
        }
        slot.conclude(false, Some(how), at);
        let level = if how == CutShort::Cancelled { Level::Warn } else { Level::Error };
        self.log_at(index, level, run, format!("run was stopped early: {text}"));
    }

    /// Whether a task that could start stays cancelled: its only trigger is the take-over, and nothing has triggered it
    /// since its newest run was cancelled. Then its trigger is dropped.
    pub(super) fn stays_cancelled(&mut self, index: usize) -> bool {
        let slot = &self.slots[index];
        let pending = slot
            .pending
            .as_ref()
            .filter(|pending| slot.run.is_none() && slot.trial.is_none() && pending.trigger == Trigger::TakeOver);
        let Some(cancelled) = slot.history.cancelled().filter(|_| pending.is_some()) else { return false };
        let wanted = slot.is_requested() || slot.last_run.interrupted || cancelled.queued;
        if wanted || cancelled.watched != self.watched(&slot.definition.spec) {
            return false;
        }
        let by = cancelled.event.error.clone().unwrap_or_default();
        let name = slot.name().clone();
        self.slots[index].pending = None;
        self.log(Level::Info, &name, None, format!("not run at the take-over: its newest run was {by}"));
        true
    }

    /// A hash of what its condition sees. Other inputs trigger nothing, so they do not count.
    fn watched(&self, spec: &TaskSpec) -> Fingerprint {
        let mut hasher = blake3::Hasher::new();
        for query in spec.condition.queries() {
            hasher.update(format!("{query}={:?};", self.sources.data.get(&query)).as_bytes());
        }
        if matches!(spec.condition, Condition::Members { .. }) {
            hasher.update(format!("{:?}", self.sources.members).as_bytes());
        }
        *hasher.finalize().as_bytes()
    }

    fn why_idle(&self, index: usize) -> String {
        let slot = &self.slots[index];
        match slot.activity(|_| "for its turn".to_owned(), self.last) {
            Activity::Waiting(why) | Activity::Held { why, .. } => format!(" (it waits: {why})"),
            Activity::Buffering(_) => " (its trigger is in the buffer period)".to_owned(),
            Activity::Idle | Activity::Running(_) | Activity::Retrying(_) => String::new(),
        }
    }
}

impl Slot {
    /// The outcome of an attempt whose run may have been cancelled in the meantime. A success stays a success.
    pub(super) fn after_cancel(&mut self, outcome: Outcome) -> Outcome {
        let cancelled = self.run.as_ref().and_then(|run| run.cancelled.clone());
        match (outcome, cancelled) {
            (outcome @ (Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) | Outcome::Drifted(_)), _)
            | (outcome, None) => outcome,
            (Outcome::Failure(cause), Some(by)) => Outcome::Cancelled(format!("{by}; it had failed: {cause}")),
            (Outcome::Interrupted(_) | Outcome::Cancelled(_) | Outcome::TimedOut(_), Some(by)) => {
                Outcome::Cancelled(by)
            }
        }
    }
}
