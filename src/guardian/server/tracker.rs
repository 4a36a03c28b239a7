//! Keeps track of the processes of runs: with cgroups where possible, and by scans of `/proc`.

use std::collections::BTreeMap;
use std::io;

use quorate_base::clock;
use quorate_cluster::Now;
use rustix::process::getpid;

use super::run::Run;
use crate::cgroup::Cgroups;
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
            if let Some(cgroup) = run.cgroups.tracking.as_ref().filter(|cgroup| !cgroup.contains_guardian()) {
                cgroup_owners.extend(cgroup.pids().into_iter().map(|pid| (pid, key.clone())));
            }
        }
        self.last_scan = clock::now();
        let identify = |pid| tree::run_id(pid).and_then(|id| runs.keys().find(|key| key.id() == id).cloned());
        Ok(self.tree.observe(&table, &cgroup_owners, identify))
    }
}
