//! A task's current run and its latest attempt.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorate_proto::{Epoch, MemberId};

use super::Moment;
use crate::hold::Reason;
use crate::resource_changes::ResourceChanges;
use crate::task::applied::AttemptBasis;
use crate::task::input_changes::InputChanges;
use crate::task::output::Trigger;
use crate::task::report::{RunEvent, RunResult};
use crate::task::{RunId, RunKind};

/// The maximum number of request tickets listed in an event.
const TICKETS_MAX: usize = 20;

/// A run in progress: a series of attempts, until one succeeds or the retries are exhausted.
#[derive(Debug)]
pub(in crate::task) struct Run {
    pub(in crate::task) id: RunId,
    pub(in crate::task) trigger: Trigger,
    pub(in crate::task) kind: RunKind,
    pub(in crate::task) epoch: Epoch,
    pub(in crate::task) started_at: Timestamp,
    pub(in crate::task) attempt: CurrentAttempt,
    /// The error of each failed attempt.
    pub(in crate::task) errors: Vec<String>,
    pub(in crate::task) request: RunTickets,
    /// The input changes since the previous run, or `None` if unknown.
    pub(in crate::task) input_changes: Option<Arc<InputChanges>>,
    /// The resources that the attempts changed, or `None` if unknown.
    pub(in crate::task) resources: Option<ResourceChanges>,
    /// The listening processes that an attempt left behind.
    pub(in crate::task) killed_listeners: Vec<String>,
    /// The caller that canceled the run.
    pub(in crate::task) cancelled_by: Option<String>,
    /// Whether the run is a drift check or a stalled repeat that is being interrupted for another run.
    pub(in crate::task) is_preempted: bool,
    /// Whether the run takes the place of an overdue drift check or repeat.
    pub(in crate::task) corrects_drift: bool,
    /// Whether the run is an [extra attempt](crate::task::extra_attempts) that has had nothing to report so far.
    pub(in crate::task) is_extra: bool,
    pub(in crate::task) approval: ApprovalUse,
    /// Set if a reload made the run obsolete, so that the current attempt is not retried.
    pub(in crate::task) replaced: Option<ReplacedByReload>,
    /// The latest warning that the run left on its task.
    pub(in crate::task) warning: Option<Reason>,
    pub(in crate::task) phase: RunPhase,
}

/// What a reload replaced during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::task) enum ReplacedByReload {
    /// The condition that triggered the run. The task is a command that now runs only on its new schedule.
    Condition,
    /// The task itself. A new task with the same name is waiting for the process to exit.
    Task,
}

/// Whether a run has used an approved plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::task) enum ApprovalUse {
    Unused,
    /// The current attempt consumed the plan.
    Used,
    /// The attempt that consumed the plan failed. A retry can only create a new plan.
    Failed {
        exit_code: Option<i32>,
    },
}

/// The latest attempt of a run.
#[derive(Debug, Default)]
pub(in crate::task) struct CurrentAttempt {
    /// The zero-based attempt number.
    pub(in crate::task) number: u32,
    /// The inputs that the attempt applies.
    pub(in crate::task) basis: AttemptBasis,
    /// Whether the attempt [repeats](crate::definition::TaskSpec::repeats) the last success, with the same inputs.
    pub(in crate::task) is_repeat: bool,
    /// When the attempt [stalls](super::stall). Once it has, when it may be interrupted.
    pub(in crate::task) stall_check_at: Option<Duration>,
    pub(in crate::task) is_stalled: bool,
    /// Whether the attempt [failed to connect](crate::attempt::is_connect_error) to its device.
    pub(in crate::task) has_failed_to_connect: bool,
    /// When the process exited. Set while the result is being replicated to a majority.
    pub(in crate::task) exited_at: Option<Timestamp>,
    pub(in crate::task) executor: Option<MemberId>,
    /// The exit code of the attempt's last process.
    pub(in crate::task) exit_code: Option<i32>,
    /// Whether the attempt is known to have ended before Terraform began a change.
    pub(in crate::task) has_changed_nothing: bool,
    /// See [`RunEvent::service_failure`].
    pub(in crate::task) service_failure: Option<String>,
    /// See [`RunEvent::unconfirmed_ids`].
    pub(in crate::task) unconfirmed_ids: Vec<String>,
    pub(in crate::task) revision: Option<crate::revision::RevisionId>,
    pub(in crate::task) revision_number: Option<u64>,
}

/// The requests that a run serves, if any.
#[derive(Debug, Default)]
pub(in crate::task) struct RunTickets {
    /// The requests that are waiting for the run to finish.
    pub(in crate::task) tickets: Vec<u64>,
    /// The caller that requested the run.
    pub(in crate::task) requested_by: Option<String>,
}

impl Run {
    /// Creates a run whose first attempt is starting.
    pub(in crate::task) fn new(id: RunId, trigger: Trigger, epoch: Epoch, started_at: Timestamp) -> Self {
        Self {
            id,
            trigger,
            kind: RunKind::from_trigger(trigger),
            epoch,
            started_at,
            attempt: CurrentAttempt::default(),
            errors: Vec::new(),
            approval: ApprovalUse::Unused,
            request: RunTickets::default(),
            input_changes: None,
            resources: None,
            killed_listeners: Vec::new(),
            cancelled_by: None,
            is_preempted: false,
            corrects_drift: false,
            is_extra: false,
            replaced: None,
            warning: None,
            phase: RunPhase::Started,
        }
    }

    /// Whether a warning rules out another attempt, which would be unaware of the resources that this one created. If
    /// only a provider failed, Terraform has exited normally and saved all other resources.
    pub(in crate::task) fn is_stopped_by_warning(&self) -> bool {
        self.warning.is_some_and(|reason| reason != Reason::LostApply || self.attempt.exit_code != Some(1))
    }

    /// Whether the run is an extra attempt that leaves no event if it fails to connect.
    pub(in crate::task) fn is_uneventful_extra(&self) -> bool {
        self.is_extra
            && self.cancelled_by.is_none()
            && self.warning.is_none()
            && self.killed_listeners.is_empty()
            && self.resources.as_ref().is_none_or(|resources| resources.changes.is_empty())
    }

    /// Builds the event that records the run's result.
    pub(in crate::task) fn event(&self, result: RunResult, error: Option<String>, at: Timestamp) -> RunEvent {
        RunEvent {
            end_time: self.attempt.exited_at.unwrap_or(at),
            error,
            requested_by: self.request.requested_by.clone(),
            tickets: self.request.tickets[self.request.tickets.len().saturating_sub(TICKETS_MAX)..].to_vec(),
            resources: self.resources.clone().map(ResourceChanges::into_stored),
            input_changes: self.input_changes.clone(),
            agent: self.attempt.executor.clone(),
            exit_code: self.attempt.exit_code,
            killed_listeners: self.killed_listeners.clone(),
            service_failure: self.attempt.service_failure.clone(),
            unconfirmed_ids: self.attempt.unconfirmed_ids.clone(),
            revision: self.attempt.revision,
            revision_number: self.attempt.revision_number,
            ..RunEvent::new(self.id, result, self.trigger.as_str(), self.epoch.0, self.started_at)
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(in crate::task) enum RunPhase {
    /// An attempt is executing.
    Started,
    /// The run is backing off until this time.
    BackingOff(Moment),
    /// The next attempt has been due since this time.
    Due(Duration),
}
