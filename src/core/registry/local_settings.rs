//! The values that each agent supplies locally: paths, secrets and provider blocks. A revision only references them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use serde::{Deserialize, Serialize};

use super::ProviderAddresses;
use crate::definition::spec::{Executors, Work};
use crate::definition::{SharedDestination, TaskSpec};
use crate::extensible::is_default;
use crate::revision::{ModuleDefinition, ModuleSnapshot, RevisionContent};

/// The agent-local settings that complete task definitions.
#[derive(Debug, Clone, Default)]
pub struct LocalSettings {
    /// The parent of the per-task working directories.
    pub working_dir: PathBuf,
    /// Whether the agent is a cluster member, in which case an API-created task may contain another agent's directory.
    pub is_clustered: bool,
    /// All providers that the agent has loaded.
    pub providers: Providers,
    /// The literal addresses in their blocks.
    pub addresses: ProviderAddresses,
    /// The IDs of the providers with `auto_commit`.
    pub auto_commit_providers: BTreeSet<String>,
    /// The agent's ID and labels, if runs are delegated.
    pub executor: Option<(MemberId, BTreeMap<String, String>)>,
}

impl LocalSettings {
    /// Whether this agent may execute a task's runs.
    pub(super) fn may_run(&self, spec: &TaskSpec) -> bool {
        self.executor.as_ref().is_none_or(|(id, labels)| spec.run.run_on.allows(id, labels))
    }

    /// Checks that a task's templates always go to the same machine. The error includes the advice.
    pub(crate) fn check_placement(&self, spec: &TaskSpec) -> Result<(), String> {
        if !self.is_clustered {
            return Ok(());
        }
        let executors = if self.executor.is_some() { Executors::Members } else { Executors::Leader };
        spec.check_template_placement(executors).map_err(|error| format!("{error}: {}", error.advice()))
    }

    /// Describes the first provider or file that only one of these tasks may use, and two do.
    pub(crate) fn conflict<'a>(&self, tasks: impl IntoIterator<Item = &'a TaskSpec> + Clone) -> Option<String> {
        let shared_files = SharedDestination::find(tasks.clone(), self.is_clustered);
        shared_files.first().map(ToString::to_string).or_else(|| self.provider_conflict(tasks))
    }

    /// Describes the first `auto_commit` provider that two of these tasks share. The earlier task is treated as its
    /// owner.
    ///
    /// As in CTS, only one task may use such a provider, because a commit would include another task's partial changes.
    fn provider_conflict<'a>(&self, tasks: impl IntoIterator<Item = &'a TaskSpec>) -> Option<String> {
        let mut owners = BTreeMap::new();
        for task in tasks {
            let Work::Terraform(work) = &task.work else { continue };
            for provider in work.providers.iter().filter(|id| self.auto_commit_providers.contains(*id)) {
                if let Some(owner) = owners.insert(provider, &task.name).filter(|owner| **owner != task.name) {
                    return Some(format!(
                        "provider {provider:?} has `auto_commit`, so only one task may use it, and task \
                         '{owner}' already does: give task '{}' its own provider with an `alias`",
                        task.name
                    ));
                }
            }
        }
        None
    }
}

/// The providers in a configuration, without their arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Providers {
    /// Each provider's source and version constraint, keyed by name.
    #[serde(skip_serializing_if = "is_default")]
    pub required: BTreeMap<String, (Option<String>, Option<String>)>,
    /// The IDs of the providers that have a `terraform_provider` block.
    #[serde(skip_serializing_if = "is_default")]
    pub blocks: BTreeSet<String>,
}

impl Providers {
    /// Returns why an executor without this block rejects a run. Leaders of other releases recognize the wording.
    pub fn missing_block_reason(id: &str) -> String {
        format!("its configuration has no terraform_provider {id:?}")
    }

    /// Returns the providers that this task uses.
    #[must_use]
    pub fn used_by(&self, spec: &TaskSpec) -> Self {
        let Work::Terraform(work) = &spec.work else { return Self::default() };
        let names = work.providers.iter().filter_map(|id| id.split('.').next());
        Self {
            required: names.map(|it| (it.to_owned(), self.required.get(it).cloned().unwrap_or_default())).collect_map(),
            blocks: work.providers.iter().filter(|id| self.blocks.contains(*id)).cloned().collect_set(),
        }
    }

    /// Returns the task's module and provider sources, or `None` for a command task.
    pub fn definition(&self, spec: &TaskSpec) -> Option<ModuleDefinition> {
        let Work::Terraform(work) = &spec.work else { return None };
        Some(ModuleDefinition {
            module: work.module.clone(),
            version: work.version.clone(),
            providers: self.used_by(spec).required,
        })
    }
}

/// The values of a task's sensitive variables and of the environment variables that it sets for its runs.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secrets(pub(super) BTreeMap<String, String>);

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl Secrets {
    /// Splits a definition into a copy with empty secret values, and the secrets.
    pub(crate) fn split(spec: &TaskSpec) -> (TaskSpec, Self) {
        let mut spec = spec.clone();
        let secrets = secret_values(&mut spec).map(|(name, value)| (name, std::mem::take(value))).collect_map();
        (spec, Self(secrets))
    }

    /// Returns a definition's secrets. Unlike [`Self::split`], does not copy a definition that has none.
    pub(crate) fn from_spec(spec: &TaskSpec) -> Self {
        if may_have_secrets(spec) { Self::split(spec).1 } else { Self::default() }
    }

    /// Fills the secret values into `spec`. Returns the name of a missing secret, if any.
    pub(super) fn fill(&self, spec: &mut TaskSpec) -> Option<String> {
        let mut missing = None;
        for (name, value) in secret_values(spec) {
            match self.0.get(&name) {
                Some(secret) => value.clone_from(secret),
                None => missing = Some(name),
            }
        }
        missing
    }
}

/// Whether [`secret_values`] can find anything.
fn may_have_secrets(spec: &TaskSpec) -> bool {
    !spec.run.sensitive.is_empty() || spec.run.env.is_some()
}

/// Returns the name and value of each secret in a definition.
fn secret_values(spec: &mut TaskSpec) -> impl Iterator<Item = (String, &mut String)> {
    let variables = if let Work::Terraform(work) = &mut spec.work { Some(&mut work.variables) } else { None };
    let sensitive = variables.into_iter().flatten().filter(|(name, _)| spec.run.sensitive.contains(*name));
    let env_values =
        spec.run.env.iter_mut().flat_map(|env| &mut env.set).map(|(name, it)| (format!("run_env.{name}"), it));
    sensitive.map(|(name, value)| (format!("variables.{name}"), value)).chain(env_values)
}

/// Returns the variables that are not sensitive.
pub fn plain_variables(spec: &TaskSpec) -> BTreeMap<String, String> {
    let Work::Terraform(work) = &spec.work else { return BTreeMap::new() };
    let plain = work.variables.iter().filter(|(name, _)| !spec.run.sensitive.contains(*name));
    plain.map(|(name, value)| (name.clone(), value.clone())).collect_map()
}

/// Returns the definition that a run uses to call this module, and the module source relocated to the task's local
/// path. The variables in `content` replace those of `spec`.
pub fn pin_to_snapshot(
    spec: &TaskSpec,
    module: &ModuleSnapshot,
    content: Option<&RevisionContent>,
) -> (TaskSpec, ModuleDefinition) {
    let mut spec = spec.clone();
    let mut pinned = module.definition.clone();
    if let Some((stored_dir, local_dir)) = module.definition.directory().zip(module_directory(&spec)) {
        pinned.module = pinned.module.replacen(stored_dir, &local_dir, 1);
    }
    set_source(&mut spec, &pinned, content.map(|content| &content.variables));
    (spec, pinned)
}

/// Replaces the source of the module, and the variables that are not sensitive.
pub(super) fn set_source(spec: &mut TaskSpec, source: &ModuleDefinition, variables: Option<&BTreeMap<String, String>>) {
    let Work::Terraform(work) = &mut spec.work else { return };
    work.module.clone_from(&source.module);
    work.version.clone_from(&source.version);
    if let Some(variables) = variables {
        let secrets =
            std::mem::take(&mut work.variables).into_iter().filter(|(name, _)| spec.run.sensitive.contains(name));
        work.variables = variables.clone().into_iter().chain(secrets).collect_map();
    }
}

/// Returns the task's module directory, if the module is local.
pub fn module_directory(spec: &TaskSpec) -> Option<String> {
    Providers::default().definition(spec)?.directory().map(str::to_owned)
}

/// Returns the definition without secrets, directories and `has_written_buffer`, which is identical on all agents with
/// the same files.
pub(super) fn portable_spec(spec: &TaskSpec) -> TaskSpec {
    let (mut portable, _) = Secrets::split(spec);
    portable.working_dir = PathBuf::new();
    portable.run.has_written_buffer = false;
    for program in programs(&mut portable).into_iter().flatten() {
        *program = file_name(program).to_owned();
    }
    if let (Work::Terraform(work), Some(directory)) = (&mut portable.work, module_directory(spec)) {
        work.module = work.module.replacen(&directory, "", 1);
    }
    portable
}

/// Rewrites a stored definition to use this agent's directories. `local_spec` is the task in this agent's
/// configuration.
pub(super) fn localize_paths(spec: &mut TaskSpec, local_spec: Option<&TaskSpec>, working_dir: &Path) {
    let Some(local_spec) = local_spec else {
        if spec.working_dir.ends_with(spec.name.as_str()) {
            spec.working_dir = working_dir.join(spec.name.as_str());
        }
        return;
    };
    spec.working_dir.clone_from(&local_spec.working_dir);
    localize_module(spec, local_spec);
    for (program, local_program) in
        programs(spec).into_iter().zip([program_of(local_spec), local_spec.run.review.policy.first()])
    {
        if let Some((program, local_program)) =
            program.zip(local_program).filter(|(program, local_program)| file_name(program) == file_name(local_program))
        {
            program.clone_from(local_program);
        }
    }
}

/// Rewrites a local module's directory to the one in `local_spec`, the task in this agent's configuration.
pub fn localize_module(spec: &mut TaskSpec, local_spec: &TaskSpec) {
    let directories = module_directory(spec).zip(module_directory(local_spec));
    if let (Work::Terraform(work), Some((stored_dir, local_dir))) = (&mut spec.work, directories) {
        work.module = work.module.replacen(&stored_dir, &local_dir, 1);
    }
}

/// Returns a command task's program.
pub(super) fn program_of(spec: &TaskSpec) -> Option<&String> {
    if let Work::Command { argv } = &spec.work { argv.first() } else { None }
}

/// Returns a task's command without the program's directory. Empty for a module task.
pub(super) fn portable_command(spec: &TaskSpec) -> Vec<&str> {
    let Work::Command { argv } = &spec.work else { return Vec::new() };
    argv.first().map(|program| file_name(program)).into_iter().chain(argv.iter().skip(1).map(String::as_str)).collect()
}

/// Returns the command program and the policy program.
fn programs(spec: &mut TaskSpec) -> [Option<&mut String>; 2] {
    let command = if let Work::Command { argv } = &mut spec.work { argv.first_mut() } else { None };
    [command, spec.run.review.policy.first_mut()]
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
