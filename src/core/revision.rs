//! The module of a task revision: the code that runs apply, identical on every agent.
//!
//! A module consists of provider versions and *packages*, the directories that `terraform init` installs: the module
//! itself, and each nested module with its own source. [`ModuleSnapshot`] is the small metadata record.
//! [`RevisionContent`] holds the files, and is read only by agents that do not have them.
//!
//! A new module is a *draft*. Its first run initializes and validates it, and sends back what `init` fetched.
//!
//! `registry` manages the rest of a revision and decides when to create one. `terraform::revision` reads and writes the
//! files.
//!
//! # Invariants
//!
//! - No run writes Terraform state until a majority has stored the revision that it uses.

mod digest;
mod layer;

use std::collections::BTreeMap;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::VALUE_MAX;
use serde::{Deserialize, Serialize};

pub use self::digest::{Digest, ParseHashError, RevisionId};
pub use self::layer::Layer;

/// Maximum total size of a revision's compressed files, in bytes.
pub const FILES_SIZE_MAX: usize = 8 << 20;
/// The maximum number of hashes retained from earlier revisions to detect outdated files.
const MAX_REPLACED_HASHES: usize = 32;

/// The hashes of a package's files, by name.
pub type FileHashes = BTreeMap<String, Digest>;

/// The sources of a task's module and providers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleDefinition {
    /// The module source. A local source is an absolute path, with or without `file://`.
    pub module: String,
    /// The module version constraint.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The source and version constraint of each provider that the task lists.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub providers: BTreeMap<String, (Option<String>, Option<String>)>,
}

impl ModuleDefinition {
    /// Whether the module is a local directory on the agent.
    pub fn is_local(&self) -> bool {
        self.local_path().is_some()
    }

    /// Whether both definitions refer to the same module, and can therefore share pinned versions. Local paths may
    /// differ.
    pub fn has_same_source(&self, other: &Self) -> bool {
        self.is_local() && other.is_local() || self.module == other.module && self.version == other.version
    }

    /// Returns a local module's source without the scheme.
    pub fn local_path(&self) -> Option<&str> {
        Some(self.module.trim_prefix("file://")).filter(|path| path.starts_with('/'))
    }

    /// Returns a local module's package directory: the source up to any `//` subdirectory separator.
    pub fn directory(&self) -> Option<&str> {
        self.local_path().map(|path| path.split_once("//").map_or(path, |(package, _)| package))
    }

    /// Hashes the definition, excluding a local package's path, which may differ between agents.
    pub fn digest(&self) -> Digest {
        let module = self.local_path().unwrap_or(&self.module).strip_prefix(self.directory().unwrap_or_default());
        Digest::of(&(module, &self.version, &self.providers))
    }
}

/// A directory that `terraform init` installs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// The hash of the package's files.
    pub digest: Digest,
    /// Whether the files are stored in [`RevisionContent`]. If not, only an agent with identical files can run the
    /// task.
    pub is_stored: bool,
    /// A local package's directory on the originating agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The commit, if the package came from Git.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The version, if the package came from a registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Whether the hash covers file modes. `false` for release 0.2, which also hashed a different set of files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_modes: bool,
    /// Unstored paths that a local package reads, relative to its directory. They must exist on every agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// Whether a local package accesses paths outside its directory, which would not resolve from a copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_own_directory: bool,
    /// The hash excluding files created during a run, or `None` if there are no such files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_run_files: Option<Digest>,
}

impl Package {
    /// Whether an agent whose local files differ can run the package from the stored copy.
    pub fn can_run_from_copy(&self) -> bool {
        self.is_stored && !self.needs_own_directory && !self.needs.iter().any(|path| path.starts_with("../"))
    }
}

/// Why a revision was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RevisionCause {
    /// The task had no revision yet.
    #[default]
    First,
    /// The module source or a version constraint changed.
    Definition,
    /// Files or variables changed.
    Edit,
    /// An operator requested the latest versions.
    Upgrade,
    /// An operator deployed a definition.
    Deploy,
    /// An operator rolled back to an earlier revision.
    Rollback,
}

impl RevisionCause {
    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Definition => "definition",
            Self::Edit => "edit",
            Self::Upgrade => "upgrade",
            Self::Deploy => "deploy",
            Self::Rollback => "rollback",
        }
    }
}

/// Where, when and why a revision was created.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionOrigin {
    /// The agent that supplied the files.
    pub agent: String,
    /// Identifies the agent's data directory.
    pub instance: String,
    /// The epoch in which the revision was drafted.
    pub epoch: u64,
    /// Creation time, in Unix seconds.
    pub at: i64,
    /// Why the revision was created.
    pub cause: RevisionCause,
}

/// Describes the module of one revision: its packages, the versions of its providers, and a hash of its variables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleSnapshot {
    /// The revision number, starting at 1 for each task.
    pub number: u64,
    /// Where the module and the providers come from.
    pub definition: ModuleDefinition,
    /// The hash of the variables that are not sensitive.
    pub variables: Digest,
    /// The packages, by Terraform module key. The key of the task's own module is the task name.
    pub packages: BTreeMap<String, Package>,
    /// The version of each provider, by its address.
    pub providers: BTreeMap<String, String>,
    /// The module's contribution to a run's fingerprint. `None` if the module may read files outside its package.
    pub module_hash: Option<(Digest, Digest)>,
    /// Whether a run has initialized and validated the module. Until then it is a draft.
    pub is_validated: bool,
    /// Where, when and why the revision was created.
    pub origin: RevisionOrigin,
    /// Hashes of earlier revisions' sources, variables and local packages, oldest first. Files that match one are
    /// outdated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<RevisionId>,
}

impl ModuleSnapshot {
    /// Returns the revision ID, which is derived from the module, providers and variables.
    pub fn id(&self) -> RevisionId {
        Digest::of(&(self.definition.digest(), self.variables, self.code_digest())).short()
    }

    /// Hashes the packages and providers.
    pub fn code_digest(&self) -> Digest {
        let packages: Vec<_> = self.packages.iter().map(|(key, package)| (key, package.digest)).collect();
        Digest::of(&(packages, &self.providers))
    }

    /// Whether the cluster stores all of the module's files.
    pub fn is_stored(&self) -> bool {
        self.packages.values().all(|package| package.is_stored)
    }

    /// Returns the packages that are local directories on an agent.
    pub fn local_packages(&self) -> impl Iterator<Item = (&String, &Package)> {
        self.packages.iter().filter(|(_, package)| package.path.is_some())
    }

    /// Whether `init` downloaded the package with this key, in which case the revision pins its version.
    pub fn is_fetched(&self, key: &str, task: &str) -> bool {
        self.packages.get(key).is_some_and(|it| it.path.is_none()) && !(key == task && self.definition.is_local())
    }

    /// Returns the hashes of the revision's parts that come from local files: the module definition, the variables and
    /// each local module directory.
    fn part_hashes(&self) -> impl Iterator<Item = RevisionId> {
        let files = self.local_packages().map(|(_, package)| package.digest);
        [self.definition.digest(), self.variables].into_iter().chain(files).map(Digest::short)
    }

    /// Turns this unvalidated module into the successor of the stored revision `previous`.
    #[must_use]
    pub fn into_successor_of(mut self, previous: Option<&Self>) -> Self {
        let Some(previous) = previous else { return Self { number: 1, ..self } };
        self.replaced.clone_from(&previous.replaced);
        // The first revision keeps the module hash from earlier releases, so upgrading the agent triggers no runs.
        self.module_hash = if self.code_digest() == previous.code_digest() {
            previous.module_hash
        } else {
            self.module_hash.map(|_| (self.code_digest(), self.code_digest()))
        };
        if self.id() == previous.id() {
            return Self { number: previous.number, origin: previous.origin.clone(), ..self };
        }
        let current_parts: Vec<RevisionId> = self.part_hashes().collect();
        self.replaced.extend(previous.part_hashes());
        self.replaced.retain(|part| !current_parts.contains(part));
        self.replaced.drain(..self.replaced.len().saturating_sub(MAX_REPLACED_HASHES));
        Self { number: previous.number + 1, ..self }
    }
}

/// The content of a revision, or of one [`Layer`] of it.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RevisionContent {
    /// The revision that the content belongs to.
    pub id: RevisionId,
    /// Terraform's manifest of installed modules. In a first draft, `None` keeps the manifest in the task directory.
    pub manifest: Option<Vec<u8>>,
    /// The dependency lock file, or empty if there is none. `None` keeps the existing file, as for `manifest`.
    pub lock: Option<String>,
    /// The non-sensitive variables, as in the task definition.
    pub variables: BTreeMap<String, String>,
    /// The compressed files of each stored package.
    pub packages: BTreeMap<String, Vec<u8>>,
}

impl std::fmt::Debug for RevisionContent {
    /// Omits files and variable values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RevisionContent").field("id", &self.id).finish_non_exhaustive()
    }
}

impl RevisionContent {
    /// Returns the number of bytes available for another package.
    pub fn remaining_capacity(&self) -> usize {
        FILES_SIZE_MAX.saturating_sub(self.packages.values().map(Vec::len).sum())
    }

    /// Whether the content fits in a register. If the files are within their limit, only the variables can be too
    /// large.
    pub fn fits(&self) -> bool {
        /// An upper bound on encoding and encryption overhead.
        const OVERHEAD: usize = 64 << 10;
        quorate_proto::codec::encode(self).is_ok_and(|bytes| bytes.len() + OVERHEAD <= VALUE_MAX)
    }
}

/// The leader's instructions on which revision a run uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionAssignment {
    /// The stored revision.
    pub stored: Option<ModuleSnapshot>,
    /// A module that is not validated yet, which the run uses instead of the stored revision.
    pub draft: Option<ModuleSnapshot>,
    /// Whether the run sends the draft back once it is validated. `false` for an inspection of edited files.
    #[serde(rename = "is_kept")]
    pub is_persisted: bool,
    /// The deployment step that the run performs, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "deploying")]
    pub deployment_role: Option<DeploymentRunKind>,
}

impl RevisionAssignment {
    /// Returns the module that the run uses.
    pub fn module(&self) -> Option<&ModuleSnapshot> {
        self.draft.as_ref().or(self.stored.as_ref())
    }

    /// Returns the revision ID, or `None` for an unvalidated module, which `init` may still change.
    pub fn id(&self) -> Option<RevisionId> {
        if self.draft.is_some() { None } else { self.stored.as_ref().map(ModuleSnapshot::id) }
    }

    /// Returns the module's contribution to the run's fingerprint, if known.
    pub fn module_hash(&self) -> Option<[u8; 32]> {
        let hash = match &self.draft {
            Some(draft) => draft.clone().into_successor_of(self.stored.as_ref()).module_hash,
            None => self.stored.as_ref()?.module_hash,
        };
        hash.map(Digest::join_halves)
    }

    /// Returns the module to store, given a validated draft that includes what `init` fetched.
    pub fn validated(&self, draft: ModuleSnapshot) -> ModuleSnapshot {
        ModuleSnapshot { is_validated: true, ..draft.into_successor_of(self.stored.as_ref()) }
    }

    /// Records that the leader has stored `module`, replacing the draft.
    pub fn complete(&mut self, module: ModuleSnapshot) {
        (self.stored, self.draft) = (Some(module), None);
    }
}

/// The steps of a deployment or rollback, in order. Each is a separate run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeploymentRunKind {
    /// Generates the plan to show to the user. The executing agent keeps the plan file.
    Plan,
    /// Plans again after the user confirms.
    Check,
    /// Applies this plan. The leader has verified that the revision and inputs are unchanged.
    Apply(ReviewedPlan),
}

/// The plan that a deployment showed to the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewedPlan {
    /// The run that generated the plan.
    pub run: crate::ids::RunId,
    /// A hash of the planned resource actions.
    pub actions: Digest,
}

/// Local packages and their files, as read by an agent or client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackedModule {
    /// The packages, keyed as in a revision.
    pub packages: BTreeMap<String, Package>,
    /// The package files.
    pub content: RevisionContent,
    /// The files of the task's own package.
    pub file_hashes: FileHashes,
    /// See [`ModuleSnapshot::module_hash`].
    pub module_hash: Option<(Digest, Digest)>,
}
