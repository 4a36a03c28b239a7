//! Keeps track of the processes of runs: with cgroups where possible, and by scans of `/proc`.

use std::collections::BTreeMap;
use std::io;

use quorate_base::clock;
use quorate_cluster::Now;
use quorate_cluster::collections::Collect as _;
use rustix::process::getpid;

use super::run::Run;
use crate::cgroup::{Cgroup, Cgroups};
use crate::message::RunKey;
use crate::tree::{self, Members, Tree};

/// Maps processes to runs.
pub(super) struct Tracker {
    pub(super) tree: Tree,
    /// Time of the last scan.
    pub(super) last_scan: Now,
    pub(super) cgroups: Option<Cgroups>,
    /// Number of runs with limits so far.
    pub(super) limited_run_count: u64,
}

impl Tracker {
    pub(super) fn new(cgroups: Option<Cgroups>) -> Self {
        Self {
            tree: Tree::new(getpid().as_raw_nonzero().get(), true),
            last_scan: clock::now(),
            cgroups,
            limited_run_count: 0,
        }
    }

    /// Finds each run's live processes. The `relay_pid` process belongs to no run.
    pub(super) fn scan(&mut self, runs: &BTreeMap<RunKey, Run>, relay_pid: Option<i32>) -> io::Result<Members> {
        let mut table = tree::read_table()?;
        if let Some(pid) = relay_pid {
            table.remove(&pid);
        }
        let mut cgroup_owners = BTreeMap::new();
        for (key, run) in runs {
            cgroup_owners.extend(cgroup_pids(run).into_iter().map(|pid| (pid, key.clone())));
        }
        self.last_scan = clock::now();
        let identify = |pid| tree::run_id(pid).and_then(|id| runs.keys().find(|key| key.id() == id).cloned());
        Ok(self.tree.observe(&table, &cgroup_owners, identify))
    }
}

/// Returns the runs whose main process has exited and left no process behind. Unlike a scan, this takes the same time
/// however many processes the machine has.
///
/// Any process that outlives a main process is an orphan or descends from one, and orphans are the guardian's children.
/// If there is an orphan, only a scan can tell which run it belongs to, so no run is returned.
pub(super) fn cleanly_exited_runs(runs: &BTreeMap<RunKey, Run>, relay_pid: Option<i32>) -> Vec<RunKey> {
    if runs.values().all(Run::has_main) {
        return Vec::new();
    }
    let known_children = runs.values().filter(|run| run.has_main()).map(|run| run.pid).chain(relay_pid).collect_set();
    if tree::read_own_children() != Some(known_children) {
        return Vec::new();
    }
    let exited_runs = runs.iter().filter(|(_, run)| !run.has_main() && cgroup_pids(run).is_empty());
    exited_runs.map(|(key, _)| key.clone()).collect()
}

/// Returns the processes in a run's cgroup, if it has one to itself.
fn cgroup_pids(run: &Run) -> Vec<i32> {
    run.cgroups.tracking.as_ref().filter(|cgroup| !cgroup.contains_guardian()).map_or_default(Cgroup::pids)
}
