//! Replaces a task directory's copy of a provider with a symlink to the provider store.
//!
//! The run that selects a release downloads it before the store has it, and the task may not run again for months.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quorate_base::runtime;
use tracing::debug;

use super::{Pass, Runner};

/// Removes the duplicate providers of all task directories.
#[derive(Default)]
pub(super) struct Deduplicator {
    /// The copies that could not be replaced. Each attempt reads all their files and delays runs, so it is not repeated.
    failed: BTreeSet<(PathBuf, String)>,
}

impl Deduplicator {
    /// A directory with a run is left for a later pass.
    pub(super) async fn run(&mut self, pass: &Pass, runner: &Runner) {
        let failed_before = std::mem::take(&mut self.failed);
        for (usage, _) in pass.data_dirs.values() {
            let Some((store, dir)) = usage.store.as_ref().zip(usage.dirs.first()) else { continue };
            let owned = || (store.clone(), dir.clone(), usage.cli.clone());
            let (store, path, cli) = owned();
            for release in runtime::spawn_blocking(move || store.duplicates(&path, &cli)).await.unwrap_or_default() {
                let copy = (dir.clone(), release.clone());
                if failed_before.contains(&copy) {
                    self.failed.insert(copy);
                } else if let Some(_locks) = usage.lock(runner).await {
                    let (store, path, cli) = owned();
                    let result = runtime::spawn_blocking(move || store.deduplicate(&path, &cli, &release)).await;
                    if let Ok(Err(error)) = result {
                        debug!(path = %dir.display(), %error, "failed to replace a duplicate provider with a symlink");
                        self.failed.insert(copy);
                    }
                }
            }
        }
    }
}
