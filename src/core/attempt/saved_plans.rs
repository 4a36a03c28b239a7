//! The plan files of the deployments that this agent has planned.
//!
//! A plan file has the credentials of its agent, so it stays in that agent's memory. An attempt without the file plans again.

use std::collections::VecDeque;

use crate::definition::Fingerprint;
use crate::revision::{Deploying, RevisionId};
use crate::task::{RunId, RunKind, Start, TaskName};

/// Limit of the bytes of all plans together. The oldest go first.
pub const SAVED_BYTES_MAX: usize = 64 << 20;

/// The plan that a deployment has shown.
pub struct SavedPlan {
    /// Its task.
    pub task: TaskName,
    /// The run that made it.
    pub run: RunId,
    /// The module of that run.
    pub module: Option<RevisionId>,
    /// The fingerprint of that run, if it is known.
    pub fingerprint: Option<Fingerprint>,
    /// Terraform's text for people.
    pub text: String,
    /// Terraform's file. It contains secrets in plain text.
    pub file: Vec<u8>,
}

/// The plan files that this agent keeps in memory for the runs of their deployments.
#[derive(Default)]
pub struct SavedPlans(VecDeque<SavedPlan>);

impl SavedPlans {
    /// Keeps a plan that a person gets now.
    pub fn keep(&mut self, plan: SavedPlan) {
        self.0.push_back(plan);
        while self.0.iter().map(|plan| plan.text.len() + plan.file.len()).sum::<usize>() > SAVED_BYTES_MAX {
            self.0.pop_front();
        }
    }

    /// An attempt begins with this module. Returns the plan that it shall apply, if that is here.
    ///
    /// A plan may refer to files that its data sources have written, such as an archive. So it is dropped when anything but
    /// an inspection of the same module uses the directory.
    pub fn begin(
        &mut self,
        start: &Start,
        module: Option<RevisionId>,
        deploying: Option<Deploying>,
    ) -> Option<SavedPlan> {
        let is_shown = |plan: &SavedPlan| matches!(deploying, Some(Deploying::Apply(shown)) if shown.run == plan.run);
        let shown = self.0.iter().position(is_shown).and_then(|place| self.0.remove(place));
        self.0.retain(|plan| plan.task != start.task || start.kind == RunKind::Inspect && plan.module == module);
        shown
    }
}

impl SavedPlan {
    /// Whether an attempt with this fingerprint may apply it. A reload may have brought other secrets.
    pub fn fits(&self, fingerprint: Option<Fingerprint>) -> bool {
        self.fingerprint == fingerprint
    }
}
