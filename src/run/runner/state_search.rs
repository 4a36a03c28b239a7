//! Searches for a task's state: reads the locations that [`search::decide`] requests, and reports its decision.

use std::collections::BTreeMap;

use quorate_core::definition::address::redact_credentials;
use quorate_core::hold::{Hold, Reason};
use quorate_core::state::{StateFile, StateSummary, rename};
use quorate_core::task::RunKind;
use quorate_core::workspace::Workspace;
use quorate_core::workspace::search::{
    self, BackendDifference, Failure, InCluster, LastInit, LocationContents, SearchDecision, SearchHoldReason,
    SearchInputs, SearchLocation,
};
use quorate_core::workspace::usage::Claim;
use quorate_terraform::location::TASK_PLACEHOLDER;
use quorate_terraform::{
    Backend, DefaultBackend, SelectedBackend, StepKind, backend, backend_http, last_backend, location,
};
use tracing::warn;

use super::run_context::RunContext;
use super::state_migration::{Migration, StateMigration, run_name};
use super::stopped::{Stopped, blocking};
use super::unsaved_state::StateGuard;

/// One run's search for its state.
pub(super) struct StateSearch<'a> {
    states: StateMigration<'a>,
    stored: StateSummary,
    /// The backend of the last `init` in the directory.
    last: Option<Backend>,
    /// The states that were read.
    contents: BTreeMap<SearchLocation, Vec<u8>>,
    /// The read error for each unreadable location.
    errors: BTreeMap<SearchLocation, String>,
    /// Whether a read reinitialized the directory, so the run must initialize it again.
    has_changed_directory: bool,
}

impl<'a> StateSearch<'a> {
    pub(super) fn new(states: StateMigration<'a>, stored: StateSummary, last: Option<Backend>) -> Self {
        Self { states, stored, last, contents: BTreeMap::new(), errors: BTreeMap::new(), has_changed_directory: false }
    }

    /// Finds the state, and prepares to copy it if it is missing from the run's backend.
    pub(super) async fn run(mut self) -> Result<Migration, Stopped> {
        let record = &self.states.workspace.record;
        let known = record.current();
        let places = self.places(&known);
        let mut found = BTreeMap::new();
        let (decision, learned) = loop {
            match search::decide(&places, &found) {
                (SearchDecision::Read(place), _) => found.insert(place, self.read(place).await?),
                (SearchDecision::Hold(reason), _) => return self.hold(&reason).await,
                (SearchDecision::Fail(failure), _) => return self.fail(failure).await,
                decided => break decided,
            };
        };
        record.change(|record| *record = learned);
        // Claim before copying, or two tasks could move their states to the same URL.
        if self.states.run.start.writes_state()
            && let Some(owner) = record.claim(self.states.run, places.run_backend.url.map(Claim::Owns)).await?
        {
            return self.hold(&SearchHoldReason::SharedWith(owner)).await;
        }
        match decision {
            SearchDecision::Copy(place) => {
                let content = match self.contents.remove(&place) {
                    Some(content) => content,
                    None => self.states.content().await?,
                };
                self.states.migrate(Some((content, place))).await
            }
            _ if self.states.run.start.is_speculative() => {
                let content = Box::pin(self.own_content()).await?;
                self.states.migrate(content.map(|content| (content, SearchLocation::Own))).await
            }
            SearchDecision::Use if !self.has_changed_directory => Ok(Migration::default()),
            _ => self.states.migrate(None).await,
        }
    }

    /// The current state in the run's own backend.
    async fn own_content(&mut self) -> Result<Option<Vec<u8>>, Stopped> {
        match self.contents.remove(&SearchLocation::Own) {
            Some(content) => Ok(Some(content)),
            None if !self.states.workspace.has_cluster_state() => self.content_at(SearchLocation::Own).await,
            None if self.stored.current.is_some() => self.content_at(SearchLocation::Cluster).await,
            None => Ok(None),
        }
    }

    /// Describes the locations in which the task's Terraform state may be.
    fn places<'r>(&self, record: &'r Workspace) -> SearchInputs<'r>
    where
        'a: 'r,
    {
        let StateMigration { run, workspace, access } = self.states;
        let last_init = |last| LastInit {
            access: self.states.access_of(last),
            difference: difference(last, &workspace.state.backend),
        };
        SearchInputs {
            task: &run.start.task,
            record,
            run_backend: self.states.own_access(),
            cluster: InCluster::from_summary(&self.stored),
            directory: self.last.as_ref().map(last_init),
            recorded: self
                .backend_at(SearchLocation::Recorded)
                .map(|recorded| self.states.access_of(&recorded.backend)),
            legacy_locations: [SearchLocation::Consul, SearchLocation::FormerPath]
                .into_iter()
                .filter(|it| self.backend_at(*it).is_some())
                .collect(),
            is_initialized: self.is_initialised(),
            is_clustered: access.clustered,
            plans: !matches!(run.start.kind, RunKind::Prepare | RunKind::Terraform),
        }
    }

    fn is_initialised(&self) -> bool {
        let workspace = self.states.workspace;
        // CTS may have used the directory since.
        let is_same_kind = self.last.as_ref().is_none_or(|last| last.kind == workspace.state.backend.kind);
        workspace.is_initialised && is_same_kind && !self.has_changed_directory
    }

    /// Returns a location's backend with this agent's addresses and credentials, or `None` if it is unknown.
    fn backend_at(&self, place: SearchLocation) -> Option<SelectedBackend> {
        let StateMigration { run, workspace, access } = self.states;
        let consul = access.current_consul();
        let cts_backend = consul.clone().map(|consul| backend::choose(None, None, &DefaultBackend::Consul(consul)));
        let with_env = |backend: Backend| {
            let env = backend::choose(Some(&backend), consul.as_ref(), &DefaultBackend::Local).env;
            SelectedBackend { backend, env }
        };
        match place {
            SearchLocation::Cluster => None,
            SearchLocation::Own => Some(workspace.state.clone()),
            SearchLocation::Directory => self.last.clone().map(with_env),
            SearchLocation::Consul => cts_backend,
            SearchLocation::FormerPath if workspace.has_cluster_state() => {
                backend::at_legacy_path(&cts_backend?, consul.as_ref()?)
            }
            SearchLocation::FormerPath => backend::at_legacy_path(&workspace.state, consul.as_ref()?),
            SearchLocation::Recorded => {
                let recorded = run.start.workspace.as_ref()?.location()?;
                let last = self.last.as_ref();
                let last_there = last.filter(|last| self.states.access_of(last).location == *recorded);
                let known =
                    [last_there, Some(&workspace.state.backend), last, cts_backend.as_ref().map(|it| &it.backend)];
                known.into_iter().flatten().find_map(|known| location::backend_at(recorded, known)).map(with_env)
            }
        }
    }

    /// Reads a location and caches its state or error.
    async fn read(&mut self, place: SearchLocation) -> Result<LocationContents, Stopped> {
        match Box::pin(self.content_at(place)).await {
            Ok(None) => Ok(LocationContents::Nothing),
            Ok(Some(content)) => {
                let outline = StateFile::read(&content).outline();
                self.contents.insert(place, content);
                Ok(LocationContents::State(outline))
            }
            Err(Stopped::Failed(why)) => {
                self.errors.insert(place, why);
                Ok(LocationContents::Unreadable)
            }
            Err(stopped) => Err(stopped),
        }
    }

    /// Returns the state at a location. For a previous backend that tasks may have shared, includes only this task's
    /// resources.
    async fn content_at(&mut self, place: SearchLocation) -> Result<Option<Vec<u8>>, Stopped> {
        let StateMigration { run, workspace, .. } = self.states;
        let Some(mut backend) = self.backend_at(place) else { return self.states.content().await.map(Some) };
        // This backend locks a workspace even to read it.
        if run.start.is_speculative() && backend.backend.kind == "consul" {
            backend.backend.body.insert("lock".to_owned(), false.into());
        }
        if place == SearchLocation::Own
            && !backend.has_workspaces()
            && self.is_initialised()
            && let Ok(content) = self.states.run_backend_step(StepKind::StatePull, &workspace.env).await?
        {
            return Ok(non_empty(content));
        }
        self.has_changed_directory = true;
        let Some(content) = self.pull(&backend, place).await? else { return Ok(None) };
        let task = &run.start.task;
        if place == SearchLocation::Own
            || backend.has_workspaces()
            || StateFile::read(&content).outline().other_task(task).is_none()
        {
            return Ok(Some(content));
        }
        run.log_message("the earlier backend also has resources of other tasks, which are not copied");
        rename::without_other_tasks(&content, task).map(Some).map_err(Stopped::failed)
    }

    /// Reads the task's state from a backend, if it has one.
    async fn pull(&self, old: &SelectedBackend, place: SearchLocation) -> Result<Option<Vec<u8>>, Stopped> {
        let StateMigration { run, workspace, .. } = self.states;
        let dir = run.dir().to_owned();
        let backend = old.backend.clone();
        let name = run_name(run.start);
        blocking(move || last_backend::override_backend(&dir, &backend, &name)).await?;
        run.chown_directory().await?;
        let mut env = workspace.env.clone();
        env.retain(|(name, _)| {
            !(old.env.contains_key(name) || workspace.has_cluster_state() && name.starts_with(backend_http::ENV_PREFIX))
        });
        env.extend(old.env.clone());
        let init = self.states.run_backend_step(StepKind::Init, &env).await?;
        // After a failed `init`, later steps only report that the directory is not initialized.
        let failed = |step, message: &str| match &init {
            Err(cause) => read_error(run, old, place, StepKind::Init, &redact_credentials(cause)),
            Ok(_) => read_error(run, old, place, step, message),
        };
        if let Err(message) = &init {
            let dir = run.dir().to_owned();
            let noted = blocking(move || last_backend::recorded_backend(&dir)).await?;
            let is_guess = matches!(place, SearchLocation::Consul | SearchLocation::FormerPath);
            if is_guess && message.contains("403") && message.contains("ermission denied") {
                let text = if place == SearchLocation::Consul {
                    "permission denied while checking Consul for a state left by CTS: the task starts without one"
                } else {
                    "permission denied while checking Consul for a state that an earlier release left at another path"
                };
                warn!(task = run.start.task.as_str(), "{text}");
                run.log_message(text);
                return Ok(None);
            }
            // If the backend was recorded, only a module or provider is missing, which the run itself reports.
            if !noted.is_some_and(|noted| last_backend::is_same(&noted, &old.backend)) {
                return Err(failed(StepKind::Init, message));
            }
        }
        if old.has_workspaces()
            && let Err(message) = self.states.run_backend_step(StepKind::WorkspaceSelect, &env).await?
        {
            if message.contains("doesn't exist") || message.contains("does not exist") {
                return Ok(None);
            }
            return Err(failed(StepKind::WorkspaceSelect, &message));
        }
        match self.states.run_backend_step(StepKind::StatePull, &env).await? {
            Ok(content) => Ok(non_empty(content)),
            Err(message) => Err(failed(StepKind::StatePull, &message)),
        }
    }

    /// Fails the run and puts its task on hold.
    async fn hold(&self, reason: &SearchHoldReason) -> Result<Migration, Stopped> {
        let StateMigration { run, workspace, .. } = self.states;
        // This kind of run only validates the module.
        if run.start.kind == RunKind::Prepare {
            return self.states.migrate(None).await;
        }
        let finds =
            |what| format!("the task has run before, but {} finds {what} in {}", run.me, self.states.own_access());
        let why = match reason {
            SearchHoldReason::SharedWith(other) => shared_url_message(&run.start.task, other),
            SearchHoldReason::Missing => finds("no state"),
            SearchHoldReason::Outdated => finds("a different or older state"),
            SearchHoldReason::OutOfReach => self.location_mismatch_message("and has no access to the first location"),
            SearchHoldReason::InNeither => self.location_mismatch_message("and found the state in neither location"),
            SearchHoldReason::TwoStates => self.location_mismatch_message("which has another state with resources"),
        };
        let (text, claim) = match reason {
            SearchHoldReason::SharedWith(_) => (why.clone(), Some(Claim::Refused)),
            _ => (not_found_message(&run.start.task, &why), None),
        };
        workspace.record.claim(run, claim).await?;
        self.place_hold(&text, run.start.kind.applies()).await;
        Err(Stopped::Failed(why))
    }

    async fn fail(&self, failure: Failure) -> Result<Migration, Stopped> {
        let start = self.states.run.start;
        let error = |place| self.errors.get(&place).cloned().unwrap_or_default();
        Err(match failure {
            Failure::Unreadable(SearchLocation::Recorded) if start.kind == RunKind::Prepare => {
                return self.states.migrate(None).await;
            }
            // The backend may respond to the next attempt, so the task only gets a warning.
            Failure::Unreadable(SearchLocation::Recorded) => {
                let why = self.location_mismatch_message("and cannot read the first location");
                self.place_hold(&not_found_message(&start.task, &why), false).await;
                Stopped::Failed(format!("{}\n\n{why}", error(SearchLocation::Recorded)))
            }
            Failure::Unreadable(place) => Stopped::Failed(error(place)),
            Failure::InOtherCluster => other_cluster_error(self.states.run),
            Failure::MovedAway => moved_state_error(&start.task, &self.stored),
        })
    }

    async fn place_hold(&self, text: &str, blocks: bool) {
        let StateMigration { run, workspace, access } = self.states;
        if run.start.is_speculative() {
            return;
        }
        let hold = Hold { blocks, ..Hold::new(&run.start.task, Reason::StateNotFound, run.mask().redact_text(text)) };
        StateGuard { run, workspace, service: &access.service }.hold(hold).await;
    }

    /// Describes a mismatch between the recorded state location and the run's.
    fn location_mismatch_message(&self, trouble: &str) -> String {
        let StateMigration { run, workspace, .. } = self.states;
        let recorded = workspace.record.current().location().map(ToString::to_string).unwrap_or_default();
        format!("the state of the task is in {recorded}, but {} uses {}, {trouble}", run.me, self.states.own_access())
    }
}

fn difference(last: &Backend, own: &Backend) -> BackendDifference {
    if last_backend::is_same(last, own) {
        BackendDifference::None
    } else if last_backend::differs_only_in_connection(last, own) {
        BackendDifference::ConsulConnection
    } else {
        BackendDifference::Other
    }
}

/// `state pull` prints nothing if there is no state.
fn non_empty(printed: Vec<u8>) -> Option<Vec<u8>> {
    if printed.trim_ascii().is_empty() { None } else { Some(printed) }
}

fn shared_url_message(task: &str, other: &str) -> String {
    format!(
        "the state at this address of backend \"http\" belongs to task {other}, and a run would destroy its \
         resources. Step 1: give each task its own address. Use {TASK_PLACEHOLDER} for the task name in the \
         backend's addresses or in TF_HTTP_ADDRESS, and restart each agent. If {task} is {other} under a new \
         name, run `quorate task terraform {task} -- state mv module.{other} module.{task}` instead. Step 2: \
         if the task is still held, dismiss the hold. Without step 1, `state dismiss` does not help"
    )
}

fn not_found_message(task: &str, why: &str) -> String {
    format!(
        "{why}. A run could create its resources again. Fix that agent's backend, or upload the state with \
         `quorate state push {task} FILE`. Otherwise, verify that the task can safely continue with the \
         contents of that backend"
    )
}

fn read_error(
    run: &RunContext<'_>,
    old: &SelectedBackend,
    place: SearchLocation,
    step: StepKind,
    message: &str,
) -> Stopped {
    let error = format!("error tf-{} for '{}': {message}", step.as_str(), run.start.task);
    let advice = match place {
        // This is the plan's first `init`, so the error is probably in the module.
        SearchLocation::Own if run.start.is_speculative() => return Stopped::Failed(error),
        SearchLocation::Own | SearchLocation::Cluster | SearchLocation::Recorded => {
            "without that state everything may be created again"
        }
        SearchLocation::Consul => "CTS may have left a state there, and without it everything would be created again",
        SearchLocation::FormerPath => {
            "an earlier release may have left a state there, and without it everything would be created again"
        }
        SearchLocation::Directory => &format!(
            "the last run used it, and without that state everything may be created again. Only if the configured backend \
             already has the right state, remove {}",
            run.task_dir.join(".terraform").display()
        ),
    };
    Stopped::Failed(format!(
        "{error}\n\nThe run first reads the state of the task from backend \"{}\": {advice}",
        old.backend.kind
    ))
}

/// Returns the error for a state in a cluster that this agent cannot see, because the agent has different data or the
/// cluster no longer stores state.
fn other_cluster_error(run: &RunContext<'_>) -> Stopped {
    let (task, recorded) = (&run.start.task, run.task_dir.join(".terraform"));
    Stopped::Failed(format!(
        "the last run of task {task} in this directory stored its state in a cluster, and this agent cannot \
         find it there. Without that state everything may be created again: save it on an agent of the \
         cluster with `quorate state pull {task} > FILE`, then run `quorate state push {task} FILE` on this \
         agent. Only if the configured backend already has the right state, or there is none, remove {}",
        recorded.display()
    ))
}

/// Returns the error for a state that was moved from the cluster to a location unknown to this agent.
fn moved_state_error(task: &str, stored: &StateSummary) -> Stopped {
    let newest = stored.versions.first().map_or(0, |version| version.version);
    Stopped::Failed(format!(
        "the state of task {task} was moved from the cluster to another backend, and this agent cannot find \
         it there: configure that backend again, or restore the state with `quorate state push {task} FILE` \
         or `quorate state restore {task} -version {newest}`"
    ))
}
