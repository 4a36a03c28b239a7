//! Stops a run whose state is gone, because it would create its resources again (docs/internals/protocol.md, W1).
//!
//! The task gets a warning and no hold, so the retry after the state is restored needs no operator.

use std::sync::atomic::Ordering;

use quorate_core::hold::{Hold, Reason, dismiss_command};
use quorate_core::state::StateFile;
use quorate_core::workspace::search::SearchLocation;
use quorate_guardian::Exit;
use quorate_terraform::{StepKind, backend_http, steps};

use super::migration::{Migration, StateMigration};
use super::unsaved::StateGuard;
use crate::runner::attempt_error::{AttemptError, blocking};
use crate::runner::processes::ProcessResult;

impl StateMigration<'_> {
    /// Checks once, after `init`, that the recorded address still has the recorded state. If Terraform cannot read it,
    /// returns that process's result: the next step would have failed in the same way.
    pub(in crate::runner) async fn check_recorded_state(
        &self,
        migration: Migration,
    ) -> Result<Option<ProcessResult>, AttemptError> {
        let Self { run, workspace, .. } = *self;
        let record = workspace.record.current();
        let access = self.backend_access();
        // The search has checked a state that it copies from elsewhere.
        let is_copied = migration.origin.is_some_and(|origin| origin != SearchLocation::RunBackend);
        if is_copied || !record.has_resources_at(&access) || workspace.is_state_checked.load(Ordering::Relaxed) {
            return Ok(None);
        }
        // A missing state is no reason to reject a candidate.
        workspace.verify_or_store_revision().await?;
        if self.read_current_key().await?.is_none() {
            let mut content = Vec::new();
            let step = steps::step(&workspace.binary, &run.start.task, StepKind::StatePull);
            let result = workspace.step(step, &workspace.env, &mut content).await?;
            if result.exit != Exit::Code(0) {
                return Ok(Some(result));
            }
            let is_absent = content.trim_ascii().is_empty();
            let found = quorate_base::runtime::spawn_blocking(move || StateFile::read(&content).outline()).await;
            if record.is_lost_at(&access, Some(&found)) {
                let finding =
                    if found.has_resources && !is_absent { "a different or older state" } else { "none of them" };
                let reason = format!("the task has resources, but {} finds {finding} in {access}", run.me);
                return Err(self.report_loss(&reason, "Restore the state there").await);
            }
        }
        workspace.is_state_checked.store(true, Ordering::Relaxed);
        Ok(None)
    }

    /// Whether the task directory's last apply stored its state in another cluster.
    pub(super) async fn was_applied_in_other_cluster(&self) -> Result<bool, AttemptError> {
        let Some(cluster) = self.access.service.cluster_id() else { return Ok(false) };
        let dir = self.run.task_dir.to_owned();
        blocking(move || Ok::<_, String>(backend_http::has_other_cluster(&dir, cluster))).await
    }

    /// Notes in the task directory which cluster, if any, stores the state of the apply that is about to start.
    pub(in crate::runner) async fn record_cluster(&self) -> Result<(), AttemptError> {
        let cluster = if self.workspace.has_cluster_state() { self.access.service.cluster_id() } else { None };
        let dir = self.run.dir().to_owned();
        blocking(move || backend_http::record_cluster(&dir, cluster)).await
    }

    /// Fails a run whose state stayed in another cluster, and keeps agents with new directories from running the task.
    pub(super) async fn report_other_cluster(&self) -> Result<Migration, AttemptError> {
        let Self { run, workspace, .. } = *self;
        workspace.record.update(|record| record.is_in_other_cluster = true);
        workspace.record.store(run).await?;
        let reason = "the task was last applied with a state in another cluster, and this cluster has none for it";
        let remedy = format!("Restore a snapshot, or run `quorate state push {} FILE`", run.start.task);
        Err(self.report_loss(reason, &remedy).await)
    }

    async fn report_loss(&self, reason: &str, remedy: &str) -> AttemptError {
        let Self { run, workspace, access } = *self;
        let task = &run.start.task;
        let text = run.mask().redact_text(&format!(
            "{reason}, so a run could create resources twice. {remedy}: the next retry then succeeds. To continue without \
             it, first verify that the resources are gone too, or can be created again"
        ));
        let message = format!("{}: {text}. Then run: {}", Reason::StateNotFound.as_str(), dismiss_command(task));
        if !run.start.is_speculative() {
            let warning = Hold::new(task, Reason::StateNotFound, text);
            StateGuard { run, workspace, service: &access.service }.warn(warning).await;
        }
        AttemptError::Failed(message)
    }
}
