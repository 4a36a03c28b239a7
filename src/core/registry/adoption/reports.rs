//! The file reports that agents send to the leader, and the record of which agents have reported.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::extensible::{UnknownFields, is_default};
use crate::registry::{Agents, Files, ReporterRole};
use crate::task::TaskName;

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
}

/// The agents that have reported their files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reporters {
    /// Each agent's data directory ID, keyed by agent name.
    instances: BTreeMap<String, String>,
    /// The process generation of each agent that was the leader at its last report.
    leaders: BTreeMap<String, u64>,
    /// The first epoch after the last restore for which the files were compared.
    #[serde(rename = "restored")]
    pub restore_epoch: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl Reporters {
    /// Whether no leader has compared its files with the tasks yet.
    pub fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }

    /// Whether this agent has reported.
    pub fn has_reported(&self, agent: &str) -> bool {
        self.instances.contains_key(agent)
    }

    /// Forgets the agents that cannot become the leader, as each task's [`PendingChanges`](super::PendingChanges) does.
    /// Without the hashes of an agent's earlier files, its next report would look like an edit. Returns whether any
    /// agent was forgotten.
    pub fn retain(&mut self, agents: &Agents) -> bool {
        let previous_count = self.instances.len();
        self.instances.retain(|name, _| agents.all.contains(name));
        self.leaders.retain(|name, _| agents.all.contains(name));
        self.instances.len() < previous_count
    }

    /// Records that an agent has reported. Returns the role that it had when it loaded its current configuration files:
    /// an agent that was restarted as the leader is treated as the leader. `instance` identifies its data directory,
    /// and `generation` its process.
    pub fn record(&mut self, agent: &str, instance: &str, generation: u64, agents: &Agents) -> ReporterRole {
        self.retain(agents);
        let previous_instance = self.instances.insert(agent.to_owned(), instance.to_owned());
        let generation_as_leader = self.leaders.remove(agent);
        let is_leader = agent == agents.leader;
        if is_leader {
            self.leaders.insert(agent.to_owned(), generation);
        }
        if previous_instance.as_deref() != Some(instance) {
            ReporterRole::NewMachine
        } else if generation_as_leader.is_some_and(|previous| is_leader || previous != generation) {
            ReporterRole::Leader
        } else {
            ReporterRole::Follower
        }
    }
}
