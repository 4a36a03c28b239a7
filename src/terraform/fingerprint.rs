//! Computes a fingerprint: one hash of everything that affects a run. If it matches that of the last successful run, a
//! new leader need not rerun the task.
//!
//! The fingerprint covers all generated files (data, configuration, provider values), environment values, the binary's
//! version, and the contents of local modules, including nested ones. Modules from a registry or repository are
//! included by address and version. A task with a revision takes its module hash from the revision.
//!
//! The fingerprint starts with the hash of the module's own files ([`quorate_core::definition::MODULE_HASH_LEN`]), so that
//! a change to those files can be recognized.
//!
//! Secrets are part of the input, so the fingerprint must stay in the cluster's own storage.
//!
//! Fingerprints are persisted and compared across releases. Changing the hash, or one byte of a generated file, reruns
//! every module after an upgrade. `config/tests/releases.rs` pins the expected values.
//!
//! Data that a module reads at run time is not covered: data sources, files with absolute paths, and the time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use quorate_cluster::collections::Sort as _;
use quorate_core::definition::spec::{TaskSpec, TerraformWork};
use regex::Regex;

use super::directory::read_regular;
use super::{Binary, Inputs, SelectedBackend, Settings, workspace};

/// Limits on the file count, total size and directory depth of local modules.
const FILES_MAX: usize = 10_000;
const BYTES_MAX: u64 = 64 * 1024 * 1024;
const DEPTH_MAX: usize = 32;

/// Why a run's fingerprint could not be computed.
#[derive(Debug, thiserror::Error)]
pub enum FingerprintError {
    /// The workspace's files cannot be generated.
    #[error(transparent)]
    Workspace(#[from] workspace::WorkspaceError),
    /// This file or directory cannot be read.
    #[error("{0}: {1}")]
    Read(PathBuf, std::io::Error),
    /// This directory is nested too deeply.
    #[error("{0}: directories are nested deeper than {DEPTH_MAX}")]
    TooDeep(PathBuf),
    /// This directory has too many entries.
    #[error("{0}: more than {FILES_MAX} files")]
    TooManyFiles(PathBuf),
    /// The module exceeds its limits at this file.
    #[error("{0}: the module is too large to be compared ({FILES_MAX} files, {mib} MiB)", mib = BYTES_MAX >> 20)]
    TooLarge(PathBuf),
    /// The other files that this file reads cannot be determined.
    #[error("{0}: {1}")]
    UnresolvedDependencies(PathBuf, String),
}

/// Computes a run's fingerprint. On error, the task must run. Reads from disk.
pub fn fingerprint(
    task: &TaskSpec,
    work: &TerraformWork,
    inputs: &Inputs,
    binary: &Binary,
    settings: &Settings,
    backend: &SelectedBackend,
) -> Result<[u8; 32], FingerprintError> {
    from_module_hash(&hash_module(work)?, task, work, inputs, binary, settings, backend)
}

/// Computes a run's fingerprint from the module hash in its revision.
pub fn from_module_hash(
    module_hash: &[u8; 32],
    task: &TaskSpec,
    work: &TerraformWork,
    inputs: &Inputs,
    binary: &Binary,
    settings: &Settings,
    backend: &SelectedBackend,
) -> Result<[u8; 32], FingerprintError> {
    let files = workspace::files(task, work, inputs, binary, settings, backend)?;
    Ok(quorate_core::attempt::fingerprint::for_module(
        module_hash,
        &hash_inputs(files, work, binary, settings, backend),
    ))
}

/// Hashes a local module's files on this agent's disk.
pub fn hash_module(work: &TerraformWork) -> Result<[u8; 32], FingerprintError> {
    let mut hasher = ModuleHasher::default();
    hasher.add_local_modules(work)?;
    Ok(*hasher.hash.finalize().as_bytes())
}

/// Computes the fingerprint that the first release stored for the same run. That release wrote all provider values to a
/// file, so `backend` must not include [`workspace::env_values`].
pub fn legacy_fingerprint(
    task: &TaskSpec,
    work: &TerraformWork,
    inputs: &Inputs,
    binary: &Binary,
    settings: &Settings,
    backend: &SelectedBackend,
) -> Result<[u8; 32], FingerprintError> {
    let mut settings = settings.clone();
    for provider in &mut settings.providers {
        provider.passes_args_in_env = false;
    }
    let mut files = workspace::files(task, work, inputs, binary, &settings, backend)?;
    if let Some((_, Some(text))) = files.iter_mut().find(|(name, _)| *name == "variables.tf") {
        *text = text.replacen("Services that are inputs of the task", "Services that the task is fed with", 1);
    }
    let mut hasher = ModuleHasher::default();
    for (name, text) in hash_inputs(files, work, binary, &settings, backend) {
        hasher.add(name, text.as_bytes());
    }
    hasher.add_local_modules(work)?;
    Ok(*hasher.hash.finalize().as_bytes())
}

/// Returns all fingerprint inputs except the module files, as name-value pairs.
fn hash_inputs<'a>(
    files: Vec<(&'a str, Option<String>)>,
    work: &TerraformWork,
    binary: &Binary,
    settings: &'a Settings,
    backend: &'a SelectedBackend,
) -> Vec<(&'a str, String)> {
    let mut entries = vec![("program", format!("{} {}", binary.kind, binary.version))];
    entries.extend(files.into_iter().map(|(name, text)| (name, text.unwrap_or_default())));
    let provider_env = work.providers.iter().filter_map(|id| settings.provider(id)).flat_map(|it| &it.task_env);
    entries.extend(backend.env.iter().chain(provider_env).map(|(name, value)| (name.as_str(), value.clone())));
    entries
}

/// Matches a module call with a relative path. Any other `../` refers to a file that the hash does not cover.
static LOCAL_MODULE_CALL: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r#"source\s*=\s*"(\.\.?/[^"]*)""#).ok());

#[derive(Default)]
struct ModuleHasher {
    hash: blake3::Hasher,
    files: usize,
    bytes: u64,
}

impl ModuleHasher {
    /// Adds the module, if it is local, and the local modules that it calls.
    fn add_local_modules(&mut self, work: &TerraformWork) -> Result<(), FingerprintError> {
        if !work.module.starts_with(['/', '.']) {
            return Ok(());
        }
        let mut pending_dirs = vec![PathBuf::from(&work.module)];
        let mut visited = BTreeSet::new();
        while let Some(dir) = pending_dirs.pop() {
            let canonical_dir = dir.canonicalize().map_err(|error| FingerprintError::Read(dir.clone(), error))?;
            if visited.insert(canonical_dir.clone()) {
                self.add_directory(&canonical_dir, Path::new(""), 0, &mut pending_dirs)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, name: &str, content: &[u8]) {
        for part in [name.as_bytes(), content] {
            self.hash.update(&(part.len() as u64).to_le_bytes());
            self.hash.update(part);
        }
    }

    /// Hashes `root/relative_dir` in file name order. Modules called from there are appended to `pending_dirs`.
    fn add_directory(
        &mut self,
        root: &Path,
        relative_dir: &Path,
        depth: usize,
        pending_dirs: &mut Vec<PathBuf>,
    ) -> Result<(), FingerprintError> {
        let dir = root.join(relative_dir);
        let read_error = |path: &Path, error| FingerprintError::Read(path.to_owned(), error);
        if depth > DEPTH_MAX {
            return Err(FingerprintError::TooDeep(dir));
        }
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&dir).map_err(|error| read_error(&dir, error))? {
            names.push(entry.map_err(|error| read_error(&dir, error))?.file_name());
            if names.len() > FILES_MAX {
                return Err(FingerprintError::TooManyFiles(dir));
            }
        }
        names.stable_sort();
        for name in names {
            let file_name = name.to_string_lossy();
            // Skip Terraform's and Git's own files.
            if file_name == ".terraform" || file_name == ".git" || file_name.contains(".tfstate") {
                continue;
            }
            let (path, relative_path) = (dir.join(&name), relative_dir.join(&name));
            let file_info = path.metadata().map_err(|error| read_error(&path, error))?;
            if file_info.is_dir() {
                self.add_directory(root, &relative_path, depth + 1, pending_dirs)?;
                continue;
            }
            self.files += 1;
            self.bytes = self.bytes.saturating_add(file_info.len());
            if !file_info.is_file() || self.files > FILES_MAX || self.bytes > BYTES_MAX {
                return Err(FingerprintError::TooLarge(path));
            }
            let content = read_regular(&path, BYTES_MAX).map_err(|error| read_error(&path, error))?;
            self.add(&relative_path.to_string_lossy(), &content);
            if file_name.ends_with(".tf") || file_name.ends_with(".tofu") {
                collect_module_calls(&dir, &String::from_utf8_lossy(&content), pending_dirs)
                    .map_err(|reason| FingerprintError::UnresolvedDependencies(path, reason))?;
            }
        }
        Ok(())
    }
}

/// Appends the modules that a file calls by relative path to `pending_dirs`.
fn collect_module_calls(dir: &Path, text: &str, pending_dirs: &mut Vec<PathBuf>) -> Result<(), String> {
    let Some(pattern) = LOCAL_MODULE_CALL.as_ref() else { return Err("no pattern".to_owned()) };
    pending_dirs.extend(pattern.captures_iter(text).filter_map(|captures| Some(dir.join(captures.get(1)?.as_str()))));
    if pattern.replace_all(text, "").contains("../") {
        return Err("it may read files outside of its module".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
