//! What a pool, a chained task, or a task with `changes`, `guard_mode = "keep"` or `per_service` has applied, stored in
//! the register `progress/<task>`.
//!
//! An unsuccessful apply may have made any subset of its changes. An instance is therefore *certain* if it was in the
//! last successful apply and in every apply since, and *possible* if it was in any of them. With
//! [`FailedServices`], an apply is unsuccessful for those services only.
//!
//! An attempt is recorded in the same step that chooses its inputs, so no other task can choose in between. The record
//! is committed before the journal entry, which is required to start a process. This is why progress is separate from
//! the task history, which is stored after a run and contains no instances that a new leader could pass to an earlier
//! task. An attempt with the instances that are already recorded is stored only if it may outlive its leader.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use super::Outputs;
use super::instances::{IdSet, InstanceId, Instances, difference};
use crate::definition::{FailedServices, Instance, Query, ReportedReasons};
use crate::extensible::{UnknownFields, is_default};
use crate::ids::{RunId, TaskName};

/// Instances, grouped by the query that listed them.
pub(super) type InstancesByQuery = Vec<(Query, Instances)>;

/// One instance in an [`InstancesByQuery`].
#[derive(Debug, Clone, Copy)]
pub(super) struct ListedInstance<'a> {
    pub(super) query: &'a Query,
    pub(super) id: InstanceId,
    pub(super) instance: &'a Instance,
}

/// The instances and outputs that a task has applied. The derived serialization is the plain format in `stored.rs`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct DependencyProgress {
    /// The epoch of the leader that wrote this record.
    pub(super) epoch: u64,
    #[serde(rename = "basis")]
    pub(super) provenance: Provenance,
    /// The task's latest successful apply.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) success: Option<RunId>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) outputs: Option<Arc<Outputs>>,
    /// The latest successful apply that changed `outputs`. A leader before cluster version 12 does not update it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) outputs_changed_by: Option<RunId>,
    /// The successful runs of earlier tasks that this task has already run after.
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "served")]
    pub(super) handled_successes: BTreeMap<TaskName, RunId>,
    /// `certain` and `possible` do not account for `attempt`.
    certain: IdSet,
    possible: InstancesByQuery,
    /// The value of `possible` at `success`, saved when a failed attempt or a restore changes its meaning. A leader on
    /// an older version preserves this field across later successes, so it is valid only for the recorded run.
    #[serde(skip_serializing_if = "Option::is_none")]
    at_success: Option<(Option<RunId>, InstancesByQuery)>,
    /// The instances of the last success without kept instances, if there was one with them since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) baseline: Option<InstancesByQuery>,
    /// The input hashes of the last success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) hashes: Option<KeepHashes>,
    /// What the command reported as failed in the last success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) service_failures: Option<ReportedReasons>,
    /// The attempt whose outcome is not yet known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) attempt: Option<ChainAttempt>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// The origin of a task's recorded instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Provenance {
    /// The task has never succeeded. Its Terraform state may have been imported and may contain any instances.
    #[default]
    New,
    /// The task ran before it joined its chain, so it may have the instances that existed at that time.
    Joined,
    /// The record was restored from a snapshot. The task may have applied anything since.
    Restored,
    /// The record is based on a successful apply.
    Success,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ChainAttempt {
    pub(super) run: RunId,
    pub(super) instances: InstancesByQuery,
    #[serde(rename = "serves")]
    pub(super) upstream_successes: BTreeMap<TaskName, RunId>,
    /// The reported outputs. They take effect only if the attempt succeeds.
    pub(super) outputs: Option<Arc<Outputs>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hashes: Option<KeepHashes>,
    /// Whether the attempt runs under a guard, so that its success does not move the baseline.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) keeps_baseline: bool,
    /// The command's report. It arrives with the attempt's result, so it is never stored.
    #[serde(skip)]
    pub(super) failed_services: Option<FailedServices>,
    #[serde(flatten)]
    pub(super) unknown: UnknownFields,
}

/// The hashes of an attempt's inputs. Only a task with `guard_mode = "keep"` stores them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeepHashes {
    pub(crate) all: u64,
    pub(crate) kv_and_catalog: u64,
}

/// The effect of an attempt on the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The attempt applied its inputs.
    Applied,
    /// The task has the attempt's instances, but this is not a new success: the run was unnecessary or was a destroy.
    Confirmed,
    /// The attempt applied nothing: it only created a plan, or failed before starting a process.
    Untouched,
    /// The attempt may have applied any subset of its changes.
    Partial,
    /// The attempt was interrupted before starting a process, so the run is still pending.
    None,
}

impl DependencyProgress {
    /// Returns the instances that the task is guaranteed to have, and those that it may have.
    pub(super) fn bounds(&self) -> (IdSet, IdSet) {
        let mut certain = Arc::clone(&self.certain);
        let mut possible = ids(&self.possible);
        if let Some(attempt) = &self.attempt {
            let attempted = ids(&attempt.instances);
            for removed in difference(&certain, &attempted) {
                Arc::make_mut(&mut certain).remove(&removed);
            }
            for added in difference(&attempted, &possible) {
                Arc::make_mut(&mut possible).insert(added);
            }
        }
        (certain, possible)
    }

    /// Returns the instances that the task may have applied, latest version first.
    pub(super) fn possibly_applied(&self) -> impl Iterator<Item = ListedInstance<'_>> {
        self.attempt.iter().flat_map(|attempt| entries(&attempt.instances)).chain(entries(&self.possible))
    }

    /// The instances of the last successful apply, if they are known.
    pub(super) fn last_applied(&self) -> Option<&InstancesByQuery> {
        match &self.at_success {
            Some((run, by_query)) if *run == self.success => Some(by_query),
            _ => matches!(self.provenance, Provenance::Success | Provenance::Joined).then_some(&self.possible),
        }
    }

    /// Drops the copy for [`Self::last_applied`], which only pools and tasks that keep instances need.
    pub(super) fn clear_last_applied(&mut self) {
        self.at_success = None;
    }

    /// Whether the last success or the current attempt ran with kept instances.
    pub(super) fn may_have_kept(&self) -> bool {
        self.baseline.is_some() || self.attempt.as_ref().is_some_and(|attempt| attempt.keeps_baseline)
    }

    fn save_last_applied(&mut self) {
        self.at_success = self.last_applied().map(|by_query| (self.success, by_query.clone()));
    }

    /// Returns the successful runs of earlier tasks that preceded this task's latest attempt.
    pub(super) fn preceding_successes(&self) -> &BTreeMap<TaskName, RunId> {
        self.attempt.as_ref().map_or(&self.handled_successes, |attempt| &attempt.upstream_successes)
    }

    /// Records the latest run that a new leader found in the journal. An attempt of any other run may never have
    /// started, so its triggers remain pending.
    pub fn record_journal(&mut self, latest: Option<RunId>) {
        if let Some(attempt) = self.attempt.as_mut().filter(|attempt| Some(attempt.run) != latest) {
            attempt.upstream_successes.clone_from(&self.handled_successes);
        }
    }

    /// Records the instances that a task may have applied before it joined its chain.
    pub(super) fn join_chain(&mut self, instances: InstancesByQuery) {
        self.provenance = Provenance::Joined;
        self.possible = instances;
    }

    pub(super) fn mark_restored(&mut self) {
        self.end_attempt(Effect::Partial);
        self.save_last_applied();
        self.provenance = Provenance::Restored;
        self.clear_certain();
    }

    pub(super) fn clear_certain(&mut self) {
        self.certain = IdSet::default();
    }

    pub(super) fn begin_attempt(&mut self, attempt: ChainAttempt) {
        self.end_attempt(Effect::Partial);
        self.attempt = Some(attempt);
    }

    /// Updates the applied instances with the effect of the current attempt, if there is one.
    pub(super) fn end_attempt(&mut self, effect: Effect) {
        if effect == Effect::Partial && self.attempt.is_some() {
            self.save_last_applied();
            (self.certain, _) = self.bounds();
            self.possible = group_by_query(self.possibly_applied());
        }
        let Some(attempt) = self.attempt.take() else { return };
        if matches!(effect, Effect::Applied | Effect::Confirmed) {
            let baseline = self.baseline.take();
            self.baseline = attempt.keeps_baseline.then(|| baseline.or_else(|| self.last_applied().cloned())).flatten();
            self.hashes = attempt.hashes;
            if let Some(failed) = &attempt.failed_services {
                self.apply_other_services(attempt.run, &attempt.instances, failed);
            } else {
                self.certain = ids(&attempt.instances);
                self.possible = attempt.instances;
                self.at_success = None;
            }
            self.provenance = Provenance::Success;
            self.service_failures = attempt.failed_services.map(|failed| failed.failures);
        }
        if effect == Effect::Applied {
            self.success = Some(attempt.run);
            if self.outputs != attempt.outputs {
                self.outputs_changed_by = Some(attempt.run);
            }
            self.outputs = attempt.outputs;
        }
        if effect != Effect::None {
            self.handled_successes = attempt.upstream_successes;
        }
    }

    /// Records that `run` applied the `attempted` instances, except for the failed services. Those keep their last
    /// successful apply, and may have any mixture of their old and new instances.
    fn apply_other_services(&mut self, run: RunId, attempted: &InstancesByQuery, failed: &FailedServices) {
        let has_failed = |entry: &ListedInstance<'_>| failed.includes(entry.instance);
        let applied = entries(attempted).filter(|entry| !has_failed(entry));
        let unchanged = self.last_applied().into_iter().flat_map(entries).filter(has_failed);
        let mut last_applied = group_by_query(applied.chain(unchanged));
        // A site without instances was applied too.
        for (query, _) in attempted {
            if last_applied.iter().all(|(other, _)| other != query) {
                last_applied.push((query.clone(), Instances::default()));
            }
        }
        let certain = entries(attempted).filter(|entry| !has_failed(entry) || self.certain.contains(&entry.id));
        self.certain = Arc::new(certain.map(|entry| entry.id).collect_set());
        self.possible = group_by_query(entries(attempted).chain(entries(&self.possible).filter(has_failed)));
        self.at_success = Some((Some(run), last_applied));
    }

    /// Whether a leader that loads `saved` knows the same about the task, apart from `success` and the output of checks. An
    /// attempt adds nothing if the task is the same after it, whatever its outcome.
    pub(super) fn adds_nothing_to(&self, saved: &Self) -> bool {
        let Self {
            provenance,
            outputs,
            outputs_changed_by,
            handled_successes,
            certain,
            possible,
            baseline,
            hashes,
            service_failures,
            attempt,
            epoch: _,
            success: _,
            at_success: _,
            unknown: _,
        } = self;
        let changes_nothing = |attempt: &ChainAttempt| {
            attempt.upstream_successes == *handled_successes
                && attempt.hashes == *hashes
                && attempt.keeps_baseline == baseline.is_some()
                && have_same_inputs(Some(&attempt.instances), Some(possible))
        };
        saved.attempt.is_none()
            && (provenance, outputs, outputs_changed_by)
                == (&saved.provenance, &saved.outputs, &saved.outputs_changed_by)
            && (handled_successes, hashes, service_failures)
                == (&saved.handled_successes, &saved.hashes, &saved.service_failures)
            && attempt.as_ref().is_none_or(changes_nothing)
            && *certain == saved.certain
            && have_same_inputs(Some(possible), Some(&saved.possible))
            && have_same_inputs(self.last_applied(), saved.last_applied())
            && have_same_inputs(baseline.as_ref(), saved.baseline.as_ref())
    }

    /// Returns the record to store if the instances do not fit in a register. The next leader treats it like a restored
    /// record.
    #[must_use]
    pub fn without_instances(&self) -> Self {
        Self {
            provenance: Provenance::Restored,
            certain: IdSet::default(),
            possible: Vec::new(),
            at_success: None,
            baseline: self.may_have_kept().then(Vec::new),
            attempt: None,
            ..self.clone()
        }
    }
}

/// Whether runs would receive the same from two lists.
fn have_same_inputs(one: Option<&InstancesByQuery>, other: Option<&InstancesByQuery>) -> bool {
    let Some((one, other)) = one.zip(other) else { return one.is_none() && other.is_none() };
    let is_same = |((query, instances), (other_query, other)): (&(Query, Instances), &(Query, Instances))| {
        query == other_query && instances.has_same_inputs(other)
    };
    one.len() == other.len() && one.iter().zip(other).all(is_same)
}

pub(super) fn entries(by_query: &InstancesByQuery) -> impl Iterator<Item = ListedInstance<'_>> {
    by_query.iter().flat_map(|(query, instances)| {
        instances.iter().map(move |(id, instance)| ListedInstance { query, id, instance })
    })
}

/// Copies the first version of each instance, once per distinct status.
pub(super) fn group_by_query<'a>(entries: impl Iterator<Item = ListedInstance<'a>>) -> InstancesByQuery {
    let mut seen = BTreeSet::new();
    let mut merged = BTreeMap::<&Query, Vec<Instance>>::new();
    for entry in entries.filter(|it| seen.insert((it.id, it.query, &it.instance.status))) {
        merged.entry(entry.query).or_default().push(entry.instance.clone());
    }
    merged.into_iter().map(|(query, instances)| (query.clone(), Instances::new(instances.into(), None))).collect()
}

pub(super) fn ids(by_query: &InstancesByQuery) -> IdSet {
    match by_query.as_slice() {
        [(_, instances)] => Arc::clone(&instances.id_set),
        lists => Arc::new(lists.iter().flat_map(|(_, instances)| instances.id_set.iter().copied()).collect_set()),
    }
}
