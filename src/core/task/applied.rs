//! What a task has applied: its last success, and its attempts since.
//!
//! "In sync" is one comparison of these two values with what triggers the task ([`Applied::compare`]). Nothing marks a task
//! as changed, so a change counts no matter how and when it has arrived. Guards and skips read the same two values.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::sync::Timestamp;
use super::{Attempts, InputHashes, RunId};
use crate::definition::{Data, Fingerprint, Instance, Presence, hashed_name};
use crate::revision::RevisionId;

/// The answers with instances that one attempt got.
pub(super) type InstanceAnswers = Vec<Arc<Data>>;

/// Identifies the definition with which a task runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionKey {
    /// The number of the revision.
    pub number: u64,
    /// A hash of what the leader adds to the revision, such as the values of sensitive variables.
    pub supplied: RevisionId,
}

/// The state that a task should apply, at one moment. It has only what triggers the task, so no `module_input`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Desired {
    /// `None`: the task is not stored yet, or an earlier release has run it.
    pub(crate) revision: Option<RevisionKey>,
    /// A hash of the data that the condition watches. `None`: a source has not answered yet.
    pub(crate) watched: Option<u64>,
    /// A hash of the instances for which other tasks of its chain wait.
    pub(crate) chain_instances: Option<u64>,
    /// The newest tick that was not skipped.
    pub(crate) tick: Option<Timestamp>,
}

/// Everything that triggers a task now.
#[derive(Debug, Clone, Copy)]
pub(super) struct Triggers {
    pub(super) desired: Desired,
    /// The task is a scheduled command, so a new definition waits for the next tick.
    pub(super) runs_only_on_schedule: bool,
    /// What asks for a run even with an unchanged desired state: an earlier task, drift or a confirmed plan.
    pub(super) demand: Option<SyncDifference>,
}

/// Why a task is not in sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncDifference {
    /// An attempt since the last success has failed, was interrupted, or has stopped at its plan.
    Attempt,
    /// Nothing says what the device has: the task is new, destroyed, or restored from a snapshot.
    Unknown,
    /// The task has another revision or other secrets.
    Revision,
    /// A tick has come.
    Tick,
    /// An earlier task has succeeded, or another task waits for the instances or outputs of this one.
    Chain,
    /// A check has found drift, which the task corrects.
    Drift,
    /// A person has confirmed a plan.
    ConfirmedPlan,
    /// The condition sees other data, or an attempt with other data is under way.
    Inputs,
}

impl SyncDifference {
    /// Whether only a run ends it. Inputs can also return to what they were.
    pub(crate) fn needs_run(self) -> bool {
        self != Self::Inputs
    }
}

impl Triggers {
    /// Compares the present desired state with the one that an attempt got. Data that is missing now is not compared.
    pub(super) fn changed_since(&self, then: Option<Desired>) -> Option<SyncDifference> {
        let now = self.desired;
        if now.tick.is_some() && now.tick != then.and_then(|then| then.tick) {
            return Some(SyncDifference::Tick);
        }
        if self.runs_only_on_schedule {
            return None;
        }
        let Some(then) = then else { return Some(SyncDifference::Unknown) };
        let differ = |now: Option<u64>, then: Option<u64>| now.zip(then).is_some_and(|(now, then)| now != then);
        if now.revision != then.revision {
            Some(SyncDifference::Revision)
        } else if differ(now.watched, then.watched) || differ(now.chain_instances, then.chain_instances) {
            Some(SyncDifference::Inputs)
        } else {
            None
        }
    }
}

/// What an attempt applies. It becomes the [`LastSuccess`] if the attempt succeeds. Each `None` means "unknown".
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AttemptBasis {
    pub(super) desired: Option<Desired>,
    pub(super) fingerprint: Option<Fingerprint>,
    /// The hashed names of its instances, if the task takes any.
    pub(super) instances: Option<BTreeSet<u64>>,
    pub(super) answers: Option<InstanceAnswers>,
    /// When it got its inputs, by `Now::mono`.
    pub(super) taken_at: Option<Duration>,
    pub(super) input_hashes: Option<Arc<InputHashes>>,
    /// The first change after its start, if there was one. Its success leaves the task behind since then.
    pub(super) outdated_since: Option<Timestamp>,
    /// Whether the attempt started after every known stale run exited, so that its success repairs their changes.
    pub(super) follows_stale_runs: bool,
}

/// The newest successful apply of a task. Each `None` means "unknown".
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastSuccess {
    /// Its run.
    pub(crate) run: Option<RunId>,
    /// The state that it has applied.
    pub(crate) desired: Option<Desired>,
    /// A run with this fingerprint can be skipped. While a plan waits, it is that of the plan.
    pub fingerprint: Option<Fingerprint>,
    /// The hashed names of its instances.
    pub instances: Option<BTreeSet<u64>>,
    /// The same of a removed or renamed task whose state this one has got, until this one has applied.
    pub(crate) inherited: Option<BTreeSet<u64>>,
    /// The instances themselves. They are not stored: a new leader knows them when it finds the same data.
    pub(crate) answers: Option<InstanceAnswers>,
    /// When it got its inputs, by this leader's `Now::mono`.
    pub(crate) taken_at: Option<Duration>,
}

impl LastSuccess {
    /// The hashed names of the instances that the resources in the task's state were made for. Guards compare with them.
    pub(crate) fn baseline(&self) -> Option<&BTreeSet<u64>> {
        self.inherited.as_ref().or(self.instances.as_ref())
    }

    /// Whether it has applied this instance, or its instances are unknown.
    pub(super) fn may_have(&self, instance: &Instance) -> bool {
        self.instances.as_ref().is_none_or(|applied| applied.contains(&hashed_name(instance)))
    }
}

/// The last success of a task and all its attempts since, also the one under way.
#[derive(Debug, Clone, Copy)]
pub struct Applied<'a> {
    pub(super) success: &'a LastSuccess,
    pub(super) attempts: &'a Attempts,
    pub(super) running: Option<&'a AttemptBasis>,
    pub(super) difference: Option<SyncDifference>,
}

impl<'a> Applied<'a> {
    /// Compares what triggers the task with what it has applied. `None`: it is in sync.
    pub(super) fn compare(&self, triggers: &Triggers) -> Option<SyncDifference> {
        if self.attempts.include_a_run() {
            return Some(SyncDifference::Attempt);
        }
        triggers
            .demand
            .or_else(|| triggers.changed_since(self.success.desired))
            .or_else(|| triggers.changed_since(self.running?.desired))
    }

    /// The result of the newest comparison. `None`: the task has applied all that triggers it.
    pub fn difference(&self) -> Option<SyncDifference> {
        self.difference
    }

    /// When the last success, or a skipped run after it, got its inputs, by `Now::mono`. `None`: under a former leader.
    pub fn inputs_taken_at(&self) -> Option<Duration> {
        self.success.taken_at
    }

    /// Whether the device has an instance that matches.
    pub fn presence(&self, matches: impl Fn(&Instance) -> bool) -> Presence {
        let has = |answers: &InstanceAnswers| answers.iter().flat_map(|data| data.instances()).any(&matches);
        let found: Vec<Option<bool>> = self.answers().into_iter().map(|answers| answers.map(has)).collect();
        if found.iter().all(|has| *has == Some(true)) {
            Presence::Present
        } else if found.iter().all(|has| *has == Some(false)) {
            Presence::Absent
        } else {
            Presence::Unknown
        }
    }

    /// The known instances of the last success and of the attempts since, with repetitions.
    pub fn instances(&self) -> impl Iterator<Item = &'a Instance> + use<'a> {
        self.answers().into_iter().flatten().flatten().flat_map(|data| data.instances())
    }

    /// The answers of the last success and of each attempt since. `None` stands for unknown ones.
    fn answers(&self) -> Vec<Option<&'a InstanceAnswers>> {
        let mut all = vec![self.success.answers.as_ref()];
        all.extend(self.attempts.answers());
        all.extend(self.running.map(|basis| basis.answers.as_ref()));
        all
    }
}
