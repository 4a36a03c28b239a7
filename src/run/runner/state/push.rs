//! Pushes a state that an apply could not save to a Terraform backend: at first from the apply's own run, and then from
//! the runs that the leader starts for its hold. [`quorate_core::workspace::unsaved`] decides.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::spawn_blocking;
use quorate_core::state::StateFile;
use quorate_core::task::{RunId, RunKind};
use quorate_core::workspace::unsaved::{self, PushDecision, PushResult, UnsavedOrigin};
use quorate_proto::MemberId;
use quorate_terraform::{StepKind, last_backend, unsaved_file};
use tracing::warn;

use super::location::StateLocation;
use super::migration::{Migration, StateMigration};
use crate::delegation::unsaved_states::UnsavedSource;
use crate::runner::attempt_error::{AttemptError, blocking};
use crate::runner::processes::ProcessResult;
use crate::runner::steps::Steps;
use crate::runner::working_dir::WorkingDir;

/// The delay before each push from the apply's own run. An outage that ends by then causes no hold.
const PUSH_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(3), Duration::from_secs(10)];

/// Writes down which version an apply starts from, if the cluster records the versions of its backend.
pub(in crate::runner) async fn begin_apply(workspace: &WorkingDir<'_>) -> Result<(), AttemptError> {
    let (start, dir) = (workspace.run.start, workspace.run.dir().to_owned());
    if workspace.has_cluster_state() || start.workspace.is_none() {
        return Ok(());
    }
    let base = workspace.record.current().version().cloned();
    let origin = UnsavedOrigin { task: start.task.clone(), run: start.run, base, reports: None };
    blocking(move || unsaved_file::begin_apply(&dir, &origin)).await
}

/// Flushes the state that an apply could not save, with what the apply reported, unless the apply may still be running.
pub(in crate::runner) async fn end_apply(workspace: &WorkingDir<'_>, result: &Result<ProcessResult, AttemptError>) {
    if workspace.has_cluster_state() || matches!(result, Err(AttemptError::GuardianLost(_))) {
        return;
    }
    let (task, dir) = (workspace.run.start.task.as_str(), workspace.run.dir().to_owned());
    let reports = workspace.effects().reports().clone();
    if let Err(error) = blocking(move || unsaved_file::end_apply(&dir, reports)).await {
        warn!(task, reason = error.message(), "failed to flush an unsaved state");
    }
}

/// Pushes unsaved states through one run's backend.
#[derive(Clone, Copy)]
pub(in crate::runner) struct StatePush<'a>(pub(in crate::runner) StateMigration<'a>);

impl StatePush<'_> {
    /// Tries to push the state that this run could not save. Returns whether the backend has it.
    pub(super) async fn push_own(&self, content: Vec<u8>) -> bool {
        let (run, content) = (self.0.run, Arc::<[u8]>::from(content));
        let (dir, id) = (run.dir().to_owned(), run.start.run);
        let read_origin = move || {
            let origin = unsaved_file::origin(&dir).filter(|origin| origin.run == id);
            // A Terraform command may have overwritten an apply's file.
            origin.map_or_else(|| unsaved_file::remove_origin(&dir).map(|()| None), |origin| Ok(Some(origin)))
        };
        let Ok(mut origin) = blocking(read_origin).await else { return false };
        let exit_code = *run.exit_code.lock();
        let mut is_saved = false;
        // Decrypting takes an `init`, which is left to the leader's run.
        for delay in PUSH_DELAYS.into_iter().filter(|_| !StateFile::read(&content).is_encrypted()) {
            let attempt = async {
                run.sleep(delay).await?;
                match &mut origin {
                    Some(origin) => self.push_own_once(origin, &content).await,
                    // Without a recorded version, only Terraform compares the serials.
                    None => self.push(content.to_vec()).await.map(|()| PushResult::Saved),
                }
            };
            let result = Box::pin(attempt).await;
            is_saved = matches!(result, Ok(PushResult::Saved));
            if !matches!(result, Err(AttemptError::Failed(_))) {
                break;
            }
        }
        self.0.clean_up().await;
        *run.exit_code.lock() = exit_code;
        is_saved
    }

    async fn push_own_once(&self, origin: &mut UnsavedOrigin, content: &Arc<[u8]>) -> Result<PushResult, AttemptError> {
        let StateMigration { run, workspace, .. } = self.0;
        let stored = self.step(StepKind::StatePull).await?;
        let version = StateFile::read(&stored).version();
        // A long apply saves its state several times.
        if version != origin.base && unsaved::is_from_same_apply(content, &stored, &workspace.effects().addresses()) {
            origin.base = version;
            let (dir, origin) = (run.dir().to_owned(), origin.clone());
            blocking(move || unsaved_file::update_origin(&dir, &origin)).await?;
            StateLocation(self.0).record_contents(&stored);
            workspace.record.store(run).await?;
        }
        self.push_if_unchanged(origin.clone(), content.clone(), stored).await
    }

    /// Fetches the state that `failed_run` could not save from its agent, and pushes it if that undoes nothing.
    pub(in crate::runner) async fn push_held(
        &self,
        steps: Steps<'_>,
        failed_run: RunId,
        agent: &MemberId,
    ) -> Result<PushResult, AttemptError> {
        let StateMigration { run, workspace, .. } = self.0;
        // Finding the state would move the stale one to a new backend.
        if workspace.has_cluster_state()
            || workspace.record.current().location() != Some(&self.0.backend_access().location)
        {
            return Ok(PushResult::Unavailable);
        }
        let source = UnsavedSource {
            leases: &run.authority.delegated_leases,
            task: &run.start.task,
            dir: run.dir(),
            run: failed_run,
            agent,
        };
        let Some((origin, mut content)) = run.wait_for(source.fetch()).await?.map_err(AttemptError::Failed)? else {
            return Ok(PushResult::Unavailable);
        };
        let migration = Box::pin(self.0.find_state()).await?;
        Box::pin(steps.run(migration, RunKind::Prepare, None)).await?;
        if StateFile::read(&content).is_encrypted() {
            self.0.clean_up().await;
            content = Box::pin(self.0.convert_encryption(content, true)).await?;
            self.0.clean_up().await;
            Box::pin(steps.run(Migration { init_needed: true, ..Migration::default() }, RunKind::Prepare, None))
                .await?;
        }
        let stored = self.step(StepKind::StatePull).await?;
        let result = match (self.push_if_unchanged(origin, content.into(), stored).await, workspace.blocking_lock.get())
        {
            (Err(AttemptError::Failed(_)), Some(lock)) => return Ok(PushResult::Locked(lock.clone())),
            (result, _) => result?,
        };
        if result == PushResult::Saved {
            Box::pin(StateLocation(self.0).record_version()).await;
        }
        if result != PushResult::Conflict {
            source.set_aside().await;
        }
        Ok(result)
    }

    async fn push_if_unchanged(
        &self,
        origin: UnsavedOrigin,
        content: Arc<[u8]>,
        stored: Vec<u8>,
    ) -> Result<PushResult, AttemptError> {
        let record = self.0.workspace.record.current();
        match spawn_blocking(move || unsaved::decide(&record, &origin, &content, &stored)).await {
            PushDecision::Push(content) => self.push(content).await.map(|()| PushResult::Saved),
            PushDecision::Finish(result) => Ok(result),
        }
    }

    async fn push(&self, content: Vec<u8>) -> Result<(), AttemptError> {
        let dir = self.0.run.dir().to_owned();
        blocking(move || last_backend::put_state(&dir, &content)).await?;
        self.0.run.chown_directory().await?;
        self.step(StepKind::StatePush).await.map(drop)
    }

    async fn step(&self, kind: StepKind) -> Result<Vec<u8>, AttemptError> {
        let result = Box::pin(self.0.run_backend_step(kind, &self.0.workspace.env)).await?;
        result.map_err(|message| AttemptError::Failed(format!("error tf-{}: {message}", kind.as_str())))
    }
}
