//! Records the location and version of a run's Terraform state (docs/protocol.md, W1).

use std::sync::PoisonError;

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

    /// Records the state version after an apply. On failure, the next apply records it.
    pub(in crate::runner) async fn record_version(&self) {
        let StateMigration { run, workspace, .. } = self.0;
        let exit_code = *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_tracked()
            && let Err(error) = self.read_version().await.and(workspace.record.store(run).await)
        {
            debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the state version");
        }
        *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner) = exit_code;
    }

    async fn read_version(&self) -> Result<(), AttemptError> {
        let workspace = self.0.workspace;
        if workspace.record.current().is_in_backend() {
            let content = self.0.run_backend_step(StepKind::StatePull, &workspace.env).await?.unwrap_or_default();
            if let Some(version) = StateFile::read(&content).version() {
                workspace.record.update(|record| record.record_written(&self.0.backend_access(), version));
            }
        } else {
            let current = self.0.cluster_summary().await?.current;
            workspace.record.update(|record| record.applied_version = current);
        }
        Ok(())
    }

    fn is_tracked(&self) -> bool {
        self.0.run.start.workspace.is_some() && self.0.run.start.writes_state()
    }
}
