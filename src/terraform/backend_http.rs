//! The backend for Terraform state stored in the cluster: Terraform's `http` backend, pointed at the agent that starts
//! the run.
//!
//! The backend block is always empty, and all values are passed in the environment. Terraform stores only a hash of the
//! block, so changed values never require `init`, and no file contains an address or a secret. This backend has no
//! workspaces, so the workspace steps are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_cluster::collections::Collect as _;
use quorate_core::state::Token;
use quorate_proto::{ClusterId, Epoch};
use serde_json::Map;

use super::directory::{Directory, DirectoryError};
use super::{Backend, durable};

/// The prefix of the environment variables that configure the `http` backend.
pub const ENV_PREFIX: &str = "TF_HTTP_";

/// The file in the task's directory with a state that Terraform could not store.
pub const ERRORED_STATE_FILE: &str = "errored.tfstate";

/// The file in the task directory that holds the epoch and ID of the last run, if the cluster stores the state.
const LAST_RUN_FILE: &str = ".last-run";

/// The file in the task directory that holds the ID of the cluster that stored the state of the last apply.
const LAST_CLUSTER_FILE: &str = ".last-cluster";

/// The maximum size of an [`ERRORED_STATE_FILE`] file to collect. A larger file is left in place.
pub(super) const ERRORED_STATE_MAX: u64 = 1 << 30;

/// Returns the empty `backend "http" {}` block.
pub fn backend() -> Backend {
    Backend { kind: "http".to_owned(), body: Map::new() }
}

/// Whether this backend type supports workspaces. The workspace steps are skipped for `http`.
pub fn has_workspaces(kind: &str) -> bool {
    kind != "http"
}

/// Returns the environment for a run's steps, including the backend variables for its task. Backend variables in `base`
/// are dropped, because a user may have exported them for their own shell (for example a method or a certificate).
///
/// `address` is the agent's listener for runs. The agent retries a request while there is no leader. Terraform's own
/// retries (after 1 s, then 2 s) cover other errors.
pub fn env_for_run(
    base: Vec<(String, String)>,
    address: SocketAddr,
    task: &str,
    username: &str,
    password: &str,
) -> Vec<(String, String)> {
    let url = format!("http://{address}/v1/state/{task}");
    let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let backend_env = [
        variable("TF_HTTP_ADDRESS", &url),
        variable("TF_HTTP_LOCK_ADDRESS", &url),
        variable("TF_HTTP_PASSWORD", password),
        variable("TF_HTTP_RETRY_MAX", "2"),
        variable("TF_HTTP_RETRY_WAIT_MAX", "5"),
        variable("TF_HTTP_UNLOCK_ADDRESS", &url),
        variable("TF_HTTP_USERNAME", username),
    ];
    base.into_iter().filter(|(name, _)| !name.starts_with(ENV_PREFIX)).chain(backend_env).collect()
}

/// The suffix of the marker file for a state that was collected but not yet reported.
const UNREPORTED_SUFFIX: &str = ".unreported";

/// The maximum number of states reported at once per task.
const REPORTED_MAX: usize = 16;

/// Terraform state that a run failed to store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErroredState {
    /// The path of the renamed file, which later runs do not overwrite.
    pub path: PathBuf,
    /// The contents of the state file.
    pub content: Vec<u8>,
    /// The note that was saved when the state was collected.
    pub note: String,
}

/// Records which run is about to start Terraform, because the agent may be dead by the time the run leaves a state
/// file. Blocks on disk I/O.
pub fn record_run(dir: &Path, token: Option<Token>) -> Result<(), DirectoryError> {
    let directory = Directory::open(dir)?;
    match token {
        Some(Token { epoch, run }) => directory.replace(LAST_RUN_FILE, format!("{epoch} {run}").as_bytes()).map(drop),
        None => directory.remove(LAST_RUN_FILE).map(drop),
    }
}

/// Returns the run last recorded by [`record_run`]. Blocks on disk I/O.
pub fn last_run(dir: &Path) -> Option<Token> {
    let contents = String::from_utf8(Directory::open_existing(dir).ok()?.read(LAST_RUN_FILE, 1024).ok()?).ok()?;
    let (epoch, run) = contents.split_once(' ')?;
    Some(Token { epoch: Epoch(epoch.parse().ok()?), run: run.parse().ok()? })
}

/// Records the cluster that stores the state of this directory's resources, or that none does. Blocks on disk I/O.
pub fn record_cluster(dir: &Path, cluster: Option<ClusterId>) -> Result<(), DirectoryError> {
    let directory = Directory::open(dir)?;
    match cluster {
        Some(cluster) => directory.replace(LAST_CLUSTER_FILE, cluster.to_string().as_bytes()).map(drop),
        None => directory.remove(LAST_CLUSTER_FILE).map(drop),
    }
}

/// Whether [`record_cluster`] last recorded another cluster than this one. Blocks on disk I/O.
pub fn has_other_cluster(dir: &Path, cluster: ClusterId) -> bool {
    let recorded = Directory::open_existing(dir).and_then(|directory| directory.read(LAST_CLUSTER_FILE, 1024));
    recorded.is_ok_and(|recorded| !recorded.is_empty() && recorded != cluster.to_string().as_bytes())
}

/// Renames `errored.tfstate` to `errored-<run>.tfstate` after a run, and stores `note` next to it until
/// [`ErroredState::mark_reported`] is called. Returns `Ok(false)` if there is no such file. A file that fails
/// `is_complete` is not renamed, because Terraform may still be writing it. Blocks on disk I/O.
pub fn collect_errored(dir: &Path, run: &str, note: &str, is_complete: impl Fn(&[u8]) -> bool) -> io::Result<bool> {
    let Some(directory) = open_if_exists(dir)? else { return Ok(false) };
    // Check the open file, because the run's user can replace the file at any time.
    let content = match directory.read(ERRORED_STATE_FILE, ERRORED_STATE_MAX) {
        Err(error) if is_not_found(&error) => return Ok(false),
        Err(error) => return Err(io::Error::other(format!("{}: {error}", dir.join(ERRORED_STATE_FILE).display()))),
        Ok(content) => content,
    };
    if !is_complete(&content) {
        return Err(io::Error::other(format!("{} is not a complete state", dir.join(ERRORED_STATE_FILE).display())));
    }
    let name = unused_name(&directory, run)?;
    // An empty file fits on a full disk. Without the note, the state only loses conflicts that it might have won.
    let marker = format!("{name}{UNREPORTED_SUFFIX}");
    if directory.replace_durably(&marker, note.as_bytes()).is_err() {
        directory.create(&marker)?;
    }
    let file = format!("{name}.tfstate");
    directory.rename(ERRORED_STATE_FILE, &file)?;
    durable::flush_file(&directory, &file).map(|()| true)
}

/// Returns a name without its extension for a run's state file. Each attempt of a run can leave one.
pub(super) fn unused_name(directory: &Directory, run: &str) -> io::Result<String> {
    let names = directory.names()?.collect::<io::Result<BTreeSet<_>>>()?;
    let mut name = format!("errored-{run}");
    for attempt in 2.. {
        if !names.contains(OsStr::new(&format!("{name}.tfstate"))) {
            break;
        }
        name = format!("errored-{run}-{attempt}");
    }
    Ok(name)
}

/// Returns the states that were collected but not yet reported. Blocks on disk I/O.
pub fn unreported_states(dir: &Path) -> io::Result<Vec<ErroredState>> {
    let Some(directory) = open_if_exists(dir)? else { return Ok(Vec::new()) };
    let mut states = Vec::new();
    for marker in directory.names()?.collect::<io::Result<BTreeSet<_>>>()? {
        let Some(name) = marker.to_str().and_then(|marker| marker.strip_suffix(UNREPORTED_SUFFIX)) else { continue };
        let file = format!("{name}.tfstate");
        match directory.read(&file, ERRORED_STATE_MAX) {
            Ok(content) if states.len() < REPORTED_MAX => {
                let note = String::from_utf8_lossy(&directory.read(&marker, 1024)?).into_owned();
                states.push(ErroredState { path: dir.join(&file), content, note });
            }
            Ok(_) => break,
            // The state file was deleted.
            Err(error) if is_not_found(&error) => drop(directory.remove(&marker.to_string_lossy())),
            Err(error) => return Err(io::Error::other(format!("{}: {error}", dir.join(&file).display()))),
        }
    }
    Ok(states)
}

/// Maps each directory in `working_dir` to its task name. Blocks on disk I/O.
pub fn directories(working_dir: &Path) -> BTreeMap<PathBuf, String> {
    let entries = std::fs::read_dir(working_dir).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.filter_map(|entry| Some((entry.path(), entry.file_name().into_string().ok()?))).collect_map()
}

impl ErroredState {
    /// Whether the file has been marked as reported since it was listed. A deleted file has not. Blocks on disk I/O.
    pub fn is_reported(&self) -> bool {
        let mut marker = self.path.with_extension("").into_os_string();
        marker.push(UNREPORTED_SUFFIX);
        std::fs::symlink_metadata(marker).is_err_and(|error| is_not_found(&error)) && self.path.exists()
    }

    /// Removes the marker that flags this unsaved Terraform state file as unreported, so that the file is not listed
    /// again. Blocks on disk I/O.
    pub fn mark_reported(&self) -> io::Result<()> {
        let (Some(dir), Some(name)) = (self.path.parent(), self.path.file_stem()) else { return Ok(()) };
        let Some(directory) = open_if_exists(dir)? else { return Ok(()) };
        directory.remove(&format!("{}{UNREPORTED_SUFFIX}", name.display())).map(drop).map_err(io::Error::other)
    }
}

fn open_if_exists(dir: &Path) -> io::Result<Option<Directory>> {
    match Directory::open_existing(dir) {
        Err(error) if is_not_found(&error) => Ok(None),
        result => result.map(Some),
    }
}

fn is_not_found(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn settings_are_in_the_environment_and_not_in_the_block() {
        assert!(backend().body.is_empty() && !has_workspaces(&backend().kind) && has_workspaces("consul"));
        let base = ["TF_HTTP_UPDATE_METHOD", "HOME"].map(|name| (name.to_owned(), "x".to_owned())).to_vec();
        let env = env_for_run(base, "127.0.0.1:40000".parse().unwrap(), "fw", "u", "p");
        let of = |name: &str| env.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
        for name in ["TF_HTTP_ADDRESS", "TF_HTTP_LOCK_ADDRESS", "TF_HTTP_UNLOCK_ADDRESS"] {
            assert_eq!(of(name), Some("http://127.0.0.1:40000/v1/state/fw"));
        }
        assert_eq!((of("TF_HTTP_USERNAME"), of("TF_HTTP_PASSWORD")), (Some("u"), Some("p")));
        assert_eq!((of("TF_HTTP_UPDATE_METHOD"), of("HOME")), (None, Some("x")));
    }

    #[test]
    fn an_errored_state_is_listed_until_it_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let pick_up = || collect_errored(dir.path(), "07", "note", |_| true).unwrap();
        assert!(!pick_up());
        fs::write(dir.path().join(ERRORED_STATE_FILE), "x").unwrap();
        assert!(pick_up() && !pick_up());
        // The next attempt of the same run.
        fs::write(dir.path().join(ERRORED_STATE_FILE), "y").unwrap();
        assert!(pick_up());
        let found = unreported_states(dir.path()).unwrap();
        let shown = |it: &ErroredState| (it.path.file_name().unwrap().to_owned(), it.content.clone(), it.note.clone());
        let expected = [("errored-07-2.tfstate", "y"), ("errored-07.tfstate", "x")];
        let expected = expected.map(|(name, content)| (name.into(), content.into(), "note".to_owned()));
        assert_eq!(found.iter().map(shown).collect::<Vec<_>>(), expected);
        found[0].mark_reported().unwrap();
        assert_eq!(unreported_states(dir.path()).unwrap(), found[1..]);
        assert!(found[0].path.exists());
        fs::remove_file(&found[1].path).unwrap();
        assert_eq!(unreported_states(dir.path()).unwrap(), []);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no note is left");
    }

    #[test]
    fn the_last_run_of_a_directory_can_be_recorded_and_cleared() {
        let (dir, token) = (tempfile::tempdir().unwrap(), Token { epoch: Epoch(7), run: uuid::Uuid::new_v4().into() });
        assert_eq!(last_run(dir.path()), None);
        for noted in [Some(token), None] {
            record_run(dir.path(), noted).unwrap();
            assert_eq!(last_run(dir.path()), noted);
        }
    }

    #[test]
    fn a_symlink_or_fifo_is_not_collected_as_an_errored_state() {
        let root = tempfile::tempdir().unwrap();
        let secret = root.path().join("secret");
        fs::write(&secret, "{}").unwrap();
        let dir = root.path().join("edge");
        assert!(!collect_errored(&dir, "07", "", |_| true).unwrap(), "no directory");
        fs::create_dir(&dir).unwrap();
        std::os::unix::fs::symlink(&secret, dir.join(ERRORED_STATE_FILE)).unwrap();
        let error = collect_errored(&dir, "07", "", |_| true).unwrap_err().to_string();
        assert!(error.contains(ERRORED_STATE_FILE), "{error}");
        fs::remove_file(dir.join(ERRORED_STATE_FILE)).unwrap();
        let mode = rustix::fs::Mode::RUSR;
        rustix::fs::mknodat(rustix::fs::CWD, dir.join(ERRORED_STATE_FILE), rustix::fs::FileType::Fifo, mode, 0)
            .unwrap();
        assert!(collect_errored(&dir, "07", "", |_| true).unwrap_err().to_string().contains("not a regular file"));
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "nothing has another name");
    }
}
