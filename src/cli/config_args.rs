//! The flags that select the configuration and override it, for `start` and `config check`.

use std::path::PathBuf;

use clap::Args;
use quorate_config::Overrides;

/// The flags that select and override the configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(super) struct ConfigArgs {
    /// File or directory with the configuration; repeatable, later files override earlier ones
    #[arg(long = "config-file", visible_alias = "config-dir", value_name = "PATH")]
    pub(super) files: Vec<PathBuf>,
    /// Id of this agent; the lowest id alive leads
    #[arg(long)]
    pub(super) id: Option<String>,
    /// Role: agent, or witness (votes, never leads, runs no tasks)
    #[arg(long, value_name = "ROLE")]
    pub(super) role: Option<String>,
    /// Address of the API; also unix:///path
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) http_addr: Option<String>,
    /// Address on which to listen for other agents, UDP and TCP
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) gossip_addr: Option<String>,
    /// Address at which other agents reach this one, if it differs from -gossip-addr
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) advertise: Option<String>,
    /// Agents to contact at start; repeatable, or separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(super) join: Vec<String>,
    /// Number of agents that a new cluster waits for at its first start
    #[arg(long, value_name = "N")]
    pub(super) expect: Option<u16>,
    /// File with the gossip encryption key from `quorate keygen`; the same key on all agents
    #[arg(long, value_name = "PATH")]
    pub(super) encrypt_file: Option<PathBuf>,
    /// Directory for the agent's votes and the replicated data
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Parent of the directories of tasks
    #[arg(long, value_name = "DIR")]
    pub(super) working_dir: Option<PathBuf>,
    /// Log level: TRACE, DEBUG, INFO, WARN or ERR
    #[arg(long, value_name = "LEVEL")]
    pub(super) log_level: Option<String>,
    /// Log format: text or json
    #[arg(long, value_name = "FORMAT")]
    pub(super) log_format: Option<String>,
}

impl ConfigArgs {
    /// The overrides for the configuration, which checks them.
    pub(super) fn overrides(&self) -> Overrides {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.to_string_lossy().into_owned());
        Overrides {
            id: self.id.clone(),
            role: self.role.clone(),
            http_addr: self.http_addr.clone(),
            gossip_addr: self.gossip_addr.clone(),
            advertise: self.advertise.clone(),
            join: self.join.clone(),
            expect: self.expect,
            encrypt_file: path(&self.encrypt_file),
            data_dir: path(&self.data_dir),
            working_dir: path(&self.working_dir),
            log_level: self.log_level.clone(),
            log_format: self.log_format.clone(),
            ..Overrides::default()
        }
    }
}
