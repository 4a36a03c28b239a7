//! Searches for a task's state: reads the locations that [`search::decide`] requests, and reports its decision.

use std::collections::BTreeMap;

use quorate_core::definition::address::redact_credentials;
use quorate_core::hold::{Hold, Reason, dismiss_command};
use quorate_core::state::{StateFile, StateSummary, rename};
use quorate_core::task::RunKind;
use quorate_core::workspace::search::{
    self, BackendDifference, ClusterStorage, Finding, LastInit, LocationContents, SearchDecision, SearchFailure,
    SearchHoldReason, SearchInputs, SearchLocation,
};
use quorate_core::workspace::usage::Claim;
use quorate_core::workspace::{BackendAccess, IMPORT_PERMISSIONS, Workspace};
use quorate_terraform::location::TASK_PLACEHOLDER;
use quorate_terraform::{
    Backend, DefaultBackend, SelectedBackend, StepKind, backend, backend_http, is_key_name_rejected, last_backend,
    location,
};

use super::findings::{consul_path, read_permission};
use super::location::StateLocation;
use super::migration::{Migration, StateMigration, run_name};
use super::unsaved::StateGuard;
use crate::runner::attempt_error::{AttemptError, blocking};
use crate::runner::run_context::RunContext;

/// The result of reading a backend.
enum Pulled {
    /// The task's state, if the backend has one.
    Visible(Option<Vec<u8>>),
    /// Consul's ACLs may be hiding the state. The text names the missing permission.
    Denied(String),
}

/// One run's search for its state.
pub(in crate::runner) struct StateSearch<'a> {
    migrator: StateMigration<'a>,
    cluster_summary: StateSummary,
    /// The backend of the last `init` in the directory.
    previous_backend: Option<Backend>,
    /// The states that were read.
    contents: BTreeMap<SearchLocation, Vec<u8>>,
    /// The read error for each unreadable location.
    errors: BTreeMap<SearchLocation, String>,
    /// Whether a read reinitialized the directory, so the run must initialize it again.
    has_changed_directory: bool,
}

impl<'a> StateSearch<'a> {
    pub(in crate::runner) fn new(
        migrator: StateMigration<'a>,
        cluster_summary: StateSummary,
        previous_backend: Option<Backend>,
    ) -> Self {
        Self {
            migrator,
            cluster_summary,
            previous_backend,
            contents: BTreeMap::new(),
            errors: BTreeMap::new(),
            has_changed_directory: false,
        }
    }

    /// Finds the state, and prepares to copy it if it is missing from the run's backend.
    pub(in crate::runner) async fn run(mut self) -> Result<Migration, AttemptError> {
        let record = &self.migrator.workspace.record;
        let current_record = record.current();
        let inputs = self.search_inputs(&current_record).await?;
        let mut read_results = BTreeMap::new();
        let (decision, updated_record) = loop {
            match search::decide(&inputs, &read_results) {
                (SearchDecision::Read(location), _) => read_results.insert(location, self.read(location).await?),
                (SearchDecision::Hold(reason), _) => return self.hold(&reason).await,
                (SearchDecision::Fail(failure), _) => return self.fail(failure, &read_results).await,
                outcome => break outcome,
            };
        };
        record.update(|record| *record = updated_record);
        let findings = search::findings(&inputs, &read_results);
        self.migrator.report(&findings, self.previous_backend.as_ref());
        if self.migrator.run.start.stops_if_search_denied
            && !matches!(decision, SearchDecision::Copy(_))
            && let Some(location) = findings.iter().find_map(|finding| finding.hidden_location())
        {
            // A validation passes, but the next run must not take the directory that it initializes for a complete search.
            self.store_denial(location).await?;
        }
        let run_backend = inputs.run_backend;
        // Claim before copying, or two tasks could move their states to the same URL.
        if self.migrator.run.start.writes_state()
            && let Some(owner) = record.claim(self.migrator.run, run_backend.url.clone().map(Claim::Owns)).await?
        {
            return self.hold(&SearchHoldReason::SharedWith(owner)).await;
        }
        match decision {
            SearchDecision::Copy(location) => {
                let content = match self.contents.remove(&location) {
                    Some(content) => content,
                    None => self.migrator.read_cluster_state().await?,
                };
                if self.migrator.run.start.writes_state() && !current_record.is_located_at(&run_backend) {
                    record.announce_copy(self.migrator.run).await?;
                }
                let migration = self.migrator.migrate(Some((content, location))).await?;
                if self.migrator.workspace.has_cluster_state() {
                    Box::pin(StateLocation(self.migrator).record(migration)).await?;
                }
                Ok(migration)
            }
            _ if self.migrator.run.start.is_speculative() => {
                let content = Box::pin(self.read_current_backend()).await?;
                self.migrator.migrate(content.map(|content| (content, SearchLocation::RunBackend))).await
            }
            // Only the directory knows that backend, and a read-only run cannot record the denial for the next apply.
            _ if findings.contains(&Finding::Denied(SearchLocation::Directory))
                && !self.migrator.run.start.writes_state() =>
            {
                self.migrator.use_empty_copy().await
            }
            SearchDecision::Use if !self.has_changed_directory => Ok(Migration::default()),
            _ => self.migrator.migrate(None).await,
        }
    }

    /// Tells the leader that the search was denied at this location. Returns the missing permission.
    async fn store_denial(&self, location: SearchLocation) -> Result<String, AttemptError> {
        let StateMigration { run, workspace, .. } = self.migrator;
        let permission = self.migrator.missing_permission(location, self.previous_backend.as_ref());
        workspace.record.store_denial(run, permission.clone()).await.map(|()| permission)
    }

    /// The current state in the run's own backend.
    async fn read_current_backend(&mut self) -> Result<Option<Vec<u8>>, AttemptError> {
        match self.contents.remove(&SearchLocation::RunBackend) {
            Some(content) => Ok(Some(content)),
            None if !self.migrator.workspace.has_cluster_state() => {
                match self.read_state_at(SearchLocation::RunBackend).await? {
                    Pulled::Visible(content) => Ok(content),
                    Pulled::Denied(error) => Err(AttemptError::Failed(error)),
                }
            }
            None if self.cluster_summary.current.is_some() => self.migrator.read_cluster_state().await.map(Some),
            None => Ok(None),
        }
    }

    /// Describes the locations in which the task's Terraform state may be.
    async fn search_inputs<'r>(&self, record: &'r Workspace) -> Result<SearchInputs<'r>, AttemptError>
    where
        'a: 'r,
    {
        let StateMigration { run, workspace, access } = self.migrator;
        let was_applied_in_other_cluster =
            record.location().is_none() && self.migrator.was_applied_in_other_cluster().await?;
        let last_init = |previous_backend| LastInit {
            access: self.migrator.resolve_access(previous_backend),
            difference: difference(previous_backend, &workspace.state.backend),
        };
        Ok(SearchInputs {
            task: &run.start.task,
            record,
            run_backend: self.migrator.backend_access(),
            cluster: ClusterStorage::from_summary(&self.cluster_summary),
            last_init: self.previous_backend.as_ref().map(last_init),
            was_applied_in_other_cluster,
            recorded: self
                .backend_at(SearchLocation::Recorded)
                .map(|recorded| self.migrator.resolve_access(&recorded.backend)),
            legacy_locations: [SearchLocation::Consul, SearchLocation::LegacyConsulPath]
                .into_iter()
                .filter(|it| self.backend_at(*it).is_some())
                .chain(self.migrator.may_have_cts_key().then_some(SearchLocation::ConsulKey))
                .collect(),
            is_initialized: self.is_initialized(),
            is_clustered: access.is_clustered,
            creates_plan: !matches!(run.start.kind, RunKind::Prepare | RunKind::Terraform | RunKind::PushState),
            stops_if_denied: run.start.stops_if_search_denied && run.start.kind != RunKind::Prepare,
        })
    }

    fn is_initialized(&self) -> bool {
        let workspace = self.migrator.workspace;
        // CTS may have used the directory since.
        let is_same_kind = self
            .previous_backend
            .as_ref()
            .is_none_or(|previous_backend| previous_backend.kind == workspace.state.backend.kind);
        workspace.is_initialized && is_same_kind && !self.has_changed_directory
    }

    /// Returns a location's backend with this agent's addresses and credentials, or `None` if it is unknown.
    fn backend_at(&self, location: SearchLocation) -> Option<SelectedBackend> {
        let StateMigration { run, workspace, access } = self.migrator;
        let consul = access.current_consul();
        let cts_backend = consul.clone().map(|consul| backend::select(None, None, &DefaultBackend::Consul(consul)));
        let with_env = |backend: Backend| {
            let env = backend::select(Some(&backend), consul.as_ref(), &DefaultBackend::Local).env;
            SelectedBackend { backend, env }
        };
        match location {
            SearchLocation::Cluster | SearchLocation::ConsulKey => None,
            SearchLocation::RunBackend => Some(workspace.state.clone()),
            SearchLocation::Directory => self.previous_backend.clone().map(with_env),
            SearchLocation::Consul => cts_backend,
            SearchLocation::LegacyConsulPath if workspace.has_cluster_state() => {
                backend::at_legacy_path(&cts_backend?, consul.as_ref()?)
            }
            SearchLocation::LegacyConsulPath => backend::at_legacy_path(&workspace.state, consul.as_ref()?),
            SearchLocation::Recorded => {
                let recorded_location = run.start.workspace.as_ref()?.location()?;
                let previous_backend = self.previous_backend.as_ref();
                let matching_backend = previous_backend.filter(|previous_backend| {
                    self.migrator.resolve_access(previous_backend).location == *recorded_location
                });
                let candidates = [
                    matching_backend,
                    Some(&workspace.state.backend),
                    previous_backend,
                    cts_backend.as_ref().map(|it| &it.backend),
                ];
                candidates
                    .into_iter()
                    .flatten()
                    .find_map(|known| location::backend_at(recorded_location, known))
                    .map(with_env)
            }
        }
    }

    /// Reads a location and caches its state or error.
    async fn read(&mut self, location: SearchLocation) -> Result<LocationContents, AttemptError> {
        if location == SearchLocation::ConsulKey {
            return Box::pin(self.migrator.read_cts_key()).await;
        }
        match Box::pin(self.read_state_at(location)).await {
            Ok(Pulled::Denied(reason)) => {
                self.errors.insert(location, reason);
                Ok(LocationContents::Denied)
            }
            Ok(Pulled::Visible(None)) => Ok(LocationContents::Empty),
            Ok(Pulled::Visible(Some(content))) => {
                let outline = StateFile::read(&content).outline();
                self.contents.insert(location, content);
                Ok(LocationContents::State(outline))
            }
            Err(AttemptError::Failed(reason)) => {
                self.errors.insert(location, reason);
                Ok(LocationContents::Unreadable)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the state at a location. For a previous backend that tasks may have shared, includes only this task's
    /// resources.
    async fn read_state_at(&mut self, location: SearchLocation) -> Result<Pulled, AttemptError> {
        let StateMigration { run, workspace, .. } = self.migrator;
        let Some(mut backend) = self.backend_at(location) else {
            return self.migrator.read_cluster_state().await.map(|content| Pulled::Visible(Some(content)));
        };
        // This backend locks a workspace even to read it.
        if run.start.is_speculative() && backend.backend.kind == "consul" {
            backend.backend.body.insert("lock".to_owned(), false.into());
        }
        if location == SearchLocation::RunBackend
            && !backend.has_workspaces()
            && self.is_initialized()
            && let Ok(content) = self.migrator.run_backend_step(StepKind::StatePull, &workspace.env).await?
        {
            return Ok(Pulled::Visible(non_empty(content)));
        }
        self.has_changed_directory = true;
        let content = match self.pull(&backend, location).await {
            Err(AttemptError::Failed(error)) if backend.backend.kind == "consul" && is_key_name_rejected(&error) => {
                return self.confirm_absence(&backend, location, &error).await.map(|()| Pulled::Visible(None));
            }
            content => content?,
        };
        let Pulled::Visible(Some(content)) = content else { return Ok(content) };
        let task = &run.start.task;
        if location == SearchLocation::RunBackend
            || backend.has_workspaces()
            || StateFile::read(&content).outline().other_task(task).is_none()
        {
            return Ok(Pulled::Visible(Some(content)));
        }
        run.log_message("the earlier backend also has resources of other tasks, which are not copied");
        rename::without_other_tasks(&content, task)
            .map(|content| Pulled::Visible(Some(content)))
            .map_err(AttemptError::failed)
    }

    /// Succeeds if the agent's Consul has no state for the task, after it rejected Terraform's request with `error`.
    async fn confirm_absence(
        &self,
        source: &SelectedBackend,
        location: SearchLocation,
        error: &str,
    ) -> Result<(), AttemptError> {
        let StateMigration { run, access, .. } = self.migrator;
        let argument = |name: &str| source.backend.body.get(name).and_then(|it| it.as_str()).unwrap_or_default();
        let key = format!("{}-env:{}", argument("path"), run.start.task);
        let is_own_consul = access.consul.as_ref().is_some_and(|consul| consul.address == argument("address"))
            && argument("datacenter").is_empty();
        let finding = match access.secrets.consul().filter(|_| is_own_consul && location != SearchLocation::RunBackend)
        {
            Some(consul) => match run.wait_for(consul.has_key(&key)).await? {
                Ok(false) => {
                    run.log_message(&format!("ignoring that error: a listing shows that Consul has no key {key}"));
                    return Ok(());
                }
                Ok(true) => "That key exists. ".to_owned(),
                Err(error) => format!("Listing its parent prefix failed too ({error}). "),
            },
            None => String::new(),
        };
        Err(AttemptError::Failed(format!(
            "{error}\n\nConsul 1.21.5 rejects the colon in {key}. {finding}Upgrade Consul to 1.22 or later"
        )))
    }

    /// Reads the task's state from a backend, if it has one.
    async fn pull(&self, source: &SelectedBackend, location: SearchLocation) -> Result<Pulled, AttemptError> {
        let StateMigration { run, workspace, .. } = self.migrator;
        let dir = run.dir().to_owned();
        let backend = source.backend.clone();
        let name = run_name(run.start);
        blocking(move || last_backend::override_backend(&dir, &backend, &name)).await?;
        run.chown_directory().await?;
        let mut env = workspace.env.clone();
        env.retain(|(name, _)| {
            !(source.env.contains_key(name)
                || workspace.has_cluster_state() && name.starts_with(backend_http::ENV_PREFIX))
        });
        env.extend(source.env.clone());
        let init = self.migrator.run_backend_step(StepKind::Init, &env).await?;
        // After a failed `init`, later steps only report that the directory is not initialized.
        let step_error = |step, message: &str| match &init {
            Err(cause) => read_error(run, source, location, StepKind::Init, &redact_credentials(cause)),
            Ok(_) => read_error(run, source, location, step, message),
        };
        // `init` reads one key, which Consul denies. Selecting a workspace lists keys, which Consul silently filters.
        let denial = init.as_ref().err().and_then(|message| consul_denial(&source.backend, message)).map(|_| {
            format!(
                "the Consul token is missing {}. {IMPORT_PERMISSIONS}",
                read_permission(consul_path(&source.backend))
            )
        });
        if let Some(text) = &denial
            && matches!(location, SearchLocation::Consul | SearchLocation::LegacyConsulPath)
        {
            return Ok(Pulled::Denied(text.clone()));
        }
        if let Err(message) = &init {
            let dir = run.dir().to_owned();
            let recorded_backend = blocking(move || last_backend::recorded_backend(&dir)).await?;
            // If the backend was recorded, only a module or provider is missing, which the run itself reports.
            if !recorded_backend
                .is_some_and(|recorded_backend| last_backend::is_same(&recorded_backend, &source.backend))
            {
                return Err(step_error(StepKind::Init, message));
            }
        }
        if source.has_workspaces()
            && let Err(message) = self.migrator.run_backend_step(StepKind::WorkspaceSelect, &env).await?
        {
            if message.contains("doesn't exist") || message.contains("does not exist") {
                return Ok(denial.map_or(Pulled::Visible(None), Pulled::Denied));
            }
            return Err(step_error(StepKind::WorkspaceSelect, &message));
        }
        match self.migrator.run_backend_step(StepKind::StatePull, &env).await? {
            Ok(content) => Ok(Pulled::Visible(non_empty(content))),
            Err(message) => Err(step_error(StepKind::StatePull, &message)),
        }
    }

    /// Fails the run and puts its task on hold.
    async fn hold(&self, reason: &SearchHoldReason) -> Result<Migration, AttemptError> {
        let StateMigration { run, workspace, .. } = self.migrator;
        // This kind of run only validates the module.
        if run.start.kind == RunKind::Prepare {
            return self.migrator.migrate(None).await;
        }
        let finding_message = |finding| {
            format!("the task has run before, but {} finds {finding} in {}", run.me, self.migrator.backend_access())
        };
        let why = match reason {
            SearchHoldReason::SharedWith(other_task) => shared_url_message(&run.start.task, other_task),
            SearchHoldReason::Missing => finding_message("no state"),
            SearchHoldReason::Outdated => finding_message("a different or older state"),
            SearchHoldReason::OldCopy => old_copy_message(&run.start.task, &self.migrator.backend_access()),
            SearchHoldReason::Unreachable => self.location_mismatch_message("and has no access to the first location"),
            SearchHoldReason::NotInEitherBackend => {
                self.location_mismatch_message("and found the state in neither location")
            }
            SearchHoldReason::ConflictingStates => {
                self.location_mismatch_message("which has another state with resources")
            }
        };
        let (text, claim) = match reason {
            SearchHoldReason::SharedWith(_) => (why.clone(), Some(Claim::Refused)),
            SearchHoldReason::OldCopy => (why.clone(), None),
            _ => (not_found_message(&run.start.task, &why), None),
        };
        workspace.record.claim(run, claim).await?;
        self.place_hold(&text, run.start.kind.applies()).await;
        // The status shows the advice only for a task that exists, which a planned one may not.
        Err(AttemptError::Failed(if run.start.kind.applies() || run.start.is_speculative() {
            why
        } else {
            Hold::new(&run.start.task, Reason::StateNotFound, text).summary()
        }))
    }

    async fn fail(
        &self,
        failure: SearchFailure,
        read_results: &BTreeMap<SearchLocation, LocationContents>,
    ) -> Result<Migration, AttemptError> {
        let start = self.migrator.run.start;
        let error = |location| self.errors.get(&location).cloned().unwrap_or_default();
        Err(match failure {
            SearchFailure::RecordedStateUnreadable(SearchLocation::Recorded) | SearchFailure::LeftInOtherCluster
                if start.kind == RunKind::Prepare =>
            {
                return self.migrator.migrate(None).await;
            }
            SearchFailure::LeftInOtherCluster => return self.migrator.report_other_cluster().await,
            // The backend may respond to the next attempt, so the task only gets a warning.
            SearchFailure::RecordedStateUnreadable(location) => {
                let mut reason = self.location_mismatch_message("and cannot read the first location");
                let message = if read_results.get(&location) == Some(&LocationContents::Denied) {
                    reason = format!("{reason}: {}", error(location));
                    reason.clone()
                } else {
                    format!("{}\n\n{reason}", error(location))
                };
                self.place_hold(&not_found_message(&start.task, &reason), false).await;
                AttemptError::Failed(message)
            }
            SearchFailure::Denied(location) => denial_error(&start.task, &self.store_denial(location).await?),
            SearchFailure::Unreadable(location) => AttemptError::Failed(error(location)),
            SearchFailure::InOtherCluster => other_cluster_error(self.migrator.run),
            SearchFailure::MigratedToUnknownLocation => moved_state_error(&start.task, &self.cluster_summary),
        })
    }

    async fn place_hold(&self, text: &str, blocks: bool) {
        let StateMigration { run, workspace, access } = self.migrator;
        if run.start.is_speculative() {
            return;
        }
        let hold = Hold::new(&run.start.task, Reason::StateNotFound, run.mask().redact_text(text));
        let guard = StateGuard { run, workspace, service: &access.service };
        if blocks { guard.hold(hold).await } else { guard.warn(hold).await }
    }

    /// Describes a mismatch between the recorded state location and the run's.
    fn location_mismatch_message(&self, detail: &str) -> String {
        let StateMigration { run, workspace, .. } = self.migrator;
        let recorded_location = workspace.record.current().location().map_or_default(ToString::to_string);
        format!(
            "the state of the task is in {recorded_location}, but {} uses {}, {detail}",
            run.me,
            self.migrator.backend_access()
        )
    }
}

fn difference(previous_backend: &Backend, current_backend: &Backend) -> BackendDifference {
    if last_backend::is_same(previous_backend, current_backend) {
        BackendDifference::None
    } else if last_backend::differs_only_in_connection(previous_backend, current_backend) {
        BackendDifference::ConsulConnection
    } else {
        BackendDifference::Other
    }
}

/// Returns the paragraph of a step's error in which the Consul backend reports a missing permission, as one line.
fn consul_denial(backend: &Backend, message: &str) -> Option<String> {
    let mut lines = message.split("\n\n").map(|paragraph| paragraph.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.find(|line| backend.kind == "consul" && line.contains("403") && line.contains("ermission denied"))
}

/// `state pull` prints nothing if there is no state.
fn non_empty(stdout: Vec<u8>) -> Option<Vec<u8>> {
    if stdout.trim_ascii().is_empty() { None } else { Some(stdout) }
}

fn denial_error(task: &str, permission: &str) -> AttemptError {
    AttemptError::Failed(format!(
        "the Consul token is missing {permission}, so the run cannot look for a Terraform state that CTS or a single \
         agent left there, and could create its resources again. Grant the permission. {IMPORT_PERMISSIONS}. If there \
         is no state to import, run `{}`, which also covers later tasks",
        dismiss_command(task)
    ))
}

fn shared_url_message(task: &str, other_task: &str) -> String {
    format!(
        "the state at this address of backend \"http\" belongs to task {other_task}, and a run would destroy its \
         resources. Step 1: give each task its own address. Use {TASK_PLACEHOLDER} for the task name in the \
         backend's addresses or in TF_HTTP_ADDRESS, and restart each agent. If {task} is {other_task} under a new \
         name, run `quorate task terraform {task} -- state mv module.{other_task} module.{task}` instead. Step 2: \
         if the task is still held, dismiss the hold. Without step 1, `state dismiss` does not help"
    )
}

fn old_copy_message(task: &str, backend: &BackendAccess) -> String {
    format!(
        "the state of {task} was destroyed, deleted or moved, but {backend} has a state with that name and with \
         resources. If it is an old copy, a run could destroy resources that another task now manages: remove it from \
         that backend before you dismiss this hold. Otherwise, the dismissal makes it the task's state"
    )
}

fn not_found_message(task: &str, reason: &str) -> String {
    format!(
        "{reason}. A run could create its resources again. Fix that agent's backend, or upload the state with \
         `quorate state push {task} FILE`. Otherwise, verify that the task can safely continue with the \
         contents of that backend"
    )
}

fn read_error(
    run: &RunContext<'_>,
    source: &SelectedBackend,
    location: SearchLocation,
    step: StepKind,
    message: &str,
) -> AttemptError {
    let heading = run.record_failed_step(step);
    // One line, so that all of it is the cause. The rest of Terraform's message suggests unrelated fixes.
    if let Some(denial) = consul_denial(&source.backend, message) {
        let permission = read_permission(consul_path(&source.backend));
        return AttemptError::Failed(format!(
            "{heading}: {denial}. The Consul token needs {permission}. {IMPORT_PERMISSIONS}"
        ));
    }
    let error = format!("{heading}: {message}");
    let advice = match location {
        // This is the plan's first `init`, so the error is probably in the module.
        SearchLocation::RunBackend if run.start.is_speculative() => return AttemptError::Failed(error),
        SearchLocation::RunBackend | SearchLocation::Cluster | SearchLocation::Recorded => {
            "without that state everything may be created again"
        }
        SearchLocation::Consul | SearchLocation::ConsulKey => {
            "CTS may have left a state there, and without it everything would be created again"
        }
        SearchLocation::LegacyConsulPath => {
            "an earlier release may have left a state there, and without it everything would be created again"
        }
        SearchLocation::Directory => &format!(
            "the last run used it, and without that state everything may be created again. Only if the configured backend \
             already has the right state, remove {}",
            run.task_dir.join(".terraform").display()
        ),
    };
    AttemptError::Failed(format!(
        "{error}\n\nThe run first reads the task's state from backend \"{}\": {advice}",
        source.backend.kind
    ))
}

/// Returns the error for a state in a cluster that this agent cannot see, because the agent has different data or the
/// cluster no longer stores state.
fn other_cluster_error(run: &RunContext<'_>) -> AttemptError {
    let (task, data_dir) = (&run.start.task, run.task_dir.join(".terraform"));
    AttemptError::Failed(format!(
        "the last run of task {task} in this directory stored its state in a cluster, and this agent cannot \
         find it there. Without that state everything may be created again: save it on an agent of the \
         cluster with `quorate state pull {task} > FILE`, then run `quorate state push {task} FILE` on this \
         agent. Only if the configured backend already has the right state, or there is none, remove {}",
        data_dir.display()
    ))
}

/// Returns the error for a state that was moved from the cluster to a location unknown to this agent.
fn moved_state_error(task: &str, cluster_summary: &StateSummary) -> AttemptError {
    let latest_version = cluster_summary.versions.first().map_or(0, |version| version.version);
    AttemptError::Failed(format!(
        "the state of task {task} was moved from the cluster to another backend, and this agent cannot find \
         it there: configure that backend again, or restore the state with `quorate state push {task} FILE` \
         or `quorate state restore {task} -version {latest_version}`. That version is missing the resources created \
         since the move"
    ))
}
