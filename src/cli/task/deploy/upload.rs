//! Builds the request that sends a task from this machine, with its local module.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_api::bodies::{DeployRequest, SentModule, TaskObject};
use quorate_cluster::collections::Collect as _;
use quorate_config::TaskFile;
use quorate_core::definition::TaskSpec;
use quorate_core::registry::module_directory;
use quorate_daemon::preflight::module_errors;
use quorate_terraform::revision::{ModuleUpload, unused_private_files};

use super::git;
use super::ignored::IgnoredFiles;
use crate::cli::color::clean;
use crate::cli::exit::Exit;
use crate::cli::output::{Failure, print_stderr};
use crate::cli::task::dialogue::Flags;
use crate::cli::task::warnings;

/// The maximum number of files listed per task.
const LISTED_MAX: usize = 200;

/// A task that is ready to be sent.
pub(in crate::cli::task) struct PackedTask {
    /// The task definition, with local paths.
    pub(super) spec: TaskSpec,
    pub(super) request: DeployRequest,
    /// The result of [`warnings::files_not_uploaded`].
    pub(in crate::cli::task) upload_warning: Option<String>,
    /// The module's files.
    files: Vec<String>,
    pub(in crate::cli::task) ignored_files: IgnoredFiles,
}

impl PackedTask {
    /// Packs a task and prints any module warnings. All task files and variable files are excluded from the
    /// module, because they may contain secrets.
    pub(super) fn pack(
        task: &TaskFile,
        all_tasks: &[TaskFile],
        checkouts: &mut git::Checkouts,
    ) -> Result<Self, Failure> {
        let mut object = task.object.clone();
        let mut paths: BTreeSet<PathBuf> = config_files(task).collect_set();
        let mut packed = Self {
            spec: task.spec.clone(),
            request: DeployRequest::default(),
            upload_warning: warnings::files_not_uploaded(task),
            files: Vec::new(),
            ignored_files: IgnoredFiles::of_templates(&task.template_sources),
        };
        paths.extend(task.template_sources.iter().map(|(source, _)| source.clone()));
        if let Some((source, directory)) = task.spec.module().zip(module_directory(&task.spec)) {
            let excluded_files: Vec<PathBuf> = all_tasks.iter().flat_map(config_files).collect();
            let module = ModuleUpload::pack(source, Path::new(&directory), &excluded_files).map_err(|error| {
                let hint = "Relative paths are resolved from the current directory.";
                Failure::with_exit(
                    Exit::Config,
                    format!("unable to send the module {}: {error}\n{hint}", clean(&directory)),
                )
            })?;
            let ignored = git::ignored_files(&module.root, &module.files);
            check_files(&module, &ignored)?;
            packed.ignored_files = IgnoredFiles::new(module.root.clone(), ignored);
            for error in module_errors(&task.spec) {
                warnings::print_once(&format!("task {:?} cannot run: {error}", task.spec.name));
            }
            paths.extend(module.files.iter().filter_map(|file| module.root.join(file).parent().map(Path::to_owned)));
            object["module"] = module.source.into();
            packed.request.module = Some(SentModule {
                hash: module.digest.into(),
                code_hash: Some(module.code_digest.into()),
                archive: STANDARD.encode(module.archive),
            });
            packed.files = module.files;
        }
        packed.request.task = Some(TaskObject(object));
        packed.request.commit = task.path.parent().and_then(|dir| checkouts.commit(dir, &paths));
        Ok(packed)
    }

    /// Prints the names of the files that are sent.
    pub(super) fn list_files(&self, flags: &Flags) -> Result<(), Failure> {
        if self.files.is_empty() {
            return Ok(());
        }
        let mut lines = vec![format!("==> Uploading files for '{}':", clean(&self.spec.name))];
        lines.extend(self.files.iter().take(LISTED_MAX).map(|file| clean(file)));
        if self.files.len() > LISTED_MAX {
            lines.push(format!("and {} more", self.files.len() - LISTED_MAX));
        }
        flags.print(&(lines.join("\n    ") + "\n"))
    }
}

fn config_files(task: &TaskFile) -> impl Iterator<Item = PathBuf> {
    task.variable_files.iter().chain([&task.path]).cloned()
}

/// Rejects a module with a file that is probably someone's private key. Otherwise prints the module's warnings.
fn check_files(module: &ModuleUpload, ignored: &[String]) -> Result<(), Failure> {
    let root = module.root.display();
    let failure = |reason: &str| {
        Failure::with_exit(Exit::Config, format!("unable to send the module {}\n{reason}", clean(&root.to_string())))
    };
    let private = unused_private_files(&module.archive, ignored).map_err(|error| failure(&error.to_string()))?;
    if !private.is_empty() {
        return Err(failure(&format!(
            "Git ignores these files, the module does not use them, and they look private: {private:?}\n\
             They would be copied to every agent. List them in .terraformignore in that directory. To send a file, name \
             it in the module, even in a comment."
        )));
    }
    let ignored_warnings = ignored.iter().map(|file| {
        format!("{file:?} in {root} is sent, although git ignores it: add it to .terraformignore to exclude it")
    });
    for warning in module.warnings.iter().cloned().chain(ignored_warnings) {
        print_stderr(&format!("==> Warning: {}", clean(&warning)));
    }
    Ok(())
}
