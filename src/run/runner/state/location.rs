//! Records the location and version of a run's Terraform state (docs/protocol.md, W1).

use std::sync::PoisonError;

use quorate_base::runtime;
use quorate_core::state::StateFile;
use quorate_terraform::StepKind;
use tracing::debug;

use super::migration::{Migration, StateMigration};
use crate::runner::attempt_error::AttemptError;

/// Keeps the cluster's record of the Terraform state's location and version current during a run.
#[derive(Clone, Copy)]
pub(in crate::runner) struct StateLocation<'a>(pub(in crate::runner) StateMigration<'a>);

impl StateLocation<'_> {
    /// Records that the state is in the run's backend. A majority stores this before anything is planned.
    pub(in crate::runner) async fn record(&self, migration: Migration) -> Result<(), AttemptError> {
        let StateMigration { run, workspace, .. } = self.0;
        if !self.is_tracked() {
            return Ok(());
        }
        workspace.record.update(|record| record.record_used(&self.0.backend_access()));
        if migration.needs_push {
            self.read_version().await?;
        }
        workspace.record.store(run).await
    }

    /// Records the state's version and resources after an apply. On failure, the next apply records them.
    pub(in crate::runner) async fn record_version(&self) {
        let StateMigration { run, workspace, .. } = self.0;
        let exit_code = *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_tracked()
            && let Err(error) = self.read_applied().await.and(workspace.record.store(run).await)
        {
            debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the state version");
        }
        *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner) = exit_code;
    }

    /// Reads the state's version, and reports its resources for the first-run check on other agents.
    async fn read_applied(&self) -> Result<(), AttemptError> {
        let run = self.0.run;
        let mut content = match self.read_version().await? {
            Some(content) => content,
            None => self.0.read_cluster_state().await?,
        };
        if StateFile::read(&content).is_encrypted() {
            content = self.pull().await?;
        }
        if let Ok(Some(resources)) = runtime::spawn_blocking(move || StateFile::read(&content).resource_ids()).await {
            run.authority.delegated_leases.report_applied_resources(run.start.run, resources).await;
        }
        Ok(())
    }

    async fn pull(&self) -> Result<Vec<u8>, AttemptError> {
        Ok(self.0.run_backend_step(StepKind::StatePull, &self.0.workspace.env).await?.unwrap_or_default())
    }

    /// Reads the state's version. Returns the state if that took a copy of it.
    async fn read_version(&self) -> Result<Option<Vec<u8>>, AttemptError> {
        let workspace = self.0.workspace;
        if workspace.record.current().is_in_backend() {
            let content = self.pull().await?;
            if let Some(version) = StateFile::read(&content).version() {
                workspace.record.update(|record| record.record_written(&self.0.backend_access(), version));
            }
            Ok(Some(content))
        } else {
            let current = self.0.cluster_summary().await?.current;
            workspace.record.update(|record| record.applied_version = current);
            Ok(None)
        }
    }

    fn is_tracked(&self) -> bool {
        self.0.run.start.workspace.is_some() && self.0.run.start.writes_state()
    }
}
