//! Tracks which tasks of a directory were not applied, and which others must therefore wait.

use std::collections::BTreeSet;

use quorate_api::bodies::ChangeOutcome;
use quorate_core::task::TaskName;

use super::upload::PackedTask;
use crate::cli::output::Failure;
use crate::cli::task::dialogue::Report;

/// The outcomes of the second pass so far.
#[derive(Debug, Default)]
pub(super) struct Progress<'a> {
    failed_task: Option<&'a TaskName>,
    unapplied: BTreeSet<&'a TaskName>,
    /// The tasks that the first pass refused, and the unchanged ones that depend on them.
    refused: BTreeSet<&'a TaskName>,
    has_error: bool,
}

impl<'a> Progress<'a> {
    /// Returns why a changed task must not be deployed, if it must not.
    pub(super) fn reason_to_skip(&self, task: &PackedTask) -> Option<String> {
        if let Some(failed_task) = self.failed_task {
            return Some(format!("the deployment stopped at '{failed_task}'"));
        }
        let dependency = task.spec.depends_on().find(|it| self.unapplied.contains(it) || self.refused.contains(it))?;
        Some(format!("it depends on '{dependency}', which has not been applied yet"))
    }

    /// Records a task for which the first pass found nothing to deploy.
    pub(super) fn record_undeployed(&mut self, task: &'a PackedTask, report: &Report) {
        if report.is_error() {
            self.has_error = true;
            self.unapplied.insert(&task.spec.name);
        }
        if report.is_error() || task.spec.depends_on().any(|dependency| self.refused.contains(dependency)) {
            self.refused.insert(&task.spec.name);
        }
    }

    /// Records the outcome of a changed task.
    pub(super) fn record(&mut self, task: &'a PackedTask, report: &Report) {
        let name = &task.spec.name;
        match report.outcome {
            ChangeOutcome::Applied | ChangeOutcome::Unchanged => {}
            // A deployment never triggers a scheduled command task.
            ChangeOutcome::Waiting if task.spec.runs_only_on_schedule() => {}
            ChangeOutcome::Waiting | ChangeOutcome::Skipped => _ = self.unapplied.insert(name),
            _ => self.failed_task = self.failed_task.or(Some(name)),
        }
        if report.is_error() || report.outcome == ChangeOutcome::Skipped {
            self.has_error = true;
            self.unapplied.insert(name);
        }
    }

    pub(super) fn into_result(self) -> Result<(), Failure> {
        if !self.has_error {
            return Ok(());
        }
        let names = self.unapplied.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        Err(Failure::new(format!(
            "these tasks were not applied: {names}\nResolve the cause, and rerun this command; it skips the tasks that are done."
        )))
    }
}
