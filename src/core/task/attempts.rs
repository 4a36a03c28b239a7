//! A task's attempts since its last success, and the inputs of the latest attempt.

use std::sync::Arc;

use jiff::Timestamp;

use super::applied::InstanceResults;
use super::input_changes::AttemptInputs;
use super::report::{RunEvent, RunResult};
use super::sources::Sources;
use super::stale_runs::StaleRuns;
use super::{InputChanges, InputHashes, Inputs, SeenNamesByQuery, Trigger};
use crate::definition::TaskSpec;

/// The maximum number of attempts whose instances are retained. Beyond that, the task's instances are unknown.
const ATTEMPTS_MAX: usize = 16;

/// Everything that may have changed the resources of a task since its last success.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Attempts {
    finished: FinishedAttempts,
    /// Whether a run was interrupted, or a previous leader accepted a request for one. The run may have no event, so
    /// its effects are unknown.
    pub(super) needs_repeat: bool,
    /// Whether an operator may have edited the Terraform state. The task stays in sync, but its next change-triggered
    /// or scheduled run is not skipped. A failover run is still skipped, because the operator may not be done.
    pub(crate) includes_manual_edit: bool,
    /// Earlier runs that may have outlived the last success.
    pub(crate) stale_runs: StaleRuns,
    /// The inputs of the latest attempt, which may be the successful one.
    pub(crate) latest: LatestInputs,
}

/// The finished attempts. Each may have applied any subset of its changes.
#[derive(Debug, Clone, Default, PartialEq)]
enum FinishedAttempts {
    #[default]
    None,
    /// The instances of the attempts are known. A plan-only attempt adds none.
    Known { first_started_at: Timestamp, results: Vec<InstanceResults> },
    /// The attempts may have had any instances.
    Unknown { first_started_at: Timestamp },
}

impl Attempts {
    /// Returns when the first finished attempt started.
    pub(super) fn first_started_at(&self) -> Option<Timestamp> {
        match self.finished {
            FinishedAttempts::None => None,
            FinishedAttempts::Known { first_started_at, .. } | FinishedAttempts::Unknown { first_started_at } => {
                Some(first_started_at)
            }
        }
    }

    /// Whether there was a run after the last success, so that only another success puts the task in sync.
    pub(crate) fn has_run_since_success(&self) -> bool {
        self.has_unknown_effects() || self.first_started_at().is_some()
    }

    /// Whether a stale run may have undone the last success.
    pub(super) fn has_stale_run(&self) -> bool {
        self.stale_runs.unrepaired.is_some()
    }

    /// Whether the device may have changes that no event shows, so that the next run must not be skipped.
    pub(super) fn has_unknown_effects(&self) -> bool {
        self.needs_repeat || self.has_stale_run()
    }

    /// Returns the instances that each attempt received, with `None` for unknown ones.
    pub(super) fn results(&self) -> Vec<Option<&InstanceResults>> {
        let mut attempt_results = match &self.finished {
            FinishedAttempts::None => Vec::new(),
            FinishedAttempts::Known { results, .. } => results.iter().map(Some).collect(),
            FinishedAttempts::Unknown { .. } => vec![None],
        };
        if self.has_unknown_effects() {
            attempt_results.push(None);
        }
        attempt_results
    }

    /// Rebuilds the finished attempts from stored events, oldest first. Their instances are not persisted.
    pub(super) fn restore<'a>(&mut self, events: impl Iterator<Item = &'a RunEvent>) {
        self.finished = FinishedAttempts::None;
        for event in events {
            self.add_run(event, None);
        }
    }

    /// Adds a finished run and the instances that it received. A successful apply clears all earlier attempts.
    pub(super) fn add_run(&mut self, event: &RunEvent, results: Option<InstanceResults>) {
        if !event.is_success() {
            return self.add_partial(event.start_time, results);
        }
        if event.result == RunResult::Success {
            self.finished = FinishedAttempts::None;
        }
        if event.result == RunResult::Planned || event.has_trigger(Trigger::Destroy) {
            self.add_unapplied(event.start_time);
        }
    }

    /// Adds an attempt that may have applied some of these instances.
    pub(super) fn add_partial(&mut self, started_at: Timestamp, instances: Option<InstanceResults>) {
        self.add_unapplied(started_at);
        let FinishedAttempts::Known { first_started_at, results } = &mut self.finished else { return };
        match instances {
            Some(instances) if results.contains(&instances) => {}
            Some(instances) if results.len() < ATTEMPTS_MAX => results.push(instances),
            _ => self.finished = FinishedAttempts::Unknown { first_started_at: *first_started_at },
        }
    }

    /// Adds an attempt that applied none of its instances.
    fn add_unapplied(&mut self, started_at: Timestamp) {
        if self.finished == FinishedAttempts::None {
            self.finished = FinishedAttempts::Known { first_started_at: started_at, results: Vec::new() };
        }
    }
}

/// The inputs of a task's latest apply. Only the leader that started it has the full inputs; the next leader gets their
/// names and hashes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct LatestInputs {
    /// The full inputs, or `None` if this leader did not start the attempt.
    full_inputs: Option<AttemptInputs>,
    /// The [version](Sources::version) of the inputs.
    version: u64,
    /// The previous run's inputs, retained while a retry may still be compared with them.
    previous_run: Option<AttemptInputs>,
    /// The input hashes, which let the next leader report what changed. Set when the run finishes.
    pub(crate) hashes: Option<Arc<InputHashes>>,
    /// The input names, which let the next leader detect results that Consul filters out. Set when the attempt starts.
    pub(crate) seen_names: SeenNamesByQuery,
}

impl LatestInputs {
    /// Returns the inputs, if this leader started the attempt.
    pub(crate) fn get(&self) -> Option<&Inputs> {
        self.full_inputs.as_ref().map(|full_inputs| &full_inputs.inputs)
    }

    /// Whether the attempt is known to have had this definition and this version of its inputs.
    pub(super) fn are_current(&self, spec: &TaskSpec, version: u64) -> bool {
        self.full_inputs.as_ref().is_some_and(|full_inputs| *full_inputs.spec == *spec) && self.version == version
    }

    /// Sets the inputs of a starting attempt. Returns how they differ from the previous run's inputs, or `None` if
    /// unknown.
    pub(super) fn start_attempt(
        &mut self,
        inputs: AttemptInputs,
        sources: &Sources,
        attempt: u32,
    ) -> Option<InputChanges> {
        if attempt == 0 {
            self.previous_run = self.full_inputs.take();
        }
        let changes = match &self.previous_run {
            Some(previous) => Some(inputs.changes_since(previous)),
            None => inputs.changes_since_failover(self.hashes.as_deref(), &sources.order),
        };
        self.version = sources.version(&inputs.spec.name);
        self.full_inputs = Some(inputs);
        changes
    }

    /// Drops the previous run's inputs once there are no more retries.
    pub(super) fn end_run(&mut self) {
        self.previous_run = None;
    }

    /// Drops everything that is not persisted, because another leader may run the task with different inputs.
    pub(super) fn end_lease(&mut self) {
        self.full_inputs = None;
        self.previous_run = None;
    }
}
