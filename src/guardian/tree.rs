//! Attributes processes to runs, using the current and earlier scans of `/proc`.
//!
//! The scanning process, the root, is a child subreaper, so orphans are reparented to it. Every descendant of the root
//! therefore belongs to some run, and only its direct children need to be identified. Each is either a run's main
//! process or an orphan. An orphan is identified by (1) its cgroup, (2) an earlier scan, (3) a known session or process
//! group, or (4) the run ID in its environment. Other descendants belong to their parent's run.
//!
//! A scan is not atomic, and can miss a process that forks and exits during it. An empty result only proves that a run
//! has exited if no child of the root exited during the scan.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;

use quorate_cluster::collections::Collect as _;

use super::environment::RUN_ID;
use super::message::RunKey;

/// One process, as in `/proc/PID/stat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Proc {
    pub(super) pid: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    /// Start time in clock ticks since boot. Together with the PID, this identifies a process uniquely.
    pub(super) start_time: u64,
    /// Whether the process has exited, is unreaped, and has no running threads.
    pub(super) zombie: bool,
}

/// All processes, by PID.
pub(super) type Table = BTreeMap<i32, Proc>;

/// Reads all of `/proc`.
pub(super) fn read_table() -> io::Result<Table> {
    let mut table = Table::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
        if let Some(process) = read_process(pid) {
            table.insert(pid, process);
        }
    }
    Ok(table)
}

/// Returns the calling thread's children, including zombies, or `None` if the kernel does not list them.
///
/// The kernel can skip a child only if another one is reaped during the read, so the list is complete in a process with
/// one thread.
pub(super) fn read_own_children() -> Option<BTreeSet<i32>> {
    let pids = fs::read_to_string("/proc/thread-self/children").ok()?;
    pids.split_ascii_whitespace().map(|pid| pid.parse().ok()).collect()
}

/// Reads one process, or returns `None` if it does not exist.
pub(super) fn read_process(pid: i32) -> Option<Proc> {
    parse_stat(&fs::read(format!("/proc/{pid}/stat")).ok()?)
}

fn parse_stat(stat: &[u8]) -> Option<Proc> {
    // The name is in parentheses and may itself contain parentheses and spaces, so find the last `)`.
    let name_end = stat.iter().rposition(|byte| *byte == b')')?;
    let pid = std::str::from_utf8(stat.split(|byte| *byte == b' ').next()?).ok()?.parse().ok()?;
    let after_name = std::str::from_utf8(stat.get(name_end + 1..)?).ok()?;
    let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse::<i32>().ok();
    let threads = number(17)?;
    Some(Proc {
        pid,
        parent: number(1)?,
        group: number(2)?,
        session: number(3)?,
        start_time: fields.get(19)?.parse().ok()?,
        // An exited main thread shows as a zombie while other threads are still running.
        zombie: matches!(fields.first()?, &"Z" | &"X" | &"x") && threads <= 1,
    })
}

/// Returns the run ID from a process's initial environment.
pub(super) fn run_id(pid: i32) -> Option<uuid::Uuid> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value = environment.split(|byte| *byte == 0).find_map(|pair| {
        let (name, value) = pair.split_at_checked(RUN_ID.len())?;
        (name == RUN_ID.as_bytes()).then(|| value.strip_prefix(b"=")).flatten()
    })?;
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// The known processes, process groups and sessions of one run.
#[derive(Debug, Default)]
struct RunProcesses {
    members: BTreeMap<i32, u64>,
    groups: BTreeSet<i32>,
    sessions: BTreeSet<i32>,
}

/// The run that a process belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Owner {
    Run(RunKey),
    /// The process belongs to an unknown run.
    Unknown,
}

/// The live processes of each run.
pub(super) type Members = BTreeMap<RunKey, Vec<Proc>>;

/// Remembers each run's processes and attributes new ones.
#[derive(Debug)]
pub(super) struct Tree {
    root: i32,
    runs: BTreeMap<RunKey, RunProcesses>,
    /// Whether an unattributed descendant is treated as part of every run.
    adopts_orphans: bool,
}

impl Tree {
    /// Tracks the descendants of `root`. With `adopts_orphans`, all of them belong to runs (the guardian has no other
    /// children).
    pub(super) fn new(root: i32, adopts_orphans: bool) -> Self {
        Self { root, runs: BTreeMap::new(), adopts_orphans }
    }

    /// Starts tracking a run with its main process, which is a process group leader.
    pub(super) fn track(&mut self, run: &RunKey, main: Proc) {
        let mut processes = RunProcesses::default();
        processes.members.insert(main.pid, main.start_time);
        processes.groups.insert(main.pid);
        self.runs.insert(run.clone(), processes);
    }

    /// Stops tracking a run.
    pub(super) fn untrack(&mut self, run: &RunKey) {
        self.runs.remove(run);
    }

    /// Attributes each process in `table` to a run. `cgroup_owners` lists the processes attributed by cgroup,
    /// regardless of their parents. `identify` is the fallback for all others.
    pub(super) fn observe(
        &mut self,
        table: &Table,
        cgroup_owners: &BTreeMap<i32, RunKey>,
        mut identify: impl FnMut(i32) -> Option<RunKey>,
    ) -> Members {
        let mut children: BTreeMap<i32, Vec<&Proc>> = BTreeMap::new();
        for process in table.values() {
            children.entry(process.parent).or_default().push(process);
        }
        let root_process = table.get(&self.root).copied();
        let mut owners: BTreeMap<i32, Owner> = BTreeMap::new();
        let mut stack: Vec<(&Proc, Option<Owner>)> = Vec::new();
        stack.extend(children.get(&self.root).into_iter().flatten().map(|child| (*child, None)));
        stack.extend(cgroup_owners.keys().filter_map(|pid| table.get(pid)).map(|process| (process, None)));
        while let Some((process, parent_owner)) = stack.pop() {
            if process.pid == self.root || owners.contains_key(&process.pid) {
                continue;
            }
            let known_run =
                cgroup_owners.get(&process.pid).cloned().or_else(|| self.known_owner(process, root_process));
            let owner = match (known_run, parent_owner) {
                (Some(run), _) | (None, Some(Owner::Run(run))) => Owner::Run(run),
                (None, _) => {
                    identify(process.pid).filter(|run| self.runs.contains_key(run)).map_or(Owner::Unknown, Owner::Run)
                }
            };
            let child_processes = children.get(&process.pid).into_iter().flatten();
            stack.extend(child_processes.map(|child| (*child, Some(owner.clone()))));
            owners.insert(process.pid, owner);
        }
        self.record_owners(table, &owners)
    }

    /// Returns the run that an earlier `/proc` scan associated with this process, its group or its session.
    fn known_owner(&self, process: &Proc, root_process: Option<Proc>) -> Option<RunKey> {
        let differs_from_root =
            |id: i32, get_id: fn(Proc) -> i32| root_process.is_none_or(|root_process| get_id(root_process) != id);
        let has_process = |processes: &RunProcesses| processes.members.get(&process.pid) == Some(&process.start_time);
        let shares_group = |processes: &RunProcesses| {
            differs_from_root(process.group, |root_process| root_process.group)
                && processes.groups.contains(&process.group)
                || differs_from_root(process.session, |root_process| root_process.session)
                    && processes.sessions.contains(&process.session)
        };
        let find = |predicate: &dyn Fn(&RunProcesses) -> bool| {
            self.runs.iter().find(|(_, processes)| predicate(processes)).map(|(run, _)| run.clone())
        };
        find(&has_process).or_else(|| find(&shares_group))
    }

    /// Saves each process's run for the next `/proc` scan, and returns the live processes of each run.
    fn record_owners(&mut self, table: &Table, owners: &BTreeMap<i32, Owner>) -> Members {
        let root_session = table.get(&self.root).map(|root_process| root_process.session);
        let mut members: Members = self.runs.keys().map(|run| (run.clone(), Vec::new())).collect_map();
        // Only remember processes that still exist, so that a reused PID is not mistaken for an earlier process.
        self.runs.values_mut().for_each(|processes| *processes = RunProcesses::default());
        for (pid, owner) in owners {
            let Some(process) = table.get(pid).copied() else { continue };
            match owner {
                Owner::Run(run) => {
                    let Some(processes) = self.runs.get_mut(run) else { continue };
                    processes.members.insert(*pid, process.start_time);
                    processes.groups.insert(process.group);
                    if Some(process.session) != root_session {
                        processes.sessions.insert(process.session);
                    }
                    if !process.zombie {
                        members.entry(run.clone()).or_default().push(process);
                    }
                }
                Owner::Unknown if self.adopts_orphans && !process.zombie => {
                    for run_members in members.values_mut() {
                        run_members.push(process);
                    }
                }
                Owner::Unknown => {}
            }
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const ROOT: i32 = 10;

    fn process(pid: i32, parent: i32, group: i32, session: i32) -> Proc {
        Proc { pid, parent, group, session, start_time: u64::from(pid.unsigned_abs()), zombie: false }
    }

    fn table_of(processes: &[Proc]) -> Table {
        let root = process(ROOT, 1, ROOT, ROOT);
        processes.iter().chain([&root]).map(|process| (process.pid, *process)).collect()
    }

    fn run(number: u128) -> RunKey {
        RunKey::new("t", Uuid::from_u128(number))
    }

    /// Two runs: 100 and 200.
    fn two() -> Tree {
        let mut tree = Tree::new(ROOT, true);
        tree.track(&run(1), process(100, ROOT, 100, ROOT));
        tree.track(&run(2), process(200, ROOT, 200, ROOT));
        tree
    }

    fn scan(tree: &mut Tree, processes: &[Proc]) -> (Vec<i32>, Vec<i32>) {
        let members = tree.observe(&table_of(processes), &BTreeMap::new(), |_| None);
        let pids = |number| members[&run(number)].iter().map(|process| process.pid).collect();
        (pids(1), pids(2))
    }

    #[test]
    fn descendants_belong_to_the_run_of_their_parent_and_other_processes_to_none() {
        let main = [process(100, ROOT, 100, ROOT), process(200, ROOT, 200, ROOT)];
        let child_processes = [process(101, 100, 100, ROOT), process(102, 101, 102, 102), process(300, 1, 300, 300)];
        assert_eq!(scan(&mut two(), &[main.as_slice(), &child_processes].concat()), (vec![100, 101, 102], vec![200]));
    }

    #[test]
    fn a_known_orphan_is_still_tracked_in_a_separate_session() {
        let mut tree = two();
        let child = process(102, 100, 102, 102);
        scan(&mut tree, &[process(100, ROOT, 100, ROOT), child, process(200, ROOT, 200, ROOT)]);
        let orphan = Proc { parent: ROOT, ..child };
        let its_child = process(103, ROOT, 103, 102);
        assert_eq!(scan(&mut tree, &[orphan, its_child]), (vec![102, 103], vec![]));
        assert_eq!(scan(&mut tree, &[its_child]), (vec![103], vec![]), "the session is still known");
    }

    #[test]
    fn an_unknown_orphan_is_identified_by_its_environment() {
        let orphan = process(150, ROOT, 150, 150);
        let members = two().observe(&table_of(&[orphan]), &BTreeMap::new(), |pid| (pid == 150).then(|| run(2)));
        assert_eq!(members[&run(2)], [orphan]);
        assert_eq!(members[&run(1)], []);
    }

    #[test]
    fn an_unidentifiable_orphan_is_attributed_to_every_run() {
        assert_eq!(scan(&mut two(), &[process(150, ROOT, 150, 150)]), (vec![150], vec![150]));
    }

    #[test]
    fn a_reused_pid_is_a_new_process() {
        let mut tree = two();
        scan(&mut tree, &[process(100, ROOT, 100, ROOT), process(102, 100, 102, 102), process(200, ROOT, 200, ROOT)]);
        scan(&mut tree, &[process(200, ROOT, 200, ROOT)]);
        let reused = Proc { start_time: 9_999, ..process(102, 200, 102, 102) };
        assert_eq!(scan(&mut tree, &[process(200, ROOT, 200, ROOT), reused]), (vec![], vec![102, 200]));
    }

    #[test]
    fn zombies_are_excluded_and_cgroup_members_are_included_regardless_of_parent() {
        let zombie = Proc { zombie: true, ..process(101, 100, 100, ROOT) };
        assert_eq!(scan(&mut two(), &[process(100, ROOT, 100, ROOT), zombie]), (vec![100], vec![]));
        let unrelated = process(400, 1, 400, 400);
        let members = two().observe(&table_of(&[unrelated]), &BTreeMap::from([(400, run(1))]), |_| None);
        assert_eq!(members[&run(1)], [unrelated]);
    }

    #[test]
    fn a_child_is_listed_until_it_is_reaped() {
        let has_kernel_support = fs::exists("/proc/thread-self/children").unwrap();
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        assert_eq!(read_own_children(), has_kernel_support.then(|| [pid].into()));
        child.wait().unwrap();
        assert_eq!(read_own_children(), has_kernel_support.then(BTreeSet::new));
    }

    #[test]
    fn a_name_with_parentheses_and_spaces_does_not_confuse_the_fields() {
        let stat = b"42 (a) b (c) S 7 42 41 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 777 1000 10";
        let expected = Proc { pid: 42, parent: 7, group: 42, session: 41, start_time: 777, zombie: false };
        assert_eq!(parse_stat(stat), Some(expected));
        assert_eq!(parse_stat(b"42 (a) S 7"), None);
        let root_process = read_process(i32::try_from(std::process::id()).unwrap()).unwrap();
        assert!(root_process.parent > 0 && root_process.start_time > 0 && !root_process.zombie, "{root_process:?}");
    }
}
