//! Checks whether a task directory is unchanged since `init`, so that a run can start with `apply`.
//!
//! `init`, both `workspace` steps and `validate` depend on the configuration, the module tree, the lock file and the
//! binary. A hash of these is stored in `.terraform`. While it is unchanged, the four steps would be no-ops. The module
//! tree comes from Terraform's `modules.json`, which lists every module directory, so changes to local modules are
//! detected.
//!
//! A false positive is harmless: `apply` rejects an uninitialized directory, and the run restarts with `init` (see
//! [`super::run`]). A false negative costs the four steps.

use std::io;
use std::path::Path;
use std::sync::LazyLock;

use quorate_cluster::collections::Sort as _;
use regex::bytes::Regex;
use serde::Deserialize;

use super::Binary;
use super::directory::{Directory, DirectoryError};

/// The directory with the results of `init`.
const DATA_DIR: &str = ".terraform";

/// The file that holds the hash. Stored in `.terraform`, so that both are removed together.
pub(super) const FILE: &str = "quorate-initialised";

/// The maximum size and number of hashed files. A directory that exceeds them is never considered initialized.
const FILE_MAX: u64 = 16 * 1024 * 1024;
const FILES_MAX: usize = 10_000;

/// Whether `init` and the other setup steps can be skipped. `task` is the workspace that must be selected, or `None`
/// for a backend without workspaces. Reads from disk.
pub fn is_initialized(dir: &Path, task: Option<&str>, binary: &Binary) -> bool {
    let Ok(data_dir) = Directory::open_existing(dir).and_then(|directory| directory.subdir(DATA_DIR)) else {
        return false;
    };
    let workspace = data_dir.read("environment", FILE_MAX).unwrap_or_default();
    let stored_hash = data_dir.read(FILE, FILE_MAX).unwrap_or_default();
    let is_selected = task.is_none_or(|task| workspace.trim_ascii() == task.as_bytes());
    is_selected && fingerprint(dir, binary).is_ok_and(|current_hash| current_hash.as_bytes() == stored_hash.as_slice())
}

/// Records that the directory is initialized for its current contents.
pub fn mark_initialized(dir: &Path, binary: &Binary) -> Result<(), DirectoryError> {
    let io_error = |source| DirectoryError::Io { action: "read the modules of", path: dir.to_owned(), source };
    let current_hash = fingerprint(dir, binary).map_err(io_error)?;
    let data_dir = Directory::open_existing(dir).and_then(|directory| directory.subdir(DATA_DIR)).map_err(io_error)?;
    data_dir.replace(FILE, current_hash.as_bytes()).map(|_| ())
}

#[derive(Deserialize)]
struct Modules {
    #[serde(rename = "Modules")]
    modules: Vec<Module>,
}

#[derive(Deserialize)]
struct Module {
    #[serde(rename = "Key", default)]
    key: String,
    #[serde(rename = "Dir")]
    dir: String,
}

fn fingerprint(dir: &Path, binary: &Binary) -> io::Result<String> {
    let mut hash = blake3::Hasher::new();
    let mut add = |bytes: &[u8]| {
        hash.update(&(bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    };
    add(binary.path.as_os_str().as_encoded_bytes());
    add(binary.version.to_string().as_bytes());
    let directory = Directory::open_existing(dir)?;
    add(&directory.read_configuration(".terraform.lock.hcl", FILE_MAX).or_else(empty_if_missing)?);
    let manifest = directory.subdir(DATA_DIR)?.subdir("modules")?.read("modules.json", FILE_MAX)?;
    add(&manifest);
    let manifest: Modules = serde_json::from_slice(&manifest)?;
    let mut count = 0;
    for module in manifest.modules {
        // The task directory itself is listed as `.` and holds the generated files.
        for (name, content) in configuration_files(&Directory::open_following_symlink(&dir.join(&module.dir))?)? {
            count += 1;
            if count > FILES_MAX {
                return Err(io::Error::other(format!("more than {FILES_MAX} files")));
            }
            add(&name);
            add(&content);
            if has_computed_source(&content) {
                add(&directory.read("variables.auto.tfvars", FILE_MAX).or_else(empty_if_missing)?);
            }
        }
    }
    Ok(hash.finalize().to_hex().to_string())
}

/// The names and contents of the configuration files of a task's module, as `init` has installed it.
pub(super) fn module_files(dir: &Path, data_dir: Option<&str>, task: &str) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let manifest = Directory::open_existing(&dir.join(data_dir.unwrap_or(DATA_DIR)))?
        .subdir("modules")?
        .read("modules.json", FILE_MAX)?;
    let module = serde_json::from_slice::<Modules>(&manifest)?.modules.into_iter().find(|module| module.key == task);
    configuration_files(&Directory::open_following_symlink(&dir.join(module.ok_or(io::ErrorKind::NotFound)?.dir))?)
}

fn empty_if_missing(error: io::Error) -> io::Result<Vec<u8>> {
    if error.kind() == io::ErrorKind::NotFound { Ok(Vec::new()) } else { Err(error) }
}

/// Whether Terraform or OpenTofu reads a file of this name as a part of its module.
pub(super) fn is_configuration(name: &str) -> bool {
    [".tf", ".tf.json", ".tofu", ".tofu.json"].iter().any(|suffix| name.ends_with(suffix))
}

/// Whether this configuration may call a module whose source or version comes from a variable.
fn has_computed_source(content: &[u8]) -> bool {
    static COMPUTED: LazyLock<Option<Regex>> = LazyLock::new(|| {
        Regex::new(r#"(?-u)\bmodule[ "](?s:.)*\b(source|version)"?\s*[=:]\s*([^"\s]|".*[$%]\{)"#).ok()
    });
    COMPUTED.as_ref().is_none_or(|pattern| pattern.is_match(content))
}

/// The configuration files of one module, sorted by name.
pub(super) fn configuration_files(module: &Directory) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut files = Vec::new();
    for name in module.names()?.take(FILES_MAX) {
        let name = name?;
        if name.to_str().is_some_and(is_configuration) {
            files.push((name.as_encoded_bytes().to_owned(), module.read_configuration(&name, FILE_MAX)?));
        }
    }
    files.stable_sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::binary::Kind;
    use super::super::version::Version;
    use super::*;

    #[test]
    fn every_input_of_init_is_noticed() {
        let root = tempfile::tempdir().unwrap();
        let (dir, module) = initialized(root.path());
        check_forgets(&dir, &module.join("main.tf"), "an edited module");
        check_forgets(&dir, &module.join("more.tf.json"), "a new file in a module");
        check_forgets(&dir, &dir.join("main.tf"), "a changed configuration");
        check_forgets(&dir, &dir.join(".terraform.lock.hcl"), "a changed lock file");
        check_forgets(&dir, &dir.join(".terraform/environment"), "another workspace");
        fs::write(module.join("main.tf"), r#"module "part" { source = "git::x?ref=${var.release}" }"#).unwrap();
        mark_initialized(&dir, &binary(11)).unwrap();
        check_forgets(&dir, &dir.join("variables.auto.tfvars"), "a variable in a source");
    }

    #[test]
    fn changes_that_init_does_not_read_are_ignored() {
        let root = tempfile::tempdir().unwrap();
        let (dir, module) = initialized(root.path());
        fs::write(module.join("README.md"), "new").unwrap();
        fs::write(dir.join("variables.auto.tfvars"), "zone = 1").unwrap();
        fs::write(dir.join("terraform.tfvars"), "services = {}").unwrap();
        assert!(is_initialized(&dir, Some("edge"), &binary(11)));
    }

    #[test]
    fn a_changed_binary_or_workspace_or_a_removed_directory_requires_init() {
        let root = tempfile::tempdir().unwrap();
        let (dir, _) = initialized(root.path());
        assert!(!is_initialized(&dir, Some("edge"), &binary(12)));
        assert!(!is_initialized(&dir, Some("other"), &binary(11)));
        fs::write(dir.join(".terraform/environment"), "default").unwrap();
        assert!(is_initialized(&dir, None, &binary(11)), "a backend without workspaces");
        fs::remove_dir_all(dir.join(".terraform")).unwrap();
        assert!(!is_initialized(&dir, Some("edge"), &binary(11)));
        assert!(mark_initialized(&dir, &binary(11)).is_err(), "there is nothing to remember");
    }

    #[test]
    fn fifos_and_symlinks_in_the_task_directory_are_not_read() {
        let root = tempfile::tempdir().unwrap();
        let (dir, module) = initialized(root.path());
        for file in ["environment", FILE, "modules/modules.json"].map(|name| dir.join(DATA_DIR).join(name)) {
            let (kept, name) = (root.path().join("kept"), file.display());
            fs::rename(&file, &kept).unwrap();
            std::os::unix::fs::symlink(&kept, &file).unwrap();
            assert!(!is_initialized(&dir, Some("edge"), &binary(11)), "a link for {name}");
            check_pipe(&dir, &file);
            fs::rename(&kept, &file).unwrap();
            assert!(is_initialized(&dir, Some("edge"), &binary(11)), "{name} is back");
        }
        check_pipe(&dir, &dir.join(".terraform.lock.hcl"));
        check_pipe(&dir, &module.join("more.tf"));
        assert!(is_initialized(&dir, Some("edge"), &binary(11)));
        fs::rename(dir.join(DATA_DIR), root.path().join("inside")).unwrap();
        std::os::unix::fs::symlink(root.path().join("inside"), dir.join(DATA_DIR)).unwrap();
        assert!(!is_initialized(&dir, Some("edge"), &binary(11)) && mark_initialized(&dir, &binary(11)).is_err());
    }

    /// Replaces a file with a pipe. Reading a pipe without a writer would block forever.
    fn check_pipe(dir: &Path, file: &Path) {
        fs::remove_file(file).ok();
        rustix::fs::mknodat(rustix::fs::CWD, file, rustix::fs::FileType::Fifo, rustix::fs::Mode::RUSR, 0).unwrap();
        assert!(!is_initialized(dir, Some("edge"), &binary(11)), "a pipe for {}", file.display());
        fs::remove_file(file).unwrap();
    }

    fn check_forgets(dir: &Path, file: &Path, what: &str) {
        let before = fs::read(file).ok();
        assert!(is_initialized(dir, Some("edge"), &binary(11)), "before {what}");
        fs::write(file, "changed").unwrap();
        assert!(!is_initialized(dir, Some("edge"), &binary(11)), "{what}");
        match before {
            Some(before) => fs::write(file, before).unwrap(),
            None => fs::remove_file(file).unwrap(),
        }
    }

    /// Creates what `init` would leave behind: a module symlink, the module list and the selected workspace.
    fn initialized(root: &Path) -> (std::path::PathBuf, std::path::PathBuf) {
        let (dir, module) = (root.join("edge"), root.join("module"));
        fs::create_dir_all(dir.join(".terraform/modules")).unwrap();
        fs::create_dir_all(&module).unwrap();
        std::os::unix::fs::symlink(&module, dir.join(".terraform/modules/edge")).unwrap();
        let manifest = r#"{"Modules":[{"Key":"","Source":"","Dir":"."},
            {"Key":"edge","Source":"file:///m","Dir":".terraform/modules/edge"}]}"#;
        for (path, text) in [
            (dir.join(".terraform/modules/modules.json"), manifest),
            (dir.join(".terraform/environment"), "edge"),
            (dir.join("main.tf"), "main"),
            (module.join("main.tf"), "module"),
        ] {
            fs::write(path, text).unwrap();
        }
        mark_initialized(&dir, &binary(11)).unwrap();
        (dir, module)
    }

    fn binary(minor: u64) -> Binary {
        Binary { path: "/bin/terraform".into(), kind: Kind::Terraform, version: Version::new(1, minor, 0) }
    }
}
