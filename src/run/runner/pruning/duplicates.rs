//! Replaces a task directory's copy of a provider with a symlink to the provider store.
//!
//! The run that selects a release downloads it before the store has it, and the task may not run again for months.
//! Only the providers of a prepared revision are linked, because its `init` proved that the task's user can read them.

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
        let usages = pass.data_dirs.values().map(|(usage, _)| usage);
        let tasks: Vec<_> = usages.flat_map(|usage| usage.prepared.iter().map(move |it| (usage, it))).collect();
        for (usage, prepared) in tasks {
            let Some(dir) = usage.dirs.first() else { continue };
            let owned = || (prepared.clone(), dir.clone(), usage.cli.clone());
            let (revision, path, cli) = owned();
            let duplicates = runtime::spawn_blocking(move || revision.providers.duplicates(&path, &cli));
            for package in duplicates.await {
                let copy = (dir.clone(), package.clone());
                if failed_before.contains(&copy) {
                    self.failed.insert(copy);
                } else if let Some(_locks) = usage.lock(runner).await {
                    let (revision, path, cli) = owned();
                    let replace = move || revision.providers.deduplicate(&path, &cli, &package);
                    if let Err(error) = runtime::spawn_blocking(replace).await {
                        debug!(path = %dir.display(), %error, "failed to replace a duplicate provider with a symlink");
                        self.failed.insert(copy);
                    }
                }
            }
        }
    }
}
