//! What agents tell the leader about their files, and which agents have done so.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::definition::TaskSpec;
use crate::extensible::{UnknownFields, is_default};
use crate::roster::{Agents, Files, Hash, Standing};
use crate::task::TaskName;

/// What a follower tells the leader about its files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesReport {
    /// Its name.
    pub agent: String,
    /// Its data directory.
    pub instance: String,
    /// The number of its process start, and that of the report within this process.
    pub sequence: (u64, u64),
    /// Its files of each task for which it has any.
    pub tasks: BTreeMap<TaskName, Files>,
    /// The tasks about which it can say nothing before a reload, because module and configuration have changed on its disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unloaded: BTreeSet<TaskName>,
    /// Below cluster version 7 only the hash of a definition is stored. These are its definitions that have such a
    /// hash, without their secrets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub definitions: BTreeMap<Hash, TaskSpec>,
}

/// The agents whose files the cluster knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reporters {
    /// The data directory of each, by name.
    instances: BTreeMap<String, String>,
    /// Those that led at their last report, each with the number of that process start.
    leaders: BTreeMap<String, u64>,
    /// The first epoch after the last restore for which the files were compared.
    pub restored: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl Reporters {
    /// Whether no leader has compared its files with the tasks yet.
    pub fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }

    /// Whether this agent has reported.
    pub fn knows(&self, agent: &str) -> bool {
        self.instances.contains_key(agent)
    }

    /// Records that an agent has reported. Returns the role in which it got the files that it has now: an agent that
    /// was restarted while it led got them as the leader. `instance` identifies its data directory, and `generation`
    /// one start of its process.
    pub fn record(&mut self, agent: &str, instance: &str, generation: u64, agents: &Agents) -> Standing {
        self.instances.retain(|known, _| agents.all.contains(known));
        self.leaders.retain(|known, _| agents.all.contains(known));
        let former_instance = self.instances.insert(agent.to_owned(), instance.to_owned());
        let generation_as_leader = self.leaders.remove(agent);
        let leads = agent == agents.leader;
        if leads {
            self.leaders.insert(agent.to_owned(), generation);
        }
        if former_instance.as_deref() != Some(instance) {
            Standing::NewMachine
        } else if generation_as_leader.is_some_and(|then| leads || then != generation) {
            Standing::Leader
        } else {
            Standing::Follower
        }
    }
}
