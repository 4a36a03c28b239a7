//! Creates a cgroup (v2) for each run where possible. No process can escape the cgroup, and one write kills them all.
//!
//! The guardian always waits in the next run's cgroup, so a process that it spawns starts in that cgroup and cannot
//! fork outside of it. The guardian then moves into a new cgroup. A move takes the kernel milliseconds, and this order
//! keeps it from delaying the run. This module uses no controllers (`limits` does), so it works in a cgroup that
//! contains processes, provided the guardian has write access (as root, or delegated by systemd). Otherwise, only
//! `tree` tracks the processes of a run.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Name prefix of all run cgroups, followed by the guardian's PID and a sequence number.
pub(super) const PREFIX: &str = "quorate-";

/// The cgroup that the guardian was started in, which is the parent of all run cgroups.
#[derive(Debug)]
pub(super) struct Cgroups {
    parent: PathBuf,
    /// The guardian's current cgroup, which the next run will use.
    next: Option<PathBuf>,
    created_count: u64,
}

/// The cgroup of one run.
#[derive(Debug)]
pub(super) struct Cgroup {
    path: PathBuf,
    /// The guardian failed to leave this cgroup, so it must not be killed as a whole.
    contains_guardian: bool,
}

impl Cgroups {
    /// Tests whether cgroups can be created. Also removes empty cgroups left by previous guardians.
    pub(super) fn probe() -> Option<Self> {
        let parent = current_cgroup_path(
            &fs::read_to_string("/proc/self/mountinfo").ok()?,
            &fs::read_to_string("/proc/self/cgroup").ok()?,
        )?;
        fs::read_dir(&parent).ok()?;
        remove_stale(&parent);
        let mut cgroups = Self { parent, next: None, created_count: 0 };
        let enter_result = cgroups.enter_next();
        let is_supported = enter_result.is_ok()
            && cgroups.next.as_ref().is_some_and(|next| fs::exists(next.join("cgroup.kill")).unwrap_or(false));
        // On failure, the drop moves the guardian back to its original cgroup.
        is_supported.then_some(cgroups)
    }

    /// Creates and enters the next run's cgroup. On error, the guardian stays in its current cgroup.
    fn enter_next(&mut self) -> io::Result<()> {
        self.created_count += 1;
        let path = self.parent.join(format!("{PREFIX}{}-{}", std::process::id(), self.created_count));
        fs::create_dir(&path)?;
        if let Err(error) = enter(&path) {
            drop(fs::remove_dir(&path));
            return Err(error);
        }
        self.next = Some(path);
        Ok(())
    }

    /// Calls `spawn`. The new process gets its own cgroup, if one can be created.
    pub(super) fn spawn_inside<T, E>(
        &mut self,
        spawn: impl FnOnce() -> Result<T, E>,
    ) -> Result<(T, Option<Cgroup>), E> {
        if self.next.is_none() {
            // The last attempt failed, but the error may have been transient.
            drop(self.enter_next());
        }
        let spawned = spawn()?;
        let Some(path) = self.next.take() else { return Ok((spawned, None)) };
        let has_moved = self.enter_next().is_ok() || enter(&self.parent).is_ok();
        Ok((spawned, Some(Cgroup { path, contains_guardian: !has_moved })))
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        if let Some(next) = &self.next
            && enter(&self.parent).is_ok()
        {
            drop(fs::remove_dir(next));
        }
    }
}

impl Cgroup {
    /// Opens the cgroup at this path, for example to kill processes that a dead guardian left in it.
    pub(super) fn from_path(path: &str) -> Self {
        Self { path: PathBuf::from(path), contains_guardian: false }
    }

    /// Returns the cgroup directory.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the guardian is stuck in this cgroup.
    pub(super) fn contains_guardian(&self) -> bool {
        self.contains_guardian
    }

    /// Returns the processes in this cgroup and its descendants.
    pub(super) fn pids(&self) -> Vec<i32> {
        let mut pids = Vec::new();
        let mut stack = vec![self.path.clone()];
        while let Some(path) = stack.pop() {
            let text = fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default();
            pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()));
            stack.extend(child_cgroups(&path));
        }
        pids
    }

    /// Sends SIGKILL to the whole cgroup atomically.
    pub(super) fn kill(&self) {
        if !self.contains_guardian {
            // This fails only when the cgroup is gone. The caller also kills each process individually.
            drop(fs::write(self.path.join("cgroup.kill"), "1"));
        }
    }

    /// Removes the cgroup if it is empty. Best effort: the next guardian cleans up any leftovers.
    pub(super) fn remove(&self) {
        remove(&self.path);
    }
}

/// Removes the empty cgroups that earlier guardians left in a cgroup.
pub(super) fn remove_stale(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let guardian_pid =
            name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.split_once('-')?.0.parse::<u32>().ok());
        if guardian_pid.is_some_and(|pid| !fs::exists(format!("/proc/{pid}")).unwrap_or(true)) {
            // The kernel rejects this if the cgroup still has processes.
            remove(&entry.path());
        }
    }
}

fn remove(path: &Path) {
    for child in child_cgroups(path) {
        remove(&child);
    }
    drop(fs::remove_dir(path));
}

fn child_cgroups(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

fn enter(path: &Path) -> io::Result<()> {
    fs::write(path.join("cgroup.procs"), "0")
}

/// Returns this process's v2 cgroup directory, given the contents of `/proc/self/mountinfo` and `/proc/self/cgroup`.
pub(super) fn current_cgroup_path(mountinfo: &str, cgroup: &str) -> Option<PathBuf> {
    let cgroup_path = cgroup.lines().find_map(|line| line.strip_prefix("0::"))?;
    let (root, mount) = mountinfo.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let mut fields = before.split(' ').skip(3);
        (after.split(' ').next() == Some("cgroup2")).then_some((fields.next()?, fields.next()?))
    })?;
    // The path is relative to the mount root. A cgroup outside of it (`/..`) is unreachable.
    let relative = Path::new(cgroup_path).strip_prefix(root).ok()?;
    let is_under_mount = relative.components().all(|part| part != std::path::Component::ParentDir);
    is_under_mount.then(|| Path::new(mount).join(relative))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(mountinfo: &str, cgroup: &str, expected: Option<&str>) {
        assert_eq!(current_cgroup_path(mountinfo, cgroup), expected.map(PathBuf::from));
    }

    #[test]
    fn the_cgroup_path_is_resolved_relative_to_its_mount() {
        let whole = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw";
        check(whole, "0::/system.slice/q.service\n", Some("/sys/fs/cgroup/system.slice/q.service"));
        check(whole, "0::/\n", Some("/sys/fs/cgroup/"));
        let part = "30 24 0:26 /box /sys/fs/cgroup rw - cgroup2 cgroup rw";
        check(part, "1:cpu:/\n0::/box/in\n", Some("/sys/fs/cgroup/in"));
        check(part, "0::/other\n", None);
        check(part, "0::/../x\n", None);
        check("30 24 0:26 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu", "1:cpu:/\n", None);
    }
}
