//! The settings of the agent, completely resolved. This module reads no files and no environment.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_base::socket_owner::TrustedUsers;
use quorate_core::access::AccessRules;
pub use quorate_core::coordinator::Mode;
use quorate_core::definition::spec::{Executor, Executors, RunEnv, TaskSpec};
use quorate_core::keyring::KeyringReport;
use quorate_core::rollout::RolloutBlocks;
use quorate_core::task::LogLimits;
use quorate_peer::{at_rest, consul_witness};
use quorate_proto::MemberId;
use quorate_proto::seal::Ring;
use quorate_run::Secrets;
pub use quorate_run::revisions::ConfigOnDisk;

/// Reads the configuration again, for a reload. Implemented where files are read.
pub trait Reload: ConfigOnDisk {
    /// Reads the configuration files. Nothing changes until [`ReloadedConfig::commit`].
    fn load(&self) -> Result<ReloadedConfig, ReloadError>;
    /// Returns the `config check` command for the configuration files.
    fn check_command(&self) -> String;
    /// Returns the variable files of the tasks. Each [`Self::load`] adds to this list.
    fn variable_files(&self) -> quorate_terraform::revision::VariableFiles;
}

/// Converts task objects of the API. Implemented where the configuration is read.
pub trait TaskObjects: std::fmt::Debug + Send + Sync {
    /// Returns the definition of a task object.
    fn parse(&self, object: &serde_json::Value) -> Result<TaskSpec, InvalidTask>;
    /// Returns the task object of a definition, with the defaults filled in.
    fn to_json(&self, spec: &TaskSpec) -> serde_json::Value;
    /// Returns a task object as a `task` block.
    fn to_hcl(&self, object: serde_json::Value) -> String;
    /// Returns what `config check` warns about on this agent, except what the CLI finds in a task file. Reads from disk.
    fn check(&self, task: &TaskToCheck) -> Vec<String>;
    /// Returns the warnings that are shown with a task's status.
    fn status_warnings(&self, spec: &TaskSpec) -> Vec<String>;
}

/// A task that is about to be created or deployed.
#[derive(Debug, Clone)]
pub enum TaskToCheck {
    /// The task with this name in the agent's configuration files.
    Configured(String),
    /// A definition from a request.
    Sent(Box<TaskSpec>),
    /// A definition from a request that also contains its local module.
    SentWithModule(Box<TaskSpec>),
    /// Only the command of a definition from a request. The result is why its program or script is missing here.
    Program(Box<TaskSpec>),
}

/// The rendered diagnostics of a configuration that cannot be reloaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReloadError(pub String);

/// What is wrong with the task object in a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidTask(pub String);

/// A reloaded configuration.
#[derive(Debug)]
pub struct ReloadedConfig {
    /// The tasks, in order of configuration.
    pub tasks: Vec<TaskSpec>,
    /// The inventories.
    pub inventories: Vec<quorate_source::inventory::Settings>,
    /// The targets and windows.
    pub blocks: RolloutBlocks,
    /// The driver and the providers as the files define them. Only new providers take effect.
    pub terraform: quorate_terraform::Settings,
    /// The environment variables that the files read with `env(..)`.
    pub secret_variables: BTreeSet<String>,
    /// Completes the reload. Dropping it changes nothing.
    pub commit: Box<dyn CommitReload>,
}

/// The last step of a reload that the agent has accepted. Implemented where files are read.
pub trait CommitReload: std::fmt::Debug + Send {
    /// Passes the configuration to the API's task parser, and returns the keys whose changes need a restart. `terraform`
    /// has the settings in effect after the reload, and `keyring` the gossip encryption keys in use.
    fn commit(self: Box<Self>, terraform: &quorate_terraform::Settings, keyring: Option<KeyringReport>) -> Vec<String>;
}

/// The network settings of this agent.
#[derive(Debug, Clone)]
pub struct Network {
    /// Gossip (UDP) and control connections (TCP).
    pub bind: SocketAddr,
    /// The advertised address, or `None` if it is derived.
    pub advertise: Option<SocketAddr>,
    /// The configured gossip encryption keys, used until the cluster agrees on others. `None` disables encryption.
    pub ring: Option<Ring>,
    /// The users that may be at the other end of a control connection.
    pub trusted_users: TrustedUsers,
}

/// Settings of an agent.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Whether the agent runs as a daemon or in a one-shot mode.
    pub mode: Mode,
    /// The agent's member ID.
    pub id: MemberId,
    /// The HTTP API settings.
    pub api: ApiSettings,
    /// The storage settings.
    pub storage: Storage,
    /// The cluster settings. Without `network`, the agent forms a single-member cluster.
    pub cluster: quorate_cluster::Settings,
    /// The network settings, or `None` for a standalone agent.
    pub network: Option<Network>,
    /// Which tasks exist, and when they run.
    pub tasks: TaskSettings,
    /// Where and how runs execute.
    pub runs: RunSettings,
    /// Notifications and traces.
    pub reporting: Reporting,
    /// The Consul witness, which is the tiebreaker in a two-agent cluster.
    pub consul_witness: Option<consul_witness::Settings>,
}

/// The agent's HTTP API settings.
#[derive(Debug, Clone)]
pub struct ApiSettings {
    /// The API's listen address.
    pub addr: SocketAddr,
    /// The API's display host name. May be empty.
    pub host: String,
    /// The access rules, or `None` if access control is disabled.
    pub access: Option<AccessRules>,
    /// Converts the task objects of the API.
    pub task_objects: Arc<dyn TaskObjects>,
}

/// The agent's storage settings.
#[derive(Debug, Clone)]
pub struct Storage {
    /// The directory for durable state.
    pub data_dir: PathBuf,
    /// The source of the keys for encryption at rest.
    pub at_rest: at_rest::Source,
}

/// Which tasks exist, and when they run.
#[derive(Debug, Clone)]
pub struct TaskSettings {
    /// The tasks.
    pub specs: Vec<TaskSpec>,
    /// The targets and windows that tasks reference.
    pub blocks: RolloutBlocks,
    /// Reloads the configuration files. `None` if there are none.
    pub reload: Option<Arc<dyn Reload>>,
    /// The Consul settings, for tasks that use Consul.
    pub consul: Option<quorate_source::consul::Settings>,
    /// The inventories that tasks can reference.
    pub inventories: Vec<quorate_source::inventory::Settings>,
    /// Whether a new leader runs every task, even if nothing has changed.
    pub run_all_on_failover: bool,
    /// The configured maximum of concurrent runs, which replaces the default limits.
    pub max_parallel: Option<usize>,
}

/// Where and how runs execute.
#[derive(Debug, Clone)]
pub struct RunSettings {
    /// Whether the leader or all members execute runs.
    pub executors: Executors,
    /// The properties of this agent as an executor.
    pub executor: Executor,
    /// The parent of the default task directories, which are named after their tasks.
    pub working_dir: PathBuf,
    /// Limits for run logs.
    pub logs: LogLimits,
    /// The path of the agent binary, to start the guardian.
    pub exe: PathBuf,
    /// The Terraform settings.
    pub terraform: quorate_terraform::Settings,
    /// Terraform's access to Consul for its state, if needed.
    pub consul_backend: Option<quorate_terraform::ConsulAccess>,
    /// The environment variables and secrets of runs.
    pub environment: RunEnvironment,
}

/// The environment variables and secrets of runs.
#[derive(Debug, Clone)]
pub struct RunEnvironment {
    /// The environment from which runs inherit the permitted variables.
    pub inherited: Vec<(OsString, OsString)>,
    /// Variables that hold the agent's own secrets. A run receives them only if its configuration lists them.
    pub agent_secrets: BTreeSet<String>,
    /// The variables that the configuration files read with `env(..)`.
    pub secret_variables: BTreeSet<String>,
    /// The global `run_env`.
    pub run_env: RunEnv,
    /// Resolves secrets in templates.
    pub secrets: Arc<dyn Secrets>,
}

/// Notifications and traces.
#[derive(Debug, Clone)]
pub struct Reporting {
    /// The `notify` blocks.
    pub notify: Vec<quorate_report::notify::Settings>,
    /// The trace collector settings.
    pub telemetry: Option<quorate_report::telemetry::Settings>,
}
