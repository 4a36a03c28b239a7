//! Plan files for the deployments that this agent planned.
//!
//! A plan file contains the agent's credentials, so it stays in that agent's memory. An attempt without the file plans
//! again.

use std::collections::VecDeque;

use crate::definition::Fingerprint;
use crate::revision::{DeploymentRunKind, RevisionId};
use crate::task::{RunId, RunKind, StartAttempt, TaskName};

/// Maximum total size of saved plans, in bytes. The oldest are evicted first.
pub const SAVED_BYTES_MAX: usize = 64 << 20;

/// The plan that a deployment showed to the user.
pub struct SavedPlan {
    /// The task being deployed.
    pub task: TaskName,
    /// The run that generated the plan.
    pub run: RunId,
    /// The module that was planned.
    pub module: Option<RevisionId>,
    /// The fingerprint of the planning run, if known.
    pub fingerprint: Option<Fingerprint>,
    /// Terraform's human-readable plan output.
    pub text: String,
    /// Terraform's plan file. Contains plaintext secrets.
    pub file: Vec<u8>,
}

/// An in-memory cache of plan files for deployments to apply.
#[derive(Default)]
pub struct SavedPlans(VecDeque<SavedPlan>);

impl SavedPlans {
    /// Saves a plan that is about to be shown to the user.
    pub fn insert(&mut self, plan: SavedPlan) {
        self.0.push_back(plan);
        while self.0.iter().map(|plan| plan.text.len() + plan.file.len()).sum::<usize>() > SAVED_BYTES_MAX {
            self.0.pop_front();
        }
    }

    /// Records the start of an attempt with `module`. Returns the plan to apply, if it is saved locally.
    ///
    /// A plan may refer to files written by its data sources, such as an archive. It is therefore dropped when anything
    /// other than an inspection of the same module uses the directory.
    pub fn begin(
        &mut self,
        start: &StartAttempt,
        module: Option<RevisionId>,
        deployment: Option<DeploymentRunKind>,
    ) -> Option<SavedPlan> {
        let is_previewed =
            |plan: &SavedPlan| matches!(deployment, Some(DeploymentRunKind::Apply(preview)) if preview.run == plan.run);
        let previewed_plan = self.0.iter().position(is_previewed).and_then(|index| self.0.remove(index));
        self.0.retain(|plan| plan.task != start.task || start.kind == RunKind::Inspect && plan.module == module);
        previewed_plan
    }
}

impl SavedPlan {
    /// Whether an attempt with this fingerprint may apply the plan. A reload may have changed the secrets.
    pub fn matches(&self, fingerprint: Option<Fingerprint>) -> bool {
        self.fingerprint == fingerprint
    }
}
