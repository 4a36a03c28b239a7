//! Distinguishes files that runs write into a local package from user edits.
//!
//! The operating system does not report who wrote a file. A change during a run is attributed to the run, unless the
//! module uses that file as an input or its configuration also changed. Until the file is modified between runs, the
//! package is compared as if the run had not written it.
//!
//! A new file that the module reads may come from a user, so it is treated as an edit. It is recorded only so that
//! rollbacks can skip it.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use super::files::{FileVersion, Files};
use super::path_uses::Access;
use super::selection::{PathUses, Role, is_executable};
use super::tree::FileStamp;
use crate::initialized::is_configuration;

/// The files that runs wrote into one package. Persisted, so that they are not mistaken for edits after a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct GeneratedFiles {
    written: BTreeMap<String, GeneratedFile>,
    /// The files that appeared during a run and are treated as edits, each as the last run left it.
    #[serde(rename = "appeared")]
    new_files: BTreeMap<String, FileVersion>,
    /// The files as they were before the runs in progress.
    #[serde(rename = "before")]
    baseline: Option<BTreeMap<String, FileVersion>>,
    /// The number of runs in progress.
    #[serde(skip)]
    active_runs: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct GeneratedFile {
    /// The file's metadata as the run left it.
    stamp: FileStamp,
    /// The file's version before any run wrote it, or `None` if it did not exist.
    original: Option<FileVersion>,
    /// Whether the module referenced the file at the time. If that changes, a user has turned the file into an input.
    #[serde(rename = "is_named")]
    is_referenced: bool,
}

impl GeneratedFiles {
    /// Records that a run is starting with these files, which [`Self::observe`] has already processed.
    pub(super) fn begin_run(&mut self, files: &Files) {
        self.active_runs += 1;
        self.baseline =
            Some(files.versions().map(|(entry, version)| (entry.name().into_owned(), version)).collect_map());
    }

    /// Records that a run finished. Call [`Self::observe`] next.
    pub(super) fn end_run(&mut self) {
        self.active_runs = self.active_runs.saturating_sub(1);
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &String> {
        self.written.keys()
    }

    /// Identifies the files that runs generated or modified, so that their changes are not treated as edits.
    pub(super) fn observe(&mut self, files: &mut Files) {
        let is_edited = |baseline: &BTreeMap<String, FileVersion>| {
            files
                .versions()
                .any(|(it, current)| is_configuration(&it.name()) && baseline.get(&*it.name()) != Some(&current))
        };
        let baseline = self.baseline.as_ref().filter(|baseline| !is_edited(baseline));
        let (mut previous_outputs, uses) = (std::mem::take(&mut self.written), &files.uses);
        for file in files.items.iter_mut().filter(|file| file.role == Role::Source && file.version.is_some()) {
            let (path, stamp) = (file.entry.name().into_owned(), file.entry.stamp);
            let is_still_generated = |it: &GeneratedFile| {
                (self.baseline.is_some() || it.stamp == stamp) && it.is_referenced == uses.references(&path)
            };
            let detect_new_output = || {
                let original = baseline?.get(&path).copied();
                (original != file.version && is_likely_generated(uses, &path, original)).then_some(original)
            };
            if let Some(original) = previous_outputs
                .remove(&path)
                .filter(is_still_generated)
                .map(|it| it.original)
                .or_else(detect_new_output)
            {
                (file.role, file.version) = (Role::Output, original);
                self.written
                    .insert(path.clone(), GeneratedFile { stamp, original, is_referenced: uses.references(&path) });
            }
        }
        let is_run_file = |path: &String, current: &FileVersion| match self.new_files.get(path) {
            Some(recorded) => recorded == current || self.baseline.is_some(),
            None => baseline.is_some_and(|baseline| !baseline.contains_key(path)),
        };
        let versions = files.versions().map(|(entry, version)| (entry.name().into_owned(), version));
        self.new_files = versions.filter(|(path, current)| is_run_file(path, current)).collect_map();
        files.run_generated = self.new_files.keys().cloned().collect_set();
        if self.active_runs == 0 {
            self.baseline = None;
        }
    }
}

/// Whether this file was probably created or changed by a run rather than a user.
fn is_likely_generated(uses: &PathUses, path: &str, original: Option<FileVersion>) -> bool {
    if uses.reads(path) || path.ends_with(super::ignore::FILE) {
        return false;
    }
    let Some((_, mode)) = original else { return true };
    let has_writer = uses.all().any(|it| it.access == Access::Other || it.access == Access::Write && it.covers(path));
    has_writer && !is_executable(path, mode) && !uses.references(path)
}
