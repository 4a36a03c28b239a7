//! Detects when a module that a run uses in place is overwritten, so that the new module does not run with the old
//! variables.
//!
//! After `terraform plan`, the agent compares the files again. But `terraform apply` loads and applies the module in
//! one process. For that step, the task directory gets an extra file, [`CHECK_FILE`], which makes Terraform itself
//! compare the files after it loads the module and before it changes anything.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::files::Files;
use super::path_uses::Access;
use super::selection::{Role, split};
use super::tree::Tree;
use super::{InstallError, Installation};
use crate::directory::{Directory, DirectoryError};
use crate::hcl::quoted;
use crate::initialized::is_configuration;

/// The file in the task's directory that makes `terraform apply` fail if the module has changed.
pub const CHECK_FILE: &str = "quorate.check.tf";
/// The maximum number and size of compared files per package. Terraform hashes these files in every run.
const FILES_MAX: usize = 1000;
const FILE_SIZE_MAX: u64 = 16 << 20;

/// Which files of a module must not change while a run reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardScope {
    /// The module's configuration, the files that it reads, and its executables.
    AllCode,
    /// Only the module's configuration. Used for a revision's first run, because another program may keep rewriting a
    /// file that the module reads. Each change would create a revision, and no run would ever complete.
    Configuration,
}

/// A snapshot of the files that Terraform reads from the operator's directories for a plan. Paths are as Terraform sees
/// them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LinkedCodeSnapshot {
    /// The SHA-256 of each file.
    hashes: BTreeMap<String, String>,
    /// The number of configuration files in each module directory, used to detect added files.
    file_counts: BTreeMap<String, usize>,
}

impl LinkedCodeSnapshot {
    /// Reads the symlinked packages in an initialized directory. Blocks on disk I/O.
    pub fn read(installation: &Installation<'_>, scope: GuardScope) -> Result<Self, InstallError> {
        let layout = installation.layout()?;
        let mut snapshot = Self::default();
        for key in layout.manifest.packages().map(|module| &module.key) {
            // Terraform retains the symlink of a module that is no longer called, so its target may be gone.
            if let Some(path) = layout.modules.link_target(key)
                && let Ok((tree, files)) = installation.sources.read(&path)
            {
                let link = installation.cli.data_dir.join("modules").join(key);
                snapshot.add_package(&link, &tree, &files, &layout.manifest.directories(key), scope);
            }
        }
        Ok(snapshot)
    }

    /// Adds the package that `link` points to. `modules` lists its directories that are called as modules.
    fn add_package(&mut self, link: &Path, tree: &Tree, files: &Files, modules: &[String], scope: GuardScope) {
        let task_path = |path: &str| link.join(path).to_string_lossy().into_owned();
        for module in modules {
            let names = files.items.iter().map(|file| file.entry.name());
            let count = names.filter(|path| split(path).0 == module && is_loaded_configuration(path)).count();
            self.file_counts.insert(task_path(module), count);
        }
        let is_guarded = |path: &String| scope == GuardScope::AllCode || is_configuration(path);
        for path in plan_input_files(files, modules).into_iter().filter(is_guarded).take(FILES_MAX) {
            let mut content = Vec::new();
            if tree.open(path.as_bytes()).and_then(|mut file| file.read_to_end(&mut content)).is_ok() {
                self.hashes.insert(task_path(&path), quorate_proto::hex(&Sha256::digest(&content)));
            }
        }
    }

    /// Whether no module is used directly from its source directory.
    pub fn is_empty(&self) -> bool {
        self.file_counts.is_empty()
    }

    /// Writes [`CHECK_FILE`] into a task's directory.
    pub fn write_check(&self, dir: &Path) -> Result<(), DirectoryError> {
        Directory::open(dir)?.replace(CHECK_FILE, self.check_text().as_bytes()).map(drop)
    }

    /// Removes [`CHECK_FILE`] from a task's directory, if it is there.
    pub fn remove_check(dir: &Path) -> Result<(), DirectoryError> {
        Directory::open(dir)?.remove(CHECK_FILE).map(drop)
    }

    /// Renders the check. A data source without instances leaves nothing in the plan or the state. A count that depends
    /// on `timestamp()` is an error only during the plan, so a later change does not disturb an apply in progress.
    fn check_text(&self) -> String {
        let mut conditions = Vec::new();
        // Terraform normalizes Unicode in strings, and may then not find the file.
        for (path, hash) in self.hashes.iter().filter(|(path, _)| path.is_ascii()) {
            let path = quoted(path);
            // If the run's user cannot read a file, the module does not need it.
            conditions.push(format!(r#"try(filesha256({path}) == "{hash}", fileexists({path}), true)"#));
        }
        for (dir, count) in &self.file_counts {
            let fileset = format!(r#"fileset({}, "[^.]*.{{tf,tf.json,tofu,tofu.json}}")"#, quoted(dir));
            conditions.push(format!("try(length({fileset}) <= {count}, true)"));
        }
        let conditions = conditions.join(",\n    ");
        format!(
            r#"# Generated by Quorate for one `terraform apply`, which it stops if the module has just changed.
# If no run is under way, you can delete this file.

locals {{
  quorate_module_has_changed = contains([
    {conditions},
  ], false)
}}

data "terraform_remote_state" "quorate_module_check" {{
  count   = local.quorate_module_has_changed ? 0 * length(timestamp()) : 0
  backend = "local"
}}
"#
        )
    }
}

/// Returns these modules' configuration files, followed by the templates and other files that their functions read. The
/// latter are omitted if a module passes its path to a program, which may write them during the plan.
fn plan_input_files(files: &Files, modules: &[String]) -> Vec<String> {
    let uses: Vec<_> = modules.iter().flat_map(|module| files.uses.for_module(module)).collect();
    let has_program = uses.iter().any(|it| matches!(it.access, Access::Other | Access::Write));
    let mut configuration = Vec::new();
    let mut inputs = Vec::new();
    for file in files.items.iter().filter(|file| file.version.is_some() && file.entry.stamp.0 <= FILE_SIZE_MAX) {
        let path = file.entry.name().into_owned();
        let is_read = uses.iter().any(|it| it.reads_by_name(&path));
        if is_loaded_configuration(&path) && modules.iter().any(|module| module == split(&path).0) {
            configuration.push(path);
        } else if is_read && !has_program && file.role == Role::Source && !files.run_generated.contains(&path) {
            inputs.push(path);
        }
    }
    [configuration, inputs].concat()
}

/// Whether Terraform loads this file with its module. Terraform skips hidden files, such as editor locks.
fn is_loaded_configuration(path: &str) -> bool {
    is_configuration(path) && !split(path).1.starts_with('.')
}
