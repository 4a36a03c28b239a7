//! Terminates the runs left behind when both an agent and its guardian were killed.
//!
//! The agent lists its active runs in a *record* file in its data directory. The `reaper` reads the record as soon as
//! both processes are dead, and the next agent reads it again before voting. The file is never synced, because the runs
//! do not survive a machine crash either.
//!
//! The processes no longer have a common ancestor. A process belongs to a run if it is the run's main process, is in
//! the run's cgroup, or has the run ID in its environment. Its descendants and the rest of the guardian's session then
//! belong to the run too. A PID alone proves nothing, because it may have been reused.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use rustix::process::{Signal, getpid};
use uuid::Uuid;

use super::cgroup::{self, Cgroup};
use super::signals;
use super::tree::{self, Proc, Table};

/// File name prefix of records. Each guardian has its own record, because it may still be running when the next agent
/// starts.
const PREFIX: &str = "guardian-";
/// Marks the end of a record. The remainder of an earlier, longer record may follow.
const END: &str = "end";
/// A process that survives SIGKILL for this long is stuck in the kernel or belongs to another user.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A PID and the process start time.
pub(super) type ProcessId = (i32, u64);

/// The runs of one guardian.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) guardian: ProcessId,
    pub(super) runs: Vec<RecordedRun>,
}

/// A run that the guardian was asked to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordedRun {
    pub(super) id: Uuid,
    pub(super) main: Option<ProcessId>,
    pub(super) cgroup: Option<String>,
}

/// Kills the run processes left by this data directory's dead guardians, and returns their number. A live guardian
/// stops its own runs gracefully. Blocks.
///
/// # Errors
/// Fails if a record or `/proc` cannot be read, or a process cannot be killed.
pub fn kill_leftovers(data_dir: &Path) -> io::Result<usize> {
    let mut killed = 0;
    for (path, record) in records(data_dir)? {
        if let Some(record) = record {
            if let Some(guardian) = live_process(record.guardian) {
                // A suspended guardian could not terminate its runs.
                signals::send(&guardian, Signal::CONT);
                continue;
            }
            killed += record.kill()?;
        }
        // Failure is harmless, because the record only lists dead processes.
        drop(fs::remove_file(path));
    }
    Ok(killed)
}

/// Returns this data directory's guardians that are still running. Blocks.
pub(super) fn live_guardians(data_dir: &Path) -> Vec<ProcessId> {
    let guardians = records(data_dir).unwrap_or_default().into_iter().filter_map(|(_, record)| Some(record?.guardian));
    guardians.filter(|guardian| live_process(*guardian).is_some()).collect()
}

pub(super) fn live_process((pid, start): ProcessId) -> Option<Proc> {
    tree::read_process(pid).filter(|process| process.start_time == start && !process.zombie)
}

/// Returns each record file with its parsed contents, if valid.
fn records(data_dir: &Path) -> io::Result<Vec<(PathBuf, Option<Record>)>> {
    let mut records = Vec::new();
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && entry.file_type()?.is_file() {
            records.push((entry.path(), Record::parse(&fs::read(entry.path())?)));
        }
    }
    Ok(records)
}

impl Record {
    /// Creates the empty file for this record.
    pub(super) fn create(&self, data_dir: &Path) -> io::Result<File> {
        let (pid, start) = self.guardian;
        let path = data_dir.join(format!("{PREFIX}{pid}-{start}"));
        OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)
    }

    /// Serializes the record as one line for the guardian and one per run.
    pub(super) fn text(&self) -> String {
        let mut text = format!("{} {}\n", self.guardian.0, self.guardian.1);
        for RecordedRun { id, main, cgroup } in &self.runs {
            let (pid, start) = main.unwrap_or_default();
            writeln!(text, "{id} {pid} {start} {}", cgroup.as_deref().unwrap_or_default()).ok();
        }
        text + END + "\n"
    }

    /// Parses a record. Skips invalid lines, because the writer may have been killed mid-write.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(bytes);
        let mut lines = text.lines().take_while(|line| *line != END);
        let (pid, start) = lines.next()?.split_once(' ')?;
        let parse_run = |line: &str| {
            let mut fields = line.splitn(4, ' ');
            let id = fields.next()?.parse().ok()?;
            let main: ProcessId = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
            let cgroup = fields.next().filter(|path| !path.is_empty()).map(str::to_owned);
            Some(RecordedRun { id, main: (main.0 != 0).then_some(main), cgroup })
        };
        Some(Self { guardian: (pid.parse().ok()?, start.parse().ok()?), runs: lines.filter_map(parse_run).collect() })
    }

    /// Kills all processes of the runs and returns their number. There is no grace period: it may have started long
    /// ago, and nothing is left to receive their output or Terraform state.
    pub(super) fn kill(&self) -> io::Result<usize> {
        if self.runs.is_empty() {
            return Ok(0);
        }
        let (own_pid, started_at) = (getpid().as_raw_nonzero().get(), clock::now());
        let mut killed = BTreeSet::new();
        let mut was_empty = false;
        loop {
            let mut table = tree::read_table()?;
            table.remove(&own_pid);
            let cgroups = self.cgroups(&table);
            let in_cgroups: BTreeSet<i32> = cgroups.iter().flat_map(Cgroup::pids).collect_set();
            let has_id = |pid| tree::run_id(pid).is_some_and(|id| self.runs.iter().any(|run| run.id == id));
            let remaining = self.find(&table, |process| {
                killed.contains(&(process.pid, process.start_time))
                    || in_cgroups.contains(&process.pid)
                    || has_id(process.pid)
            });
            // A single scan can miss a process that forks and exits during it.
            if remaining.is_empty() && was_empty {
                cgroups.iter().for_each(Cgroup::remove);
                return Ok(killed.len());
            }
            was_empty = remaining.is_empty();
            if !was_empty && clock::now().since(started_at) >= KILL_TIMEOUT {
                let pids: Vec<String> = remaining.iter().map(|process| process.pid.to_string()).collect();
                return Err(io::Error::other(format!(
                    "processes {} cannot be killed: terminate them manually",
                    pids.join(", ")
                )));
            }
            if !was_empty && !in_cgroups.contains(&own_pid) {
                cgroups.iter().for_each(Cgroup::kill);
            }
            for process in remaining {
                signals::send(&process, Signal::KILL);
                killed.insert((process.pid, process.start_time));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether the guardian's PID was reused, in which case the session and cgroups with that number are not ours.
    fn is_id_reused(&self, table: &Table) -> bool {
        table.get(&self.guardian.0).is_some_and(|process| process.start_time != self.guardian.1)
    }

    fn cgroups(&self, table: &Table) -> Vec<Cgroup> {
        let prefix = format!("{}{}-", cgroup::PREFIX, self.guardian.0);
        let is_ours = |path: &&str| {
            !self.is_id_reused(table) && path.rsplit('/').next().is_some_and(|name| name.starts_with(&prefix))
        };
        self.runs.iter().filter_map(|run| run.cgroup.as_deref()).filter(is_ours).map(Cgroup::from_path).collect()
    }

    /// Returns the live processes of the runs. `is_marked` identifies processes already known to belong to a run.
    fn find(&self, table: &Table, is_marked: impl Fn(&Proc) -> bool) -> Vec<Proc> {
        let (session, guardian_start) = self.guardian;
        let in_session = |process: &Proc| process.session == session && !self.is_id_reused(table);
        let is_main = |process: &Proc| self.runs.iter().any(|run| run.main == Some((process.pid, process.start_time)));
        let newer_processes = || table.values().filter(|process| process.start_time >= guardian_start);
        let mut stack: Vec<&Proc> =
            newer_processes().filter(|process| in_session(process) && is_main(process) || is_marked(process)).collect();
        if stack.iter().any(|process| in_session(process)) {
            stack.extend(newer_processes().filter(|process| in_session(process)));
        }
        let mut run_processes = BTreeMap::new();
        while let Some(process) = stack.pop() {
            if run_processes.insert(process.pid, *process).is_none() {
                stack.extend(newer_processes().filter(|child| child.parent == process.pid));
            }
        }
        run_processes.into_values().filter(|process| !process.zombie).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guardian 10 with one run, whose first process is 11.
    fn record() -> Record {
        let cgroup = Some("/sys/fs/cgroup/a b/quorate-10-1".to_owned());
        Record {
            guardian: (10, 100),
            runs: vec![RecordedRun { id: Uuid::from_u128(1), main: Some((11, 110)), cgroup }],
        }
    }

    /// Builds a process table from (PID, parent, session, start time) tuples.
    fn table(processes: &[(i32, i32, i32, u64)]) -> Table {
        let process = |&(pid, parent, session, start_time): &(i32, i32, i32, u64)| {
            (pid, Proc { pid, parent, group: session, session, start_time, zombie: false })
        };
        processes.iter().map(process).collect()
    }

    fn found(processes: &[(i32, i32, i32, u64)], marked: &[i32]) -> Vec<i32> {
        let remaining = record().find(&table(processes), |process| marked.contains(&process.pid));
        remaining.iter().map(|process| process.pid).collect()
    }

    #[test]
    fn a_record_round_trips_even_when_written_over_a_longer_one() {
        let mut longer = record();
        longer.runs.push(RecordedRun { id: Uuid::from_u128(2), main: None, cgroup: None });
        assert_eq!(Record::parse(longer.text().as_bytes()), Some(longer.clone()));
        let shorter = Record { runs: Vec::new(), ..record() };
        let over = shorter.text() + &longer.text()[shorter.text().len()..];
        assert_eq!(Record::parse(over.as_bytes()), Some(shorter));
        assert_eq!(Record::parse(b""), None);
    }

    #[test]
    fn leftovers_include_the_run_session_tagged_processes_and_descendants() {
        let (main, orphan, daemon, child) = ((11, 1, 10, 110), (12, 1, 10, 120), (13, 1, 13, 130), (14, 13, 14, 140));
        let stranger = (15, 1, 15, 150);
        assert_eq!(found(&[main, orphan, daemon, child, stranger], &[13]), [11, 12, 13, 14]);
    }

    #[test]
    fn reused_pids_are_not_treated_as_leftovers() {
        let nobody: [i32; 0] = [];
        assert_eq!(found(&[(11, 1, 10, 900), (12, 1, 10, 901)], &[]), nobody, "a daemon whose leader has ended");
        let after_reboot = [(10, 1, 10, 101), (11, 10, 10, 110)];
        assert_eq!(found(&after_reboot, &[]), nobody);
        assert!(record().cgroups(&table(&after_reboot)).is_empty());
        assert_eq!(record().cgroups(&table(&[])).len(), 1);
    }
}
