//! Resource limits for all processes of a run combined, enforced with cgroup v1 or v2.
//!
//! With v2, a limited run has one cgroup, a sibling of the other run cgroups. The cgroup that the agent was started in
//! must enable its controllers for its children. The kernel only allows that while the cgroup has no processes, so the
//! agent first moves into a child cgroup. If other processes remain, the error explains that the agent needs its own
//! cgroup. With v1, including controllers that are only available there, each controller has its own hierarchy, and the
//! run has a directory in each.
//!
//! systemd cannot restart the agent in a cgroup with enabled controllers, so `deploy/quorate.service` disables them.
//!
//! If a limit cannot be set, the run does not start.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::message::ResourceLimits;
use super::{cgroup, tree};

/// The cgroup that the agent moves into when it must leave the one that it was started in.
const AGENT_CGROUP: &str = "quorate-agent";
/// The CPU quota period, in microseconds.
const CPU_PERIOD_US: u64 = 100_000;

/// The cgroups of one limited run.
#[derive(Debug)]
pub(super) struct LimitCgroups {
    /// The cgroups to enter, in this order.
    pub(super) dirs: Vec<PathBuf>,
    /// The v2 cgroup, if any, which contains all of the run's processes.
    pub(super) v2_dir: Option<PathBuf>,
    /// The file with the OOM kill counter.
    oom_counter_file: Option<PathBuf>,
}

/// A controller with its files and values for v2 and v1. A file marked `false` is optional.
struct ControllerSetting {
    controller: &'static str,
    v2_files: Vec<(&'static str, String, bool)>,
    v1_files: Vec<(&'static str, String, bool)>,
}

fn settings(limits: &ResourceLimits) -> Vec<ControllerSetting> {
    let mut settings = Vec::new();
    if let Some(memory) = limits.memory {
        let bytes = memory.to_string();
        settings.push(ControllerSetting {
            controller: "memory",
            v2_files: vec![
                ("memory.max", bytes.clone(), true),
                ("memory.swap.max", "0".to_owned(), false),
                ("memory.oom.group", "1".to_owned(), false),
            ],
            v1_files: vec![
                ("memory.limit_in_bytes", bytes.clone(), true),
                ("memory.memsw.limit_in_bytes", bytes, false),
            ],
        });
    }
    if let Some(percent) = limits.cpu_percent {
        let quota = u64::from(percent) * CPU_PERIOD_US / 100;
        settings.push(ControllerSetting {
            controller: "cpu",
            v2_files: vec![("cpu.max", format!("{quota} {CPU_PERIOD_US}"), true)],
            v1_files: vec![
                ("cpu.cfs_period_us", CPU_PERIOD_US.to_string(), true),
                ("cpu.cfs_quota_us", quota.to_string(), true),
            ],
        });
    }
    if let Some(pids) = limits.pids {
        let file = || vec![("pids.max", pids.to_string(), true)];
        settings.push(ControllerSetting { controller: "pids", v2_files: file(), v1_files: file() });
    }
    settings
}

impl LimitCgroups {
    /// Creates the cgroups for these limits. `number` is unique among this guardian's runs. The error is
    /// human-readable.
    pub(super) fn create(limits: &ResourceLimits, number: u64) -> Result<Self, String> {
        let read = |path: &str| fs::read_to_string(path).map_err(|error| format!("failed to read {path}: {error}"));
        let (mounts, proc_cgroup) = (read("/proc/self/mountinfo")?, read("/proc/self/cgroup")?);
        let name = format!("{}{}-limited-{number}", cgroup::PREFIX, std::process::id());
        let mut cgroups = Self { dirs: Vec::new(), v2_dir: None, oom_counter_file: None };
        let mut v2_settings = Vec::new();
        for setting in settings(limits) {
            let Some(parent) = v1_path(&mounts, &proc_cgroup, setting.controller) else {
                v2_settings.push(setting);
                continue;
            };
            if let Err(error) = cgroups.limit_v1(&parent, &name, &setting) {
                cgroups.remove();
                return Err(error);
            }
        }
        if !v2_settings.is_empty() {
            let v2_result = cgroup::current_cgroup_path(&mounts, &proc_cgroup)
                .ok_or_else(|| "no cgroup (v2) is accessible".to_owned())
                .and_then(|current| cgroups.limit_v2(&limits_parent(&current), &name, &v2_settings));
            if let Err(error) = v2_result {
                cgroups.remove();
                let names: Vec<&str> = v2_settings.iter().map(|setting| setting.controller).collect();
                return Err(format!("failed to set {} limits: {error}", names.join(", ")));
            }
        }
        Ok(cgroups)
    }

    fn limit_v1(&mut self, parent: &Path, name: &str, setting: &ControllerSetting) -> Result<(), String> {
        let ControllerSetting { controller, v1_files: files, .. } = setting;
        let error_message =
            |operation: String, error: io::Error| format!("failed to set {controller} limits: {operation}: {error}");
        cgroup::remove_stale(parent);
        let dir = parent.join(name);
        fs::create_dir(&dir).map_err(|error| error_message(format!("create {}", dir.display()), error))?;
        self.dirs.push(dir.clone());
        write_all(&dir, files).map_err(|(operation, error)| error_message(operation, error))?;
        if *controller == "memory" {
            self.oom_counter_file = Some(dir.join("memory.oom_control"));
        }
        Ok(())
    }

    fn limit_v2(&mut self, parent: &Path, name: &str, settings: &[ControllerSetting]) -> Result<(), String> {
        for setting in settings {
            enable_controller(parent, setting.controller)?;
        }
        let dir = parent.join(name);
        fs::create_dir(&dir).map_err(|error| format!("create {}: {error}", dir.display()))?;
        self.dirs.push(dir.clone());
        self.v2_dir = Some(dir.clone());
        for setting in settings {
            write_all(&dir, &setting.v2_files).map_err(|(operation, error)| format!("{operation}: {error}"))?;
            if setting.controller == "memory" {
                self.oom_counter_file = Some(dir.join("memory.events"));
            }
        }
        Ok(())
    }

    /// Whether any of the run's processes was OOM-killed.
    pub(super) fn ran_out_of_memory(&self) -> bool {
        let text = self.oom_counter_file.as_ref().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
        oom_kills(&text) > 0
    }

    /// Removes the cgroups if they are empty. The next guardian cleans up any leftovers.
    pub(super) fn remove(&self) {
        self.dirs.iter().for_each(|dir| drop(fs::remove_dir(dir)));
    }
}

fn write_all(dir: &Path, files: &[(&str, String, bool)]) -> Result<(), (String, io::Error)> {
    for (file, value, is_required) in files {
        let path = dir.join(file);
        match fs::write(&path, value) {
            Ok(()) => {}
            Err(_) if !is_required => {}
            Err(error) => return Err((format!("write {value} to {}", path.display()), error)),
        }
    }
    Ok(())
}

/// Returns the parent for limit cgroups: the agent's cgroup, or its parent if the agent had to move into a child.
fn limits_parent(current: &Path) -> PathBuf {
    let is_agent_cgroup = |path: &Path| path.file_name().is_some_and(|name| name == AGENT_CGROUP);
    let is_quorate_cgroup =
        current.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(cgroup::PREFIX));
    match current.parent() {
        // The guardian itself waits in the cgroup of the next run.
        Some(parent) if is_quorate_cgroup && !is_agent_cgroup(current) => limits_parent(parent),
        Some(parent) if is_agent_cgroup(current) => parent.to_owned(),
        _ => current.to_owned(),
    }
}

/// Enables a controller for a cgroup's children.
fn enable_controller(dir: &Path, controller: &str) -> Result<(), String> {
    let lists_controller = |file: &str| {
        let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
        text.split_whitespace().any(|arg| arg == controller)
    };
    if lists_controller("cgroup.subtree_control") {
        return Ok(());
    }
    if !lists_controller("cgroup.controllers") {
        return Err(format!(
            "{} has no {controller} controller; under systemd, set Delegate=yes in the unit",
            dir.display()
        ));
    }
    // Only the root cgroup, which has no type, may keep its processes.
    if dir.join("cgroup.type").exists()
        && let Some(agent) = rustix::process::getppid()
    {
        move_agent_to_child(dir, agent.as_raw_nonzero().get())
            .map_err(|error| format!("failed to move the agent out of {}: {error}", dir.display()))?;
    }
    let file = dir.join("cgroup.subtree_control");
    fs::write(&file, format!("+{controller}")).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => format!(
            "{} cannot enable {controller} for its child cgroups: {error}; does it contain other \
             processes? The agent needs its own cgroup, such as a systemd unit with Delegate=yes",
            dir.display()
        ),
        _ => format!("write +{controller} to {}: {error}", file.display()),
    })
}

/// Moves the agent and its descendants, such as the reaper, from `parent` into a child cgroup.
fn move_agent_to_child(parent: &Path, agent: i32) -> io::Result<()> {
    let agent_cgroup = parent.join(AGENT_CGROUP);
    fs::create_dir_all(&agent_cgroup)?;
    let mut target = fs::File::create(agent_cgroup.join("cgroup.procs"))?;
    let members = || -> io::Result<Vec<i32>> {
        Ok(fs::read_to_string(parent.join("cgroup.procs"))?.lines().filter_map(|line| line.parse().ok()).collect())
    };
    // The agent goes first, so that it starts no process in `parent` after the list is read.
    if members()?.contains(&agent) {
        target.write_all(format!("{agent}\n").as_bytes())?;
    }
    let parent_of = |pid: &i32| tree::read_process(*pid).map(|process| process.parent);
    for pid in members()? {
        if std::iter::successors(parent_of(&pid), parent_of).any(|ancestor| ancestor == agent) {
            // The process may have exited. If it stays, enabling the controller fails.
            drop(target.write_all(format!("{pid}\n").as_bytes()));
        }
    }
    Ok(())
}

/// Returns this process's directory in a v1 controller hierarchy, given the contents of the `/proc/self` files.
fn v1_path(mountinfo: &str, cgroup: &str, controller: &str) -> Option<PathBuf> {
    let cgroup_path = cgroup.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?);
        controllers.split(',').any(|name| name == controller).then_some(path)
    })?;
    let (root, mount) = mountinfo.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let mut fs_fields = after.split(' ');
        let (kind, _, options) = (fs_fields.next()?, fs_fields.next()?, fs_fields.next()?);
        let mut fields = before.split(' ').skip(3);
        let is_match = kind == "cgroup" && options.split(',').any(|option| option == controller);
        is_match.then_some((fields.next()?, fields.next()?))
    })?;
    let relative = Path::new(cgroup_path).strip_prefix(root).ok()?;
    let is_under_mount = relative.components().all(|part| part != std::path::Component::ParentDir);
    is_under_mount.then(|| Path::new(mount).join(relative))
}

/// Parses the OOM kill count from `memory.events` (v2) or `memory.oom_control` (v1).
fn oom_kills(text: &str) -> u64 {
    let parse_count = |line: &str| line.strip_prefix("oom_kill ").and_then(|count| count.trim().parse().ok());
    text.lines().find_map(parse_count).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cgroup_v1_controller_path_is_resolved_relative_to_its_mount() {
        let mounts = "33 31 0:30 / /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct\n\
                      35 31 0:32 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";
        let own = "4:memory:/box/in\n2:cpu,cpuacct:/\n0::/x\n";
        let found = |controller| v1_path(mounts, own, controller);
        assert_eq!(found("memory"), Some("/sys/fs/cgroup/memory/box/in".into()));
        assert_eq!(found("cpu"), Some("/sys/fs/cgroup/cpu,cpuacct/".into()));
        assert_eq!(found("pids"), None);
    }

    #[test]
    fn the_limits_parent_is_the_service_cgroup_for_any_guardian_subgroup() {
        for own in [
            "/c/q.service",
            "/c/q.service/quorate-7-3",
            "/c/q.service/quorate-agent",
            "/c/q.service/quorate-agent/quorate-7-1",
        ] {
            assert_eq!(limits_parent(Path::new(own)), Path::new("/c/q.service"), "{own}");
        }
    }

    #[test]
    fn the_agent_takes_only_its_descendants_into_the_child_cgroup() {
        let dir = tempfile::tempdir().unwrap();
        let mut reaper = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let (agent, shell) = (std::process::id(), std::os::unix::process::parent_id());
        fs::write(dir.path().join("cgroup.procs"), format!("{shell}\n{}\n{agent}\n", reaper.id())).unwrap();
        move_agent_to_child(dir.path(), agent.cast_signed()).unwrap();
        let moved = fs::read_to_string(dir.path().join(AGENT_CGROUP).join("cgroup.procs")).unwrap();
        assert_eq!(moved, format!("{agent}\n{}\n", reaper.id()));
        reaper.wait().unwrap();
    }

    #[test]
    fn oom_kills_are_parsed_for_cgroup_v1_and_v2() {
        assert_eq!(oom_kills("low 0\nhigh 0\nmax 4\noom 1\noom_kill 2\noom_group_kill 1\n"), 2);
        assert_eq!(oom_kills("oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"), 1);
        assert_eq!(oom_kills("oom_kill 0\n"), 0);
        assert_eq!(oom_kills(""), 0);
    }

    #[test]
    fn cgroup_v2_limits_are_written_and_a_missing_controller_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path();
        fs::write(own.join("cgroup.controllers"), "cpu memory pids\n").unwrap();
        fs::write(own.join("cgroup.subtree_control"), "memory cpu\n").unwrap();
        let limits = ResourceLimits { memory: Some(64 << 20), cpu_percent: Some(50), pids: None };
        let mut cgroups = LimitCgroups { dirs: Vec::new(), v2_dir: None, oom_counter_file: None };
        cgroups.limit_v2(own, "run", &settings(&limits)).unwrap();
        let read = |file: &str| fs::read_to_string(own.join("run").join(file)).unwrap();
        assert_eq!((read("memory.max").as_str(), read("cpu.max").as_str()), ("67108864", "50000 100000"));
        assert!(!cgroups.ran_out_of_memory());
        fs::write(own.join("run/memory.events"), "oom_kill 1\n").unwrap();
        assert!(cgroups.ran_out_of_memory());
        fs::write(own.join("cgroup.controllers"), "cpu\n").unwrap();
        let error = enable_controller(own, "pids").unwrap_err();
        assert!(error.contains("has no pids controller") && error.contains("Delegate=yes"), "{error}");
    }
}
