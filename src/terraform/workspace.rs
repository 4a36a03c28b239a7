//! A task's generated files: a Terraform root module that calls one module.
//!
//! | file | holds |
//! |---|---|
//! | `main.tf` | the terraform block, the providers, the module |
//! | `variables.tf` | declarations of the rendered inputs and the provider values |
//! | `terraform.tfvars` | the rendered input data, rewritten before a run if it changed |
//! | `terraform.tfvars.tmpl` | the queries for this data: informational, never read back |
//! | `providers.auto.tfvars` | provider values, in plain text, except those from templates |
//! | `variables.module.tf`, `variables.auto.tfvars` | the task's own variables, if any |
//! | `quorate-outputs.tf` | the module's outputs, if the task exports them: see [`super::outputs`] |
//!
//! Every file starts with a header that marks it as generated. The contents are pure functions of their arguments. Only
//! [`write()`] accesses the disk, and it does not touch unchanged files.

mod main_tf;
mod names;
mod rendered;
mod template;
mod tfvars;
mod upstream_outputs;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_core::definition::Query;
use quorate_core::definition::spec::{TaskSpec, TerraformWork};
use quorate_core::rollout::OutputsByTask;

pub(super) use self::names::depth;
pub use self::upstream_outputs::secret_outputs;
use super::backend::SelectedBackend;
use super::binary::Kind;
use super::directory::{Directory, DirectoryError};
use super::hcl::{Body, quoted};
use super::inputs::Inputs;
use super::literal::LiteralError;
use super::revision::CHECK_FILE;
use super::template::is_template_variable;
use super::{Binary, Settings, last_backend};

/// The minimum Terraform version that a workspace accepts. There is no maximum: see [`super::binary`].
const REQUIRED_VERSION: &str = ">= 0.13.0";

/// The result of [`write()`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteOutcome {
    /// The names of the files that were written or removed. The others were already up to date.
    pub changed: BTreeSet<&'static str>,
}

/// The maximum size of an environment variable's value, in bytes. The kernel allows 128 KiB including the name.
const ENV_MAX: usize = 120 << 10;

const TFVARS: &str = "terraform.tfvars";

/// Why a workspace could not be written. Some files may have been written before the failure.
#[derive(Debug, thiserror::Error)]
pub enum WorkspaceError {
    /// The task directory or one of its files could not be accessed.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A name is not a valid Terraform identifier. Nothing was changed.
    #[error("{kind} {name:?} is not a Terraform name: start with a letter or `_`, then use letters, digits, `_`, `-`")]
    InvalidName {
        /// The kind of name, such as `variable`.
        kind: &'static str,
        /// The name as configured.
        name: String,
    },
    /// A name is reserved or already in use. Nothing was changed.
    #[error("{kind} {name:?} is taken: {reason}; choose another name")]
    NameConflict {
        /// The kind of name, such as `variable`.
        kind: &'static str,
        /// The name as configured.
        name: String,
        /// What the name conflicts with.
        reason: &'static str,
    },
    /// A task variable has an invalid value. Nothing was changed.
    #[error("variable {name:?}: {source}")]
    Variable {
        /// The variable name.
        name: String,
        /// Why the value is invalid.
        source: LiteralError,
    },
    /// The directory contains handwritten Terraform files. Nothing was changed.
    #[error(
        "{} has a main.tf or variables.tf that was not generated, and the task would overwrite it: give the task another \
         `working_dir`",
        .0.display()
    )]
    NotGenerated(std::path::PathBuf),
    /// Two instances of one provider. Nothing was changed.
    #[error("provider {0:?} is listed twice: only one provider instance per task")]
    DuplicateProvider(String),
    /// A value for the environment is too large. Nothing was changed.
    #[error("{0:?} is larger than 120 KiB, the limit for sensitive values, which are passed in the environment")]
    TooLarge(String),
    /// The backend needs another version of Terraform. Nothing was changed.
    #[error("{0}")]
    Backend(&'static str),
    /// Consul has not yet responded for one of the task's inputs. Nothing was changed.
    #[error("no data has arrived yet for {0:?}")]
    NoData(Box<Query>),
    /// The data's type does not match its query. Nothing was changed.
    #[error("the data for {0} has the wrong type")]
    WrongDataType(&'static str),
    /// A value exceeds the nesting limit. Nothing was changed.
    #[error("{kind} {name:?} is nested deeper than {} levels", super::hcl::DEPTH_MAX)]
    TooDeep {
        /// The kind of item that has the value.
        kind: &'static str,
        /// The item's name.
        name: String,
    },
}

/// Writes a task's files, creating its directory (0750) if needed. Files have mode 0640 and are replaced atomically.
/// `selected_backend` is the result of [`super::backend::select`]. Blocks on disk I/O.
pub fn write(
    dir: &Path,
    task: &TaskSpec,
    work: &TerraformWork,
    inputs: &Inputs,
    binary: &Binary,
    settings: &Settings,
    selected_backend: &SelectedBackend,
) -> Result<WriteOutcome, WorkspaceError> {
    let mut files =
        static_files(task, work, &inputs.outputs, binary, settings, selected_backend, accepts_const(binary))?;
    files.push(inputs_file(task, inputs)?);
    last_backend::roll_back_migration(dir)?;
    write_files(dir, files)
}

/// Rewrites only the inputs file in an existing workspace.
pub fn write_inputs(dir: &Path, task: &TaskSpec, inputs: &Inputs) -> Result<WriteOutcome, WorkspaceError> {
    write_files(dir, vec![inputs_file(task, inputs)?])
}

/// Like [`write()`], but without data from Consul. Used for disabled tasks.
pub fn prepare(
    dir: &Path,
    task: &TaskSpec,
    work: &TerraformWork,
    binary: &Binary,
    settings: &Settings,
    selected_backend: &SelectedBackend,
) -> Result<WriteOutcome, WorkspaceError> {
    let outputs = OutputsByTask::new();
    write_files(dir, static_files(task, work, &outputs, binary, settings, selected_backend, accepts_const(binary))?)
}

fn write_files(dir: &Path, files: Vec<(&'static str, Option<String>)>) -> Result<WriteOutcome, WorkspaceError> {
    let directory = Directory::open(dir)?;
    if has_user_module(&directory) {
        return Err(WorkspaceError::NotGenerated(dir.to_owned()));
    }
    // An agent that died during an apply may have left this file behind.
    directory.remove(CHECK_FILE)?;
    let mut changed = BTreeSet::new();
    for (name, text) in files {
        let has_changed = match text {
            Some(text) => directory.replace(name, text.as_bytes())?,
            None => directory.remove(name)?,
        };
        if has_changed {
            changed.insert(name);
        }
    }
    Ok(WriteOutcome { changed })
}

/// Whether a file with this name is generated in task directories.
pub fn is_generated_name(name: &str) -> bool {
    let value_files = [TFVARS, "terraform.tfvars.tmpl", "providers.auto.tfvars", "variables.auto.tfvars"];
    let configuration_files = ["main.tf", "variables.tf", "variables.module.tf", super::outputs::FILE, CHECK_FILE];
    configuration_files.contains(&name) || value_files.contains(&name)
}

/// Whether the directory contains Terraform files, and neither Quorate nor CTS has written to it.
fn has_user_module(directory: &Directory) -> bool {
    /// Larger than any generated `main.tf`.
    const READ_MAX: u64 = 4 << 20;
    let text = |name: &str| directory.read_configuration(name, READ_MAX).ok();
    let is_handwritten = |bytes: Vec<u8>| {
        let text = String::from_utf8_lossy(&bytes);
        !text.is_empty() && !text.contains("Generated by Quorate") && !text.contains("generated by Consul")
    };
    let is_missing = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    directory.read("terraform.tfvars.tmpl", 0).is_err_and(is_missing)
        && ["main.tf", "variables.tf"].into_iter().filter_map(text).any(is_handwritten)
}

/// Returns the name and contents of each of a task's files, for its fingerprint. `None` means that the file must not
/// exist. `const` is omitted, because it does not change what a run applies.
pub(super) fn files(
    task: &TaskSpec,
    work: &TerraformWork,
    inputs: &Inputs,
    binary: &Binary,
    settings: &Settings,
    selected_backend: &SelectedBackend,
) -> Result<Vec<(&'static str, Option<String>)>, WorkspaceError> {
    let mut files = static_files(task, work, &inputs.outputs, binary, settings, selected_backend, false)?;
    files.push(inputs_file(task, inputs)?);
    Ok(files)
}

fn inputs_file(task: &TaskSpec, inputs: &Inputs) -> Result<(&'static str, Option<String>), WorkspaceError> {
    Ok((TFVARS, Some(header(task).to_text() + &rendered::body(task, inputs)?.to_text())))
}

/// Whether a `variable` block may have `const`. OpenTofu evaluates module sources without it.
fn accepts_const(binary: &Binary) -> bool {
    binary.kind == Kind::Terraform && binary.version.at_least(1, 15)
}

fn static_files(
    task: &TaskSpec,
    work: &TerraformWork,
    outputs: &OutputsByTask,
    binary: &Binary,
    settings: &Settings,
    selected_backend: &SelectedBackend,
    declares_const: bool,
) -> Result<Vec<(&'static str, Option<String>)>, WorkspaceError> {
    if let Some(reason) = selected_backend.unsupported_reason(&binary.version) {
        return Err(WorkspaceError::Backend(reason));
    }
    let checked_task = names::check(task, work, settings, &selected_backend.backend)?;
    let (header, sensitive) = (header(task), &task.run.sensitive);
    let render = |body: Body| Some(header.to_text() + &body.to_text());
    Ok(vec![
        ("main.tf", render(main_tf::body(task, work, &checked_task, settings, &selected_backend.backend, outputs))),
        ("variables.tf", render(variables::input_variables(task, &checked_task, outputs, binary))),
        ("terraform.tfvars.tmpl", Some(header.to_text() + &template::text(task))),
        ("providers.auto.tfvars", render(tfvars::providers(&checked_task))),
        (
            "variables.module.tf",
            (!checked_task.variables.is_empty())
                .then(|| variables::task_variables(&checked_task, sensitive, binary, declares_const))
                .and_then(render),
        ),
        (
            "variables.auto.tfvars",
            (!checked_task.variables.is_empty())
                .then(|| tfvars::task_variables(&checked_task, sensitive))
                .and_then(render),
        ),
    ])
}

/// Runs the checks of [`write()`] and [`env_values`] that need neither Terraform nor data. Writes nothing.
pub fn check(task: &TaskSpec, work: &TerraformWork, settings: &Settings) -> Result<(), WorkspaceError> {
    let default = SelectedBackend::default().backend;
    // At run time, each template is rendered to a string.
    let mut work = work.clone();
    work.variables.values_mut().filter(|text| is_template_variable(text)).for_each(|text| *text = quoted(""));
    names::check(task, &work, settings, settings.backend.as_ref().unwrap_or(&default))?;
    env_values(task, &work, settings)?;
    match Directory::open_existing(&task.working_dir) {
        Ok(directory) if has_user_module(&directory) => Err(WorkspaceError::NotGenerated(task.working_dir.clone())),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the values that are passed in Terraform's environment to keep them off disk: sensitive task variables, and
/// providers with values from templates.
pub fn env_values(
    task: &TaskSpec,
    work: &TerraformWork,
    settings: &Settings,
) -> Result<BTreeMap<String, String>, WorkspaceError> {
    let checked_task = names::check(task, work, settings, &SelectedBackend::default().backend)?;
    let values = tfvars::env_values(&checked_task, &task.run.sensitive);
    match values.iter().find(|(_, value)| value.len() > ENV_MAX) {
        Some((name, _)) => Err(WorkspaceError::TooLarge(name.trim_start_matches("TF_VAR_").to_owned())),
        None => Ok(values),
    }
}

fn header(task: &TaskSpec) -> Body {
    let mut body = Body::default();
    body.comment(
        "Generated by Quorate from its configuration. Changes made here are lost: the file is\n\
         written again whenever the task is set up or its inputs change.\n",
    );
    body.comment(&format!("Task: {}", task.name)).comment(&format!("Description: {}", task.description)).blank();
    body
}

#[cfg(test)]
mod tests;
