//! What people ask of a task: to enable or disable it, to run it, or to cancel its run.

use super::{TaskError, Tasks, ending};
use crate::definition::Fingerprint;
use crate::definition::fingerprint::digest;
use crate::task::report::{Activity, RunEvent, RunResult};
use crate::task::slot::{Former, Moment, Step};
use crate::task::slots::SlotId;
use crate::task::{Accepted, Level, RunId, Trigger, guards};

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
    /// Enables or disables a task. Disabling drops a pending trigger, but a current process goes on to its end.
    /// Enabling starts nothing until the next trigger.
    pub fn set_enabled(&mut self, task: &str, enabled: bool, at: Moment) -> Result<(), TaskError> {
        self.scheduler.lease.ok_or(TaskError::NotLeading)?;
        let id = self.slots.existing(task)?;
        let slot = &mut self.slots[id];
        if slot.definition.enabled == enabled {
            return Ok(());
        }
        slot.definition.enabled = enabled;
        // People disable a module to edit its state.
        slot.history.attempts_mut().includes_manual_edit = slot.definition.spec.module().is_some();
        slot.drop_pending(at);
        self.outbox.log(Level::Info, slot.name(), None, if enabled { "enabled" } else { "disabled" }.to_owned());
        self.slots.request_review();
        Ok(())
    }

    /// Runs a task at once. If it has a process, it runs once more afterwards. Between two attempts, the next attempt
    /// begins now. Returns a ticket: [`Output::Served`](crate::task::Output::Served) says how the run ended. The ticket
    /// is forgotten when the lease ends. `by`: who requests the run, for people and for its event. During a hand-over
    /// the run does not start, so the caller must store the request for the next leader.
    pub fn trigger(&mut self, task: &str, by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        self.request(task, by, |_| true, at)
    }

    /// Requests the run of a plan that a person has confirmed. It accepts a loss of instances only if the plan has shown it.
    pub fn trigger_confirmed(&mut self, task: &str, by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        let inspected = self.slots.history(task).and_then(|history| history.sync.inspected);
        let ticket = self.request(task, by, |left| inspected.is_none_or(|shown| shown == left), at)?;
        self.note_confirmed(task, ticket);
        Ok(ticket)
    }

    /// Requests the run of a confirmed plan without accepting a loss, so the guards can stop it.
    pub fn trigger_guarded(&mut self, task: &str, by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        let ticket = self.request(task, by, |_| false, at)?;
        self.note_confirmed(task, ticket);
        Ok(ticket)
    }

    /// Notes that the request with this ticket applies the newest inspection of its task.
    fn note_confirmed(&mut self, task: &str, ticket: u64) {
        if let Some(id) = self.slots.named(task) {
            self.slots[id].requests.confirmed = Some(ticket);
            self.slots[id].history.sync().inspected = None;
        }
    }

    /// Adds a request for a run, and returns its ticket. `accepts`: whether the request overrules the guards when the
    /// instances with this hash are left.
    fn request(
        &mut self,
        task: &str,
        by: Option<String>,
        accepts: impl FnOnce(u64) -> bool,
        at: Moment,
    ) -> Result<u64, TaskError> {
        self.scheduler.lease.ok_or(TaskError::NotLeading)?;
        let id = self.slots.existing(task)?;
        let slot = &mut self.slots[id];
        if !slot.definition.enabled {
            return Err(TaskError::Disabled(task.into()));
        }
        self.tickets += 1;
        slot.requests.add([self.tickets], by);
        // A person who asks while all is well has not accepted a loss that comes before a later attempt.
        if guards::refusal(slot, &self.sources).is_some() {
            let left = self.sources.instances(&slot.definition.spec);
            slot.requests.overruling = accepts(digest(&left)).then_some((self.tickets, Accepted::Instances(left)));
        }
        slot.end_back_off(at);
        if slot.run.is_none() || slot.is_started() {
            slot.ask(Trigger::Request, None, at);
        }
        self.slots.request_review();
        Ok(self.tickets)
    }

    /// Ends the run of a task. `by`: who asks, for people. The caller stops the process, if there is one, and reports
    /// its end as usual. A second call changes nothing.
    pub fn cancel(&mut self, task: &str, by: &str, at: Moment) -> Result<Cancelling, TaskError> {
        self.scheduler.lease.ok_or(TaskError::NotLeading)?;
        let id = self.slots.named(task).ok_or_else(|| TaskError::Unknown(task.into()))?;
        let watched = self.sources.watched(&self.slots[id].definition.spec);
        let slot = &mut self.slots[id];
        let before = slot.history.newest().map(|event| event.id);
        let pending = match &slot.pending {
            Some(pending) if slot.definition.is_wanted() => Some(pending.trigger),
            _ => None,
        };
        let Some(run) = &mut slot.run else {
            return Err(TaskError::Idle(task.into(), self.why_idle(id)));
        };
        let by = run.cancelled.get_or_insert_with(|| by.to_owned()).clone();
        let cancelling = Cancelling {
            event: run.event(RunResult::Cancelled, Some(by.clone()), at.wall),
            started: matches!(run.step, Step::Started),
            queued: pending,
            promised: !slot.requests.tickets.is_empty(),
            before,
            watched,
            deleted: slot.definition.removed || run.former == Some(Former::Task),
        };
        if !cancelling.started {
            ending::cut_short(slot, RunResult::Cancelled, &by, &mut self.outbox, at);
        }
        self.slots.request_review();
        Ok(cancelling)
    }

    /// What a task without a run waits for, as the end of an error message.
    fn why_idle(&self, id: SlotId) -> String {
        match self.slots[id].activity() {
            Activity::Waiting { why, .. } => format!(" (it waits: {why})"),
            Activity::Buffering(_) => " (its trigger is in the buffer period)".to_owned(),
            Activity::Idle | Activity::Running(_) | Activity::Retrying(_) => String::new(),
        }
    }
}
