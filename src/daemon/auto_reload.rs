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

/// For each file: its inode, its size, and the time of its last change.
type Versions = BTreeMap<PathBuf, (u64, u64, i64, i64)>;

/// The configuration files, as they were when they were last read.
#[derive(Debug)]
pub(super) struct AutoReload {
    paths: Vec<PathBuf>,
    loaded: Versions,
    seen: Versions,
}

impl AutoReload {
    /// Call it before the files are read, so that no change falls between.
    pub(super) fn new(paths: Vec<PathBuf>) -> Self {
        let loaded = versions(&paths);
        Self { paths, seen: loaded.clone(), loaded }
    }

    /// Asks for a reload after each change, until the agent ends.
    pub(super) async fn run(mut self, reload: mpsc::Sender<()>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let paths = self.paths.clone();
            let Ok(now) = runtime::spawn_blocking(move || versions(&paths)).await else { return };
            if self.is_due(now) {
                tracing::info!("a configuration file has changed");
                if reload.send(()).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Files must stay the same for one interval: one that is half written would delete the tasks that it lacks.
    fn is_due(&mut self, now: Versions) -> bool {
        let is_due = now == self.seen && now != self.loaded;
        if is_due {
            self.loaded.clone_from(&now);
        }
        self.seen = now;
        is_due
    }
}

fn versions(paths: &[PathBuf]) -> Versions {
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
    fn a_change_is_due_once_when_the_files_rest() {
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
