//! The user that a task runs as, and the ownership of its files.
//!
//! The agent prepares the task directory with its own privileges and then transfers ownership to the user, who can
//! modify anything in it. The agent therefore never follows symbolic links there, and never changes the owner of
//! symbolic links or hard-linked files.

use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use nix::unistd::{self, Gid, Group, Uid};
use quorate_core::definition::spec::RunAs;
use quorate_guardian::User;
use rustix::fs::{Mode, OFlags};
use rustix::thread;

/// Maximum number of entries in a task directory tree. A larger tree is assumed not to be a task directory.
const ENTRIES_MAX: usize = 1_000_000;
/// Maximum directory depth.
const DEPTH_MAX: usize = 64;

/// A user account on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunUser {
    /// The user and group IDs, for the guardian.
    pub(super) user: User,
    /// The user name, or the UID if the user has no name.
    pub(super) name: String,
    /// The home directory.
    pub(super) home: String,
}

/// Why this agent cannot start runs as the user in `run_as`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("run_as {run_as:?}: {why}")]
pub struct RunUserError {
    run_as: String,
    why: String,
}

impl RunUser {
    /// Looks up the user in the system's user database.
    pub fn find(run_as: &RunAs) -> Result<Self, RunUserError> {
        let to_error = |reason: String| RunUserError { run_as: run_as.to_string(), why: reason };
        if !rustix::process::geteuid().is_root() {
            return Err(to_error("only an agent that runs as root can start runs as another user".to_owned()));
        }
        let database_error = |error: nix::Error| to_error(format!("failed to read the user database: {error}"));
        let account = match run_as.user.parse::<u32>() {
            Ok(uid) => unistd::User::from_uid(Uid::from_raw(uid)).map_err(database_error)?,
            Err(_) => unistd::User::from_name(&run_as.user).map_err(database_error)?,
        };
        let (uid, primary_gid, name, home) = match (account, run_as.user.parse::<u32>()) {
            (Some(user), _) => (user.uid, Some(user.gid), user.name, user.dir.to_string_lossy().into_owned()),
            // A UID without an account needs an explicit group.
            (None, Ok(uid)) if run_as.group.is_some() => (Uid::from_raw(uid), None, uid.to_string(), "/".to_owned()),
            (None, Ok(_)) => {
                let reason = "no user has this UID; add a group to use it anyway: \"uid:group\"";
                return Err(to_error(reason.to_owned()));
            }
            (None, Err(_)) => return Err(to_error(format!("there is no user {:?} on this machine", run_as.user))),
        };
        let gid = match (&run_as.group, primary_gid) {
            (None, Some(gid)) => gid,
            (Some(group), _) => match group.parse::<u32>() {
                Ok(gid) => Gid::from_raw(gid),
                Err(_) => match Group::from_name(group).map_err(database_error)? {
                    Some(group) => group.gid,
                    None => return Err(to_error(format!("there is no group {group:?} on this machine"))),
                },
            },
            (None, None) => return Err(to_error("no group".to_owned())),
        };
        let c_name = CString::new(name.as_bytes()).map_err(|_| to_error("the user name is not valid".to_owned()))?;
        let groups = match primary_gid {
            Some(_) => unistd::getgrouplist(&c_name, gid).map_err(database_error)?,
            None => vec![gid],
        };
        let groups = groups.into_iter().map(Gid::as_raw).collect();
        Ok(Self { user: User { uid: uid.as_raw(), gid: gid.as_raw(), groups }, name, home })
    }

    /// Calls `work` on a thread that has only this user's file permissions. Blocks until it returns.
    pub(super) fn impersonate<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let as_user = || {
            let User { uid, gid, groups } = &self.user;
            thread::set_thread_groups(&groups.iter().copied().map(thread::Gid::from_raw).collect::<Vec<_>>())?;
            // The real IDs stay, so that the user cannot signal the agent.
            thread::set_thread_res_gid(None, thread::Gid::from_raw(*gid), None)?;
            thread::set_thread_res_uid(None, thread::Uid::from_raw(*uid), None)?;
            Ok(work())
        };
        std::thread::scope(|scope| {
            std::thread::Builder::new().spawn_scoped(scope, as_user)?.join().expect("a panic ends the process")
        })
    }

    /// Changes the owner of a task directory and of everything that the agent wrote there. If the agent owns the parent
    /// directory, also lets other users traverse it.
    pub(super) fn chown_directory(&self, dir: &Path) -> Result<(), String> {
        let to_error =
            |error: io::Error| format!("failed to change the owner of {} to {}: {error}", dir.display(), self.name);
        let agent_uid = rustix::process::geteuid().as_raw();
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY;
        allow_parent_traversal(dir).map_err(to_error)?;
        let handle = rustix::fs::open(dir, flags | OFlags::NOFOLLOW, Mode::empty());
        let handle = handle.map_err(|error| to_error(error.into()))?;
        let mut remaining = ENTRIES_MAX;
        self.chown_all(handle.as_fd(), agent_uid, 0, &mut remaining).map_err(to_error)
    }

    fn chown_all(
        &self,
        dir: std::os::fd::BorrowedFd<'_>,
        agent_uid: u32,
        depth: usize,
        remaining: &mut usize,
    ) -> io::Result<()> {
        self.chown_one(dir)?;
        for entry in rustix::fs::Dir::read_from(dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            *remaining =
                remaining.checked_sub(1).ok_or_else(|| io::Error::other("the directory contains too many files"))?;
            let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::RDONLY | OFlags::NONBLOCK;
            // Skip symbolic links, sockets and deleted files.
            let Ok(entry_fd) = rustix::fs::openat(dir, name, flags, Mode::empty()) else { continue };
            let stat = rustix::fs::fstat(&entry_fd)?;
            // The agent also writes to directories that the user owns from an earlier run.
            let (owned_by_agent, owned_by_user) = (stat.st_uid == agent_uid, stat.st_uid == self.user.uid);
            match rustix::fs::FileType::from_raw_mode(stat.st_mode) {
                rustix::fs::FileType::Directory if (owned_by_agent || owned_by_user) && depth < DEPTH_MAX => {
                    self.chown_all(entry_fd.as_fd(), agent_uid, depth + 1, remaining)?;
                }
                rustix::fs::FileType::RegularFile if owned_by_agent && stat.st_nlink == 1 => {
                    self.chown_one(entry_fd.as_fd())?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn chown_one(&self, file: std::os::fd::BorrowedFd<'_>) -> io::Result<()> {
        let (uid, gid) = (rustix::fs::Uid::from_raw(self.user.uid), rustix::fs::Gid::from_raw(self.user.gid));
        Ok(rustix::fs::fchown(file, Some(uid), Some(gid))?)
    }
}

/// Lets other users traverse this directory's parent, if the agent owns it.
pub(super) fn allow_parent_traversal(dir: &Path) -> io::Result<()> {
    // Use one handle for the checks and the change, so the directory cannot be swapped in between.
    if let Some(parent) = dir.parent()
        && let Ok(handle) = rustix::fs::open(parent, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        && let Ok(stat) = rustix::fs::fstat(&handle)
        && stat.st_uid == rustix::process::geteuid().as_raw()
        && stat.st_mode & 0o001 == 0
    {
        rustix::fs::fchmod(&handle, Mode::from_raw_mode(stat.st_mode & 0o7777 | 0o011))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_as(user: &str, group: Option<&str>) -> RunAs {
        RunAs { user: user.to_owned(), group: group.map(ToOwned::to_owned) }
    }

    #[test]
    fn an_unknown_user_is_reported() {
        if !rustix::process::geteuid().is_root() {
            let reason = RunUser::find(&run_as("root", None)).unwrap_err().to_string();
            assert!(reason.contains("only an agent that runs as root"), "{reason}");
            return;
        }
        for (user, group, reason) in [
            ("no-such-user", None, "there is no user \"no-such-user\" on this machine"),
            ("root", Some("no-such-group"), "there is no group \"no-such-group\""),
            ("4123123", None, "no user has this UID"),
        ] {
            let message = RunUser::find(&run_as(user, group)).unwrap_err().to_string();
            assert!(message.starts_with("run_as ") && message.contains(reason), "{message}");
        }
        let number = RunUser::find(&run_as("4123123", Some("7"))).unwrap();
        assert_eq!(number.user, User { uid: 4_123_123, gid: 7, groups: vec![7] });
        let root = RunUser::find(&run_as("root", None)).unwrap();
        assert_eq!((root.user.uid, root.user.gid, root.name.as_str()), (0, 0, "root"));
    }
}
