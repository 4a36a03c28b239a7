//! Tracks the users of a state in a Terraform backend: the processes that may have locked it, and the task that owns
//! its URL.
//!
//! Terraform does not report the lock ID that it generates, but the lock includes `user@host` and its creation time. A
//! run therefore records these before starting each locking process, and removes the record when the process exits
//! cleanly. The remaining records identify the locks that lost runs may have left (docs/internals/protocol.md, W6).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::checks::FailedChecks;
use super::push_recent;
use crate::extensible::{UnknownFields, is_default};
use crate::ids::RunId;
use crate::resource_changes::{Action, ResourceChange, ResourcesToCheck};

/// The maximum time from process start to lock creation. Terraform locks before planning and does not wait for a lock,
/// so a later lock belongs to another process, even if no exit was observed.
const LOCK_DELAY_MAX_MS: i64 = 120_000;

/// The part of a workspace record that tracks who uses the state, and what they found. Any kind of run may change it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateUsage {
    /// Processes that may hold the lock, latest first.
    #[serde(default, skip_serializing_if = "is_default")]
    lockers: Vec<LockingProcess>,
    /// The lock that blocked the last apply.
    #[serde(default, skip_serializing_if = "is_default")]
    pub blocked_by: Option<LockAdvice>,
    /// The task's claim on the URL of its `http` backend.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claim: Option<Claim>,
    /// The latest apply with changes, until the state that it left is recorded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub open_apply: Option<OpenApply>,
    /// The resources whose creation failed without a response, until an apply creates or destroys them. The device may
    /// have them, although the state does not.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unanswered_creations: ResourcesToCheck,
    /// The module's `check` blocks that fail.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failed_checks: FailedChecks,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// An apply that has planned its changes, and may have made some that no state has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenApply {
    /// The run of the apply.
    pub run: RunId,
    /// The agent that executes it.
    pub agent: String,
    /// The planned changes.
    pub resources: ResourcesToCheck,
}

/// Ownership of a backend URL. The leader grants it to a single task, so that two first runs cannot both find the URL
/// unused (W7).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Claim {
    /// The task owns the URL with this hash.
    Owns(String),
    /// Another task owns the URL.
    Refused,
}

/// Advice for an operator on resolving a state lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockAdvice {
    /// Who holds the lock, and what to check.
    pub text: String,
    /// The command that releases the lock, if that needs one, and then retries the task.
    pub command: String,
    /// The command that only releases the lock. Releases up to 0.8.0 have it only as a part of `command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
}

impl LockAdvice {
    /// Creates the advice for a lock that this command releases, or that expires by itself.
    pub fn new(task: &str, text: String, release_command: Option<&str>) -> Self {
        let prefix = release_command.map_or_default(|command| format!("{command} && "));
        Self {
            text,
            command: format!("{prefix}quorate task retry {task}"),
            release: release_command.map(str::to_owned),
        }
    }

    /// Returns the command that only releases the lock, if that needs one.
    pub fn release_command(&self) -> Option<&str> {
        self.release.as_deref().or_else(|| Some(self.command.rsplit_once(" && ")?.0))
    }
}

/// A Terraform process that may hold the lock. Times are in Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LockingProcess {
    run: RunId,
    /// `user@host`
    #[serde(rename = "who")]
    holder: String,
    /// The start time, by the same clock that timestamps the lock.
    started_ms: i64,
    /// When the process was guaranteed to have exited, or `None` if it may still be alive.
    ended_ms: Option<i64>,
}

impl StateUsage {
    /// Takes the addresses that an apply created or destroyed, and then those whose creation got no response.
    pub fn record_creations(&mut self, settled: &BTreeSet<String>, unanswered: &BTreeSet<String>) {
        let ResourcesToCheck { mut changes, omitted } = std::mem::take(&mut self.unanswered_creations);
        changes.retain(|change| !settled.contains(&change.address));
        changes.extend(unanswered.iter().map(|address| ResourceChange::new(Action::Create, address)));
        // The listed resources stand for the omitted ones, which no apply could otherwise settle.
        if !changes.is_empty() {
            self.unanswered_creations = ResourcesToCheck::new(changes, 0);
            self.unanswered_creations.omitted = self.unanswered_creations.omitted.max(omitted);
        }
    }

    /// Records an apply's plan. The changes of an earlier attempt that is still open remain listed.
    pub fn record_plan(&mut self, mut apply: OpenApply) {
        if let Some(earlier) = self.open_apply.as_ref().filter(|it| it.run == apply.run && it.agent == apply.agent) {
            apply.resources.extend(&earlier.resources);
        }
        self.open_apply = Some(apply);
    }

    /// Records that a run is about to start a process that locks the state.
    pub fn record_start(&mut self, run: RunId, holder: String, now_ms: i64) {
        push_recent(&mut self.lockers, LockingProcess { run, holder, started_ms: now_ms, ended_ms: None });
    }

    /// Records that the current process exited without leaving a lock.
    pub fn record_clean_exit(&mut self) {
        self.lockers.retain(|process| process.ended_ms.is_some());
    }

    /// Records that all processes are guaranteed to have exited, and may have left a lock.
    pub fn record_unclean_exit(&mut self, now_ms: i64) {
        for process in &mut self.lockers {
            process.ended_ms.get_or_insert(now_ms);
        }
    }

    /// Returns the interrupted run that left the lock with this holder and creation time. If `None`, the lock must not
    /// be released.
    pub fn lost_run_with_lock(&self, holder: &str, created_ms: i64) -> Option<RunId> {
        self.lockers.iter().find_map(|process| {
            let latest = process.ended_ms?.min(process.started_ms.saturating_add(LOCK_DELAY_MAX_MS));
            (process.holder == holder && (process.started_ms..=latest).contains(&created_ms)).then_some(process.run)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started() -> StateUsage {
        let mut usage = StateUsage::default();
        usage.record_start(RunId::from_bytes([1; 16]), "cts@a1".to_owned(), 1_000);
        usage
    }

    #[test]
    fn a_lock_is_attributed_to_a_lost_run_only_if_user_host_and_time_match() {
        let mut usage = started();
        assert_eq!(usage.lost_run_with_lock("cts@a1", 2_000), None, "the process may be alive");
        usage.record_unclean_exit(5_000);
        usage.record_start(RunId::from_bytes([2; 16]), "cts@a1".to_owned(), 6_000);
        usage.record_clean_exit();
        usage.record_unclean_exit(9_000);
        assert_eq!(usage.lost_run_with_lock("cts@a1", 2_000), Some(RunId::from_bytes([1; 16])));
        for (holder, created) in [("root@a1", 2_000), ("cts@a2", 2_000), ("cts@a1", 999), ("cts@a1", 7_000)] {
            assert_eq!(usage.lost_run_with_lock(holder, created), None, "{holder} at {created}");
        }
    }

    #[test]
    fn a_lock_acquired_during_a_long_outage_is_not_attributed_to_the_lost_run() {
        let mut usage = started();
        usage.record_unclean_exit(7_200_000);
        assert_eq!(usage.lost_run_with_lock("cts@a1", 3_600_000), None);
    }

    #[test]
    fn an_unanswered_creation_stays_until_an_apply_creates_or_destroys_the_resource() {
        let set = |addresses: &[&str]| addresses.iter().map(|it| (*it).to_owned()).collect::<BTreeSet<_>>();
        let mut usage = StateUsage::default();
        // A replacement destroys the old object first.
        usage.record_creations(&set(&["a.a"]), &set(&["a.a", "a.b"]));
        usage.record_creations(&set(&["a.b", "a.c"]), &set(&[]));
        assert_eq!(usage.unanswered_creations.changes, [ResourceChange::new(Action::Create, "a.a")]);
        usage.record_creations(&set(&["a.a"]), &set(&[]));
        assert_eq!(usage, StateUsage::default());
    }
}
