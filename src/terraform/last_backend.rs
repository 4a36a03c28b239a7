//! Tracks the backend that a task directory used at its last `init`, so that state can be migrated from it.
//!
//! Terraform records the backend in `.terraform`. If the configuration specifies another one, `init -force-copy` copies
//! everything in the old backend. That overwrites newer states, including those of other tasks that share the backend.
//! The runtime therefore hides the old backend from `init`. It reads the task's own state from there, lets `init` start
//! fresh ([`reset`]), and stores the state with `state push`, which never overwrites a newer one.
//!
//! Until the new backend has the state, a file in `.terraform` records the directory's previous setup. If the run fails
//! before then, the next run starts from that setup ([`roll_back_migration`]).
//!
//! To read from the old backend, Terraform needs a configuration that declares it. That is a separate file
//! ([`override_backend`]), which overrides `main.tf`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use quorate_cluster::collections::Collect as _;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::Backend;
use super::arguments::backend_text;
use super::directory::{Directory, DirectoryError};
use super::initialized;
use super::steps::PREVIOUS_STATE_FILE;

/// Terraform reads override files last, and their backend takes precedence.
pub(super) const OVERRIDE_FILE: &str = "quorate_override.tf";

/// The directory that `init` populates, and its files for the backend record and the selected workspace.
const DATA_DIR: &str = ".terraform";
const BACKEND_FILE: &str = "terraform.tfstate";
const WORKSPACE_FILE: &str = "environment";

/// The default state paths of the `local` backend.
const LOCAL_STATE_PATHS: [&str; 2] = ["terraform.tfstate.d", "terraform.tfstate"];

/// The state file that OpenTofu writes in [`DATA_DIR`] for [`redirect_push`], and its backup.
const OUTPUT_FILES: [&str; 2] = ["quorate-output.tfstate", "quorate-output.tfstate.backup"];

/// The maximum size of a backend record, which is normally a few hundred bytes.
const FILE_MAX: u64 = 1 << 20;

/// The connection arguments of the `consul` backend.
const CONNECTION_ARGUMENTS: [&str; 5] = ["address", "scheme", "ca_file", "cert_file", "key_file"];

/// The file in which a run saves Terraform's backend record before changing it.
const MIGRATION_FILE: &str = "quorate-moving.json";

#[derive(Deserialize)]
struct MigrationRecord {
    run: String,
    #[serde(rename = "note")]
    backend_record: Option<String>,
}

/// Returns the backend of the last `init` in this directory, if any. Without a backend record, state files imply
/// `local`. An unreadable record is an error, because that backend may hold the state.
pub fn recorded_backend(dir: &Path) -> Result<Option<Backend>, DirectoryError> {
    let Ok(directory) = Directory::open_existing(dir) else { return Ok(None) };
    Ok(read_record(&directory)?.or_else(|| {
        let has_files =
            directory.subdir(LOCAL_STATE_PATHS[0]).is_ok() || directory.read(LOCAL_STATE_PATHS[1], u64::MAX).is_ok();
        has_files.then(|| Backend { kind: "local".to_owned(), body: Map::new() })
    }))
}

/// Writes the record that `init` would leave for the cluster's backend, which has no arguments, unless a backend is
/// already recorded. A binary that rejects the record reports that `init` is required.
pub fn record_cluster_backend(dir: &Path) -> Result<(), DirectoryError> {
    if recorded_backend(dir)?.is_none() {
        let record = br#"{"version":3,"backend":{"type":"http","config":{}}}"#;
        Directory::open(&dir.join(DATA_DIR))?.replace_durably(BACKEND_FILE, record)?;
    }
    Ok(())
}

fn read_record(directory: &Directory) -> Result<Option<Backend>, DirectoryError> {
    let Ok(data_dir) = directory.subdir(DATA_DIR) else { return Ok(None) };
    let Some(record) = read(&data_dir, BACKEND_FILE)? else { return Ok(None) };
    let record: Value = serde_json::from_slice(&record).map_err(|error| damaged(&data_dir, BACKEND_FILE, &error))?;
    let backend = || {
        let backend = record.get("backend")?;
        let body = match without_unset(backend.get("config")?) {
            Some(Value::Object(body)) => body,
            _ => Map::new(),
        };
        Some(Backend { kind: backend.get("type")?.as_str()?.to_owned(), body })
    };
    Ok(backend())
}

/// Whether two backends have the same type and arguments. Values are compared as strings, because Terraform records a
/// quoted number or boolean with its real type.
pub fn is_same(a: &Backend, b: &Backend) -> bool {
    a.kind == b.kind && arguments(a) == arguments(b)
}

/// Whether both are Consul backends with the same path that differ only in connection settings. The settings may point
/// to different Consul clusters.
pub fn differs_only_in_connection(a: &Backend, b: &Backend) -> bool {
    let location_arguments = |backend: &Backend| {
        let mut arguments = arguments(backend);
        arguments.retain(|name, _| !CONNECTION_ARGUMENTS.contains(&name.as_str()));
        arguments
    };
    a.kind == "consul" && b.kind == "consul" && location_arguments(a) == location_arguments(b)
}

pub(super) fn arguments(backend: &Backend) -> BTreeMap<String, String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned);
    backend.body.iter().filter_map(|(name, value)| Some((name.clone(), text(&without_unset(value)?)))).collect_map()
}

/// Strips the unset parts of a value: `null`, empty lists and empty objects.
fn without_unset(value: &Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Array(items) => {
            let items: Vec<_> = items.iter().filter_map(without_unset).collect();
            (!items.is_empty()).then_some(Value::Array(items))
        }
        Value::Object(items) => {
            let items: Map<_, _> =
                items.iter().filter_map(|(key, value)| Some((key.clone(), without_unset(value)?))).collect();
            (!items.is_empty()).then_some(Value::Object(items))
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => Some(value.clone()),
    }
}

/// Makes subsequent steps use this backend, until [`reset`] is called or the workspace is rewritten.
pub fn override_backend(dir: &Path, backend: &Backend, run: &str) -> Result<(), DirectoryError> {
    let directory = Directory::open(dir)?;
    // If another backend is recorded, `init` would open it and copy all of its states.
    if !read_record(&directory)?.is_some_and(|recorded| is_same(&recorded, backend)) {
        clear(&directory, &backend.kind, run)?;
    } else if let Ok(data_dir) = directory.subdir(DATA_DIR) {
        // `init` would fail if the selected workspace no longer exists.
        data_dir.remove(WORKSPACE_FILE)?;
        data_dir.remove(initialized::FILE)?;
    }
    directory.replace(OVERRIDE_FILE, backend_text(backend).as_bytes()).map(|_| ())
}

/// Makes the next `init` start as in a new directory. Local state files, which `init` would copy, are moved aside under
/// a name based on `run`, unless the new backend is also `local`. Until [`finish_migration`] is called,
/// [`roll_back_migration`] undoes all of this.
pub fn reset(dir: &Path, backend: &Backend, run: &str) -> Result<(), DirectoryError> {
    let directory = Directory::open(dir)?;
    directory.remove(OVERRIDE_FILE)?;
    clear(&directory, &backend.kind, run)
}

fn clear(directory: &Directory, kind: &str, run: &str) -> Result<(), DirectoryError> {
    let data_dir = Directory::open(&directory.path().join(DATA_DIR))?;
    // Never overwrite the file, because it describes the directory as it was before the run.
    if read(&data_dir, MIGRATION_FILE)?.is_none() {
        let record = read(&data_dir, BACKEND_FILE)?.map(String::from_utf8_lossy_owned);
        let migration = serde_json::json!({"run": run, "note": record}).to_string();
        data_dir.replace_durably(MIGRATION_FILE, migration.as_bytes())?;
    }
    for name in [BACKEND_FILE, WORKSPACE_FILE, initialized::FILE] {
        data_dir.remove(name)?;
    }
    let files = if kind == "local" { &[][..] } else { &LOCAL_STATE_PATHS };
    for name in files {
        rename(directory, name, &backup_name(run, name))?;
    }
    Ok(())
}

/// Completes a migration, once the new backend has the state or there was none, so that [`roll_back_migration`] will
/// not undo it.
pub fn finish_migration(dir: &Path) -> Result<(), DirectoryError> {
    let directory = Directory::open(dir)?;
    if let Ok(data_dir) = directory.subdir(DATA_DIR) {
        data_dir.remove(MIGRATION_FILE)?;
    }
    Ok(())
}

/// Rolls back an unfinished state migration, so that the next run finds the state in the old backend. Also removes the
/// migration's temporary files.
pub fn roll_back_migration(dir: &Path) -> Result<(), DirectoryError> {
    let directory = Directory::open(dir)?;
    for name in [OVERRIDE_FILE, PREVIOUS_STATE_FILE] {
        directory.remove(name)?;
    }
    let Ok(data_dir) = directory.subdir(DATA_DIR) else { return Ok(()) };
    let Some(migration) = read(&data_dir, MIGRATION_FILE)? else { return Ok(()) };
    take_output(dir)?;
    let migration: MigrationRecord =
        serde_json::from_slice(&migration).map_err(|error| damaged(&data_dir, MIGRATION_FILE, &error))?;
    let names = directory.names().and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let names = names.map_err(|source| DirectoryError::Io { action: "read", path: dir.to_owned(), source })?;
    for name in LOCAL_STATE_PATHS.iter().filter(|name| !names.iter().any(|existing| existing == **name)) {
        rename(&directory, &backup_name(&migration.run, name), name)?;
    }
    for name in [BACKEND_FILE, WORKSPACE_FILE, initialized::FILE] {
        data_dir.remove(name)?;
    }
    if let Some(record) = migration.backend_record {
        data_dir.replace_durably(BACKEND_FILE, record.as_bytes())?;
    }
    data_dir.remove(MIGRATION_FILE).map(|_| ())
}

fn backup_name(run: &str, name: &str) -> String {
    format!("earlier-{run}-{name}")
}

fn rename(directory: &Directory, from: &str, to: &str) -> Result<(), DirectoryError> {
    match directory.rename(from, to) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(DirectoryError::Io { action: "rename", path: directory.path().join(from), source })
        }
        _ => Ok(()),
    }
}

/// Reads a file, or returns `None` if it does not exist.
fn read(directory: &Directory, name: &str) -> Result<Option<Vec<u8>>, DirectoryError> {
    match directory.read(name, FILE_MAX) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DirectoryError::Io { action: "read", path: directory.path().join(name), source }),
    }
}

fn damaged(directory: &Directory, name: &str, error: &serde_json::Error) -> DirectoryError {
    let source =
        io::Error::other(format!("this file records the location of the task's state, and is damaged: {error}"));
    DirectoryError::Io { action: "read", path: directory.path().join(name), source }
}

/// Writes the state that `state push` reads.
pub fn put_state(dir: &Path, content: &[u8]) -> Result<(), DirectoryError> {
    Directory::open(dir)?.replace(PREVIOUS_STATE_FILE, content).map(|_| ())
}

/// Writes a copy of the state, and makes subsequent steps use it instead of any backend. For read-only runs.
pub fn use_state_copy(dir: &Path, content: &[u8], run: &str) -> Result<(), DirectoryError> {
    put_state(dir, content)?;
    use_local(dir, "path", PREVIOUS_STATE_FILE, run)
}

/// Like [`use_state_copy`], with the copy in a selected workspace of this name, so that `terraform.workspace` keeps its
/// value. Only for a throwaway directory: [`roll_back_migration`] does not remove the copy.
pub fn use_workspace_copy(dir: &Path, workspace: &str, content: &[u8], run: &str) -> Result<(), DirectoryError> {
    if workspace == "default" {
        return use_state_copy(dir, content, run);
    }
    let directory = Directory::open(dir)?;
    let name = format!("quorate-{run}.tfstate.d");
    let workspace_dir =
        directory.ensure_subdir(&name).and_then(|workspaces_dir| workspaces_dir.ensure_subdir(workspace));
    let workspace_dir =
        workspace_dir.map_err(|source| DirectoryError::Io { action: "create", path: dir.join(&name), source })?;
    workspace_dir.replace(LOCAL_STATE_PATHS[1], content)?;
    use_local(dir, "workspace_dir", &name, run)?;
    Directory::open(&dir.join(DATA_DIR))?.replace(WORKSPACE_FILE, workspace.as_bytes()).map(drop)
}

/// Writes the state, and redirects the next `state push` to a new file, which [`take_output`] reads.
pub fn redirect_push(dir: &Path, content: &[u8], run: &str) -> Result<(), DirectoryError> {
    put_state(dir, content)?;
    take_output(dir)?;
    use_local(dir, "path", &format!("{DATA_DIR}/{}", OUTPUT_FILES[0]), run)
}

/// Reads and removes the output of a redirected `state push`, if any.
pub fn take_output(dir: &Path) -> Result<Option<Vec<u8>>, DirectoryError> {
    let Ok(data_dir) = Directory::open(dir)?.subdir(DATA_DIR) else { return Ok(None) };
    let content = data_dir.read(OUTPUT_FILES[0], u64::MAX).ok();
    for name in OUTPUT_FILES {
        data_dir.remove(name)?;
    }
    Ok(content)
}

/// Makes subsequent steps use the `local` backend, with this path as its only argument.
fn use_local(dir: &Path, argument: &str, path: &str, run: &str) -> Result<(), DirectoryError> {
    let body = Map::from_iter([(argument.to_owned(), Value::from(path))]);
    let local_backend = Backend { kind: "local".to_owned(), body };
    let directory = Directory::open(dir)?;
    // States in other files would be copied too.
    clear(&directory, "", run)?;
    directory.replace(OVERRIDE_FILE, backend_text(&local_backend).as_bytes()).map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[test]
    fn the_backend_of_the_last_init_is_read_and_compared() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        assert_eq!(recorded_backend(dir).unwrap(), None);
        fs::create_dir(dir.join("terraform.tfstate.d")).unwrap();
        assert_eq!(recorded_backend(dir).unwrap().unwrap(), backend("local", &json!({})));
        fs::create_dir(dir.join(DATA_DIR)).unwrap();
        let record = json!({"version": 3, "backend": {"type": "consul", "hash": 1,
            "config": {"address": "a:1", "gzip": true, "lock": null, "path": "p", "x": [], "y": {"z": null}}}});
        fs::write(dir.join(".terraform/terraform.tfstate"), record.to_string()).unwrap();
        let found = recorded_backend(dir).unwrap().unwrap();
        assert_eq!(found, backend("consul", &json!({"address": "a:1", "gzip": true, "path": "p"})));
        assert!(is_same(&found, &backend("consul", &json!({"path": "p", "address": "a:1", "gzip": "true"}))));
        assert!(!is_same(&found, &backend("consul", &json!({"path": "q", "address": "a:1", "gzip": true}))));
        let moved = backend("consul", &json!({"path": "p", "address": "b:1", "gzip": true, "scheme": "https"}));
        assert!(differs_only_in_connection(&found, &moved) && !is_same(&found, &moved));
        assert!(!differs_only_in_connection(
            &found,
            &backend("consul", &json!({"path": "q", "address": "b:1", "gzip": true}))
        ));
        assert!(!is_same(&backend("http", &json!({})), &backend("local", &json!({}))));
    }

    #[test]
    fn a_reset_hides_old_state_from_init_and_a_failed_migration_is_rolled_back() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        let names = |dir: &Path| {
            let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        fs::create_dir_all(dir.join("terraform.tfstate.d/edge")).unwrap();
        fs::create_dir(dir.join(DATA_DIR)).unwrap();
        let record = r#"{"backend": {"type": "http", "config": {"address": null}}}"#;
        let written =
            [(".terraform/terraform.tfstate", record), (".terraform/environment", "x"), ("terraform.tfstate", "x")];
        for (file, text) in written.into_iter().chain([(".terraform/quorate-initialised", "x")]) {
            fs::write(dir.join(file), text).unwrap();
        }
        for round in ["07", "08"] {
            override_backend(dir, &backend("s3", &json!({"bucket": "b"})), round).unwrap();
            assert!(fs::read_to_string(dir.join(OVERRIDE_FILE)).unwrap().contains("bucket = \"b\""));
            assert_eq!(names(&dir.join(DATA_DIR)), [MIGRATION_FILE], "`init` does not open the backend of the note");
            fs::write(dir.join(".terraform/terraform.tfstate"), "the note of s3").unwrap();
            reset(dir, &backend("consul", &json!({})), round).unwrap();
            put_state(dir, b"secret").unwrap();
            assert_eq!(names(&dir.join(DATA_DIR)), [MIGRATION_FILE]);
            let aside = ["terraform.tfstate", "terraform.tfstate.d"].map(|name| format!("earlier-{round}-{name}"));
            assert_eq!(names(dir), [".terraform", &aside[0], &aside[1], PREVIOUS_STATE_FILE]);
            // The run fails here, or its agent is killed.
            roll_back_migration(dir).unwrap();
            assert_eq!(names(dir), [".terraform", "terraform.tfstate", "terraform.tfstate.d"]);
            assert_eq!(fs::read_to_string(dir.join(".terraform/terraform.tfstate")).unwrap(), record);
            assert_eq!(recorded_backend(dir).unwrap().unwrap().kind, "http");
        }
        reset(dir, &backend("local", &json!({})), "09").unwrap();
        assert!(dir.join("terraform.tfstate.d/edge").exists(), "the new backend has the same files");
        finish_migration(dir).unwrap();
        roll_back_migration(dir).unwrap();
        assert!(names(&dir.join(DATA_DIR)).is_empty(), "a moved state is not looked for any more");
    }

    #[test]
    fn a_corrupt_backend_or_migration_record_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(DATA_DIR)).unwrap();
        fs::write(root.path().join(".terraform/terraform.tfstate"), "").unwrap();
        assert!(recorded_backend(root.path()).unwrap_err().to_string().contains("damaged"));
        fs::write(root.path().join(".terraform").join(MIGRATION_FILE), "").unwrap();
        assert!(roll_back_migration(root.path()).unwrap_err().to_string().contains("damaged"));
    }

    fn backend(kind: &str, body: &Value) -> Backend {
        Backend { kind: kind.to_owned(), body: body.as_object().unwrap().clone() }
    }
}
