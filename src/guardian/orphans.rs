//! Terminates the runs of a killed guardian, from within the agent.
//!
//! The agent is also a child subreaper, so a dead guardian's processes become its descendants. They are identified by
//! session: the guardian had its own session, and a process cannot rejoin a session that it has left. A child of the
//! agent in another session was therefore either inherited from a guardian or is a guardian, which its command line
//! reveals.
//!
//! While any run process remains, the agent has such a child, and only this module reaps them. Cleanup is therefore
//! complete once a scan finds no such child, live or zombie. A child that forks and exits during the scan is still
//! found as a zombie.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::thread;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use rustix::process::{Pid, Signal, WaitOptions, getpid, waitpid};

use super::cgroup::Cgroup;
use super::launch;
use super::leftovers::RecordedRun;
use super::message::RunKey;
use super::signals;
use super::tree::{self, Members, Proc, Table, Tree};

/// Timeout for killing. Killing takes one round, or a few if a process keeps forking. A process that survives longer is
/// stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The agent's record of a run that its guardian started, or was asked to start.
#[derive(Debug, Clone)]
pub(super) struct KnownRun {
    main: Option<Proc>,
    cgroup: Option<String>,
    /// The time between SIGINT and SIGKILL. The next leader relies on it for each task.
    grace: Duration,
}

impl KnownRun {
    /// Records a run that has just started.
    pub(super) fn new(pid: u32, cgroup: Option<String>, grace: Duration) -> Self {
        Self { main: i32::try_from(pid).ok().and_then(tree::read_process), cgroup, grace }
    }

    /// Records a run that may or may not have started.
    pub(super) fn unconfirmed(grace: Duration) -> Self {
        Self { main: None, cgroup: None, grace }
    }

    /// Returns the run's entry in the list of runs that the reaper process kills.
    pub(super) fn to_record(&self, run: &RunKey) -> RecordedRun {
        RecordedRun {
            id: run.id(),
            main: self.main.map(|main| (main.pid, main.start_time)),
            cgroup: self.cgroup.clone(),
        }
    }
}

/// Terminates all processes of these runs, honoring each run's grace period. Returns the number of processes killed.
pub(super) fn sweep(runs: &BTreeMap<RunKey, KnownRun>) -> io::Result<usize> {
    if runs.is_empty() {
        return Ok(0);
    }
    let root = getpid().as_raw_nonzero().get();
    let mut tree = Tree::new(root, false);
    for (run, known_run) in runs {
        let placeholder = Proc { pid: 0, parent: 0, group: 0, session: 0, start_time: 0, zombie: true };
        tree.track(run, known_run.main.unwrap_or(placeholder));
    }
    let max_grace = runs.values().map(|known_run| known_run.grace).max().unwrap_or_default();
    let started_at = clock::now();
    let mut killed = BTreeSet::new();
    let mut interrupted = false;
    loop {
        let (table, members) = scan(root, runs, &mut tree)?;
        let remaining: usize = members.values().map(Vec::len).sum();
        let inherited = inherited_children(&table, root);
        if remaining == 0 && inherited.is_empty() {
            break;
        }
        let elapsed = clock::now().since(started_at);
        if !interrupted {
            let remaining: Vec<Proc> = members.values().flatten().copied().collect();
            interrupt(runs, &remaining);
            interrupted = true;
        }
        for (run, known_run) in runs.iter().filter(|(_, known_run)| elapsed >= known_run.grace) {
            let remaining = members.get(run).map_or_default(Vec::as_slice);
            kill(known_run, &table, root, remaining);
            killed.extend(remaining.iter().map(|process| (process.pid, process.start_time)));
        }
        if elapsed >= max_grace + KILL_TIMEOUT {
            return Err(io::Error::other(format!("{remaining} run processes cannot be killed")));
        }
        reap(&inherited);
        thread::sleep(POLL_INTERVAL);
    }
    for cgroup in runs.values().filter_map(cgroup) {
        cgroup.remove();
    }
    Ok(killed.len())
}

fn scan(root: i32, runs: &BTreeMap<RunKey, KnownRun>, tree: &mut Tree) -> io::Result<(Table, Members)> {
    let table = tree::read_table()?;
    let own_session = table.get(&root).map(|agent| agent.session);
    let mut run_by_pid = BTreeMap::new();
    for (run, known_run) in runs {
        let cgroup = cgroup(known_run);
        run_by_pid.extend(cgroup.iter().flat_map(Cgroup::pids).map(|pid| (pid, run.clone())));
    }
    let identify = |pid: i32| {
        let by_environment = tree::run_id(pid).and_then(|id| runs.keys().find(|run| run.id() == id));
        // Only applies to the agent's direct children. Other processes belong to their parent's run.
        let is_inherited = table.get(&pid).is_some_and(|process| is_inherited(process, root, own_session));
        by_environment.or_else(|| runs.keys().next().filter(|_| is_inherited)).cloned()
    };
    let members = tree.observe(&table, &run_by_pid, identify);
    Ok((table, members))
}

/// Returns the children that the agent inherited from a guardian, including zombies.
fn inherited_children(table: &Table, root: i32) -> Vec<Proc> {
    let own_session = table.get(&root).map(|agent| agent.session);
    table.values().filter(|process| is_inherited(process, root, own_session)).copied().collect()
}

fn is_inherited(process: &Proc, root: i32, own_session: Option<i32>) -> bool {
    process.parent == root && Some(process.session) != own_session && (process.zombie || !is_guardian(process.pid))
}

fn is_guardian(pid: i32) -> bool {
    let args = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let mut args = args.split(|byte| *byte == 0).skip(1);
    // A launcher that has not executed the run's program yet is not a guardian.
    args.next() == Some(b"guardian") && args.next() != Some(launch::LAUNCH.as_bytes())
}

/// Sends SIGINT to each run's process group, except the main process. The kernel already signaled that one, and
/// Terraform treats a second signal as "abort".
fn interrupt(runs: &BTreeMap<RunKey, KnownRun>, remaining: &[Proc]) {
    for main in runs.values().filter_map(|known_run| known_run.main) {
        for process in remaining.iter().filter(|process| process.group == main.pid && process.pid != main.pid) {
            signals::send(process, Signal::INT);
        }
    }
}

fn kill(known_run: &KnownRun, table: &Table, root: i32, remaining: &[Proc]) {
    if let Some(cgroup) = cgroup(known_run) {
        cgroup.kill();
    }
    let own_group = table.get(&root).map(|agent| agent.group);
    let groups: BTreeSet<i32> = remaining.iter().map(|process| process.group).collect_set();
    for group in groups.into_iter().filter(|group| Some(*group) != own_group) {
        signals::send_group(group, Signal::KILL);
    }
    for process in remaining {
        signals::send(process, Signal::KILL);
    }
}

/// Reaps zombie children.
fn reap(inherited: &[Proc]) {
    for pid in inherited.iter().filter(|process| process.zombie).filter_map(|process| Pid::from_raw(process.pid)) {
        // Fails if another thread has already reaped the guardian.
        waitpid(Some(pid), WaitOptions::NOHANG).ok();
    }
}

fn cgroup(known_run: &KnownRun) -> Option<Cgroup> {
    known_run.cgroup.as_deref().map(Cgroup::from_path)
}
