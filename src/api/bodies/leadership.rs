//! Bodies for past leaders and the health of members.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A leadership term, as seen by the responding agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct LeadershipBody {
    /// The agent.
    pub leader: String,
    /// The epoch.
    pub epoch: u64,
    /// The start time, RFC 3339 in UTC with milliseconds.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub from: String,
    /// The end time, in the same format. Null for the current term.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub until: Option<String>,
    /// Why the agent became the leader.
    pub why: String,
    /// Why the term ended. Empty if it has not ended or the reason is unknown.
    pub end: String,
}

/// The health that a member reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct MemberHealthBody {
    /// The member's Lifeguard local health score, from 0 (healthy) to 8 (slowest).
    #[cfg_attr(test, schemars(range(max = 8)))]
    pub health_score: u8,
    /// The remaining lease in milliseconds. Absent unless the member is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_left_ms: Option<u64>,
    /// Why the member is not ready. Absent if it is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_ready: Option<String>,
    /// The name of its local time zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// The offsets of that zone from UTC in each month of this year, in seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub utc_offsets: Vec<i32>,
    /// When the certificate of its API expires, RFC 3339. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expiry: Option<String>,
    /// A problem with the member's Consul service registration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registration_warning: Option<String>,
    /// Whether the member's disk finishes its writes, but slowly.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub slow_disk: bool,
    /// The commit that the binary was built from. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The tasks whose module, variables or version constraints on this agent differ from their revision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differing_copies: Vec<String>,
    /// The name and the version of its Terraform. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terraform: Option<String>,
    /// The tasks whose stored state was written by a newer Terraform version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub terraform_too_old_for: Vec<String>,
    /// Why the member cannot run tasks, by check: `consul`, `vault`, `terraform`. Absent if all checks pass.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cannot_work: BTreeMap<String, String>,
    /// For each of those checks: which setting to raise if the member hit a limit, and otherwise an empty string.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limit_advice: BTreeMap<String, String>,
    /// Whether those checks fail only for sources of pools, which the agent can run with their last applied instances.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_pool_sources_fail: bool,
    /// The tasks that the member prepared in advance. Absent if it prepares none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<super::StandbyBody>,
    /// The names of the member's `notify` blocks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<Vec<String>>,
    /// When the member's latest reload failed, RFC 3339. Absent after a successful reload or a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload_failed_at: Option<String>,
    /// The command that checks the files of that reload. Requires the `read` role for all tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_check_command: Option<String>,
    /// The keys whose changes in the member's reloaded configuration await a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs_restart: Vec<String>,
    /// A hash of the values of each target and window, under keys such as `target "fw"`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub blocks: BTreeMap<String, String>,
    /// The targets and windows that the member is missing, by enabled task.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missing_blocks: BTreeMap<String, Vec<String>>,
}

/// The Consul witness (`witness "consul"`), which is the tiebreaker for two agents, as last read by the responding
/// agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct WitnessBody {
    /// The agents that can continue without the other one.
    pub names: Vec<String>,
    /// Whether the responding agent is currently operating without its peer.
    pub alone: bool,
    /// Why Consul is not responding. Absent if it responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The cluster version, which determines the features and storage formats in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ClusterVersionBody {
    /// The active version.
    pub version: u8,
    /// The highest version that the responding agent supports.
    pub newest: u8,
    /// The agents that block a version increase: older releases, absent voters, and agents with `cluster { version }`.
    pub held_by: Vec<String>,
    /// The agents that are older than the cluster. They cannot become the leader, become voters or execute runs.
    pub too_old: Vec<String>,
}

/// A member that is alive, but cannot replicate with some others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ReplicationFaultBody {
    /// The member that is probably at fault.
    pub member: String,
    /// The member's gossip address.
    pub address: String,
    /// `tcp` or `udp`, or `storage` if the member stores no writes although no network fault is known.
    pub protocol: String,
    /// The peers at the other end, and what to check.
    pub text: String,
}
