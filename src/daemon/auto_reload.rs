//! `start -auto-reload-config`: reloads when a configuration file has changed.
//!
//! It polls, because Kubernetes replaces files by changing a link above them, and network file systems send no events.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use tokio::sync::mpsc;

const INTERVAL: Duration = Duration::from_secs(1);

/// The inode, size and ctime of each file.
type FileVersions = BTreeMap<PathBuf, (u64, u64, i64, i64)>;

/// Watches the configuration files for changes since the last load.
#[derive(Debug)]
pub(super) struct AutoReload {
    paths: Vec<PathBuf>,
    loaded: FileVersions,
    last_polled: FileVersions,
}

impl AutoReload {
    /// Records the current file versions. Call this before reading the files, so that no change is missed.
    pub(super) fn new(paths: Vec<PathBuf>) -> Self {
        let loaded = versions(&paths);
        Self { paths, last_polled: loaded.clone(), loaded }
    }

    /// Requests a reload after each change, until the agent stops.
    pub(super) async fn run(mut self, reload: mpsc::Sender<()>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let paths = self.paths.clone();
            let current = runtime::spawn_blocking(move || versions(&paths)).await;
            if self.is_due(current) {
                tracing::info!("configuration file changed");
                if reload.send(()).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Whether to reload. Files must be unchanged for one interval, because loading a partially written file would
    /// delete tasks.
    fn is_due(&mut self, current: FileVersions) -> bool {
        let is_due = current == self.last_polled && current != self.loaded;
        if is_due {
            self.loaded.clone_from(&current);
        }
        self.last_polled = current;
        is_due
    }
}

fn versions(paths: &[PathBuf]) -> FileVersions {
    let files = paths.iter().flat_map(|path| match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).filter(|file| is_configuration(file)).collect(),
        Err(_) => vec![path.clone()],
    });
    let version = |file: PathBuf| {
        let meta = fs::metadata(&file).ok()?;
        Some((file, (meta.ino(), meta.size(), meta.ctime(), meta.ctime_nsec())))
    };
    files.filter_map(version).collect_map()
}

fn is_configuration(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "hcl" || extension == "json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_is_due_once_after_the_files_stop_changing() {
        let dir = tempfile::tempdir().unwrap();
        let paths = vec![dir.path().to_owned()];
        let mut files = AutoReload::new(paths.clone());
        let mut is_due_after = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).unwrap();
            files.is_due(versions(&paths))
        };
        assert!(!is_due_after("log", "1") && !is_due_after("log", "12"), "no configuration");
        assert!(!is_due_after("a.hcl", "task") && !is_due_after("a.hcl", "task {}"), "it is still being written");
        assert!(is_due_after("log", "123"));
        assert!(!is_due_after("log", "1234"));
    }
}
