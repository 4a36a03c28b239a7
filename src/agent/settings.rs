//! The settings of the agent, completely resolved. This module reads no files and no environment.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::access::AccessRules;
pub use quorate_core::coordinator::Mode;
use quorate_core::definition::spec::{Executor, Executors, RunEnv, TaskSpec};
use quorate_core::rollout::Blocks;
use quorate_core::task::LogBounds;
use quorate_peer::{at_rest, tiebreaker};
use quorate_proto::MemberId;
use quorate_proto::seal::Ring;
use quorate_run::Secrets;
pub use quorate_run::revisions::ConfigOnDisk;

/// Reads the configuration again, for a reload. Implemented where files are read.
pub trait Reload: ConfigOnDisk {
    /// The tasks that the files define now. After an error, nothing has changed.
    fn load(&self) -> Result<Reloaded, ReloadError>;
    /// The variable files of the tasks. Each [`Self::load`] adds to this list.
    fn variable_files(&self) -> quorate_terraform::revision::VariableFiles;
}

/// Converts task objects of the API. Implemented where the configuration is read.
pub trait TaskObjects: std::fmt::Debug + Send + Sync {
    /// The definition of a task object.
    fn read(&self, object: &serde_json::Value) -> Result<TaskSpec, InvalidTask>;
    /// The task object of a definition, with the defaults filled in.
    fn show(&self, spec: &TaskSpec) -> serde_json::Value;
}

/// The rendered diagnostics of a configuration that cannot be reloaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReloadError(pub String);

/// What is wrong with the task object in a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidTask(pub String);

/// The result of reading the files again.
#[derive(Debug, Clone)]
pub struct Reloaded {
    /// The tasks, in order of configuration.
    pub tasks: Vec<TaskSpec>,
    /// The inventories.
    pub inventories: Vec<quorate_source::inventory::Settings>,
    /// The targets and windows.
    pub blocks: Blocks,
    /// Changed settings, other than tasks, that need a restart.
    pub needs_restart: Vec<String>,
}

/// The network settings of this agent.
#[derive(Debug, Clone)]
pub struct Network {
    /// Gossip (UDP) and control connections (TCP).
    pub bind: SocketAddr,
    /// The advertised address; `None`: it is derived.
    pub advertise: Option<SocketAddr>,
    /// The keys of the configuration. They encrypt and decrypt all traffic until the cluster agrees on others. `None`:
    /// nothing is encrypted.
    pub ring: Option<Ring>,
}

/// Settings of an agent.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The mode of the agent.
    pub mode: Mode,
    /// The name of the agent.
    pub id: MemberId,
    /// The API of the agent.
    pub api: ApiSettings,
    /// The data on disk.
    pub storage: Storage,
    /// The cluster it belongs to; a cluster of one without `network`.
    pub cluster: quorate_cluster::Settings,
    /// The network settings; `None`: a single agent without connections.
    pub network: Option<Network>,
    /// Which tasks exist, and when they run.
    pub tasks: TaskSettings,
    /// Where and how runs execute.
    pub runs: RunSettings,
    /// Notices and traces.
    pub reporting: Reporting,
    /// The witness in Consul, which has the third vote of two agents.
    pub tiebreaker: Option<tiebreaker::Settings>,
}

/// The API of the agent.
#[derive(Debug, Clone)]
pub struct ApiSettings {
    /// The address of its API.
    pub addr: SocketAddr,
    /// The host name of its API for people; may be empty.
    pub host: String,
    /// The access rules; `None`: no access control.
    pub access: Option<AccessRules>,
    /// Converts the task objects of the API.
    pub objects: Arc<dyn TaskObjects>,
}

/// The data on disk.
#[derive(Debug, Clone)]
pub struct Storage {
    /// The directory of its durable state.
    pub data_dir: PathBuf,
    /// The keys for stored data.
    pub at_rest: at_rest::Source,
}

/// Which tasks exist, and when they run.
#[derive(Debug, Clone)]
pub struct TaskSettings {
    /// The tasks.
    pub specs: Vec<TaskSpec>,
    /// The targets and windows that they name.
    pub blocks: Blocks,
    /// Reads the files again; `None`: there are none.
    pub reload: Option<Arc<dyn Reload>>,
    /// The settings of Consul, for the tasks that use it.
    pub consul: Option<quorate_source::consul::Settings>,
    /// The inventories that tasks may name.
    pub inventories: Vec<quorate_source::inventory::Settings>,
    /// Whether a new leader runs every task, even if nothing has changed.
    pub take_over_all: bool,
    /// Limit of simultaneous runs.
    pub max_parallel: usize,
}

/// Where and how runs execute.
#[derive(Debug, Clone)]
pub struct RunSettings {
    /// Whether the leader or all members execute runs.
    pub executors: Executors,
    /// The properties of this agent as an executor.
    pub executor: Executor,
    /// The directory for tasks whose directories have their names.
    pub working_dir: PathBuf,
    /// Limits for the logs of runs.
    pub logs: LogBounds,
    /// The path of this program, to start the guardian.
    pub exe: PathBuf,
    /// The settings of Terraform.
    pub terraform: quorate_terraform::Settings,
    /// Terraform's access to Consul for its state, if needed.
    pub consul_backend: Option<quorate_terraform::ConsulAccess>,
    /// The environment variables and secrets of runs.
    pub environment: RunEnvironment,
}

/// The environment variables and secrets of runs.
#[derive(Debug, Clone)]
pub struct RunEnvironment {
    /// The environment that runs inherit from, as far as they may.
    pub inherited: Vec<(OsString, OsString)>,
    /// Names of variables with the agent's own secrets. A run gets them only if its configuration names them.
    pub own_secrets: BTreeSet<String>,
    /// The global `run_env`.
    pub run_env: RunEnv,
    /// Fills in templates.
    pub secrets: Arc<dyn Secrets>,
}

/// Notices and traces.
#[derive(Debug, Clone)]
pub struct Reporting {
    /// The receivers of notices.
    pub notify: Vec<quorate_report::notify::Settings>,
    /// The collector of traces.
    pub telemetry: Option<quorate_report::telemetry::Settings>,
}
