//! Compares a stored task with this agent's configuration, which replaces it at the end of a rollout.

use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::Work;
use quorate_core::registry::{Adoption, TaskRegistry};

/// What this agent's configuration would do to a stored task.
#[derive(Debug, PartialEq)]
pub(super) enum Redefinition {
    Removed,
    /// The task gets another command, user, provider, query or target.
    Changed {
        spec: Box<TaskSpec>,
        /// Whether an earlier revision was like this one, so that the files may only be outdated.
        is_earlier: bool,
    },
}

impl Redefinition {
    /// Returns `None` if the task will keep needing the same from this agent.
    pub(super) fn of(task: &TaskSpec, registry: &TaskRegistry) -> Option<Self> {
        let files = registry.local_config();
        let stored = registry.stored_tasks().get(&task.name).filter(|stored| stored.is_file_defined())?;
        let Some(local) = files.spec(&task.name) else { return (!files.specs().is_empty()).then_some(Self::Removed) };
        // Unedited files undo no deployment.
        if has_same_needs(local, task) || Adoption::has_current_files(registry, &task.name) {
            return None;
        }
        let is_earlier = stored.revisions.iter().any(|revision| has_same_needs(local, &registry.spec_of(revision)));
        Some(if local.enabled { Self::Changed { spec: local.clone().into(), is_earlier } } else { Self::Removed })
    }
}

fn has_same_needs(a: &TaskSpec, b: &TaskSpec) -> bool {
    let is_same_work = match (&a.work, &b.work) {
        (Work::Terraform(a), Work::Terraform(b)) => a.providers == b.providers,
        (a, b) => a == b,
    };
    is_same_work
        && a.queries() == b.queries()
        && a.run.run_as == b.run.run_as
        && a.run.rollout.targets == b.run.rollout.targets
}
