//! The resolved settings of all modules, and the configuration warnings.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use quorate_base::listener::{Addr, Limits};
use quorate_base::socket_owner::TrustedUsers;
use quorate_base::tls::server::Tls;
use quorate_core::access::AccessRules;
use quorate_core::{definition, task};
use quorate_proto::MemberId;
use quorate_proto::at_rest::Keys;
use quorate_proto::identity::AgentRole;
use quorate_report::logging::LogSettings;
use quorate_report::{audit, notify, telemetry};
use quorate_source::{consul, vault};

use super::diagnostic::Diagnostic;
use super::object_context::ObjectContext;

/// Port of the API.
pub const HTTP_PORT: u16 = 8558;
/// Port of gossip (UDP) and control (TCP).
pub const GOSSIP_PORT: u16 = 8559;
/// The default data directory.
pub const DATA_DIR: &str = "quorate-data";
/// The local administrator's socket, in the data directory.
pub const ADMIN_SOCKET: &str = "admin.sock";
/// The default name of a cluster.
pub const CLUSTER_NAME: &str = "quorate";
/// The default address of the API, on the loopback.
pub const HTTP_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), HTTP_PORT);

/// A whole configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// This agent's ID.
    pub id: MemberId,
    /// Information about the configuration itself, such as its warnings.
    pub metadata: Metadata,
    /// The API listener, access control and audit trail.
    pub api: ApiSettings,
    /// The absolute path of the directory for votes and replicated data.
    pub data_dir: PathBuf,
    /// Where runs execute, and with which limits.
    pub runs: RunSettings,
    /// Logging, notifications and tracing.
    pub reporting: Reporting,
    /// The cluster settings, or `None` for a single agent that is always the leader, as in CTS.
    pub cluster: Option<HighAvailability>,
    /// The tasks, in configuration order.
    pub tasks: Vec<definition::spec::TaskSpec>,
    /// The targets and windows that tasks reference.
    pub blocks: quorate_core::rollout::RolloutBlocks,
    /// The driver and its providers.
    pub terraform: quorate_terraform::Settings,
    /// The servers from which tasks get data and secrets.
    pub sources: Sources,
}

/// The servers from which tasks get data and secrets.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sources {
    /// The Consul settings, if the configuration has a `consul` block or uses Consul. The agent registers there, and
    /// may store Terraform state there.
    pub consul: Option<consul::Settings>,
    /// The fallback Consul settings from the environment or the defaults. Only used for reads by tasks that are added
    /// later.
    pub default_consul: Option<consul::Settings>,
    /// The `inventory` blocks.
    pub inventories: Vec<quorate_source::inventory::Settings>,
    /// The Vault settings, if an address is configured.
    pub vault: Option<vault::Settings>,
}

impl Sources {
    /// The Consul from which tasks read services and keys. Only a witness has none.
    pub fn consul_for_tasks(&self) -> Option<&consul::Settings> {
        self.consul.as_ref().or(self.default_consul.as_ref())
    }
}

/// Information about the configuration itself, such as its warnings.
#[derive(Debug, Clone, PartialEq)]
pub struct Metadata {
    /// Whether the ID is set explicitly. The default is "cts-" followed by the host name.
    pub is_id_configured: bool,
    /// Whether there is a `consul` block. Without one, [`Sources::consul`] depends on the tasks.
    pub has_consul_block: bool,
    /// Environment variables that are treated as secrets.
    pub env_names: EnvNames,
    /// The variable files of all tasks. They are excluded from stored modules.
    pub variable_files: Vec<PathBuf>,
    /// Warnings and notes; none of them stops the agent.
    pub warnings: Vec<Diagnostic>,
}

/// The API listener, access control and audit trail.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiSettings {
    /// The address of the API.
    pub addr: Addr,
    /// The TLS settings, or `None` for plain HTTP.
    pub tls: Option<Tls>,
    /// The connection limits.
    pub limits: Limits,
    /// The access rules, or `None` without an `access` block.
    pub access: Option<AccessRules>,
    /// Whether remote callers have unauthenticated write access, as allowed by `insecure = true`.
    pub insecure: bool,
    /// The local users that are not limited to the `read` role.
    pub trusted_users: TrustedUsers,
    /// The audit settings, or `None` if auditing is disabled.
    pub audit: Option<audit::Settings>,
    /// The context for parsing task objects from the API.
    pub object_context: ObjectContext,
}

/// Logging, notifications and tracing.
#[derive(Debug, Clone, PartialEq)]
pub struct Reporting {
    /// The log settings.
    pub log: LogSettings,
    /// The notification receivers.
    pub notify: Vec<notify::Settings>,
    /// The trace collector, if any.
    pub telemetry: Option<telemetry::Settings>,
}

/// Where runs execute, and with which limits.
#[derive(Debug, Clone, PartialEq)]
pub struct RunSettings {
    /// The absolute path of the directory that contains the task directories.
    pub working_dir: PathBuf,
    /// The configured maximum of concurrent runs, which replaces the default limits.
    pub max_parallel: Option<u16>,
    /// Which agents execute runs.
    pub executors: definition::spec::Executors,
    /// This agent's labels and capacity.
    pub executor: definition::spec::Executor,
    /// The retention limits for run logs.
    pub logs: task::LogLimits,
    /// The run environment for all tasks.
    pub env: definition::spec::RunEnv,
}

impl RunSettings {
    /// Whether `capacity` has the value that it gets by default.
    pub fn has_default_capacity(&self) -> bool {
        self.executor.capacity == usize::from(crate::resolve::executors::default_capacity(self.max_parallel))
    }
}

impl Settings {
    /// The role of this agent.
    pub fn role(&self) -> AgentRole {
        self.cluster.as_ref().map_or(AgentRole::Agent, |ha| ha.cluster.role)
    }

    /// Whether this agent may execute a task's runs, and so needs its provider blocks and the values of its templates.
    pub fn may_run(&self, task: &definition::spec::TaskSpec) -> bool {
        self.runs.executors != definition::spec::Executors::Members
            || task.run.run_on.allows(&self.id, &self.runs.executor.labels)
    }
}

/// Names of the environment variables that templates read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvNames {
    /// Variables for the agent's own secrets. Runs do not need them.
    pub agent_secrets: BTreeSet<String>,
    /// Variables that templates read for runs.
    pub run_secrets: BTreeSet<String>,
}

impl EnvNames {
    /// Returns the variables of both kinds.
    pub fn all(&self) -> BTreeSet<String> {
        &self.agent_secrets | &self.run_secrets
    }
}

/// `high_availability`: the cluster this agent belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HighAvailability {
    /// The settings of the cluster core.
    pub cluster: quorate_cluster::Settings,
    /// The timing profile.
    pub profile: quorate_cluster::settings::Profile,
    /// The address for gossip and control connections.
    pub bind: SocketAddr,
    /// The advertised address. `None` if `bind` is a wildcard address, in which case the agent uses the local address
    /// that routes to the seeds.
    pub advertise: Option<SocketAddr>,
    /// The gossip encryption keys. The first encrypts, and the rest only decrypt. Empty if encryption is disabled.
    pub keys: Vec<ClusterKey>,
    /// The users that may be at the other end of a control connection.
    pub trusted_users: TrustedUsers,
    /// Encryption at rest, if configured.
    pub at_rest: Option<AtRest>,
    /// `instance { address }`: the host of the API for other agents; empty if not configured.
    pub instance_address: String,
    /// `take_over = "all"`: a new leader runs every task once, not only those whose data changed.
    pub run_all_on_failover: bool,
    /// `witness "consul"`: the Consul key that acts as the tiebreaker for two agents.
    pub witness: Option<String>,
    /// How a follower handles requests that only the leader can serve.
    pub follower_requests: FollowerRequests,
}

/// A gossip encryption key. `Debug` redacts it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClusterKey([u8; 32]);

impl ClusterKey {
    /// Creates a key from its bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the raw key.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(..)")
    }
}

/// Settings for encryption at rest. `Debug` redacts the keys.
#[derive(Clone, PartialEq, Eq)]
pub struct AtRest {
    file_keys: Option<Vec<[u8; 32]>>,
    encrypts: bool,
}

impl AtRest {
    /// Creates the settings. `file_keys` has the keys from the key file (the first encrypts, all decrypt), or is `None`
    /// to use the gossip encryption keys. If `encrypts` is `false`, new data is not encrypted and the keys only decrypt
    /// old data.
    pub fn new(file_keys: Option<Vec<[u8; 32]>>, encrypts: bool) -> Self {
        Self { file_keys, encrypts }
    }

    /// Whether new data is encrypted. If not, the keys only decrypt old data.
    pub fn encrypts(&self) -> bool {
        self.encrypts
    }

    /// Returns the keys from the key file, or `None` if the gossip encryption keys are used.
    pub fn file_keys(&self) -> Option<Keys> {
        self.file_keys.as_ref().map(|keys| Keys::new(keys, self.encrypts))
    }
}

impl fmt::Debug for AtRest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AtRest(file {:?}, seals {})", self.file_keys.as_ref().map(Vec::len), self.encrypts)
    }
}

/// How a follower handles requests for the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerRequests {
    /// Forwards the request to the leader and returns its response.
    Forward,
    /// Responds with 400 and the leader's address, as CTS Enterprise does.
    Redirect,
}
