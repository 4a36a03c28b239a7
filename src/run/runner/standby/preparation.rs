//! One attempt to prepare one revision: installs its modules, and lets `init -backend=false` get the rest.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::text::{Keep, truncate};
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::revision::ModuleSnapshot;
use quorate_terraform::binary::BinaryError;
use quorate_terraform::directory::{Directory, DirectoryError};
use quorate_terraform::revision::{
    InstallError, Installation, MovedModule, ProviderStore, Providers, TerraformCli, releases, remove_all,
};
use quorate_terraform::workspace::{self, WorkspaceError};
use quorate_terraform::{Binary, SelectedBackend};

use super::{PreparedRevision, Standby, Target, background};
use crate::runner::revision::apply_provider_constraints;
use crate::runner::run_user::allow_parent_traversal;
use crate::runner::secrets::RunSecrets;
use crate::runner::working_dir::os_env;

/// Timeout for `init`, which blocks the preparation of other tasks.
const INIT_TIMEOUT: Duration = Duration::from_mins(10);
/// Maximum length of a reported `init` error, in bytes.
const ERROR_MAX: usize = 600;
/// The directory that `init` downloads providers to. Using the operator's cache would block `init` in real runs.
const DOWNLOADS_DIR: &str = "downloads";

/// Why this agent is not ready for a task. Preparation is retried.
#[derive(Debug, thiserror::Error)]
pub(super) enum PrepareError {
    #[error("`init` failed: {0}")]
    Init(String),
    #[error("an earlier release stored the revision without its module; `quorate task upgrade` stores it")]
    Unpinned,
    /// Terraform, the stored files, a secret or the `run_as` user is unavailable.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Binary(#[from] BinaryError),
    #[error(transparent)]
    Install(#[from] InstallError),
    #[error(transparent)]
    Moved(#[from] MovedModule),
    #[error(transparent)]
    Workspace(#[from] WorkspaceError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("failed to write the task's files: {0}")]
    Io(#[from] io::Error),
}

impl PrepareError {
    /// Whether a run on this agent would probably also fail, or need an operator.
    pub(super) fn blocks_runs(&self) -> bool {
        !matches!(self, Self::Unpinned)
    }
}

/// Prepares one revision in its task's standby directory.
pub(super) struct Preparation<'a> {
    standby: &'a Standby,
    target: &'a Target,
    dir: PathBuf,
}

impl<'a> Preparation<'a> {
    pub(super) fn new(standby: &'a Standby, target: &'a Target) -> Self {
        Self { standby, target, dir: standby.dir.join(target.spec.name.as_str()) }
    }

    /// Prepares the revision. If the last attempt succeeded (`was_ready`), there is probably nothing to do.
    pub(super) async fn execute(&self, was_ready: bool) -> Result<(), PrepareError> {
        let (runner, task) = (&self.standby.runner, &self.target.spec.name);
        if runner.terraform.cached_binary().is_none() {
            // The Terraform health check downloads the binary, on its own schedule.
            runner
                .terraform
                .check(&runner.environment.agent_env, false)
                .await
                .map_err(|error| PrepareError::Unavailable(error.to_string()))?;
        }
        let binary = runner.terraform.binary(&runner.environment.agent_env).await?;
        let prepared_tasks = &runner.terraform.revisions.prepared;
        let existing = prepared_tasks.get(task).filter(|it| it.revision.id() == self.target.module.id());
        let existing = PreparedRevision::if_intact(existing).await;
        if was_ready
            && existing.is_some()
            && self.with_installation(&binary, |it, rev| Ok(it.install(rev, None)?)).await.is_ok()
        {
            return Ok(());
        }
        let content = self.standby.file_loader.load(&self.target.revision).await;
        let content = content.map_err(|cause| PrepareError::Unavailable(cause.to_string()))?;
        let task_dir = self.target.spec.working_dir.clone();
        let program = TerraformCli::new(binary.kind, &Vec::from_iter(runner.templates(&self.target.spec).run_env));
        let install = move |installation: &Installation<'_>, revision: &ModuleSnapshot| {
            let task_installation = Installation { dir: &task_dir, cli: &program, ..*installation };
            if task_installation.is_unpinned(revision) {
                return Err(PrepareError::Unpinned);
            }
            Directory::open(installation.dir)?;
            installation.install(revision, Some(&content))?;
            // After a local apply, the state contains this agent's paths.
            let has_applied = || task_installation.layout().is_ok_and(|it| it.last_applied_run().is_some());
            let path_check = installation.layout()?.check_paths(&content, &program.data_dir);
            Ok(path_check.or_else(|moved_module| if has_applied() { Ok(()) } else { Err(moved_module) }))
        };
        let path_check = self.with_installation(&binary, install).await?;
        if existing.is_none() {
            let providers = self.fetch_providers(&binary).await;
            // Variable values do not need to remain on disk.
            self.with_installation(&binary, |it, _| Ok(remove_all(&it.dir.join("variables.auto.tfvars"))?)).await?;
            let prepared =
                PreparedRevision { revision: self.target.module.clone(), dir: self.dir.clone(), providers: providers? };
            prepared_tasks.lock().insert(task.clone(), Arc::new(prepared));
        }
        Ok(path_check?)
    }

    /// Runs `init` with the locally available providers, falling back to the registries.
    async fn fetch_providers(&self, binary: &Binary) -> Result<Providers, PrepareError> {
        let (secrets, env) = self.write_root(binary).await?;
        let store = ProviderStore::new(&self.standby.dir, secrets.account.as_ref().map(|account| account.user.uid));
        let (store_copy, task_dir) = (store.clone(), self.target.spec.working_dir.clone());
        let link_cached = move |installation: &Installation<'_>, _: &ModuleSnapshot| {
            let cached_providers = store_copy.find(installation.dir, &task_dir)?;
            Ok(cached_providers.link(installation.dir, installation.cli).map(|()| cached_providers)?)
        };
        let provider_args = self.with_installation(binary, link_cached.clone()).await?.arguments();
        let providers = if !provider_args.is_empty() && self.init(binary, &secrets, &env, provider_args).await.is_ok() {
            // The lock file may have changed.
            self.with_installation(binary, link_cached).await?
        } else {
            self.with_installation(binary, |it, _| Ok(Providers::unlink(it.dir, it.cli)?)).await?;
            self.init(binary, &secrets, &env, Vec::new()).await?;
            self.with_installation(binary, move |it, _| Ok(store.import(it.dir, DOWNLOADS_DIR)?)).await?
        };
        let finish = move |installation: &Installation<'_>, revision: &ModuleSnapshot| {
            let Installation { dir, cli, .. } = *installation;
            providers.link(dir, cli)?;
            for outdated in releases::installed(dir, cli).difference(&releases::locked(dir)?) {
                releases::remove(dir, cli, outdated)?;
            }
            remove_all(&installation.dir.join(DOWNLOADS_DIR))?;
            installation.verify(revision).and_then(|()| installation.record_installed(revision))?;
            Ok(providers)
        };
        self.with_installation(binary, finish).await
    }

    /// Writes a root module with no backend, inputs or provider values. Returns the secrets and environment for `init`.
    async fn write_root(&self, binary: &Binary) -> Result<(Arc<RunSecrets>, Vec<(String, String)>), PrepareError> {
        let (runner, spec) =
            (&self.standby.runner, TaskSpec { working_dir: self.dir.clone(), ..self.target.spec.clone() });
        let Work::Terraform(work) = &spec.work else { unreachable!("only module tasks are prepared") };
        let mut settings = Arc::unwrap_or_clone(runner.terraform.settings());
        apply_provider_constraints(&self.target.definition, &mut settings);
        let secrets = runner.environment.read_for_init(&spec, &settings).await;
        let secrets = secrets.map_err(|cause| PrepareError::Unavailable(cause.message().to_owned()))?;
        let work = secrets.work(work).clone();
        let mut env = runner.environment.for_terraform(&secrets, &work, &std::collections::BTreeMap::new());
        env.retain(|(name, _)| {
            name != "TF_DATA_DIR" && name != "TF_WORKSPACE" && !name.starts_with("TF_PLUGIN_CACHE_")
        });
        env.push(("TF_PLUGIN_CACHE_DIR".to_owned(), self.dir.join(DOWNLOADS_DIR).to_string_lossy().into_owned()));
        let redaction = secrets.redact_environment(os_env(&env), &self.dir).await;
        redaction.map_err(|cause| PrepareError::Unavailable(cause.message().to_owned()))?;
        let (secrets_copy, program) = (secrets.clone(), binary.clone());
        let write = move |installation: &Installation<'_>, _: &ModuleSnapshot| {
            Ok(workspace::prepare(
                installation.dir,
                &secrets_copy.spec,
                &work,
                &program,
                &secrets_copy.settings,
                &SelectedBackend::default(),
            )?)
        };
        self.with_installation(binary, write).await?;
        Ok((secrets, env))
    }

    async fn init(
        &self,
        binary: &Binary,
        secrets: &Arc<RunSecrets>,
        env: &[(String, String)],
        arguments: Vec<OsString>,
    ) -> Result<(), PrepareError> {
        let (secrets_copy, standby_dir) = (secrets.clone(), self.standby.dir.clone());
        let reset_downloads = move |installation: &Installation<'_>, _: &ModuleSnapshot| {
            remove_all(&installation.dir.join(DOWNLOADS_DIR))?;
            Directory::open(&installation.dir.join(DOWNLOADS_DIR))?;
            if installation.runs_as_other_user {
                allow_parent_traversal(&standby_dir)?;
            }
            secrets_copy.chown_directory().map_err(PrepareError::Unavailable)
        };
        self.with_installation(binary, reset_downloads).await?;
        let mut command = tokio::process::Command::new(&binary.path);
        command.args(["init", "-no-color", "-input=false", "-backend=false"]).args(arguments);
        command.current_dir(&self.dir).env_clear().envs(env.iter().cloned());
        if let Some(account) = &secrets.account {
            command.uid(account.user.uid).gid(account.user.gid);
        }
        let result = background::run_process(command, INIT_TIMEOUT).await;
        let result = result.map_err(|error| PrepareError::Init(error.to_string()))?;
        if result.status.success() {
            return Ok(());
        }
        let message = secrets.mask().redact_text(&String::from_utf8_lossy(&result.stderr));
        let error_text = message.split_once("Error: ").map_or(&*message, |(_, error)| error).replacen("\n\n", ". ", 1);
        let line = error_text.split_whitespace().collect::<Vec<_>>().join(" ");
        // Truncate at a word boundary, so that credentials in a URL are still recognized.
        let end =
            if line.len() > ERROR_MAX { truncate(&line, ERROR_MAX, Keep::Start).rfind(' ') } else { Some(line.len()) };
        Err(PrepareError::Init(
            end.filter(|end| *end > 0).map_or_else(|| result.status.to_string(), |end| line[..end].to_owned()),
        ))
    }

    /// Runs `work` on the directory at low priority.
    async fn with_installation<T: Send + 'static>(
        &self,
        binary: &Binary,
        work: impl FnOnce(&Installation<'_>, &ModuleSnapshot) -> Result<T, PrepareError> + Send + 'static,
    ) -> Result<T, PrepareError> {
        let (dir, task, definition) = (self.dir.clone(), self.target.spec.name.clone(), self.target.definition.clone());
        let (sources, revision) = (self.standby.file_loader.module_reader.sources.clone(), self.target.module.clone());
        let (runs_as_other_user, program) =
            (self.target.spec.run.run_as.is_some(), TerraformCli::new(binary.kind, &[]));
        let work = move || {
            let (dir, task, definition, sources, cli) = (&dir, &task, &definition, &sources, &program);
            work(&Installation { dir, task, definition, sources, runs_as_other_user, cli }, &revision)
        };
        background::work(work).await?
    }
}
