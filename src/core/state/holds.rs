//! What a request about a state means for the holds of its task ([`crate::hold`]).
//!
//! Terraform holds the lock from the start of an apply until it has stored the result. So the lock of an apply whose
//! process is gone shows that nobody knows what it made.

use serde_json::Value;

use super::call::{StateCall, StateRequest};
use super::document::{Lock, SetAside, StateIndex};
use crate::hold::{Hold, HoldChange, Reason};

/// A state gets a mark from this share of the limit on, in percent.
const WARN_PERCENT: u64 = 80;

/// The part of a request that matters for holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldCause {
    /// [`StateRequest::Settle`]
    Settle,
    /// [`StateRequest::SetAside`]
    SetAside(SetAside),
    /// [`StateRequest::Rescue`]
    Rescue(SetAside),
    /// [`StateRequest::Push`]
    Push,
    /// [`StateRequest::Restore`] or [`StateRequest::Remove`]
    Discard,
    /// [`StateRequest::Dismiss`]
    Dismiss,
    /// Any other request.
    Other,
}

/// The changes of the holds. If the leader dies between two writes, the task is held too long and never too briefly.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HoldChanges {
    /// These are stored before the index.
    pub placed: Vec<HoldChange>,
    /// These are stored after it.
    pub released: Vec<HoldChange>,
}

impl HoldCause {
    /// That of a call.
    pub fn of(call: &StateCall) -> Self {
        match &call.request {
            StateRequest::Settle => Self::Settle,
            StateRequest::SetAside(aside) => Self::SetAside(aside.clone()),
            StateRequest::Rescue { aside, .. } => Self::Rescue(aside.clone()),
            StateRequest::Push { .. } => Self::Push,
            StateRequest::Restore { .. } | StateRequest::Remove { .. } => Self::Discard,
            StateRequest::Dismiss => Self::Dismiss,
            _ => Self::Other,
        }
    }

    /// Whether a person replaces or deletes the current state, if the request turns the index `before` into `after`.
    pub fn replaces_state(&self, before: &StateIndex, after: &StateIndex) -> bool {
        matches!(self, Self::Push | Self::Discard) && before.current != after.current
    }

    /// The changes when the request is done and has turned the index `before` into `after`. `limit`: that of a state.
    pub fn changes(&self, task: &str, before: &StateIndex, after: &StateIndex, limit: u64) -> HoldChanges {
        let is_left_over = matches!(self, Self::Settle | Self::Push | Self::Discard) && after.lock.is_none();
        let lost = before.lock.as_ref().filter(|lock| is_left_over && is_of_apply(lock));
        let mut placed = lost.map(|lock| Hold::lost_apply(task, lock.token.run, &lock.agent));
        let mut released = Vec::new();
        match self {
            Self::SetAside(aside) => {
                let is_noted = after.set_aside.iter().any(|known| known.hash == aside.hash);
                placed = is_noted.then(|| unsaved(task, aside, limit));
            }
            // When the request is repeated, a later attempt of the run may have been lost.
            Self::Rescue(aside) => released.extend((after.newest > before.newest).then(|| saved(aside))),
            Self::Push => {
                released.extend(before.set_aside.iter().filter(|it| !after.set_aside.contains(it)).map(saved));
                released.push(HoldChange::Release(Reason::StateNotFound));
                if after.set_aside.is_empty() {
                    released.push(HoldChange::Release(Reason::UnsavedState));
                }
            }
            Self::Dismiss => released.push(HoldChange::Dismiss),
            Self::Settle | Self::Discard | Self::Other => {}
        }
        let near = |document: &StateIndex| {
            document.version(None).map(|version| version.size).filter(|size| is_near(*size, limit))
        };
        let warning =
            if before.current == after.current { None } else { near(after).and_then(|size| size_warning(size, limit)) };
        let warning = warning.map(|text| Hold { blocks: false, ..Hold::new(task, Reason::StateNearLimit, text) });
        if near(before).is_some() && near(after).is_none() {
            released.push(HoldChange::Release(Reason::StateNearLimit));
        }
        HoldChanges { placed: placed.into_iter().chain(warning).map(HoldChange::Place).collect(), released }
    }
}

fn is_of_apply(lock: &Lock) -> bool {
    serde_json::from_slice::<Value>(&lock.info).is_ok_and(|info| info["Operation"] == "OperationTypeApply")
}

fn saved(aside: &SetAside) -> HoldChange {
    HoldChange::Saved { run: aside.token.run, agent: aside.agent.to_string() }
}

fn unsaved(task: &str, aside: &SetAside, limit: u64) -> Hold {
    let SetAside { agent, path, size, .. } = aside;
    let hold = if *size > limit {
        let text = format!(
            "the state has {}, and the limit is {}, so it is only in {path} on {agent}. Configure another backend and \
             push the file there, or split the module",
            mebibytes(*size),
            mebibytes(limit)
        );
        Hold::new(task, Reason::StateTooLarge, text)
    } else {
        let text = format!(
            "an apply could not save its state, so the stored one is behind. Compare {path} on {agent} with `quorate state \
             pull {task}`. Push the right one (`{}`), or import or delete the resources that the stored state lacks",
            aside.command(task)
        );
        Hold::new(task, Reason::UnsavedState, text)
    };
    hold.of_run(aside.token.run, agent)
}

fn is_near(size: u64, limit: u64) -> bool {
    size * 100 >= limit * WARN_PERCENT
}

/// The warning about a state of this size, if it is close to the limit.
pub fn size_warning(size: u64, limit: u64) -> Option<String> {
    is_near(size, limit).then(|| format!(
        "the state has {}, which is {} % of the limit of {}. Above it the task is held. Split the module, or configure \
         another backend",
        mebibytes(size),
        size * 100 / limit,
        mebibytes(limit)
    ))
}

/// A size for people, rounded up.
pub fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}
