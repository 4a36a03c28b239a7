//! Records the location and version of a run's Terraform state (docs/internals/protocol.md, W1).

use quorate_base::runtime;
use quorate_core::attempt;
use quorate_core::state::StateFile;
use quorate_core::task::RunKind;
use quorate_core::workspace::checks::CheckResults;
use quorate_core::workspace::usage::StateUsage;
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
    /// `planned_checks` replace those in the state if a plan had nothing to apply.
    pub(in crate::runner) async fn record_applied(&self, planned_checks: Option<&CheckResults>) {
        let record = &self.0.workspace.record;
        if self.is_tracked()
            && !record.current().is_in_backend()
            && let Ok(summary) = self.0.cluster_summary().await
        {
            record.update(|record| record.applied_version = summary.current);
        }
        self.store_after(async { self.report_contents(self.read_applied_version().await?, planned_checks).await })
            .await;
    }

    /// Records which `check` blocks fail. On failure, the next apply or drift check records them.
    pub(in crate::runner) async fn record_checks(&self, results: &CheckResults) {
        let StateMigration { run, workspace, .. } = self.0;
        let update = |usage: &mut StateUsage| usage.failed_checks.update(results, |text| run.mask().redact_text(text));
        if let Err(error) = workspace.record.update_usage(run, update).await {
            debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the results of checks");
        }
    }

    /// Records the state version after a step that may have changed it. On failure, the next apply records it.
    pub(in crate::runner) async fn record_version(&self) {
        self.store_after(async { self.read_version().await.map(drop) }).await;
    }

    /// Records the version that an interrupted apply has left, which the next unsaved state would be compared with.
    pub(in crate::runner) async fn record_before_apply(&self) {
        if self.0.workspace.record.usage().open_apply.is_some() && self.0.workspace.record.current().is_in_backend() {
            self.record_version().await;
        }
    }

    /// Records the version after a failed run. An unsaved state is compared with the backend first ([`super::push`]).
    pub(in crate::runner) async fn record_after_failure(&self) {
        let workspace = self.0.workspace;
        let (has_planned, has_failed_to_save) = {
            let effects = workspace.effects();
            (effects.plan().is_some(), effects.has_failed_to_save())
        };
        // Terraform before 1.0 reports no plan, and a first apply may have created resources before it failed.
        if (has_planned || workspace.record.current().version().is_none()) && !has_failed_to_save {
            self.record_version().await;
        }
    }

    /// Stores the record after `read` has updated it. Neither changes the run's result or exit code.
    async fn store_after(&self, read: impl Future<Output = Result<(), AttemptError>>) {
        let StateMigration { run, workspace, .. } = self.0;
        if !self.is_tracked() || !workspace.record.current().is_located_at(&self.0.backend_access()) {
            return;
        }
        let exit_code = *run.exit_code.lock();
        let result = read.await;
        if result.is_ok() && !run.may_have_lost_changes() && !attempt::follows_open_attempt(run.start) {
            workspace.record.update(|record| record.usage.open_apply = None);
        }
        if let Err(error) = result.and(workspace.record.store(run).await) {
            debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the state version");
        }
        *run.exit_code.lock() = exit_code;
    }

    /// Reports the state's resources for the first-run check on other agents, and its failed checks. `pulled` is a
    /// backend's state.
    async fn report_contents(
        &self,
        pulled: Option<Vec<u8>>,
        planned_checks: Option<&CheckResults>,
    ) -> Result<(), AttemptError> {
        let run = self.0.run;
        let mut content = match pulled {
            Some(content) => content,
            None => self.0.read_cluster_state().await?,
        };
        if StateFile::read(&content).is_encrypted() {
            content = self.pull().await?;
        }
        let parse = move || (StateFile::read(&content).resource_ids(), CheckResults::parse(&content));
        let (resources, checks) = runtime::spawn_blocking(parse).await;
        if let Some(results) = planned_checks.or(checks.as_ref()) {
            // The caller stores the record.
            let redact = |text: &str| run.mask().redact_text(text);
            self.0.workspace.record.update(|record| record.usage.failed_checks.update(results, redact));
        }
        if let Some(resources) = resources {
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
        self.record_contents(&content);
        Ok(Some(content))
    }

    /// Like [`Self::read_version`] after a successful apply, which needs no Terraform for a state in the agent's Consul.
    async fn read_applied_version(&self) -> Result<Option<Vec<u8>>, AttemptError> {
        let Some(content) = self.0.read_current_key().await? else { return self.read_version().await };
        self.record_contents(&content);
        Ok(Some(content))
    }

    /// Notes the state that the run's backend has now.
    pub(super) fn record_contents(&self, content: &[u8]) {
        let (access, is_by_operator) = (self.0.backend_access(), self.0.run.start.kind == RunKind::Terraform);
        self.0.workspace.record.update(|it| it.record_contents(&access, &StateFile::read(content), is_by_operator));
    }

    fn is_tracked(&self) -> bool {
        self.0.run.start.workspace.is_some() && self.0.run.start.writes_state()
    }
}
