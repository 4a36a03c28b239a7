//! What a task has applied: its last successful apply, and the attempts since.
//!
//! Whether a task is in sync is determined by comparing these two values with its triggers ([`AppliedState::compare`]).
//! There is no dirty flag, so a change is detected no matter how or when it arrived. Guards and run skipping use the
//! same two values.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::sync::StoredTime;
use super::{Attempts, InputHashes, RunId};
use crate::definition::{Data, Fingerprint, Instance, UnreadyInstances, hashed_name};
use crate::revision::RevisionId;

/// The instance query responses that one attempt received.
pub(super) type InstanceResults = Vec<Arc<Data>>;

/// Identifies the definition with which a task runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionKey {
    /// The revision number.
    pub number: u64,
    /// A hash of what the leader adds to the revision, such as the values of sensitive variables.
    #[serde(rename = "supplied")]
    pub local_values_hash: RevisionId,
}

/// The desired state of a task at one point in time. Covers only what triggers the task, so it excludes `module_input`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DesiredState {
    /// The revision, or `None` if the task is not stored yet or was run by an earlier release.
    pub(crate) revision: Option<RevisionKey>,
    /// A hash of the data that the condition watches, or `None` if a source has not responded yet.
    pub(crate) watched_data_hash: Option<u64>,
    /// A hash of the instances that other tasks in the chain wait for.
    pub(crate) chain_instances: Option<u64>,
    /// The latest scheduled time that was not skipped.
    pub(crate) tick: Option<StoredTime>,
}

/// Everything that triggers a task now.
#[derive(Debug, Clone, Copy)]
pub(super) struct Triggers {
    pub(super) desired: DesiredState,
    /// Whether the task is a scheduled command, so that a new definition waits for the next scheduled run.
    pub(super) runs_only_on_schedule: bool,
    /// What requires a run even if the desired state is unchanged: an earlier task, drift or a confirmed plan.
    pub(super) forced_run_reason: Option<SyncDifference>,
    /// Whether the device may have instances that a guard kept. The desired state does not cover them.
    pub(super) may_have_kept: bool,
}

/// Why a task is not in sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncDifference {
    /// An attempt since the last success failed, was interrupted, or stopped after planning.
    Attempt,
    /// The state of the device is unknown: the task is new, destroyed, or restored from a snapshot.
    Unknown,
    /// The task's revision or secrets changed.
    Revision,
    /// A scheduled run is due.
    Tick,
    /// An earlier task succeeded, or another task is waiting for this task's instances or outputs.
    Chain,
    /// A drift check found drift that the task must correct.
    Drift,
    /// An operator confirmed a plan.
    ConfirmedPlan,
    /// The watched data changed, or an attempt with different data is in progress.
    Inputs,
}

impl SyncDifference {
    /// Whether only a run can resolve the difference. An input difference also clears if the inputs revert.
    pub(crate) fn needs_run(self) -> bool {
        self != Self::Inputs
    }
}

impl Triggers {
    /// Compares the current desired state with the one that an attempt received. Data that is currently missing is
    /// ignored.
    pub(super) fn changed_since(&self, previous: Option<DesiredState>) -> Option<SyncDifference> {
        let current = self.desired;
        if current.tick.is_some() && current.tick != previous.and_then(|previous| previous.tick) {
            return Some(SyncDifference::Tick);
        }
        if self.runs_only_on_schedule {
            return None;
        }
        let Some(previous) = previous else { return Some(SyncDifference::Unknown) };
        let differ = |current: Option<u64>, previous: Option<u64>| {
            current.zip(previous).is_some_and(|(current, previous)| current != previous)
        };
        if current.revision != previous.revision {
            Some(SyncDifference::Revision)
        } else if differ(current.watched_data_hash, previous.watched_data_hash)
            || differ(current.chain_instances, previous.chain_instances)
        {
            Some(SyncDifference::Inputs)
        } else {
            None
        }
    }
}

/// What an attempt applies. It becomes the [`LastSuccess`] if the attempt succeeds. Each `None` means "unknown".
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AttemptBasis {
    pub(super) desired: Option<DesiredState>,
    pub(super) fingerprint: Option<Fingerprint>,
    /// The hashed names of the attempt's instances, if the task uses any.
    pub(super) instances: Option<BTreeSet<u64>>,
    pub(super) results: Option<InstanceResults>,
    /// When the attempt received its inputs, on the `Now::mono` clock.
    pub(super) inputs_taken_at: Option<Duration>,
    pub(super) input_hashes: Option<Arc<InputHashes>>,
    /// The time of the first change after the attempt started. If the attempt succeeds, the task is out of sync from
    /// that time.
    pub(super) outdated_since: Option<StoredTime>,
    /// Whether the attempt started after every known stale run exited, so that its success repairs their changes.
    pub(super) follows_stale_runs: bool,
    /// The instances that the attempt's command reported as unready.
    pub(super) unready: Option<Arc<UnreadyInstances>>,
}

/// A task's latest successful apply. Each `None` means "unknown".
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastSuccess {
    /// The run that performed the apply.
    pub(crate) run: Option<RunId>,
    /// The desired state that was applied.
    pub(crate) desired: Option<DesiredState>,
    /// The fingerprint for which a run can be skipped. While a plan is pending, this is the plan's fingerprint.
    pub fingerprint: Option<Fingerprint>,
    /// The hashed names of the applied instances.
    pub instances: Option<BTreeSet<u64>>,
    /// The hashed instance names of a removed or renamed task whose Terraform state this task inherited. Cleared once
    /// this task applies.
    pub(crate) inherited_baseline: Option<BTreeSet<u64>>,
    /// The full applied instances. They are not persisted: a new leader recovers them if it reads the same data.
    pub(crate) results: Option<InstanceResults>,
    /// When the apply received its inputs, on this leader's `Now::mono` clock.
    pub(crate) inputs_taken_at: Option<Duration>,
}

impl LastSuccess {
    /// Returns the baseline for guards: the hashed names of the instances that the task's Terraform resources were
    /// created for.
    pub(crate) fn baseline(&self) -> Option<&BTreeSet<u64>> {
        self.inherited_baseline.as_ref().or(self.instances.as_ref())
    }

    /// Whether this instance was applied, or the applied instances are unknown.
    pub(super) fn may_have(&self, instance: &Instance) -> bool {
        self.instances.as_ref().is_none_or(|applied| applied.contains(&hashed_name(instance)))
    }
}

/// A task's last successful apply and all attempts since, including one in progress.
#[derive(Debug, Clone, Copy)]
pub struct AppliedState<'a> {
    pub(super) success: &'a LastSuccess,
    pub(super) attempts: &'a Attempts,
    pub(super) running: Option<&'a AttemptBasis>,
    pub(super) difference: Option<SyncDifference>,
}

impl<'a> AppliedState<'a> {
    /// Compares the task's triggers with what it has applied. Returns `None` if it is in sync.
    pub(super) fn compare(&self, triggers: &Triggers) -> Option<SyncDifference> {
        if self.attempts.has_run_since_success() {
            return Some(SyncDifference::Attempt);
        }
        triggers
            .forced_run_reason
            .or_else(|| triggers.changed_since(self.success.desired))
            .or_else(|| triggers.changed_since(self.running?.desired))
            .or(triggers.may_have_kept.then_some(SyncDifference::Inputs))
    }

    /// Returns the result of the latest comparison, or `None` if the task is in sync.
    pub fn difference(&self) -> Option<SyncDifference> {
        self.difference
    }

    /// Returns when the last successful or skipped run received its inputs, on the `Now::mono` clock. `None` if that
    /// was under a previous leader.
    pub fn inputs_taken_at(&self) -> Option<Duration> {
        self.success.inputs_taken_at
    }

    /// Returns the instances of the last success and of each attempt since, with `None` for unknown ones.
    pub(super) fn versions(&self) -> Vec<Option<Vec<&'a Instance>>> {
        let instances = |results: &'a InstanceResults| results.iter().flat_map(|data| data.instances()).collect();
        self.results().into_iter().map(|results| results.map(instances)).collect()
    }

    /// Returns the known instances of the last success and the attempts since, including duplicates.
    pub fn instances(&self) -> impl Iterator<Item = &'a Instance> + use<'a> {
        self.results().into_iter().flatten().flatten().flat_map(|data| data.instances())
    }

    /// Returns the responses received by the last success and each attempt since, with `None` for unknown ones.
    fn results(&self) -> Vec<Option<&'a InstanceResults>> {
        let mut attempt_results = vec![self.success.results.as_ref()];
        attempt_results.extend(self.attempts.results());
        attempt_results.extend(self.running.map(|basis| basis.results.as_ref()));
        attempt_results
    }
}
