//! The resolved settings of all modules, and the warnings about the text.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use quorate_base::listener::{Addr, Limits};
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
    /// The id of this agent.
    pub id: MemberId,
    /// Facts about the text of the configuration.
    pub metadata: Metadata,
    /// The listener of the API, its access control and its audit trail.
    pub api: ApiSettings,
    /// The directory for votes and replicated data; absolute.
    pub data_dir: PathBuf,
    /// Where runs execute, and with which limits.
    pub runs: RunSettings,
    /// The log, notices and traces.
    pub reporting: Reporting,
    /// `None`: a single agent that leads at once, as CTS.
    pub cluster: Option<HighAvailability>,
    /// In order of configuration.
    pub tasks: Vec<definition::spec::TaskSpec>,
    /// The targets and windows that tasks name.
    pub blocks: quorate_core::rollout::Blocks,
    /// The driver and its providers.
    pub terraform: quorate_terraform::Settings,
    /// The servers from which tasks get data and secrets.
    pub sources: Sources,
}

/// The servers from which tasks get data and secrets.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sources {
    /// Consul, when the files have a block for it or use it. The agent registers there, and may keep Terraform state there.
    pub consul: Option<consul::Settings>,
    /// Otherwise, the Consul of the environment or at the default address. It is only read, by tasks that are added later.
    pub default_consul: Option<consul::Settings>,
    /// The `inventory` blocks.
    pub inventories: Vec<quorate_source::inventory::Settings>,
    /// Vault, when an address is known.
    pub vault: Option<vault::Settings>,
}

impl Sources {
    /// The Consul from which tasks read services and keys. Only a witness has none.
    pub fn consul_for_tasks(&self) -> Option<&consul::Settings> {
        self.consul.as_ref().or(self.default_consul.as_ref())
    }
}

/// Facts about the text of the configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Metadata {
    /// Whether the id is configured. Otherwise it is "cts-" and the host name.
    pub is_id_given: bool,
    /// Environment variables that are treated as secrets.
    pub env_names: EnvNames,
    /// The variable files of all tasks. No module is stored with them.
    pub variable_files: Vec<PathBuf>,
    /// Warnings and notes; none of them stops the agent.
    pub warnings: Vec<Diagnostic>,
}

/// The listener of the API, its access control and its audit trail.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiSettings {
    /// The address of the API.
    pub addr: Addr,
    /// `None`: the API speaks plain HTTP.
    pub tls: Option<Tls>,
    /// Limits of connections to the API.
    pub limits: Limits,
    /// `None`: every caller of the API may do everything.
    pub access: Option<AccessRules>,
    /// Every caller of the API on another machine may change everything, and `insecure = true` confirms this.
    pub insecure: bool,
    /// `None`: there is no audit trail.
    pub audit: Option<audit::Settings>,
    /// The settings with which task objects of the API are read.
    pub objects: ObjectContext,
}

/// The log, notices and traces.
#[derive(Debug, Clone, PartialEq)]
pub struct Reporting {
    /// The settings of the log.
    pub log: LogSettings,
    /// The receivers of notices.
    pub notify: Vec<notify::Settings>,
    /// The collector of traces, if there is one.
    pub telemetry: Option<telemetry::Settings>,
}

/// Where runs execute, and with which limits.
#[derive(Debug, Clone, PartialEq)]
pub struct RunSettings {
    /// Parent of the tasks' directories; absolute.
    pub working_dir: PathBuf,
    /// Maximum number of parallel runs.
    pub max_parallel: u16,
    /// The executors of runs.
    pub executors: definition::spec::Executors,
    /// This agent as an executor.
    pub executor: definition::spec::Executor,
    /// Limits for the logs of runs.
    pub logs: task::LogBounds,
    /// The environment variables of runs, for all tasks.
    pub env: definition::spec::RunEnv,
}

impl Settings {
    /// The role of this agent.
    pub fn role(&self) -> AgentRole {
        self.cluster.as_ref().map_or(AgentRole::Agent, |ha| ha.cluster.role)
    }
}

/// Names of the environment variables that templates read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvNames {
    /// Variables for the agent's own secrets. Runs do not need them.
    pub own: BTreeSet<String>,
    /// Variables for templates of runs.
    pub of_runs: BTreeSet<String>,
}

/// `high_availability`: the cluster this agent belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HighAvailability {
    /// The settings of the cluster core.
    pub cluster: quorate_cluster::Settings,
    /// The profile of the timing.
    pub profile: quorate_cluster::settings::Profile,
    /// The address for gossip and control connections.
    pub bind: SocketAddr,
    /// The address for other agents. `None`: `bind` is unspecified, so the agent takes the address of this
    /// machine that leads to the seeds.
    pub advertise: Option<SocketAddr>,
    /// The key that encrypts all traffic, then others that only decrypt; empty: no encryption.
    pub keys: Vec<ClusterKey>,
    /// The encryption of stored data; `None`: there is none.
    pub at_rest: Option<AtRest>,
    /// `instance { address }`: the host of the API for other agents; empty if not configured.
    pub instance_address: String,
    /// `take_over = "all"`: a new leader runs every task once, not only those whose data changed.
    pub take_over_all: bool,
    /// `witness "consul"`: the key in Consul that has the third vote of two agents.
    pub witness: Option<String>,
    /// How a follower handles requests that only the leader can answer.
    pub follower_requests: FollowerRequests,
}

/// A shared key of the cluster. It is never shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClusterKey([u8; 32]);

impl ClusterKey {
    /// Creates a key from its bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The bytes, for the encryption.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(..)")
    }
}

/// The encryption of stored data. Keys are never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct AtRest {
    file: Option<Vec<[u8; 32]>>,
    seals: bool,
}

impl AtRest {
    /// `file`: the keys of a file, of which the first encrypts and all decrypt; `None`: the keys of the cluster.
    /// Without `seals`, new data is not encrypted and the keys only decrypt old data.
    pub fn new(file: Option<Vec<[u8; 32]>>, seals: bool) -> Self {
        Self { file, seals }
    }

    /// Whether new data is encrypted. If not, the keys only decrypt old data.
    pub fn seals(&self) -> bool {
        self.seals
    }

    /// The keys of the file; `None`: the keys of the cluster are used.
    pub fn file(&self) -> Option<Keys> {
        self.file.as_ref().map(|keys| Keys::new(keys, self.seals))
    }
}

impl fmt::Debug for AtRest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AtRest(file {:?}, seals {})", self.file.as_ref().map(Vec::len), self.seals)
    }
}

/// How a follower handles requests for the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerRequests {
    /// Asks the leader and passes its answer on.
    Forward,
    /// Answers 400 with the leader's address, as CTS Enterprise.
    Redirect,
}
