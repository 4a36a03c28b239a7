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
        let record = workspace.record.current();
        // Only a version tells the state from an old copy at another address.
        if migration.needs_push || record.version().is_none() && record.may_have_old_copies() {
            self.read_version().await?;
        }
        workspace.record.store(run).await
    }

    /// Records the state's version and resources after a successful apply. On failure, the next apply records them.
    pub(in crate::runner) async fn record_applied(&self) {
        let record = &self.0.workspace.record;
        if self.is_tracked()
            && !record.current().is_in_backend()
            && let Ok(summary) = self.0.cluster_summary().await
        {
            record.update(|record| record.applied_version = summary.current);
        }
        self.store_after(async { self.report_resources(self.read_version().await?).await }).await;
    }

    /// Records the state version after a step that may have changed it. On failure, the next apply records it.
    pub(in crate::runner) async fn record_version(&self) {
        self.store_after(async { self.read_version().await.map(drop) }).await;
    }

    /// Stores the record after `read` has updated it. Neither changes the run's result or exit code.
    async fn store_after(&self, read: impl Future<Output = Result<(), AttemptError>>) {
        let StateMigration { run, workspace, .. } = self.0;
        let exit_code = *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_tracked()
            && workspace.record.current().is_located_at(&self.0.backend_access())
            && let Err(error) = read.await.and(workspace.record.store(run).await)
        {
            debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the state version");
        }
        *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner) = exit_code;
    }

    /// Reports the state's resources for the first-run check on other agents. `pulled` is a backend's state.
    async fn report_resources(&self, pulled: Option<Vec<u8>>) -> Result<(), AttemptError> {
        let run = self.0.run;
        let mut content = match pulled {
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

    /// Reads the version of a state in a backend, and returns that state.
    async fn read_version(&self) -> Result<Option<Vec<u8>>, AttemptError> {
        let record = &self.0.workspace.record;
        if !record.current().is_in_backend() {
            return Ok(None);
        }
        let content = self.pull().await?;
        if let Some(version) = StateFile::read(&content).version() {
            record.update(|record| record.record_written(&self.0.backend_access(), version));
        }
        Ok(Some(content))
    }

    fn is_tracked(&self) -> bool {
        self.0.run.start.workspace.is_some() && self.0.run.start.writes_state()
    }
}
