//! Requests a run's revision from the leader and installs it. A new revision is a *draft* until `init` has resolved its
//! modules and provider versions, and is stored before anything is planned.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::runtime;
use quorate_core::definition::spec::TaskSpec;
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::records::REVISION_CONTENT;
use quorate_core::registry::plain_variables;
use quorate_core::revision::{
    DeploymentRunKind, Digest, ModuleDefinition, ModuleSnapshot, RevisionAssignment, RevisionContent, RevisionId,
};
use quorate_core::task::{RunId, StartAttempt};
use quorate_peer::replica::Replica;
use quorate_proto::codec;
use quorate_terraform::RequiredProvider;
use quorate_terraform::revision::{
    GuardScope, InstallError, Installation, LinkedCodeSnapshot, ModuleLayout, Providers, TerraformCli, WriteGuard,
};
use tracing::{debug, warn};

use super::attempt_error::{AttemptError, blocking};
use super::data_sources::DataSources;
use super::standby::{PreparedRevision, PreparedTasks};
use crate::delegation::DelegatedLeases;
use crate::revisions::LocalModuleReader;

/// Provides revisions to runs.
pub struct RunRevisions {
    pub(super) module_reader: Arc<LocalModuleReader>,
    leases: Arc<DelegatedLeases>,
    pub(super) replica: Replica,
    pub(super) prepared: PreparedTasks,
    pub(super) data_sources: DataSources,
}

/// The revision with which one run plans and applies.
pub(super) struct RunRevision {
    run: RunId,
    /// The task, with the revision's module and variables.
    spec: Arc<TaskSpec>,
    /// The revision's definition, with this agent's path for a local module.
    definition: ModuleDefinition,
    module_reader: Arc<LocalModuleReader>,
    leases: Arc<DelegatedLeases>,
    /// This revision or one with the same providers, if this agent has prepared it.
    prepared: Option<Arc<PreparedRevision>>,
    guard_scope: GuardScope,
    state: Mutex<InstallState>,
}

struct InstallState {
    /// The revision that the leader assigned. Its draft is cleared once `init` has resolved modules and providers.
    assignment: RevisionAssignment,
    content: Option<Arc<RevisionContent>>,
    /// Whether `init` has run since the directory was last verified against the revision.
    needs_verification: bool,
    /// The local directories that the run may write to.
    write_guards: Option<Vec<WriteGuard>>,
    expected_code: ExpectedCode,
}

/// The content that must not change in modules that are used directly from their source directories.
#[derive(Clone)]
enum ExpectedCode {
    /// Before the first plan: a hash of all code, per directory.
    AllCode(BTreeMap<String, Digest>),
    /// From the first plan on: only the files that Terraform plans with, because the module's programs may write to the
    /// directory.
    Planned(Arc<LinkedCodeSnapshot>),
}

/// A new revision, including the modules and provider versions that `init` resolved.
struct CapturedRevision {
    revision: ModuleSnapshot,
    /// The encoded revision content.
    content: Vec<u8>,
    warnings: Vec<String>,
}

impl RunRevisions {
    /// Creates a revision installer that reads from this agent's files, the leader and the replicated store.
    pub fn new(module_reader: Arc<LocalModuleReader>, leases: Arc<DelegatedLeases>, replica: Replica) -> Self {
        Self {
            module_reader,
            leases,
            replica,
            prepared: PreparedTasks::default(),
            data_sources: DataSources::default(),
        }
    }

    /// Requests the revision from the leader. Returns the run, updated with the revision's module and variables, and
    /// the revision itself, or `None` if the run has no revision.
    pub(super) async fn pin(
        &self,
        start: &StartAttempt,
    ) -> Result<Option<(Box<StartAttempt>, Arc<RunRevision>)>, AttemptError> {
        if start.spec.module().is_none() {
            return Ok(None);
        }
        let (assignment, content) =
            parse_reply(self.leases.request_revision(start.run, quorate_core::attempt::picks_up_edits(start)).await)?;
        let Some(assignment) = assignment else { return Ok(None) };
        let assignment: RevisionAssignment = serde_json::from_slice(&assignment).map_err(|_| decode_error())?;
        let revision = assignment.module().ok_or_else(decode_error)?;
        let mut content = content.map(|bytes| REVISION_CONTENT.decode(&bytes).ok_or_else(decode_error)).transpose()?;
        if content.is_none() && Digest::of(&plain_variables(&start.spec)) != revision.variables {
            content = Some(fetch(&self.leases, start.run, revision.id()).await?);
        }
        let (spec, definition) = quorate_core::registry::pin_to_snapshot(&start.spec, revision, content.as_ref());
        let spec = Arc::new(spec);
        let prepared = self.prepared.get(&start.task).filter(|it| it.revision.providers == revision.providers);
        let prepared = PreparedRevision::if_intact(prepared).await;
        let guard_scope = if assignment.draft.is_some() { GuardScope::Configuration } else { GuardScope::AllCode };
        let state = Mutex::new(InstallState {
            assignment,
            content: content.map(Arc::new),
            needs_verification: false,
            write_guards: None,
            expected_code: ExpectedCode::AllCode(BTreeMap::new()),
        });
        let (run, module_reader, leases) = (start.run, self.module_reader.clone(), self.leases.clone());
        let revision =
            RunRevision { run, spec: spec.clone(), definition, module_reader, leases, prepared, guard_scope, state };
        Ok(Some((Box::new(StartAttempt { spec, ..start.clone() }), Arc::new(revision))))
    }
}

impl RunRevision {
    /// Applies the revision's provider version constraints.
    pub(super) fn apply_provider_constraints(&self, settings: &mut quorate_terraform::Settings) {
        apply_provider_constraints(&self.definition, settings);
    }

    /// Returns the revision ID, or `None` for a new revision whose modules and providers `init` has not resolved yet.
    pub(super) fn id(&self) -> Option<RevisionId> {
        self.state.lock().assignment.id()
    }

    /// Returns the run's role in a deployment, if any.
    pub(super) fn deployment_role(&self) -> Option<DeploymentRunKind> {
        self.state.lock().assignment.deployment_role
    }

    /// Returns the module hash for the run's fingerprint, if known.
    pub(super) fn module_hash(&self) -> Option<[u8; 32]> {
        self.state.lock().assignment.module_hash()
    }

    /// Installs the revision in the task directory and returns lines for the run log. On `None`, call [`Self::fetch`]
    /// and retry. Blocks on disk I/O.
    pub(super) fn install(&self, program: &TerraformCli) -> Result<Option<Vec<String>>, AttemptError> {
        let (assignment, content) = {
            let state = self.state.lock();
            (state.assignment.clone(), state.content.clone())
        };
        let installation = self.installation(program);
        let draft = assignment.draft.map(|draft| ModuleSnapshot { is_validated: false, ..draft });
        let revision = draft.as_ref().or(assignment.stored.as_ref()).ok_or_else(decode_error)?;
        let local_digests = installation.local_code_digests(revision, self.guard_scope);
        self.state.lock().expected_code = ExpectedCode::AllCode(local_digests);
        let install = || {
            if let Some((stored_revision, draft)) = assignment.stored.as_ref().zip(draft.as_ref()) {
                installation.back_up_downloads(stored_revision, draft)?;
            }
            if let Some(prepared) = &self.prepared
                && let Err(error) = installation.take_downloads(revision, &prepared.dir)
            {
                debug!(task = self.spec.name.as_str(), %error, "failed to reuse the prepared modules: `init` will download them again");
            }
            let unpacked_packages = installation.install(revision, content.as_deref())?;
            if let Some(providers) = self.providers().filter(|providers| providers.are_intact()) {
                providers.link(installation.dir, program)?;
            }
            if draft.is_none() {
                installation.remove_backups()?;
            }
            self.log_lines(&installation, revision, &unpacked_packages)
        };
        match install() {
            Err(InstallError::NeedsContent) if content.is_none() => Ok(None),
            result => result.map(Some).map_err(|error| self.failure(&error)),
        }
    }

    /// Returns the revision's providers, if this agent has prefetched them.
    pub(super) fn providers(&self) -> Option<&Providers> {
        self.prepared.as_ref().map(|prepared| &prepared.providers).filter(|providers| providers.is_complete())
    }

    /// Whether `init` has succeeded on this agent for everything that [`Self::install`] installs.
    pub(super) fn is_prepared(&self) -> bool {
        let matches_revision =
            |it: &Arc<PreparedRevision>| Some(it.revision.id()) == self.id() && it.revision.is_stored();
        self.providers().is_some() && self.prepared.as_ref().is_some_and(matches_revision)
    }

    /// Returns log lines for cases where the run uses different files than an operator may expect.
    fn log_lines(
        &self,
        installation: &Installation<'_>,
        revision: &ModuleSnapshot,
        unpacked_packages: &[String],
    ) -> Result<Vec<String>, InstallError> {
        let (task, mut lines) = (self.spec.name.as_str(), Vec::new());
        let upgrade_command = format!("`quorate task upgrade {task}`");
        for key in installation.layout()?.copied_packages() {
            let Some(package) = revision.packages.get(key) else { continue };
            let local_dir = self.definition.directory().filter(|_| key == task);
            if let Some(path) = package.path.as_deref().map(|path| local_dir.unwrap_or(path)) {
                lines
                    .push(format!("this agent's files at {path} are different or missing: using the revision's files"));
            } else if local_dir.is_none() && unpacked_packages.iter().any(|it| it == key) {
                let version = package.version.as_ref().or(package.commit.as_ref());
                let version = version.map_or_else(String::new, |it| format!(" ({it})"));
                lines.push(format!(
                    "module {key:?} comes from the revision{version}; {upgrade_command} fetches the latest version"
                ));
            }
        }
        if installation.is_unpinned(revision) {
            let text =
                format!("an earlier release did not store all modules of this revision; {upgrade_command} stores them");
            warn!(task, "{text}");
            lines.push(text);
        }
        Ok(lines)
    }

    /// Inspects the installed modules on a blocking thread.
    pub(super) async fn with_placement<T: Send + 'static>(
        self: &Arc<Self>,
        program: &TerraformCli,
        inspect: impl FnOnce(&ModuleLayout) -> T + Send + 'static,
    ) -> Result<T, AttemptError> {
        let (this, program) = (self.clone(), program.clone());
        blocking(move || this.installation(&program).layout().map(|placement| inspect(&placement))).await
    }

    /// Interrupts the run if a module that is used directly from its source directory has changed since it was
    /// installed. The next run reads the module again, together with the task's other files.
    pub(super) async fn check_not_overwritten(self: &Arc<Self>, program: &TerraformCli) -> Result<(), AttemptError> {
        let this = self.clone();
        let program = program.clone();
        let expected = self.state.lock().expected_code.clone();
        let compare = move || match expected {
            ExpectedCode::AllCode(baseline) => this.installation(&program).is_overwritten(&baseline, this.guard_scope),
            ExpectedCode::Planned(baseline) => LinkedCodeSnapshot::read(&this.installation(&program), this.guard_scope)
                .map(|current| current != *baseline),
        };
        // A failed `init` may have left no module list, in which case its own error is more useful.
        if blocking(compare).await.unwrap_or(false) {
            return Err(AttemptError::Interrupted(
                "the module changed on disk while Terraform was reading it".to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns the files that Terraform reads directly from module source directories. The first call verifies that
    /// they are unchanged since installation.
    pub(super) async fn code_in_place(
        self: &Arc<Self>,
        program: &TerraformCli,
    ) -> Result<Arc<LinkedCodeSnapshot>, AttemptError> {
        if let ExpectedCode::Planned(code) = &self.state.lock().expected_code {
            return Ok(code.clone());
        }
        let this = self.clone();
        let program_copy = program.clone();
        let code = Arc::new(
            blocking(move || LinkedCodeSnapshot::read(&this.installation(&program_copy), this.guard_scope)).await?,
        );
        self.check_not_overwritten(program).await?;
        self.state.lock().expected_code = ExpectedCode::Planned(code.clone());
        Ok(code)
    }

    /// Starts treating file changes in the module source directories as possible output of this run.
    pub(super) async fn begin_writing(self: &Arc<Self>, program: &TerraformCli) -> Result<(), AttemptError> {
        if self.state.lock().write_guards.is_none() {
            let sources = self.module_reader.sources.clone();
            let begin = move |it: &ModuleLayout| {
                it.linked_directories().iter().filter_map(|it| sources.begin_writing(it)).collect()
            };
            let write_guards = self.with_placement(program, begin).await?;
            self.state.lock().write_guards = Some(write_guards);
        }
        Ok(())
    }

    /// Stops attributing file changes to this run, once all of its processes have exited.
    pub(super) async fn end_writing(&self) {
        let write_guards = self.state.lock().write_guards.take();
        runtime::spawn_blocking(move || drop(write_guards)).await;
    }

    /// Fetches and caches the revision's files from the leader.
    pub(super) async fn fetch(&self) -> Result<(), AttemptError> {
        let content = fetch(&self.leases, self.run, self.id().ok_or_else(decode_error)?).await?;
        self.state.lock().content = Some(Arc::new(content));
        Ok(())
    }

    /// Fetches a revision's files from the leader without caching them.
    pub(super) async fn stored_content(&self, id: RevisionId) -> Result<RevisionContent, AttemptError> {
        fetch(&self.leases, self.run, id).await
    }

    /// Records that `init` is running, so the directory must be verified again.
    pub(super) fn record_init(&self) {
        self.state.lock().needs_verification = true;
    }

    /// After `init` and `validate`, verifies that the directory matches the stored revision. For a new revision,
    /// instead stores it with the resolved modules and provider versions, and returns lines for the run log.
    pub(super) async fn verify_or_store(self: &Arc<Self>, program: TerraformCli) -> Result<Vec<String>, AttemptError> {
        let (assignment, content) = {
            let mut state = self.state.lock();
            if !std::mem::take(&mut state.needs_verification) && state.assignment.draft.is_none() {
                return Ok(Vec::new());
            }
            (state.assignment.clone(), state.content.clone())
        };
        self.check_not_overwritten(&program).await?;
        let (this, should_store, base) =
            (self.clone(), assignment.is_persisted, assignment.stored.as_ref().map(ModuleSnapshot::id));
        let capture_result =
            runtime::spawn_blocking(move || this.capture_installed(&program, assignment, content.as_deref())).await;
        let Some(CapturedRevision { revision, content, mut warnings }) =
            capture_result.map_err(|error| self.failure(&error))?
        else {
            return Ok(Vec::new());
        };
        if should_store {
            let (executor, run) = (self.leases.executor_process(), self.run);
            let record = serde_json::to_vec(&revision).unwrap_or_default();
            let call = Call::StoreRevision { from: executor, run, base, revision: record, content };
            parse_reply(self.leases.call_with_retries(self.run, &call).await)?;
        }
        let (id, cause) = (revision.id(), revision.origin.cause.as_str());
        let line = if base == Some(id) { format!("revision {id}") } else { format!("revision {id} (new: {cause})") };
        self.state.lock().assignment.complete(revision);
        for warning in &mut warnings {
            warn!(task = self.spec.name.as_str(), "{warning}");
            warning.insert_str(0, "warning: ");
        }
        Ok([vec![line], warnings].concat())
    }

    /// Returns the new revision with the modules and providers that `init` installed. For an existing revision,
    /// verifies the directory and returns `None`.
    fn capture_installed(
        &self,
        program: &TerraformCli,
        mut assignment: RevisionAssignment,
        content: Option<&RevisionContent>,
    ) -> Result<Option<CapturedRevision>, InstallError> {
        let installation = self.installation(program);
        let Some(mut draft) = assignment.draft.take() else {
            return assignment
                .stored
                .map_or(Ok(()), |it| installation.verify(&it).and_then(|()| installation.record_installed(&it)))
                .map(|()| None);
        };
        // A package that is too large to store is downloaded instead, and the download may be a newer version.
        let unstored_packages: Vec<_> =
            draft.packages.iter().filter(|(_, it)| !it.is_stored && it.path.is_none()).collect();
        let unstored_digests: Vec<_> =
            unstored_packages.into_iter().map(|(key, package)| (key.clone(), package.digest)).collect();
        let mut content = content.cloned().unwrap_or_default();
        let warnings = installation.capture(&mut draft, &mut content)?;
        let is_replaced =
            |(key, digest): &(String, Digest)| draft.packages.get(key).is_some_and(|it| it.digest != *digest);
        if let Some((key, _)) = unstored_digests.into_iter().find(is_replaced) {
            return Err(InstallError::NotStored(key));
        }
        let revision = assignment.validated(draft);
        installation.record_installed(&revision)?;
        Ok(Some(CapturedRevision {
            revision,
            content: codec::encode(&content).map_err(std::io::Error::other)?,
            warnings,
        }))
    }

    fn installation<'a>(&'a self, cli: &'a TerraformCli) -> Installation<'a> {
        Installation {
            dir: &self.spec.working_dir,
            task: &self.spec.name,
            definition: &self.definition,
            sources: &self.module_reader.sources,
            runs_as_other_user: self.spec.run.run_as.is_some(),
            cli,
        }
    }

    fn failure(&self, error: &InstallError) -> AttemptError {
        AttemptError::Failed(format!(
            "task '{}' cannot run on {}: {error}",
            self.spec.name,
            self.leases.executor_process().id
        ))
    }
}

/// Applies a definition's provider version constraints.
pub(super) fn apply_provider_constraints(definition: &ModuleDefinition, settings: &mut quorate_terraform::Settings) {
    for (name, (source, version)) in definition.providers.clone() {
        if source.is_some() || version.is_some() {
            settings.required_providers.insert(name, RequiredProvider { source, version });
        } else if settings.required_providers.get(&name) != Some(&RequiredProvider::default()) {
            settings.required_providers.remove(&name);
        }
    }
}

async fn fetch(leases: &DelegatedLeases, run: RunId, id: RevisionId) -> Result<RevisionContent, AttemptError> {
    let call = Call::RevisionContent { from: leases.executor_process(), run, id };
    let (_, content) = parse_reply(leases.call_with_retries(run, &call).await)?;
    content.and_then(|bytes| REVISION_CONTENT.decode(&bytes)).ok_or_else(decode_error)
}

/// The encoded revision metadata and files in the leader's reply.
type RevisionReply = (Option<Vec<u8>>, Option<Vec<u8>>);

fn parse_reply(reply: Option<Reply>) -> Result<RevisionReply, AttemptError> {
    match reply {
        Some(Reply::Revision(description, content)) => Ok((description, content)),
        Some(Reply::Done) => Ok((None, None)),
        Some(Reply::Rejected(reason)) => Err(AttemptError::Failed(reason)),
        Some(Reply::Postponed(reason)) => Err(AttemptError::Interrupted(reason)),
        _ => Err(AttemptError::Interrupted("no leader responded to the request for the task's revision".to_owned())),
    }
}

fn decode_error() -> AttemptError {
    AttemptError::Failed(
        "failed to decode the leader's revision response; is it running a different version?".to_owned(),
    )
}
