//! The user for the runs of a task, and the ownership of its files.
//!
//! The agent prepares the directory of a task with its own rights and then gives it to the user, who can change
//! everything there. So the agent does not follow links in it, and does not change the owner of links and of files with
//! a second name.

use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use nix::unistd::{self, Gid, Group, Uid};
use quorate_core::definition::spec::RunAs;
use quorate_guardian::User;
use rustix::fs::{Mode, OFlags};

/// Limit of entries in a task's directory and below it. A directory with more entries does not belong to a task.
const ENTRIES_MAX: usize = 1_000_000;
/// Deepest nesting of directories.
const DEPTH_MAX: usize = 64;

/// A user of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunUser {
    /// The ids, for the guardian.
    pub(super) user: User,
    /// The name of the user, or the number if there is no name.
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
    /// Finds the user in the system.
    pub fn find(run_as: &RunAs) -> Result<Self, RunUserError> {
        let failed = |why: String| RunUserError { run_as: run_as.to_string(), why };
        if !rustix::process::geteuid().is_root() {
            return Err(failed("only an agent that runs as root can start runs as another user".to_owned()));
        }
        let system = |error: nix::Error| failed(format!("the users of this machine cannot be read: {error}"));
        let found = match run_as.user.parse::<u32>() {
            Ok(uid) => unistd::User::from_uid(Uid::from_raw(uid)).map_err(system)?,
            Err(_) => unistd::User::from_name(&run_as.user).map_err(system)?,
        };
        let (uid, own_group, name, home) = match (found, run_as.user.parse::<u32>()) {
            (Some(user), _) => (user.uid, Some(user.gid), user.name, user.dir.to_string_lossy().into_owned()),
            // A number without a name needs an explicit group.
            (None, Ok(uid)) if run_as.group.is_some() => (Uid::from_raw(uid), None, uid.to_string(), "/".to_owned()),
            (None, Ok(_)) => {
                let why = "there is no user with this number; add a group to use it anyway: \"uid:group\"";
                return Err(failed(why.to_owned()));
            }
            (None, Err(_)) => return Err(failed(format!("there is no user {:?} on this machine", run_as.user))),
        };
        let gid = match (&run_as.group, own_group) {
            (None, Some(gid)) => gid,
            (Some(group), _) => match group.parse::<u32>() {
                Ok(gid) => Gid::from_raw(gid),
                Err(_) => match Group::from_name(group).map_err(system)? {
                    Some(group) => group.gid,
                    None => return Err(failed(format!("there is no group {group:?} on this machine"))),
                },
            },
            (None, None) => return Err(failed("no group".to_owned())),
        };
        let called = CString::new(name.as_bytes()).map_err(|_| failed("the user name is not valid".to_owned()))?;
        let groups = match own_group {
            Some(_) => unistd::getgrouplist(&called, gid).map_err(system)?,
            None => vec![gid],
        };
        let groups = groups.into_iter().map(Gid::as_raw).collect();
        Ok(Self { user: User { uid: uid.as_raw(), gid: gid.as_raw(), groups }, name, home })
    }

    /// Changes the owner of a task's directory and of everything that the agent has written there. If the agent owns
    /// the parent directory, other users may then pass through it.
    pub(super) fn chown_directory(&self, dir: &Path) -> Result<(), String> {
        let failed = |error: io::Error| format!("{} cannot be given to user {}: {error}", dir.display(), self.name);
        let own = rustix::process::geteuid().as_raw();
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY;
        open_passage(dir).map_err(failed)?;
        let handle = rustix::fs::open(dir, flags | OFlags::NOFOLLOW, Mode::empty());
        let handle = handle.map_err(|error| failed(error.into()))?;
        let mut left = ENTRIES_MAX;
        self.chown_all(handle.as_fd(), own, 0, &mut left).map_err(failed)
    }

    fn chown_all(&self, dir: std::os::fd::BorrowedFd<'_>, own: u32, depth: usize, left: &mut usize) -> io::Result<()> {
        self.chown_one(dir)?;
        for entry in rustix::fs::Dir::read_from(dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            *left = left.checked_sub(1).ok_or_else(|| io::Error::other("there are too many files in it"))?;
            let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::RDONLY | OFlags::NONBLOCK;
            // Links, sockets and deleted files are left out.
            let Ok(inner) = rustix::fs::openat(dir, name, flags, Mode::empty()) else { continue };
            let about = rustix::fs::fstat(&inner)?;
            // The agent also writes into directories that the user has from an earlier run.
            let (is_ours, is_users) = (about.st_uid == own, about.st_uid == self.user.uid);
            match rustix::fs::FileType::from_raw_mode(about.st_mode) {
                rustix::fs::FileType::Directory if (is_ours || is_users) && depth < DEPTH_MAX => {
                    self.chown_all(inner.as_fd(), own, depth + 1, left)?;
                }
                rustix::fs::FileType::RegularFile if is_ours && about.st_nlink == 1 => self.chown_one(inner.as_fd())?,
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

/// Lets other users pass through the parent of this directory, if the agent owns it.
pub(super) fn open_passage(dir: &Path) -> io::Result<()> {
    // The checks and the change use the same handle, so nobody can replace the directory in between.
    if let Some(parent) = dir.parent()
        && let Ok(handle) = rustix::fs::open(parent, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        && let Ok(about) = rustix::fs::fstat(&handle)
        && about.st_uid == rustix::process::geteuid().as_raw()
        && about.st_mode & 0o001 == 0
    {
        rustix::fs::fchmod(&handle, Mode::from_raw_mode(about.st_mode & 0o7777 | 0o011))?;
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
            let why = RunUser::find(&run_as("root", None)).unwrap_err().to_string();
            assert!(why.contains("only an agent that runs as root"), "{why}");
            return;
        }
        for (user, group, why) in [
            ("no-such-user", None, "there is no user \"no-such-user\" on this machine"),
            ("root", Some("no-such-group"), "there is no group \"no-such-group\""),
            ("4123123", None, "there is no user with this number"),
        ] {
            let said = RunUser::find(&run_as(user, group)).unwrap_err().to_string();
            assert!(said.starts_with("run_as ") && said.contains(why), "{said}");
        }
        let number = RunUser::find(&run_as("4123123", Some("7"))).unwrap();
        assert_eq!(number.user, User { uid: 4_123_123, gid: 7, groups: vec![7] });
        let root = RunUser::find(&run_as("root", None)).unwrap();
        assert_eq!((root.user.uid, root.user.gid, root.name.as_str()), (0, 0, "root"));
    }
}
