//! Copies a task's state to its backend before a run, from the location that `search` found.
//!
//! If the task's backend is not the cluster, Terraform does the write ([`quorate_terraform::last_backend`]). After
//! moving a state out of the cluster, the run deletes the current version there so that no agent uses stale state
//! later. Older versions are retained. A read-only run moves nothing and works with a copy in a local file.
//!
//! `state pull` and `state push` use plaintext, but the cluster stores whatever a run sends. OpenTofu is therefore used
//! to encrypt a state before it moves into the cluster, and to decrypt it before it moves out, each time through a
//! file.

use quorate_core::state::{
    StateCall, StateCaller, StateFile, StateMetadata, StateRequest, StateResponse, StateService as _, StateSummary,
};
use quorate_core::task::StartAttempt;
use quorate_core::workspace::search::SearchLocation;
use quorate_core::workspace::{BackendAccess, Location};
use quorate_guardian::Exit;
use quorate_proto::hex;
use quorate_terraform::binary::Kind;
use quorate_terraform::{Backend, StepKind, last_backend, location, steps};
use tracing::{info, warn};

use super::access::StateAccess;
use super::search::StateSearch;
use crate::runner::attempt_error::{AttemptError, blocking};
use crate::runner::run_context::RunContext;
use crate::runner::working_dir::WorkingDir;

/// A state, and where it was found.
pub(in crate::runner) type LocatedState = (Vec<u8>, SearchLocation);

/// The steps that a run must take before it uses the state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::runner) struct Migration {
    pub(in crate::runner) origin: Option<SearchLocation>,
    /// Whether Terraform pushes the state after `init`, with [`quorate_terraform::Run::with_previous_state`].
    pub(in crate::runner) needs_push: bool,
    /// Whether the steps use a local copy of the state instead of the task's backend.
    pub(in crate::runner) uses_copy: bool,
    /// Whether the directory was reset and needs another `init`.
    pub(in crate::runner) init_needed: bool,
}

/// Finds and moves the state for one run.
#[derive(Clone, Copy)]
pub(in crate::runner) struct StateMigration<'a> {
    pub(in crate::runner) run: &'a RunContext<'a>,
    pub(in crate::runner) workspace: &'a WorkingDir<'a>,
    pub(in crate::runner) access: &'a StateAccess,
}

impl StateMigration<'_> {
    /// Finds the state. Stores it in the cluster, or puts it where `state push` finds it.
    pub(in crate::runner) async fn find_state(&self) -> Result<Migration, AttemptError> {
        let cluster_summary = self.cluster_summary().await?;
        self.unlock_after_kill(&cluster_summary).await?;
        let dir = self.run.dir().to_owned();
        let previous_backend = blocking(move || last_backend::recorded_backend(&dir)).await?;
        let previous_backend = self.without_old_secrets(previous_backend).await?;
        Box::pin(StateSearch::new(*self, cluster_summary, previous_backend).run()).await
    }

    /// Returns the location that the run's backend resolves to.
    pub(in crate::runner) fn backend_access(&self) -> BackendAccess {
        self.resolve_access(&self.workspace.state.backend)
    }

    /// Returns the location that a backend resolves to with the run's directory and environment.
    pub(in crate::runner) fn resolve_access(&self, backend: &Backend) -> BackendAccess {
        let mut access = location::resolve(backend, self.run.task_dir, &self.workspace.env);
        if access.location == Location::Cluster && self.workspace.has_cluster_state() {
            access.url = None;
        }
        access
    }

    /// Clears the directory's previous backend, and prepares to copy the state if one was found.
    pub(in crate::runner) async fn migrate(
        &self,
        source_state: Option<LocatedState>,
    ) -> Result<Migration, AttemptError> {
        if self.run.start.is_speculative() {
            return self.use_copy(source_state.map(|(content, _)| content)).await;
        }
        let current_backend = &self.workspace.state.backend;
        let origin = source_state.as_ref().map(|(_, origin)| *origin);
        let uses_copy = source_state.is_some() && !self.run.start.writes_state();
        if let Some(origin) = origin {
            let source = match origin {
                SearchLocation::Cluster => "the state in the cluster",
                SearchLocation::RunBackend | SearchLocation::Directory | SearchLocation::Recorded => {
                    "the state in the backend of the last run"
                }
                SearchLocation::Consul | SearchLocation::ConsulKey => {
                    "the state that CTS or a single agent left in Consul"
                }
                SearchLocation::LegacyConsulPath => "the state that an earlier release left at another path in Consul",
            };
            let destination = match (uses_copy, self.workspace.has_cluster_state()) {
                (true, _) => "a local file for this read-only run".to_owned(),
                (false, true) => "the cluster".to_owned(),
                (false, false) => format!("backend \"{}\"", current_backend.kind),
            };
            let text = format!("copying {source} to {destination}");
            info!(task = self.run.start.task.as_str(), "{text}");
            self.run.log_message(&text);
        }
        let needs_push = source_state.is_some() && !self.workspace.has_cluster_state() && !uses_copy;
        let source_state = match source_state {
            Some((content, origin)) => Some((self.convert_encryption(content, needs_push).await?, origin)),
            None => None,
        };
        let (dir, backend, run) = (self.run.dir().to_owned(), current_backend.clone(), run_name(self.run.start));
        match source_state {
            Some((content, _)) if uses_copy => {
                blocking(move || last_backend::use_state_copy(&dir, &content, &run)).await?;
            }
            source_state => {
                blocking(move || last_backend::reset(&dir, &backend, &run)).await?;
                self.store(source_state.map(|(content, _)| content)).await?;
            }
        }
        self.run.chown_directory().await?;
        Ok(Migration { origin, needs_push, uses_copy, init_needed: true })
    }

    /// Gives a read-only run an empty state. The directory gets its previous backend back after the run.
    pub(in crate::runner) async fn use_empty_copy(&self) -> Result<Migration, AttemptError> {
        let (dir, run) = (self.run.dir().to_owned(), run_name(self.run.start));
        blocking(move || last_backend::use_state_copy(&dir, &[], &run)).await?;
        self.run.chown_directory().await?;
        Ok(Migration { uses_copy: true, init_needed: true, ..Migration::default() })
    }

    /// Detaches a speculative plan from the backend, even if there is no state. Terraform would create a workspace there,
    /// and it writes the state when a plan is interrupted.
    async fn use_copy(&self, content: Option<Vec<u8>>) -> Result<Migration, AttemptError> {
        let content = match content {
            Some(content) => self.convert_encryption(content, false).await?,
            None => Vec::new(),
        };
        let (dir, run) = (self.run.dir().to_owned(), run_name(self.run.start));
        if self.workspace.state.has_workspaces() {
            let task = self.run.start.task.clone();
            blocking(move || last_backend::use_workspace_copy(&dir, &task, &content, &run)).await?;
        } else {
            blocking(move || last_backend::use_state_copy(&dir, &content, &run)).await?;
        }
        self.run.chown_directory().await?;
        Ok(Migration { uses_copy: true, init_needed: true, ..Migration::default() })
    }

    /// Treats the backend from the last `init` as unchanged if only its dynamic secrets differ. Removes the cached
    /// backend settings from the directory, because `init` would use the old, revoked secrets.
    async fn without_old_secrets(&self, previous_backend: Option<Backend>) -> Result<Option<Backend>, AttemptError> {
        let (current_backend, comparable) = (&self.workspace.state.backend, self.run.secrets.clone().for_comparison());
        let (Some(old_backend), Some(comparable)) = (&previous_backend, &comparable.settings.backend) else {
            return Ok(previous_backend);
        };
        let mut renewed_backend = old_backend.clone();
        let dynamic_settings = current_backend
            .body
            .iter()
            .filter(|(name, value)| comparable.body.get(*name).is_some_and(|it| it != *value));
        renewed_backend.body.extend(dynamic_settings.map(|(name, value)| (name.clone(), value.clone())));
        if last_backend::is_same(old_backend, current_backend)
            || !last_backend::is_same(&renewed_backend, current_backend)
        {
            return Ok(previous_backend);
        }
        let (dir, backend, run) = (self.run.dir().to_owned(), current_backend.clone(), run_name(self.run.start));
        blocking(move || last_backend::reset(&dir, &backend, &run).and_then(|()| last_backend::finish_migration(&dir)))
            .await?;
        self.run.chown_directory().await?;
        Ok(Some(renewed_backend))
    }

    /// Converts the state to plaintext if it `needs_push`, and otherwise to the form that this run's binary would write.
    pub(super) async fn convert_encryption(&self, content: Vec<u8>, needs_push: bool) -> Result<Vec<u8>, AttemptError> {
        if self.workspace.binary.kind != Kind::OpenTofu || StateFile::read(&content).is_encrypted() != needs_push {
            return Ok(content);
        }
        let (redirect, step): (fn(&_, &_, &_) -> _, _) = if needs_push {
            (last_backend::use_state_copy, StepKind::StatePull)
        } else {
            (last_backend::redirect_push, StepKind::StatePush)
        };
        let (dir, copy, run) = (self.run.dir().to_owned(), content.clone(), run_name(self.run.start));
        blocking(move || redirect(dir.as_path(), copy.as_slice(), run.as_str())).await?;
        self.run.chown_directory().await?;
        let mut stdout = Vec::new();
        for kind in [StepKind::Init, step] {
            stdout = self.run_backend_step(kind, &self.workspace.env).await?.map_err(|message| {
                let reason = "OpenTofu must encrypt or decrypt the task's state before it is moved";
                AttemptError::Failed(format!("{}: {message}\n\n{reason}", self.run.record_failed_step(kind)))
            })?;
        }
        if needs_push {
            return Ok(stdout);
        }
        let dir = self.run.dir().to_owned();
        let output = blocking(move || last_backend::take_output(&dir)).await?;
        Ok(output.filter(|output| StateFile::read(output).is_encrypted()).unwrap_or(content))
    }

    /// Stores the state in the cluster. For another backend, Terraform does it later.
    async fn store(&self, source_state: Option<Vec<u8>>) -> Result<(), AttemptError> {
        let dir = self.run.dir().to_owned();
        match source_state {
            Some(content) if !self.workspace.has_cluster_state() => {
                return blocking(move || last_backend::put_state(&dir, &content)).await;
            }
            // Pushing through Terraform would change the lineage, and the state could not be moved back.
            Some(content) => {
                StateMetadata::parse(&content).map_err(AttemptError::failed)?;
                self.update_cluster_state(|lock| StateRequest::Put { lock_id: Some(lock), content }).await?;
            }
            None => {}
        }
        blocking(move || last_backend::finish_migration(&dir)).await
    }

    /// Completes a move after Terraform pushed the state, or after the configured backend turned out to have a newer
    /// version (`rejection`).
    pub(in crate::runner) async fn finish_push(
        &self,
        migration: Migration,
        rejection: Option<String>,
    ) -> Result<(), AttemptError> {
        if let Some(reason) = rejection {
            let text = format!("the configured backend has a newer state of this task, which is used: {reason}");
            warn!(task = self.run.start.task.as_str(), "{text}");
            self.run.log_message(&text);
        }
        if migration.origin == Some(SearchLocation::Cluster) {
            self.delete_cluster_state().await?;
        }
        let dir = self.run.dir().to_owned();
        blocking(move || last_backend::finish_migration(&dir)).await
    }

    /// Removes the state file after a run. If the state was not moved, restores the directory.
    pub(in crate::runner) async fn clean_up(&self) {
        let dir = self.run.dir().to_owned();
        if let Err(error) = blocking(move || last_backend::roll_back_migration(&dir)).await {
            let reason = error.message();
            warn!(
                task = self.run.start.task.as_str(),
                reason, "failed to remove the files of an unfinished state move, which may contain secrets"
            );
        }
    }

    /// Returns a summary of the task's state as stored by the cluster, or by this standalone agent.
    pub(in crate::runner) async fn cluster_summary(&self) -> Result<StateSummary, AttemptError> {
        match self.request_state(StateCaller::Operator, StateRequest::Show).await? {
            StateResponse::Shown(summary) => Ok(*summary),
            // In `alive` mode, the cluster stores no state.
            _ => Ok(quorate_core::state::summary(&self.run.start.task, &quorate_core::state::StateIndex::default())),
        }
    }

    /// Removes the lock of an earlier attempt of this run that was killed, for example because it needed too much memory.
    async fn unlock_after_kill(&self, cluster_summary: &StateSummary) -> Result<(), AttemptError> {
        let token = self.run.token();
        let Some(lock) = cluster_summary.lock.as_ref().filter(|lock| lock.run == hex(&token.run.into_bytes())) else {
            return Ok(());
        };
        let info = serde_json::json!({"ID": lock.id}).to_string().into_bytes();
        let caller = StateCaller::Run { token, agent: self.run.me.clone() };
        self.request_state(caller, StateRequest::Unlock { info }).await.map(drop)
    }

    /// Returns the current state version from the cluster.
    pub(in crate::runner) async fn read_cluster_state(&self) -> Result<Vec<u8>, AttemptError> {
        match self.request_state(StateCaller::Operator, StateRequest::Get { version: None }).await? {
            StateResponse::Content { content, .. } => Ok(content),
            other => {
                Err(AttemptError::Interrupted(format!("the state in the cluster was modified concurrently: {other}")))
            }
        }
    }

    /// Deletes the current version. The version history is retained so that operators can restore the state.
    async fn delete_cluster_state(&self) -> Result<(), AttemptError> {
        self.update_cluster_state(|lock| StateRequest::Delete { lock_id: Some(lock) }).await
    }

    /// Changes the state in the cluster on behalf of the run. `change` receives the lock ID.
    async fn update_cluster_state(
        &self,
        change: impl FnOnce(String) -> StateRequest + Send,
    ) -> Result<(), AttemptError> {
        let token = self.run.token();
        let id = self.run.start.run.to_string();
        let info =
            serde_json::json!({"ID": id, "Operation": "move", "Who": self.run.me.as_str()}).to_string().into_bytes();
        for request in [StateRequest::Lock { info: info.clone() }, change(id), StateRequest::Unlock { info }] {
            let caller = StateCaller::Run { token, agent: self.run.me.clone() };
            let response = self.request_state(caller, request).await?;
            if response != StateResponse::Done {
                return Err(AttemptError::Failed(format!("the state in the cluster could not be changed: {response}")));
            }
        }
        Ok(())
    }

    async fn request_state(&self, caller: StateCaller, request: StateRequest) -> Result<StateResponse, AttemptError> {
        let call = StateCall { task: self.run.start.task.clone(), caller, request };
        let response = self.run.wait_for(self.access.service.handle(call)).await?;
        match response {
            StateResponse::NoLeader(reason) | StateResponse::Unknown(reason) => {
                Err(AttemptError::Interrupted(format!("the state in the cluster cannot be read: {reason}")))
            }
            StateResponse::Broken(reason) => Err(AttemptError::Failed(reason)),
            response => Ok(response),
        }
    }

    /// Runs a step against a previous backend. The inner error is the step's output.
    pub(in crate::runner) async fn run_backend_step(
        &self,
        kind: StepKind,
        env: &[(String, String)],
    ) -> Result<Result<Vec<u8>, String>, AttemptError> {
        let (step, mut data) = (steps::step(&self.workspace.binary, &self.run.start.task, kind), Vec::new());
        let result = self.workspace.step(step, env, &mut data).await?;
        let message = if result.stderr.trim_ascii().is_empty() { &result.stdout } else { &result.stderr };
        let message = String::from_utf8_lossy(message).trim().to_owned();
        Ok(if result.exit == Exit::Code(0) { Ok(data) } else { Err(message) })
    }
}

/// Returns the name that identifies a run in state migration files.
pub(in crate::runner) fn run_name(start: &StartAttempt) -> String {
    start.run.uuid().simple().to_string()
}
