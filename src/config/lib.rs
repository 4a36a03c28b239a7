//! Converts HCL or JSON to the settings of all modules, with precise diagnostics.
//!
//! ```text
//! files, command line -> text -> tree -> raw blocks -> Settings
//!        source         hcl1/json   read, raw   resolve
//! ```
//!
//! A *tree* represents both HCL and JSON, with the position of each value. *Raw* blocks mirror the file: every key is
//! optional, and unknown keys are rejected. Files are merged at this stage: a later scalar replaces an earlier one,
//! blocks are merged key by key, tasks and providers are appended, and the command line comes last. [`Settings`] is
//! complete and validated.
//!
//! All errors are reported together, each with its location, the underlined source and a suggested fix. The exception
//! is a syntax error, which skips some checks of that file.
//!
//! The caller reads the environment, the host name and the current directory, and passes them to [`load`].

mod admin_socket;
mod check;
mod diagnostic;
mod differences;
mod endpoints;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod hcl1;
mod json;
mod object_context;
mod overrides;
mod raw;
mod read;
mod redact;
mod repeated;
mod resolve;
mod settings;
mod source;
mod span;
mod task_file;
pub mod task_keys;
pub mod task_object;
pub mod task_warnings;
mod templates;
mod tree;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use admin_socket::AdminSocket;
pub use check::{BlocksSummary, Check, ClusterSummary, Finding, RolloutSummary, Summary, TaskSummary, TerraformBinary};
use diagnostic::Diagnostics;
pub use diagnostic::{Diagnostic, Report, Severity};
pub use endpoints::Endpoints;
pub use object_context::ObjectContext;
pub use overrides::Overrides;
pub use quorate_report::logging::{LogFormat, LogLevel, LogSettings};
pub use quorate_report::syslog::Syslog;
use raw::RawRoot;
use read::Read;
use resolve::ConfigContext;
pub use settings::{
    ADMIN_SOCKET, ApiSettings, AtRest, CLUSTER_NAME, ClusterKey, DATA_DIR, EnvNames, FollowerRequests, GOSSIP_PORT,
    HTTP_ADDR, HTTP_PORT, HighAvailability, Metadata, Reporting, RunSettings, Settings, Sources,
};
use span::{Format, SourceFile};
pub use task_file::{TaskFile, TaskFileError, task_directory, task_file};

/// Width of diagnostics in columns.
pub const REPORT_WIDTH: usize = 100;

/// A configuration with every key, its default and its trade-offs.
pub const DEFAULT: &str = include_str!("default.hcl");

/// Reads files and directories in order, applies the command line, and validates the result.
///
/// Paths are relative to `cwd`, `env` supplies `{{ env ".." }}`, and `hostname` is part of the default ID. The error
/// contains every problem found.
pub fn load(
    sources: &[PathBuf],
    overrides: &Overrides,
    env: &BTreeMap<String, String>,
    hostname: &str,
    cwd: &Path,
) -> Result<Settings, Report> {
    read(sources, overrides, &ConfigContext { env, hostname, cwd }).0
}

fn read(
    sources: &[PathBuf],
    overrides: &Overrides,
    config_context: &ConfigContext<'_>,
) -> (Result<Settings, Report>, RawRoot) {
    let mut problems = Diagnostics::default();
    let files = source::collect(sources, config_context.cwd, &mut problems);
    if files.is_empty() && !problems.has_errors() && (overrides.is_empty() || !sources.is_empty()) {
        problems.add(no_files_error(sources));
    }
    resolve(&files, overrides, config_context, problems)
}

/// Loads a configuration from a string. `name` appears in diagnostics, and ends in `.hcl` or `.json`.
pub fn load_text(
    name: &str,
    text: &str,
    overrides: &Overrides,
    env: &BTreeMap<String, String>,
    hostname: &str,
    cwd: &Path,
) -> Result<Settings, Report> {
    let json = Path::new(name).extension().is_some_and(|extension| extension == "json");
    let format = if json { Format::Json } else { Format::Hcl };
    let file = SourceFile::new(name, text, format);
    resolve(&[file], overrides, &ConfigContext { env, hostname, cwd }, Diagnostics::default()).0
}

/// Loads the tasks from configuration files, ignoring errors. An invalid task is missing or incomplete. Returns `None`
/// if there are no files to read.
pub fn load_tasks(
    sources: &[PathBuf],
    overrides: &Overrides,
    env: &BTreeMap<String, String>,
    hostname: &str,
    cwd: &Path,
) -> Option<Vec<quorate_core::definition::TaskSpec>> {
    let config_context = ConfigContext { env, hostname, cwd };
    let mut ignored_problems = Diagnostics::default();
    let files = source::collect(sources, cwd, &mut ignored_problems);
    if files.is_empty() {
        return None;
    }
    let (loaded, raw) = resolve(&files, overrides, &config_context, Diagnostics::default());
    let settings = loaded.ok().or_else(|| resolve::settings(&raw, &config_context, &mut ignored_problems));
    Some(settings.map_or_default(|settings| settings.tasks))
}

/// Runs `quorate config check`: loads the configuration and lists the differences from CTS.
pub fn check(
    sources: &[PathBuf],
    overrides: &Overrides,
    env: &BTreeMap<String, String>,
    hostname: &str,
    cwd: &Path,
) -> Check {
    let config_context = ConfigContext { env, hostname, cwd };
    let (loaded, raw) = read(sources, overrides, &config_context);
    let differences = loaded.as_ref().map_or_default(|settings| differences::find_all(&raw, settings, &config_context));
    Check::new(&loaded).with_differences(differences)
}

fn no_files_error(sources: &[PathBuf]) -> Diagnostic {
    if sources.is_empty() {
        return Diagnostic::error("no config file provided").help("specify one with -config-file or -config-dir");
    }
    let names: Vec<String> = sources.iter().map(|path| path.display().to_string()).collect();
    Diagnostic::error(format!("no configuration files found in {}", names.join(", ")))
        .help("files that are empty or end in neither .hcl nor .json are skipped; subdirectories are not searched")
}

fn parse(file: &Arc<SourceFile>) -> Result<tree::Object, Diagnostic> {
    match file.format {
        Format::Json => json::parse(file),
        Format::Hcl | Format::Plain => hcl1::parse(file),
    }
}

fn resolve(
    files: &[Arc<SourceFile>],
    overrides: &Overrides,
    config_context: &ConfigContext<'_>,
    mut problems: Diagnostics,
) -> (Result<Settings, Report>, RawRoot) {
    let mut raw = RawRoot::default();
    let mut env_names = EnvNames::default();
    let mut top_level_keys = Vec::new();
    // If a file could not be read, skip whole-configuration validation, which would report false errors.
    let mut all_parsed = !problems.has_errors();
    for file in files {
        match parse(file) {
            Ok(mut object) => {
                top_level_keys.extend(object.entries.iter().map(|entry| entry.key_span.clone()));
                templates::check(&object, &mut env_names, &mut problems);
                repeated::deduplicate(&mut object, &mut problems);
                raw.merge_from(RawRoot::from_object(&object, "", &mut problems));
            }
            Err(problem) => {
                problems.add(problem);
                all_parsed = false;
            }
        }
    }
    raw.merge_from(overrides.to_raw(&mut problems));
    let settings = if all_parsed { resolve::settings(&raw, config_context, &mut problems) } else { None };
    let failed = problems.has_errors();
    let loaded = match settings {
        Some(settings) if !failed => {
            let mut warnings = problems.into_sorted();
            task_warnings::assign_tasks(&mut warnings, &raw, &top_level_keys);
            let metadata = Metadata { env_names, warnings, ..settings.metadata };
            Ok(Settings { metadata, ..settings })
        }
        _ => Err(Report { diagnostics: problems.into_sorted() }),
    };
    (loaded, raw)
}

#[cfg(test)]
mod tests;
