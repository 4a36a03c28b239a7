//! The steps before and after a module run that prevent an apply against stale state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use quorate_base::runtime;
use quorate_base::runtime::spawn_blocking;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::hold::{Hold, Reason, dismiss_command};
use quorate_core::journal;
use quorate_core::state::{StateCall, StateCaller, StateRequest, StateResponse, StateService, shell_quote};
use quorate_core::task::ObstacleKind;
use quorate_guardian::Exit;
use quorate_proto::{MemberId, hex};
use quorate_terraform::backend_http::{self, ERRORED_STATE_FILE};
use quorate_terraform::directory::Directory;
use quorate_terraform::{StepKind, steps};

use crate::runner::attempt_error::AttemptError;
use crate::runner::run_context::RunContext;
use crate::runner::working_dir::WorkingDir;
use crate::state::service::ClusterState;
use crate::state::unsaved::{RETRY_DELAY, UnsavedState, UploadResult};

/// The delay before each attempt to push a state to a configured backend that has just failed.
const PUSH_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(3), Duration::from_secs(10)];
/// Terraform's error message when it cannot save the state to the backend.
const PERSIST_ERROR: &str = "Failed to persist state to backend";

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
                result.map_err(AttemptError::failed)?.map_err(AttemptError::failed)?;
                Ok(errored_state_mtime(self.run.dir()).await)
            }
        }
    }

    /// Stores the state that Terraform could not save in a stopped run, or puts the task on hold. Returns the stop
    /// reason, with the hold reason appended.
    pub(in crate::runner) async fn save_state_or_hold(
        &self,
        previous_mtime: ErroredStateMtime,
        error: AttemptError,
    ) -> AttemptError {
        let has_errored_file =
            errored_state_mtime(self.run.dir()).await.is_some_and(|mtime| Some(mtime) != previous_mtime);
        let results = if self.workspace.has_cluster_state() { self.upload_unsaved().await } else { Vec::new() };
        self.report_lost_resources().await;
        if results.contains(&UploadResult::NoResponse) {
            // Leave the decision to the next leader. A failure would be retried.
            return if let AttemptError::Failed(reason) = error { AttemptError::Interrupted(reason) } else { error };
        }
        if results.contains(&UploadResult::Stored)
            || has_errored_file && !self.workspace.has_cluster_state() && self.push_errored_state().await
        {
            self.run.log_message("the agent stored the state that Terraform could not save");
        } else if results.is_empty() && (has_errored_file || error.message().contains(PERSIST_ERROR)) {
            self.hold(self.unsaved_state_hold(has_errored_file)).await;
        } else if self.workspace.has_lost_apply.load(Ordering::Relaxed) && !self.workspace.has_cluster_state() {
            // For a state in the cluster, the lock left by the apply already indicates this.
            self.hold(Hold::lost_apply(&self.run.start.task, self.run.start.run, self.run.me)).await;
        }
        match error {
            // A process may be alive, and hold the lock.
            AttemptError::GuardianLost(_) => error,
            _ => match (self.report_no_live_process().await, error) {
                (StateResponse::Conflict(hold_reason), AttemptError::Failed(reason)) => {
                    AttemptError::Failed(format!("{reason}\n\nWarning: {hold_reason}"))
                }
                (_, error) => error,
            },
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
        let request = StateRequest::Hold(hold.with_run(self.run.start.run, self.run.me));
        let call =
            StateCall { task: self.run.start.task.clone(), caller: StateCaller::Agent(self.run.me.clone()), request };
        if is_leader_unavailable(&self.call_while_leased(&call).await) {
            let service = self.service.clone();
            let delivery_guard = self.run.processes.exits.begin_delivery(self.run.start.run);
            runtime::spawn(async move {
                while is_leader_unavailable(&service.handle_borrowed(&call).await) {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                drop(delivery_guard);
            });
        }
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
        let caller = StateCaller::Run { token: self.run.token(), agent: self.run.me.clone() };
        self.call_while_leased(&StateCall {
            task: self.run.start.task.clone(),
            caller,
            request: StateRequest::RunExited,
        })
        .await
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

    /// Pushes `errored.tfstate` to a configured backend. Terraform compares lineage and serial.
    async fn push_errored_state(&self) -> bool {
        let dir = self.run.dir();
        for delay in PUSH_DELAYS {
            let mut step = steps::step(&self.workspace.binary, &self.run.start.task, StepKind::StatePush);
            step.argv.pop();
            step.argv.push(ERRORED_STATE_FILE.into());
            if self.run.sleep(delay).await.is_err() {
                return false;
            }
            match Box::pin(self.workspace.step(step, &self.workspace.env, &mut Vec::new())).await {
                Ok(result) if result.exit == Exit::Code(0) => {
                    let (dir, name) =
                        (dir.to_owned(), format!("errored-{}.tfstate", hex(&self.run.start.run.into_bytes())));
                    drop(
                        spawn_blocking(move || Directory::open_existing(&dir)?.rename(ERRORED_STATE_FILE, &name)).await,
                    );
                    return true;
                }
                Ok(_) => {}
                Err(_) => return false,
            }
        }
        false
    }

    /// Builds the hold for a state that neither Terraform nor the agent could store.
    fn unsaved_state_hold(&self, has_errored_file: bool) -> Hold {
        let (task, me, dir) = (&self.run.start.task, self.run.me, self.run.dir().display().to_string());
        let summary = "an apply could not save its state, so the stored state is stale";
        if has_errored_file && !self.workspace.has_cluster_state() {
            let text = format!(
                "{summary}. The state is in {dir}/{ERRORED_STATE_FILE} on {me}. Fix the backend, and log in to {me}"
            );
            let push = format!("terraform -chdir={} state push {ERRORED_STATE_FILE}", shell_quote(&dir));
            let command = format!("{push} && {}", dismiss_command(task));
            return Hold { command, ..Hold::new(task, Reason::UnsavedState, text) };
        }
        let text = format!(
            "{summary}, and {dir}/{ERRORED_STATE_FILE} on {me} is missing or cannot be read. Check the run log for the \
             resources that it created, and import or delete them"
        );
        Hold::new(task, Reason::UnsavedState, text)
    }
}

/// At startup, uploads the unsaved states of runs whose agent died on this machine. Scans three times, because the
/// old runs may still be stopping. `working_dir` contains the directories of tasks created through the API.
pub(in crate::runner) async fn upload_orphaned(
    tasks: Vec<TaskSpec>,
    working_dir: PathBuf,
    service: &Arc<ClusterState>,
    me: &MemberId,
) {
    let modules: Vec<_> = tasks.into_iter().filter(|task| matches!(task.work, Work::Terraform(_))).collect();
    let default_grace = TaskSpec::new("", Work::Command { argv: Vec::new() }).grace;
    let max_grace = modules.iter().map(|task| task.grace).fold(default_grace, Duration::max);
    let configured_dirs: BTreeMap<PathBuf, String> =
        modules.into_iter().map(|it| (it.working_dir, it.name.to_string())).collect_map();
    for delay in [Duration::ZERO, Duration::from_secs(3), journal::termination_time(max_grace)] {
        tokio::time::sleep(delay).await;
        let working_dir = working_dir.clone();
        let mut dirs = spawn_blocking(move || backend_http::directories(&working_dir)).await.unwrap_or_default();
        dirs.extend(configured_dirs.clone());
        for (dir, task) in dirs {
            let unsaved_states = UnsavedState::find(service.clone(), me.clone(), task.into(), dir);
            unsaved_states.await.into_iter().for_each(|state| state.upload_in_background(None));
        }
    }
}

fn is_leader_unavailable(response: &StateResponse) -> bool {
    matches!(response, StateResponse::NoLeader(_) | StateResponse::Unknown(_))
}

async fn errored_state_mtime(dir: &Path) -> ErroredStateMtime {
    tokio::fs::symlink_metadata(dir.join(ERRORED_STATE_FILE)).await.ok()?.modified().ok()
}
