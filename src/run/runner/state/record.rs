//! A run's view of the cluster's record ([`quorate_core::workspace`]) of where a Terraform state is and who uses it.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_core::task::StartAttempt;
use quorate_core::workspace::Workspace;
use quorate_core::workspace::usage::{Claim, StateUsage};

use crate::runner::attempt_error::AttemptError;
use crate::runner::run_context::RunContext;

/// Timeout for storing lock holder information. It is also stored after the run was canceled, so cancellation cannot
/// interrupt the wait.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A run's copy of the record of its state's location and lock holder. Held only in memory if the cluster stores none.
pub(in crate::runner) struct StateRecord(Mutex<Versions>);

struct Versions {
    /// The record as stored by the leader.
    stored: Workspace,
    /// The record including this run's changes since then.
    current: Workspace,
}

impl StateRecord {
    pub(in crate::runner) fn new(start: &StartAttempt) -> Self {
        let stored = start.workspace.as_deref().cloned().unwrap_or_default();
        Self(Mutex::new(Versions { current: stored.clone(), stored }))
    }

    pub(in crate::runner) fn current(&self) -> Workspace {
        self.lock().current.clone()
    }

    pub(in crate::runner) fn usage(&self) -> StateUsage {
        self.lock().current.usage.clone()
    }

    /// Changes the record in memory.
    pub(in crate::runner) fn update(&self, change: impl FnOnce(&mut Workspace)) {
        change(&mut self.lock().current);
    }

    /// Commits all changes to a quorum.
    pub(in crate::runner) async fn store(&self, run: &RunContext<'_>) -> Result<(), AttemptError> {
        run.wait_for(self.send(run, self.current())).await??.map_or(Ok(()), |owner| {
            Err(AttemptError::Failed(format!("task {owner} claimed the state address during this run")))
        })
    }

    /// Like [`Self::store`], for a run that may be canceled or timed out.
    pub(in crate::runner) async fn store_after_failure(&self, run: &RunContext<'_>) -> Result<(), AttemptError> {
        tokio::time::timeout(USAGE_TIMEOUT, self.send(run, self.current()))
            .await
            .map_err(AttemptError::failed)?
            .map(drop)
    }

    /// Updates and stores only the lock and URL ownership information. A new state location must not be stored until
    /// the state has been copied there.
    pub(in crate::runner) async fn update_usage(
        &self,
        run: &RunContext<'_>,
        change: impl FnOnce(&mut StateUsage),
    ) -> Result<(), AttemptError> {
        self.update(|record| change(&mut record.usage));
        tokio::time::timeout(USAGE_TIMEOUT, self.send_usage(run)).await.map_err(AttemptError::failed)?.map(drop)
    }

    /// Claims the state URL for this task. Returns the other task that already owns the URL, if there is one.
    pub(in crate::runner) async fn claim(
        &self,
        run: &RunContext<'_>,
        claim: Option<Claim>,
    ) -> Result<Option<String>, AttemptError> {
        self.update(|record| record.usage.claim = claim);
        run.wait_for(self.send_usage(run)).await?
    }

    /// Stores only that the state is about to be copied, because the run may fail before it records the new location.
    pub(in crate::runner) async fn announce_copy(&self, run: &RunContext<'_>) -> Result<(), AttemptError> {
        let mut record = self.lock().stored.clone();
        record.record_copy();
        self.update(Workspace::record_copy);
        run.wait_for(self.send(run, record)).await?.map(drop)
    }

    /// Stores only that a search was denied. A speculative plan does so too, because its error advises a dismissal.
    pub(super) async fn store_denial(&self, run: &RunContext<'_>, permission: String) -> Result<(), AttemptError> {
        let mut record = self.lock().stored.clone();
        if record.warnings.missing_permission.replace(permission) != record.warnings.missing_permission {
            let store = run.authority.delegated_leases.store_workspace(run.start.run, &record);
            run.wait_for(store).await?.map_err(AttemptError::Interrupted)?;
            self.lock().stored = record;
        }
        Ok(())
    }

    async fn send_usage(&self, run: &RunContext<'_>) -> Result<Option<String>, AttemptError> {
        let mut record = self.lock().stored.clone();
        record.usage = self.usage();
        self.send(run, record).await
    }

    /// Sends the record to the leader. If it is rejected because another task owns the claimed URL, returns that task.
    async fn send(&self, run: &RunContext<'_>, record: Workspace) -> Result<Option<String>, AttemptError> {
        if run.start.workspace.is_none() || run.start.is_speculative() || record == self.lock().stored {
            return Ok(None);
        }
        let owner = run
            .authority
            .delegated_leases
            .store_workspace(run.start.run, &record)
            .await
            .map_err(AttemptError::Interrupted)?;
        if owner.is_none() {
            self.lock().stored = record;
        }
        Ok(owner)
    }

    fn lock(&self) -> MutexGuard<'_, Versions> {
        self.0.lock()
    }
}
