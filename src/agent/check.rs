//! Checks whether this machine can run an agent, without creating anything, for `config check`. The start reports the
//! same errors.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use quorate_proto::MemberId;
use rustix::fs::Access;

use super::driver::StartError;
use crate::peer::{address, gossip};
use crate::run::runner::run_user::RunUser;
use crate::store::{OpenError, Store};
use crate::task::TaskSpec;
use crate::task::spec::Work;

/// Checks that this agent could use a data directory.
pub fn data_dir(path: &Path, id: &MemberId) -> Result<(), StartError> {
    Store::check(path, id).map_err(|source| StartError::Store { path: path.to_owned(), source })
}

/// The id of the agent to which a data directory belongs, if it can be read.
pub fn stored_id(path: &Path) -> Option<MemberId> {
    Store::owner(path).ok().flatten()
}

/// Checks that gossip and the control connections could listen.
pub fn network(bind: SocketAddr, advertise: Option<SocketAddr>) -> Result<(), StartError> {
    let bind = if advertise.is_some() { address::to_bind(bind, advertise, &[]) } else { bind };
    let refused = |what| move |source| StartError::Bind { addr: bind, what, source };
    gossip::bind(bind).map_err(refused("gossip (UDP)"))?;
    TcpListener::bind(bind).map_err(refused("control (TCP)"))?;
    Ok(())
}

/// Checks that this directory exists or can be created, so that runs can have their directories in it.
pub fn directory(path: &Path) -> std::io::Result<()> {
    crate::store::check_directory(path)
}

/// The problems on this machine that stop the runs of a task: the user, the directory and the program. `path`: the
/// search path for programs.
pub fn runs(spec: &TaskSpec, path: &str) -> Vec<String> {
    let mut found = Vec::new();
    found.extend(spec.run.run_as.as_ref().and_then(|run_as| RunUser::find(run_as).err()));
    let dir = &spec.working_dir;
    found.extend(directory(dir).err().map(|error| format!("its directory {} cannot be used: {error}", dir.display())));
    if let Work::Command { argv } = &spec.work {
        found.extend(argv.first().and_then(|name| program(name, path).err()));
    }
    found
}

/// The same for the program of an inventory, which has no directory.
pub fn polls(inventory: &crate::source::inventory::Settings, path: &str) -> Vec<String> {
    let user = inventory.run.run_as.as_ref().and_then(|run_as| RunUser::find(run_as).err());
    user.into_iter().chain(inventory.command.first().and_then(|name| program(name, path).err())).collect()
}

/// Checks that this program exists, with the search rules of `execvp`.
fn program(name: &str, path: &str) -> Result<(), String> {
    let can_run = |file: &Path| file.is_file() && rustix::fs::access(file, Access::EXEC_OK).is_ok();
    if name.contains('/') {
        let file = Path::new(name);
        return match (can_run(file), file.exists()) {
            (true, _) => Ok(()),
            (false, true) => Err(format!("{name} is not a program that this user can start")),
            (false, false) => Err(format!("there is no program {name}")),
        };
    }
    let found = std::env::split_paths(path).any(|dir| can_run(&dir.join(name)));
    if found { Ok(()) } else { Err(format!("there is no program {name:?} on the PATH ({path})")) }
}

impl StartError {
    /// Whether this error exists only while another process runs, perhaps this very agent.
    pub fn is_in_use(&self) -> bool {
        match self {
            Self::Store { source, .. } => matches!(source, OpenError::InUse { .. }),
            Self::Bind { source, .. } => source.kind() == std::io::ErrorKind::AddrInUse,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_as_a_run_would_find_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("plain");
        std::fs::write(&file, "no program").unwrap();
        let plain = file.to_str().unwrap();
        assert_eq!(program("sh", "/none:/bin"), Ok(()));
        assert_eq!(program("/bin/sh", ""), Ok(()));
        assert!(program("sh", "/none").unwrap_err().contains("no program \"sh\" on the PATH (/none)"));
        assert!(program(plain, "/bin").unwrap_err().contains("not a program that this user can start"));
        assert!(program("plain", dir.path().to_str().unwrap()).is_err());
        assert_eq!(program("/none/sh", "/bin"), Err("there is no program /none/sh".to_owned()));
    }
}
