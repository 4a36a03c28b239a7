//! The file reports that followers send to the leader, and what the cluster stores about all reports.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::extensible::{UnknownFields, is_default};
use crate::registry::{Files, ProviderAddresses};
use crate::task::TaskName;

/// Stands for no agent in [`Reporters`]. No agent can have this name.
const PLACEHOLDER: &str = "*";

/// A follower's report of its files to the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesReport {
    /// The follower's name.
    pub agent: String,
    /// The ID of the follower's data directory.
    pub instance: String,
    /// The process generation, and the report's sequence number within that process.
    pub sequence: (u64, u64),
    /// The follower's file hashes for each task that it has files for.
    pub tasks: BTreeMap<TaskName, Files>,
    /// The tasks that cannot be reported until a reload, because both the module and the configuration changed on disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unloaded: BTreeSet<TaskName>,
    /// The addresses in the follower's provider blocks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: ProviderAddresses,
}

/// What earlier leaders have learned from the agents' files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reporters {
    /// The agents whose files a leader on release 0.9 knows. It takes an empty list for a new cluster.
    instances: BTreeMap<String, String>,
    /// The first epoch after the last restore for which the files were compared.
    #[serde(rename = "restored")]
    pub restore_epoch: u64,
    /// The provider addresses that all voters last shared.
    #[serde(skip_serializing_if = "is_default")]
    pub shared_addresses: ProviderAddresses,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl Reporters {
    /// Whether no leader has compared its files with the tasks yet.
    pub fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }

    /// Makes every agent unknown to a later leader on release 0.9, which would take its files for an edit. Returns
    /// whether such a leader came before this one.
    pub fn take_over(&mut self) -> bool {
        self.unknown.remove("leaders");
        let previous = std::mem::replace(&mut self.instances, [(PLACEHOLDER.to_owned(), String::new())].into());
        previous.keys().any(|agent| agent != PLACEHOLDER)
    }
}
