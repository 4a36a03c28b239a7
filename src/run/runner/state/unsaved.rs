//! The steps before and after a module run that prevent an apply against stale state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use quorate_base::runtime;
use quorate_base::runtime::spawn_blocking;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::hold::Hold;
use quorate_core::journal;
use quorate_core::state::{StateCall, StateCaller, StateRequest, StateResponse, StateService, shell_quote};
use quorate_core::task::{ObstacleKind, RunId, TaskName};
use quorate_proto::MemberId;
use quorate_terraform::apply_effects::PERSIST_ERROR;
use quorate_terraform::backend_http::{self, ERRORED_STATE_FILE};
use quorate_terraform::binary::Kind;
use quorate_terraform::unsaved_file;
use tracing::warn;

use super::location::StateLocation;
use super::migration::StateMigration;
use super::push::StatePush;
use crate::runner::Runner;
use crate::runner::attempt_error::{AttemptError, blocking};
use crate::runner::run_context::RunContext;
use crate::runner::working_dir::WorkingDir;
use crate::state::service::ClusterState;
use crate::state::unsaved::{RETRY_DELAY, UnsavedState, UploadResult, deliver, is_leader_unavailable};

/// When `errored.tfstate` was written, if there is one.
pub(in crate::runner) type ErroredStateMtime = Option<SystemTime>;

/// Prevents a run from applying against stale state.
#[derive(Clone, Copy)]
pub(in crate::runner) struct StateGuard<'a> {
    pub(in crate::runner) run: &'a RunContext<'a>,
    pub(in crate::runner) workspace: &'a WorkingDir<'a>,
    pub(in crate::runner) service: &'a Arc<ClusterState>,
}

impl StateGuard<'_> {
    /// Uploads unsaved states from earlier runs before the first step, and stops the run if the task is then on hold.
    pub(in crate::runner) async fn check_state_is_current(&self) -> Result<ErroredStateMtime, AttemptError> {
        let has_cluster_state = self.workspace.has_cluster_state();
        if has_cluster_state && self.run.wait_for(self.upload_unsaved()).await?.contains(&UploadResult::NoResponse) {
            return Err(AttemptError::Interrupted("an earlier run left a state that is not stored yet".to_owned()));
        }
        let dir = self.run.dir().to_owned();
        if !has_cluster_state && let Some(origin) = spawn_blocking(move || unsaved_file::unreported(&dir)).await {
            self.run.wait_for(self.hold_for_file(&origin.task, origin.run)).await?;
        }
        match self.run.wait_for(self.report_no_live_process()).await? {
            StateResponse::Conflict(hold_reason) if ObstacleKind::Held.blocks(self.run.start.kind) => {
                Err(AttemptError::Interrupted(hold_reason))
            }
            StateResponse::NoLeader(reason) | StateResponse::Unknown(reason) if has_cluster_state => {
                Err(AttemptError::Interrupted(format!("the state in the cluster cannot be read: {reason}")))
            }
            _ => {
                let (dir, token) = (self.run.dir().to_owned(), has_cluster_state.then(|| self.run.token()));
                let result = spawn_blocking(move || backend_http::record_run(&dir, token)).await;
                result.map_err(AttemptError::failed)?;
                Ok(errored_state_mtime(self.run.dir()).await)
            }
        }
    }

    /// Stores the state that Terraform could not save in a stopped run, or puts the task on hold. Returns the stop
    /// reason, with the hold reason appended.
    pub(in crate::runner) async fn save_state_or_hold(
        &self,
        migrator: StateMigration<'_>,
        previous_mtime: ErroredStateMtime,
        error: AttemptError,
    ) -> AttemptError {
        let (run, has_cluster_state) = (self.run, self.workspace.has_cluster_state());
        let has_new_file = errored_state_mtime(run.dir()).await.is_some_and(|mtime| Some(mtime) != previous_mtime);
        // The next apply repeats a refresh, an import or a move.
        let has_changed = !self.workspace.effects().has_changed_nothing();
        if has_new_file && !has_changed {
            self.set_file_aside().await;
        }
        let results = if has_cluster_state { self.upload_unsaved().await } else { Vec::new() };
        self.report_lost_resources().await;
        if results.contains(&UploadResult::NoResponse) {
            // Leave the decision to the next leader. A failure would be retried.
            return if let AttemptError::Failed(reason) = error { AttemptError::Interrupted(reason) } else { error };
        }
        let has_failed_to_save =
            self.workspace.effects().has_failed_to_save() || error.message().contains(PERSIST_ERROR);
        if results.contains(&UploadResult::Stored) {
            self.record_saved();
        } else if results.is_empty() && has_changed && (has_new_file || has_failed_to_save) {
            Box::pin(self.push_or_hold(migrator, has_new_file)).await;
        } else if self.is_lost_apply(&error) && !has_cluster_state {
            // For a state in the cluster, the lock left by the apply already indicates this.
            self.hold(Hold::lost_apply(&run.start.task, run.start.run, run.me)).await;
        }
        // A process may be alive, and hold the lock.
        if matches!(error, AttemptError::GuardianLost(_)) {
            return error;
        }
        if has_cluster_state && run.has_lost_nothing() {
            let response = self.call_as_run(StateRequest::NothingLost(run.start.run)).await;
            if is_leader_unavailable(&response) {
                return error;
            }
        }
        match (self.report_no_live_process().await, error) {
            (StateResponse::Conflict(hold_reason), AttemptError::Failed(reason)) => {
                AttemptError::Failed(format!("{reason}\n\nWarning: {hold_reason}"))
            }
            (_, error) => error,
        }
    }

    /// Whether the apply ended without saving its state, and no other warning says so.
    fn is_lost_apply(&self, error: &AttemptError) -> bool {
        let is_reported = !self.workspace.effects().lost_resources().is_empty();
        !self.run.has_lost_nothing() && self.workspace.was_apply_killed.load(Ordering::Relaxed)
            || self.run.may_have_lost_changes() && !is_reported && !matches!(error, AttemptError::GuardianLost(_))
    }

    /// Pushes the file that Terraform just left to the task's backend, or holds the task until the leader has pushed it.
    async fn push_or_hold(&self, migrator: StateMigration<'_>, has_new_file: bool) {
        let (run, dir) = (self.run, self.run.dir().to_owned());
        let content = spawn_blocking(move || unsaved_file::read(&dir)).await;
        let Some(content) = content.filter(|_| has_new_file && !self.workspace.has_cluster_state()) else {
            run.may_have_lost_changes.store(true, Ordering::Relaxed);
            return self.hold(Hold::lost_state_file(&run.start.task, run.start.run, run.me)).await;
        };
        if StatePush(migrator).push_own(content).await {
            self.set_file_aside().await;
            self.record_saved();
            StateLocation(migrator).record_version().await;
        } else {
            run.may_have_lost_changes.store(true, Ordering::Relaxed);
            self.hold_for_file(&run.start.task, run.start.run).await;
        }
    }

    fn record_saved(&self) {
        self.run.log_message("the agent stored the state that Terraform could not save");
        let has_lost_resources = !self.workspace.effects().lost_resources().is_empty();
        self.run.may_have_lost_changes.store(has_lost_resources, Ordering::Relaxed);
    }

    async fn set_file_aside(&self) {
        let (dir, run) = (self.run.dir().to_owned(), self.run.start.run);
        if let Err(error) = blocking(move || unsaved_file::set_aside(&dir, Some(run))).await {
            warn!(
                task = self.run.start.task.as_str(),
                reason = error.message(),
                "failed to rename {ERRORED_STATE_FILE}"
            );
        }
    }

    /// Reports a lost apply if a provider may have created resources that Terraform did not save.
    async fn report_lost_resources(&self) {
        let run = self.run;
        let resources = self.workspace.effects().lost_resources().join(", ");
        if !resources.is_empty() {
            let text = format!("these resources may exist although the state is missing them: {resources}");
            run.log_message(&run.mask().redact_text(&text));
            self.hold(Hold::lost_resource(&run.start.task, run.start.run, run.me)).await;
        }
    }

    /// Puts the run's task on hold. Retries in the background if there is no leader.
    pub(in crate::runner) async fn hold(&self, hold: Hold) {
        self.place(&self.run.start.task, hold.with_run(self.run.start.run, self.run.me), async {}).await;
    }

    /// Places a warning that belongs to no run, so that each retry repeats it instead of adding another.
    pub(super) async fn warn(&self, hold: Hold) {
        self.place(&self.run.start.task, Hold { blocks: false, ..hold }, async {}).await;
    }

    /// Holds the task whose run left the unsaved state in this run's directory.
    async fn hold_for_file(&self, task: &TaskName, run: RunId) {
        let (dir, me) = (self.run.dir(), self.run.me);
        let hold = unsaved_state_hold(task, run, me, dir, self.workspace.binary.kind);
        self.place(task, hold, mark_reported(dir.to_owned(), run)).await;
    }

    /// Places a hold, in the background if there is no leader, and then awaits `then`.
    pub(super) async fn place(&self, task: &TaskName, hold: Hold, then: impl Future<Output = ()> + Send + 'static) {
        let call = hold_call(task, hold, self.run.me);
        if !is_leader_unavailable(&self.call_while_leased(&call).await) {
            return then.await;
        }
        let delivery = deliver(self.service.clone(), call);
        let delivery_guard = self.run.processes.exits.begin_delivery(self.run.start.run);
        runtime::spawn(async move {
            delivery.await;
            drop(delivery_guard);
            then.await;
        });
    }

    /// Uploads the unsaved states in the run's directory. The run does not finish until a leader knows about them,
    /// unless it loses its lease.
    async fn upload_unsaved(&self) -> Vec<UploadResult> {
        let (service, dir) = (self.service.clone(), self.run.dir().to_owned());
        let mut results = Vec::new();
        for mut state in UnsavedState::find(service, self.run.me.clone(), self.run.start.task.clone(), dir).await {
            let mut result = state.upload().await;
            while result == UploadResult::NoResponse && self.run.check_authority().await.is_ok() {
                tokio::time::sleep(RETRY_DELAY).await;
                result = state.upload().await;
            }
            if matches!(result, UploadResult::Postponed | UploadResult::NoResponse) {
                state.upload_in_background(Some(self.run.processes.exits.begin_delivery(self.run.start.run)));
            }
            results.push(result);
        }
        results
    }

    /// Tells the leader that the run has no live process, so any remaining state lock is stale. Returns a conflict if
    /// the task is then on hold. See [`StateRequest::RunExited`].
    async fn report_no_live_process(&self) -> StateResponse {
        self.call_as_run(StateRequest::RunExited).await
    }

    async fn call_as_run(&self, request: StateRequest) -> StateResponse {
        let caller = StateCaller::Run { token: self.run.token(), agent: self.run.me.clone() };
        self.call_while_leased(&StateCall { task: self.run.start.task.clone(), caller, request }).await
    }

    /// Retries a call until a leader responds or the run loses its lease.
    async fn call_while_leased(&self, call: &StateCall) -> StateResponse {
        loop {
            let response = self.service.handle_borrowed(call).await;
            if !is_leader_unavailable(&response) || self.run.check_authority().await.is_err() {
                return response;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Builds the hold for a state that a run could not save to a Terraform backend.
fn unsaved_state_hold(task: &str, run: RunId, me: &MemberId, dir: &Path, binary: Kind) -> Hold {
    let dir = dir.display().to_string();
    let push = format!("{} -chdir={} state push {ERRORED_STATE_FILE}", binary.program(), shell_quote(&dir));
    Hold::unsaved_in_backend(task, run, me, &format!("{dir}/{ERRORED_STATE_FILE}"), &push)
}

fn hold_call(task: &TaskName, hold: Hold, me: &MemberId) -> StateCall {
    let push_status = hold.push_status().cloned();
    StateCall {
        task: task.clone(),
        caller: StateCaller::Agent(me.clone()),
        request: StateRequest::Hold(hold, push_status),
    }
}

async fn mark_reported(dir: PathBuf, run: RunId) {
    if let Err(error) = blocking(move || unsaved_file::mark_reported(&dir, run)).await {
        warn!(%run, reason = error.message(), "this run's unsaved state will be reported again");
    }
}

/// Places the hold for a file that an earlier agent process did not report. A run in that directory reports its own.
async fn hold_for_orphaned_file(runner: &Runner, dir: PathBuf) {
    let find = async || {
        let dir = dir.clone();
        spawn_blocking(move || unsaved_file::unreported(&dir)).await
    };
    if find().await.is_none() {
        return;
    }
    drop(runner.terraform.directories.lock(&dir).await);
    let Some(origin) = find().await else { return };
    let binary = runner.terraform.installed_kind(&runner.environment.agent_env).await;
    let hold = unsaved_state_hold(&origin.task, origin.run, &runner.me, &dir, binary);
    deliver(runner.state.service.clone(), hold_call(&origin.task, hold, &runner.me)).await;
    mark_reported(dir, origin.run).await;
}

/// At startup, reports the unsaved states of runs whose agent died on this machine. Scans three times, because the
/// old runs may still be stopping. `working_dir` contains the directories of tasks created through the API.
pub(in crate::runner) async fn report_orphaned(runner: &Runner, tasks: Vec<TaskSpec>, working_dir: PathBuf) {
    let (service, me) = (&runner.state.service, &runner.me);
    let modules: Vec<_> = tasks.into_iter().filter(|task| matches!(task.work, Work::Terraform(_))).collect();
    let default_grace = TaskSpec::new("", Work::Command { argv: Vec::new() }).grace;
    let max_grace = modules.iter().map(|task| task.grace).fold(default_grace, Duration::max);
    let configured_dirs: BTreeMap<PathBuf, String> =
        modules.into_iter().map(|it| (it.working_dir, it.name.to_string())).collect_map();
    for delay in [Duration::ZERO, Duration::from_secs(3), journal::termination_time(max_grace)] {
        tokio::time::sleep(delay).await;
        let working_dir = working_dir.clone();
        let mut dirs = spawn_blocking(move || backend_http::directories(&working_dir)).await;
        dirs.extend(configured_dirs.clone());
        if !runner.state.is_cluster_stored || runner.terraform.settings().backend.is_some() {
            join_all(dirs.into_keys().map(|dir| hold_for_orphaned_file(runner, dir))).await;
            continue;
        }
        for (dir, task) in dirs {
            let unsaved_states = UnsavedState::find(service.clone(), me.clone(), task.into(), dir);
            unsaved_states.await.into_iter().for_each(|state| state.upload_in_background(None));
        }
    }
}

async fn errored_state_mtime(dir: &Path) -> ErroredStateMtime {
    tokio::fs::symlink_metadata(dir.join(ERRORED_STATE_FILE)).await.ok()?.modified().ok()
}
