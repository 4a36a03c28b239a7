//! The current run of a task, and its newest attempt.

use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::{Epoch, MemberId};

use super::Moment;
use crate::task::applied::AttemptBasis;
use crate::task::input_changes::InputChanges;
use crate::task::output::Trigger;
use crate::task::report::{RunEvent, RunResult};
use crate::task::resource_changes::ResourceChanges;
use crate::task::{RunId, RunKind};

/// Limit of the requests that an event names.
const TICKETS_MAX: usize = 20;

/// A current run: one attempt after another, until one is successful or none is left.
#[derive(Debug)]
pub(in crate::task) struct Run {
    pub(in crate::task) id: RunId,
    pub(in crate::task) trigger: Trigger,
    pub(in crate::task) kind: RunKind,
    pub(in crate::task) epoch: Epoch,
    pub(in crate::task) began: DateTime<Local>,
    pub(in crate::task) attempt: CurrentAttempt,
    /// Why each of its attempts has failed.
    pub(in crate::task) errors: Vec<String>,
    pub(in crate::task) request: RunTickets,
    /// Inputs that have changed since the run before; `None`: unknown.
    pub(in crate::task) changed: Option<Arc<InputChanges>>,
    /// The resources that its attempts have changed; `None`: unknown.
    pub(in crate::task) resources: Option<ResourceChanges>,
    /// The caller that cancelled it.
    pub(in crate::task) cancelled: Option<String>,
    pub(in crate::task) approval: ApprovalUse,
    /// What it was for is gone, so no attempt follows the present one.
    pub(in crate::task) replaced: Option<Replaced>,
    /// It has left a mark on its task. Another attempt would not know what this one has made.
    pub(in crate::task) is_marked: bool,
    pub(in crate::task) step: RunPhase,
}

/// What a reload has replaced during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::task) enum Replaced {
    /// The condition that triggered it. The task is a command that runs only at the times of its new schedule.
    Condition,
    /// Its task. A new one has the name, and waits for the process.
    Task,
}

/// What a run has done with an approved plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::task) enum ApprovalUse {
    Unused,
    /// The present attempt has used it up.
    Used,
    /// That attempt has failed. A retry can only make a new plan.
    Failed {
        exit_code: Option<i32>,
    },
}

/// The newest attempt of a run.
#[derive(Debug, Default)]
pub(in crate::task) struct CurrentAttempt {
    /// The first attempt has the number 0.
    pub(in crate::task) number: u32,
    /// Its inputs.
    pub(in crate::task) basis: AttemptBasis,
    /// When its process ended, while this is being stored on a majority.
    pub(in crate::task) ended: Option<DateTime<Local>>,
    pub(in crate::task) executor: Option<MemberId>,
    /// The exit code of its last process.
    pub(in crate::task) exit_code: Option<i32>,
    pub(in crate::task) revision: Option<crate::revision::RevisionId>,
    pub(in crate::task) revision_number: Option<u64>,
}

/// The requests for a run. It is empty if there are none.
#[derive(Debug, Default)]
pub(in crate::task) struct RunTickets {
    /// The requests that wait for its end.
    pub(in crate::task) tickets: Vec<u64>,
    /// The caller that requested it.
    pub(in crate::task) asked_by: Option<String>,
}

impl Run {
    /// A run whose first process starts.
    pub(in crate::task) fn new(id: RunId, trigger: Trigger, epoch: Epoch, began: DateTime<Local>) -> Self {
        Self {
            id,
            trigger,
            kind: RunKind::of(trigger),
            epoch,
            began,
            attempt: CurrentAttempt::default(),
            errors: Vec::new(),
            approval: ApprovalUse::Unused,
            request: RunTickets::default(),
            changed: None,
            resources: None,
            cancelled: None,
            replaced: None,
            is_marked: false,
            step: RunPhase::Started,
        }
    }

    /// The event of its end.
    pub(in crate::task) fn event(&self, result: RunResult, error: Option<String>, at: DateTime<Local>) -> RunEvent {
        RunEvent {
            end_time: self.attempt.ended.unwrap_or(at),
            error,
            asked_by: self.request.asked_by.clone(),
            tickets: self.request.tickets[self.request.tickets.len().saturating_sub(TICKETS_MAX)..].to_vec(),
            resources: self.resources.clone().map(Arc::new),
            changed: self.changed.clone(),
            agent: self.attempt.executor.clone(),
            exit_code: self.attempt.exit_code,
            revision: self.attempt.revision,
            revision_number: self.attempt.revision_number,
            ..RunEvent::new(self.id, result, self.trigger.as_str(), self.epoch.0, self.began)
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(in crate::task) enum RunPhase {
    /// A process is under way.
    Started,
    /// Pauses until then.
    Pausing(Moment),
    /// The next attempt may start since this time.
    Due(Duration),
}
