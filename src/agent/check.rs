//! Preflight checks for `config check`. They create nothing, and report the same errors as agent startup.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::Work;
use quorate_peer::{address, gossip};
use quorate_proto::MemberId;
use quorate_run::runner::machine::check_program;
use quorate_run::runner::run_user::RunUser;
use quorate_store::{OpenError, Store};

use super::driver::StartError;

/// Checks that this agent could use a data directory.
pub fn data_dir(path: &Path, id: &MemberId) -> Result<(), StartError> {
    Store::check(path, id).map_err(|source| StartError::Store { path: path.to_owned(), source })
}

/// Returns the ID of the agent to which a data directory belongs, if it can be read.
pub fn stored_id(path: &Path) -> Option<MemberId> {
    Store::owner(path).ok().flatten()
}

/// Whether a data directory belongs to a cluster with this name that was bootstrapped with `leadership = "alive"`.
pub fn is_bootstrapped_alive(path: &Path, cluster_name: &str) -> bool {
    let stored = Store::read_offline(path).ok().flatten();
    stored
        .is_some_and(|(durable, _)| durable.cluster == Some(quorate_cluster::settings::alive_cluster_id(cluster_name)))
}

/// Checks that the gossip (UDP) and control (TCP) listeners can bind.
pub fn network(bind: SocketAddr, advertise: Option<SocketAddr>) -> Result<(), StartError> {
    let bind = if advertise.is_some() { address::bind_address(bind, advertise, &[]) } else { bind };
    let bind_error = |listener| move |source| StartError::Bind { addr: bind, what: listener, source };
    gossip::bind(bind).map_err(bind_error("gossip (UDP)"))?;
    TcpListener::bind(bind).map_err(bind_error("control (TCP)"))?;
    Ok(())
}

/// Checks that this directory exists or can be created, so that runs can have their directories in it.
pub fn directory(path: &Path) -> std::io::Result<()> {
    quorate_store::check_directory(path)
}

/// Returns local problems with the user, directory or executable that would prevent a task from running. `path` is the
/// executable search path.
pub fn task_problems(spec: &TaskSpec, path: &str) -> Vec<String> {
    let mut problems = Vec::new();
    problems
        .extend(spec.run.run_as.as_ref().and_then(|run_as| RunUser::find(run_as).err()).map(|error| error.to_string()));
    let dir = &spec.working_dir;
    problems
        .extend(directory(dir).err().map(|error| format!("its directory {} cannot be used: {error}", dir.display())));
    if let Work::Command { argv } = &spec.work {
        problems.extend(argv.first().and_then(|name| check_program(name, path).err()).map(|error| error.to_string()));
    }
    problems
}

/// Returns local problems with the user or executable of an inventory command.
pub fn inventory_problems(inventory: &quorate_source::inventory::Settings, path: &str) -> Vec<String> {
    let user_error =
        inventory.run.run_as.as_ref().and_then(|run_as| RunUser::find(run_as).err()).map(|error| error.to_string());
    user_error
        .into_iter()
        .chain(
            inventory.command().first().and_then(|name| check_program(name, path).err()).map(|error| error.to_string()),
        )
        .collect()
}

impl StartError {
    /// Returns the process ID of the agent that has locked the data directory.
    pub fn running_agent(&self) -> Option<u32> {
        if let Self::Store { source: OpenError::InUse { pid, .. }, .. } = self { *pid } else { None }
    }

    /// Whether another process, possibly a running instance of this agent, is using the resource.
    pub fn is_in_use(&self) -> bool {
        match self {
            Self::Store { source, .. } => matches!(source, OpenError::InUse { .. }),
            Self::Bind { source, .. } => source.kind() == std::io::ErrorKind::AddrInUse,
            _ => false,
        }
    }
}
