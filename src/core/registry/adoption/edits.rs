//! Distinguishes edits to a task's block, variables or module from other file changes, such as to a global default or a
//! README. Only an edit undoes a rollback, deployment or deletion.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::definition::TaskSpec;
use crate::extensible::is_default;
use crate::registry::local_settings::portable_spec;
use crate::registry::{Files, ModuleScan, Task, TaskRevision};
use crate::revision::Digest;

/// Two hashes of one definition or package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Hashes {
    /// The full hash, as agents report it. Detects whether `code` still belongs to the files in effect, because a
    /// leader on release 0.3 does not update these hashes.
    #[serde(rename = "whole")]
    full: Digest,
    /// The hash of the content that only an edit changes.
    code: Digest,
}

impl Hashes {
    fn new(full: Option<&Digest>, code: Option<&Digest>) -> Option<Self> {
        Some(Self { full: *full?, code: *code? })
    }
}

/// The code hashes of the files in effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AdoptedCode {
    #[serde(skip_serializing_if = "is_default")]
    definition: Option<Hashes>,
    #[serde(skip_serializing_if = "is_default")]
    packages: BTreeMap<String, Hashes>,
}

impl AdoptedCode {
    /// Records the `code` hashes of an agent that has the files in effect. The agent may be missing some packages.
    pub(super) fn record(&mut self, in_effect: &Files, code: &Files) {
        self.definition = Hashes::new(in_effect.definition.as_ref(), code.definition.as_ref());
        for (key, digest) in &code.parts {
            if let Some(hashes) = Hashes::new(in_effect.parts.get(key), Some(digest)) {
                self.packages.insert(key.clone(), hashes);
            }
        }
    }

    /// Drops the hashes that do not belong to these files.
    pub(super) fn retain(&mut self, in_effect: &Files) {
        self.definition.take_if(|hashes| Some(hashes.full) != in_effect.definition);
        self.packages.retain(|key, hashes| in_effect.parts.get(key) == Some(&hashes.full));
    }

    /// Drops the hash of the task block.
    pub(super) fn forget_block(&mut self) {
        self.definition = None;
    }

    /// Whether the hash of the task block in the files in effect is recorded.
    pub(super) fn has_block_hash(&self, in_effect: &Files) -> bool {
        self.definition.is_some_and(|hashes| Some(hashes.full) == in_effect.definition)
    }

    /// Whether files with these `code` hashes are known to have the same task block and variables as the files in
    /// effect.
    pub(super) fn has_same_block(&self, in_effect: &Files, code: &Files) -> bool {
        self.definition.is_some()
            && self.definition == Hashes::new(in_effect.definition.as_ref(), code.definition.as_ref())
    }
}

impl Task {
    /// Whether a module package on disk differs at most in unused files from the one that last took effect.
    pub(in crate::registry) fn has_adopted_code(&self, key: &str, module_scan: &ModuleScan) -> bool {
        let pending_changes = &self.record.pending_changes;
        let in_effect = pending_changes.files_in_effect().parts.get(key);
        let recorded =
            pending_changes.code_in_effect().packages.get(key).filter(|hashes| Some(&hashes.full) == in_effect);
        let local_digests = [module_scan.code_digests.get(key), module_scan.legacy_code_digests.get(key)];
        recorded.is_some_and(|hashes| local_digests.contains(&Some(&hashes.code)))
            || self.has_same_code_files(key, module_scan)
    }

    /// Compares a package file by file with the last revision from the agents' files. That also works if an earlier
    /// release recorded no code hash, or hashed other files.
    fn has_same_code_files(&self, key: &str, module_scan: &ModuleScan) -> bool {
        let Some((revision, packed)) = self.last_from_files().zip(module_scan.packed.as_ref()) else { return false };
        let is_code = |(path, _): &(&String, &Digest)| !packed.unused.contains(*path);
        revision.spec.name == key
            && !revision.listing.is_empty()
            // Listings omit the executable bit, so equal listings of different packages mean a `chmod`.
            && revision.listing != packed.file_hashes
            && revision.listing.iter().filter(is_code).eq(packed.file_hashes.iter().filter(is_code))
    }
}

impl TaskRevision {
    /// Whether this revision has the task block and variables of `spec`, apart from the global defaults that `spec`
    /// inherits.
    pub(crate) fn has_same_block(&self, spec: &TaskSpec) -> bool {
        let mut revision_spec = TaskSpec { enabled: spec.enabled, ..portable_spec(&self.spec) };
        revision_spec.run.inherited.clone_from(&spec.run.inherited);
        revision_spec.block_digest() == portable_spec(spec).block_digest()
    }
}
