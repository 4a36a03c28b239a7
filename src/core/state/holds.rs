//! Determines how a state request affects its task's holds ([`crate::hold`]).
//!
//! Terraform holds the lock from the start of an apply until it has stored the result. A lock that outlives its apply
//! process therefore means that the apply's effects are unknown.

use quorate_proto::Epoch;
use serde_json::Value;

use super::Orphans;
use super::call::{StateCall, StateCaller, StateRequest, StateResponse};
use super::document::{Lock, StateIndex, UnsavedStateRecord};
use crate::extensible::Unencoded;
use crate::hold::{Hold, HoldChange, Reason};
use crate::ids::RunId;

/// The percentage of the size limit at which a state triggers a warning.
const WARN_PERCENT: u64 = 80;

/// The part of a request that matters for holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldCause {
    /// [`StateRequest::RunExited`]
    RunExited,
    /// [`StateRequest::ReportUnsaved`]
    ReportUnsaved(UnsavedStateRecord),
    /// [`StateRequest::UploadUnsaved`]
    UploadUnsaved(UnsavedStateRecord),
    /// [`StateRequest::Push`]
    Push,
    /// [`StateRequest::Restore`] or [`StateRequest::Remove`]
    Discard,
    /// [`StateRequest::DismissUnsaved`]
    DismissUnsaved,
    /// [`StateRequest::NothingLost`], with the agent that sent it.
    NothingLost(RunId, String),
    /// Any other request.
    Other,
}

/// How an operator replaces the current version of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    /// With a state from elsewhere.
    Push,
    /// With one of its earlier versions.
    Restore,
    /// With nothing.
    Removal,
}

/// Hold changes, ordered so that a leader failure between two writes can prolong a hold but never cut it short.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HoldChanges {
    /// Changes to persist before the state index.
    pub placed: Vec<HoldChange>,
    /// Changes to persist after the state index.
    pub released: Vec<HoldChange>,
}

impl HoldCause {
    /// Classifies a call.
    pub fn from_call(call: &StateCall) -> Self {
        match &call.request {
            StateRequest::RunExited => Self::RunExited,
            StateRequest::ReportUnsaved(unsaved_record) => Self::ReportUnsaved(unsaved_record.clone()),
            StateRequest::UploadUnsaved { record, .. } => Self::UploadUnsaved(record.clone()),
            StateRequest::Push { .. } => Self::Push,
            StateRequest::Restore { .. } | StateRequest::Remove { .. } => Self::Discard,
            StateRequest::DismissUnsaved => Self::DismissUnsaved,
            StateRequest::NothingLost(run)
                if let StateCaller::Run { agent, .. } | StateCaller::Agent(agent) = &call.caller =>
            {
                Self::NothingLost(*run, agent.to_string())
            }
            _ => Self::Other,
        }
    }

    /// Returns how an operator's request replaces the current state, given the index `before` and `after` it.
    pub fn replacement(&self, before: &StateIndex, after: &StateIndex) -> Option<Replacement> {
        match self {
            _ if before.current == after.current => None,
            Self::Push => Some(Replacement::Push),
            Self::Discard if after.current.is_some() => Some(Replacement::Restore),
            Self::Discard => Some(Replacement::Removal),
            _ => None,
        }
    }

    /// Returns the hold changes for a request that got `response` and changed the index from `before` to `after`. `limit`
    /// is the maximum state size.
    pub fn changes_for(
        &self,
        response: &StateResponse,
        task: &str,
        (before, after): (&StateIndex, &StateIndex),
        limit: u64,
        restore_epoch: Epoch,
    ) -> HoldChanges {
        let conflicting_record = match (self, response) {
            // While a later run has the lock, the file has not been compared with what that run will write.
            (Self::ReportUnsaved(record), StateResponse::Done) => {
                Some(record).filter(|record| after.lock.is_none() || after.orphans_of(record).is_some())
            }
            (Self::UploadUnsaved(record), StateResponse::Conflict(_)) => Some(record),
            _ => None,
        };
        match conflicting_record.and_then(|record| supersession(task, record, after, limit, restore_epoch)) {
            Some(change) => HoldChanges { placed: vec![change], released: Vec::new() },
            None if *response == StateResponse::Done => self.changes(task, before, after, limit),
            None => HoldChanges::default(),
        }
    }

    /// Returns the hold changes for a successful request.
    pub(super) fn changes(&self, task: &str, before: &StateIndex, after: &StateIndex, limit: u64) -> HoldChanges {
        let is_stale_lock = matches!(self, Self::RunExited | Self::Push | Self::Discard) && after.lock.is_none();
        let lost_apply_lock = before.lock.as_ref().filter(|lock| is_stale_lock && is_apply_lock(lock));
        let mut new_hold = lost_apply_lock.map(|lock| Hold::lost_apply(task, lock.token.run, &lock.agent));
        let mut released = Vec::new();
        match self {
            Self::ReportUnsaved(unsaved_record) => {
                let is_recorded = after.unsaved_states.iter().any(|record| record.hash == unsaved_record.hash);
                new_hold = is_recorded.then(|| unsaved_state_hold(task, unsaved_record, limit));
            }
            // A retried request must release nothing, because a later attempt of the run may have been lost since.
            Self::UploadUnsaved(unsaved_record) => {
                released
                    .extend((after.latest_version > before.latest_version).then(|| release_saved_run(unsaved_record)));
            }
            Self::Push => {
                released.extend(
                    before.unsaved_states.iter().filter(|it| !after.unsaved_states.contains(it)).map(release_saved_run),
                );
                released.push(HoldChange::Release(Reason::StateNotFound));
                if after.unsaved_states.is_empty() {
                    released.push(HoldChange::Release(Reason::UnsavedState));
                }
            }
            Self::DismissUnsaved => released.push(HoldChange::Dismiss),
            Self::NothingLost(run, agent) => released.push(HoldChange::Withdraw { run: *run, agent: agent.clone() }),
            Self::RunExited | Self::Discard | Self::Other => {}
        }
        let size_near_limit = |index: &StateIndex| {
            index.version(None).map(|version| version.size).filter(|size| is_near_limit(*size, limit))
        };
        let warning = if before.current == after.current {
            None
        } else {
            size_near_limit(after).and_then(|size| size_warning(size, limit))
        };
        let warning = warning.map(|text| Hold { blocks: false, ..Hold::new(task, Reason::StateNearLimit, text) });
        if size_near_limit(before).is_some() && size_near_limit(after).is_none() {
            released.push(HoldChange::Release(Reason::StateNearLimit));
        }
        HoldChanges { placed: new_hold.into_iter().chain(warning).map(HoldChange::Place).collect(), released }
    }
}

/// Returns the change for a reported unsaved state that conflicts only with the versions of later runs (X4).
fn supersession(
    task: &str,
    record: &UnsavedStateRecord,
    index: &StateIndex,
    limit: u64,
    restore_epoch: Epoch,
) -> Option<HoldChange> {
    let writers: Vec<RunId> = index.later_writers(record).into_iter().collect::<Option<_>>()?;
    // Two first applies each start a lineage.
    let is_related = index.version(None)?.lineage == record.lineage || writers.len() == index.versions.len();
    let is_of_known_age = record.token.epoch != Epoch(0) && record.token.epoch >= restore_epoch;
    let is_reported = index.unsaved_states.iter().any(|it| it.hash == record.hash);
    (is_reported && is_related && is_of_known_age && !writers.is_empty() && record.size <= limit).then(|| {
        let resources = Unencoded(index.orphans_of(record).map_or_default(Orphans::to_check));
        HoldChange::Supersede { hold: Hold { resources, ..unsaved_state_hold(task, record, limit) }, writers }
    })
}

fn is_apply_lock(lock: &Lock) -> bool {
    serde_json::from_slice::<Value>(&lock.info).is_ok_and(|info| info["Operation"] == "OperationTypeApply")
}

fn release_saved_run(unsaved_record: &UnsavedStateRecord) -> HoldChange {
    HoldChange::Saved { run: unsaved_record.token.run, agent: unsaved_record.agent.to_string() }
}

fn unsaved_state_hold(task: &str, unsaved_record: &UnsavedStateRecord, limit: u64) -> Hold {
    let UnsavedStateRecord { agent, path, size, .. } = unsaved_record;
    let hold = if *size > limit {
        let text = format!(
            "the state is {}, which exceeds the limit of {}, so it exists only in {path} on {agent}. \
             Configure another backend and push the file there, or split the module",
            mebibytes(*size),
            mebibytes(limit)
        );
        Hold::new(task, Reason::StateTooLarge, text)
    } else {
        let text = format!(
            "an apply could not save its state, so the stored state is out of date. Compare {path} on \
             {agent} with `quorate state pull {task}`. Push the correct one (`{}`), or import or delete the \
             resources that are missing from the stored state",
            unsaved_record.push_command(task)
        );
        Hold::new(task, Reason::UnsavedState, text)
    };
    hold.with_run(unsaved_record.token.run, agent)
}

fn is_near_limit(size: u64, limit: u64) -> bool {
    size * 100 >= limit * WARN_PERCENT
}

/// Returns a warning if a state of this size is close to the limit.
pub fn size_warning(size: u64, limit: u64) -> Option<String> {
    is_near_limit(size, limit).then(|| {
        format!(
            "the state is {}, which is {} % of the limit of {}. The task will be held if it exceeds the limit. \
         Split the module, or configure another backend",
            mebibytes(size),
            size * 100 / limit,
            mebibytes(limit)
        )
    })
}

/// Formats a size in MiB, rounded up.
pub fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}
