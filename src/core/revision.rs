//! The module in a revision of a task: the code that its runs apply, the same on every agent.
//!
//! It has the *packages* (the directories that `terraform init` installs: the module itself, and each nested module with a
//! source of its own) and the version of each provider. [`ModuleSnapshot`] describes them and is small. [`RevisionContent`] has the
//! bytes, and is read only by an agent that lacks them.
//!
//! A new one is a *draft*. Its first run initialises and validates it, and sends back what `init` has fetched.
//!
//! # Invariants
//!
//! - Nothing writes a state before a majority has the revision that it uses.
//!
//! # Not here
//!
//! The rest of a revision and what makes a new one (`roster`), reading and writing files (`terraform::revision`).

mod digest;
mod layer;

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::VALUE_MAX;
use serde::{Deserialize, Serialize};

pub use self::digest::{Digest, ParseHashError, RevisionId};
pub use self::layer::Layer;

/// The most bytes of compressed files that a revision stores.
pub const FILES_SIZE_MAX: usize = 8 << 20;
/// The number of replaced parts that are recognised as old.
const REPLACED_MAX: usize = 32;

/// The hash of each file of a package, by name.
pub type FileHashes = BTreeMap<String, Digest>;

/// Where the module and the providers of a task come from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleDefinition {
    /// The source of the module. A local one is an absolute path, with or without `file://`.
    pub module: String,
    /// The constraint for its version.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The source and the version constraint of each provider that the task names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub providers: BTreeMap<String, (Option<String>, Option<String>)>,
}

impl ModuleDefinition {
    /// Whether the module is a directory of the agent.
    pub fn is_local(&self) -> bool {
        self.local_path().is_some()
    }

    /// Whether both name the same module, so that its pins apply to both. The path of a local one may differ.
    pub fn has_same_source(&self, other: &Self) -> bool {
        self.is_local() && other.is_local() || self.module == other.module && self.version == other.version
    }

    /// The source of a local module without its scheme.
    pub fn local_path(&self) -> Option<&str> {
        Some(self.module.strip_prefix("file://").unwrap_or(&self.module)).filter(|path| path.starts_with('/'))
    }

    /// The directory of a local module's package. A `//` separates it from the module's directory in it.
    pub fn directory(&self) -> Option<&str> {
        self.local_path().map(|path| path.split_once("//").map_or(path, |(package, _)| package))
    }

    /// A hash without the place of a local package, which may differ between agents.
    pub fn digest(&self) -> Digest {
        let module = self.local_path().unwrap_or(&self.module).strip_prefix(self.directory().unwrap_or_default());
        Digest::of(&(module, &self.version, &self.providers))
    }
}

/// A directory that `terraform init` installs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// The hash of its files.
    pub digest: Digest,
    /// Whether [`RevisionContent`] has its files. If not, only an agent with the same files can run the task.
    pub is_stored: bool,
    /// The directory of a local one, on the agent from which it came.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Its commit, if it came from Git.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Its version, if it came from a registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// `false`: release 0.2 has hashed it, without modes and with another choice of files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_modes: bool,
    /// The paths that a local one reads and that are not stored, relative to its directory. Each agent must have them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// A local one reaches paths around its directory, which a copy would not find.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_own_directory: bool,
    /// The hash without the files that appeared during a run. `None`: it has no such files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_run_files: Option<Digest>,
}

impl Package {
    /// Whether an agent can run it whose own directory has other files.
    pub fn can_run_from_copy(&self) -> bool {
        self.is_stored && !self.needs_own_directory && !self.needs.iter().any(|path| path.starts_with("../"))
    }
}

/// Why a revision was made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RevisionCause {
    /// The task had none.
    #[default]
    First,
    /// The source of the module or a version constraint has changed.
    Definition,
    /// Files or variables have changed.
    Edit,
    /// An operator has asked for the newest versions.
    Upgrade,
    /// An operator has sent a definition.
    Deploy,
    /// An operator has gone back to an earlier revision.
    Rollback,
}

impl RevisionCause {
    /// The word in the API.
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

/// Where and why a revision was made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionOrigin {
    /// The agent whose files it has.
    pub agent: String,
    /// The data directory of that agent.
    pub instance: String,
    /// The epoch under which it was drafted.
    pub epoch: u64,
    /// In seconds since 1970.
    pub at: i64,
    /// Why.
    pub cause: RevisionCause,
}

/// Describes the module of one revision: its packages, the versions of its providers, and a hash of its variables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleSnapshot {
    /// 1 for the first revision of its task.
    pub number: u64,
    /// Where the module and the providers come from.
    pub definition: ModuleDefinition,
    /// The hash of the variables that are not sensitive.
    pub variables: Digest,
    /// By Terraform's key of the module. That of the task's module is the name of the task.
    pub packages: BTreeMap<String, Package>,
    /// The version of each provider, by its address.
    pub providers: BTreeMap<String, String>,
    /// Stands for the module in the fingerprint of a run. `None`: the module may read files outside of its package.
    pub module_hash: Option<(Digest, Digest)>,
    /// A run has initialised and validated it. Until then it is a draft.
    pub is_validated: bool,
    /// Where and why it was made.
    pub origin: RevisionOrigin,
    /// The parts of earlier revisions, oldest first. Files with one of them are outdated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<RevisionId>,
}

impl ModuleSnapshot {
    /// Its name. The same module, providers and variables have the same name.
    pub fn id(&self) -> RevisionId {
        Digest::of(&(self.definition.digest(), self.variables, self.code())).short()
    }

    /// The hash of its packages and providers.
    pub fn code(&self) -> Digest {
        let packages: Vec<_> = self.packages.iter().map(|(key, package)| (key, package.digest)).collect();
        Digest::of(&(packages, &self.providers))
    }

    /// Whether the cluster has all its files.
    pub fn is_stored(&self) -> bool {
        self.packages.values().all(|package| package.is_stored)
    }

    /// The packages that are directories of an agent.
    pub fn local_packages(&self) -> impl Iterator<Item = (&String, &Package)> {
        self.packages.iter().filter(|(_, package)| package.path.is_some())
    }

    /// Whether `init` has downloaded the package with this key, which is then a pin of this task.
    pub fn is_fetched(&self, key: &str, task: &str) -> bool {
        self.packages.get(key).is_some_and(|it| it.path.is_none()) && !(key == task && self.definition.is_local())
    }

    /// The hashes of the parts that agents have copies of.
    fn parts(&self) -> impl Iterator<Item = RevisionId> {
        let files = self.local_packages().map(|(_, package)| package.digest);
        [self.definition.digest(), self.variables].into_iter().chain(files).map(Digest::short)
    }

    /// This draft as the successor of the stored revision.
    #[must_use]
    pub fn after(mut self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return Self { number: 1, ..self } };
        self.replaced.clone_from(&before.replaced);
        // The first revision has the hash that earlier releases gave the module, so an upgrade of the agent runs nothing.
        self.module_hash = if self.code() == before.code() {
            before.module_hash
        } else {
            self.module_hash.map(|_| (self.code(), self.code()))
        };
        if self.id() == before.id() {
            return Self { number: before.number, origin: before.origin.clone(), ..self };
        }
        let present: Vec<RevisionId> = self.parts().collect();
        self.replaced.extend(before.parts());
        self.replaced.retain(|part| !present.contains(part));
        self.replaced.drain(..self.replaced.len().saturating_sub(REPLACED_MAX));
        Self { number: before.number + 1, ..self }
    }
}

/// The bytes of a revision, or of one [`Layer`] of it.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RevisionContent {
    /// The revision to which it belongs.
    pub id: RevisionId,
    /// Terraform's list of the installed modules. `None`, in a first draft: the list in the task's directory stays.
    pub manifest: Option<Vec<u8>>,
    /// The dependency lock file; empty: there is none. `None`: as for `manifest`.
    pub lock: Option<String>,
    /// The variables that are not sensitive, as in the definition of a task.
    pub variables: BTreeMap<String, String>,
    /// The compressed files of each stored package.
    pub packages: BTreeMap<String, Vec<u8>>,
}

impl std::fmt::Debug for RevisionContent {
    /// Without files and values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RevisionContent").field("id", &self.id).finish_non_exhaustive()
    }
}

impl RevisionContent {
    /// The bytes that one more package may have.
    pub fn room(&self) -> usize {
        FILES_SIZE_MAX.saturating_sub(self.packages.values().map(Vec::len).sum())
    }

    /// Whether it fits into a register. With its files within their limit, only the variables can be too large.
    pub fn fits(&self) -> bool {
        /// More than the encoding and the encryption add.
        const OVERHEAD: usize = 64 << 10;
        quorate_proto::codec::encode(self).is_ok_and(|bytes| bytes.len() + OVERHEAD <= VALUE_MAX)
    }
}

/// What the leader tells a run about its revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionOrder {
    /// The stored revision.
    pub stored: Option<ModuleSnapshot>,
    /// The draft that the run uses in its place.
    pub draft: Option<ModuleSnapshot>,
    /// The run sends the draft back when it is valid. An inspection of edited files does not.
    pub is_kept: bool,
    /// The part of the run in a deployment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploying: Option<Deploying>,
}

impl RevisionOrder {
    /// The module of the run.
    pub fn module(&self) -> Option<&ModuleSnapshot> {
        self.draft.as_ref().or(self.stored.as_ref())
    }

    /// Its name. `None`: it is a draft, which `init` may still change.
    pub fn id(&self) -> Option<RevisionId> {
        if self.draft.is_some() { None } else { self.stored.as_ref().map(ModuleSnapshot::id) }
    }

    /// What stands for it in the fingerprint of the run. `None`: that is unknown.
    pub fn module_hash(&self) -> Option<[u8; 32]> {
        let hash = match &self.draft {
            Some(draft) => draft.clone().after(self.stored.as_ref()).module_hash,
            None => self.stored.as_ref()?.module_hash,
        };
        hash.map(Digest::whole)
    }

    /// The module to store, when the draft has got what `init` has fetched and is valid.
    pub fn validated(&self, draft: ModuleSnapshot) -> ModuleSnapshot {
        ModuleSnapshot { is_validated: true, ..draft.after(self.stored.as_ref()) }
    }

    /// The leader has that module.
    pub fn complete(&mut self, module: ModuleSnapshot) {
        (self.stored, self.draft) = (Some(module), None);
    }
}

/// The runs of a deployment or a roll-back, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Deploying {
    /// It makes the plan that is shown, and its agent keeps the file.
    Plan,
    /// It plans again after a person has confirmed.
    Check,
    /// It applies this plan. The leader knows that revision and inputs are the same.
    Apply(ShownPlan),
}

/// The plan that a deployment has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownPlan {
    /// The run that made it.
    pub run: crate::ids::RunId,
    /// A hash of what it does to each resource.
    pub actions: Digest,
}

/// Local packages with their files, as an agent or a client has read them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackedModule {
    /// By key, as in a revision.
    pub packages: BTreeMap<String, Package>,
    /// Their files.
    pub content: RevisionContent,
    /// The files of the task's own package.
    pub listing: FileHashes,
    /// The documents, backups and dotfiles that the module does not use, in this listing or an earlier one.
    pub unused: BTreeSet<String>,
    /// See [`ModuleSnapshot::module_hash`].
    pub module_hash: Option<(Digest, Digest)>,
}
