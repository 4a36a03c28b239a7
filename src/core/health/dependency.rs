//! What tasks need from outside the agent. Each dependency has one check.

use crate::definition::SourceId;

/// Something outside the agent that tasks need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependency {
    /// Consul, including permission to read the tasks' data.
    Consul,
    /// The inventories of the tasks.
    Inventory,
    /// Vault, including permission to read the tasks' secrets.
    Vault,
    /// The Terraform or OpenTofu binary.
    Terraform,
    /// The parent of the task directories.
    WorkingDir,
    /// Permission to execute the providers that are prepared in `working_dir`.
    Providers,
    /// The key that decrypts the stored tasks.
    StorageKey,
    /// The ability to start another process.
    Process,
    /// The devices of the targets that have a `check`.
    Target,
}

impl Dependency {
    /// The dependencies that serve the queries of tasks.
    pub const SOURCES: [Self; 2] = [Self::Consul, Self::Inventory];
    /// The dependencies of every task.
    pub const MACHINE: [Self; 2] = [Self::WorkingDir, Self::Process];

    /// Returns the check that covers this source.
    pub fn for_source(source: &SourceId) -> Self {
        match source {
            SourceId::Consul => Self::Consul,
            SourceId::Inventory(_) => Self::Inventory,
        }
    }

    /// Whether a leader needs this even if other members execute the runs.
    pub(super) fn is_for_leader(self) -> bool {
        Self::SOURCES.contains(&self) || self == Self::StorageKey
    }

    /// Returns the name used in the API, logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Consul => "consul",
            Self::Inventory => "inventory",
            Self::Vault => "vault",
            Self::Terraform => "terraform",
            Self::WorkingDir => "working-dir",
            Self::Providers => "providers",
            Self::StorageKey => "storage-key",
            Self::Process => "process",
            Self::Target => "target",
        }
    }

    /// Returns the display name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Consul => "Consul",
            Self::Inventory => "the inventories",
            Self::Vault => "Vault",
            Self::Terraform => "Terraform",
            Self::WorkingDir => "its `working_dir`",
            Self::Providers => "the providers",
            Self::StorageKey => "the stored data",
            Self::Process => "new processes",
            Self::Target => "the targets",
        }
    }

    /// Describes a failed check, as a phrase that follows the agent's name.
    pub fn failure(self) -> &'static str {
        match self {
            Self::Consul => "cannot read from Consul",
            Self::Inventory => "cannot read an inventory",
            Self::Vault => "cannot read from Vault",
            Self::Terraform => "cannot start Terraform",
            Self::WorkingDir => "cannot write to its working_dir",
            Self::Providers => "cannot start providers from its noexec working_dir",
            Self::StorageKey => "cannot decrypt the stored data",
            Self::Process => "cannot start a process",
            Self::Target => "cannot reach a device that another agent reaches",
        }
    }
}
