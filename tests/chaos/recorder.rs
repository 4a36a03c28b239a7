//! The external resource: a small server that records and checks lines.
//!
//! A line is `TASK EPOCH RUN AGENT WHAT`. The server tracks the latest run and the highest epoch of each task. It
//! reports an overlap when a line comes from a superseded run, or when the epoch decreases. For tasks whose name starts
//! with `fenced`, late lines are rejected instead, as by a resource that compares epochs.
//!
//! Each line uses its own connection, and one thread serves them all. Lines are therefore processed in connection
//! order, even if the server is slow and their run has since been killed.
//!
//! The server also tracks which agents are cut off from every leader. Runs on those agents must stop writing. It also
//! reports tasks that no longer run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// How long a run may continue after its agent is cut off from every leader, in profile `lan`: a lease, the adoption
/// window, the longest grace period (2 s), a second for the kill, and a margin for a busy machine.
pub(crate) const MAX_RUN_AFTER_CUTOFF: Duration = Duration::from_millis(8_500);
/// A task counts as stalled when it is silent for this long while a majority is connected.
const MAX_SILENCE: Duration = Duration::from_secs(45);

#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) lines: u64,
    /// Runs that have sent a line, by task.
    pub(crate) runs: BTreeMap<String, BTreeSet<String>>,
    /// Runs that have sent their `end`, by task.
    pub(crate) ended: BTreeMap<String, u64>,
    pub(crate) overlaps: Vec<String>,
    pub(crate) rejected: u64,
    /// The runs of each effect, in order: a tick of a task, or the creation of a resource.
    pub(crate) effects: BTreeMap<String, Vec<String>>,
    /// Agents that are cut off from every leader, each with the deadline for its runs to stop writing.
    cut_off: BTreeMap<String, Instant>,
    /// Lines that came from such agents after that moment.
    pub(crate) late_lines: Vec<String>,
    line_counts: BTreeMap<String, u64>,
    /// Each task's line count at the last check, and how long that count has been unchanged.
    silent: BTreeMap<String, (u64, Duration)>,
    newest: BTreeMap<String, (u64, String)>,
    recent: Vec<String>,
}

impl Record {
    /// Marks exactly these agents as cut off from every leader.
    pub(crate) fn cut_off(&mut self, agents: impl IntoIterator<Item = String>, now: Instant) {
        self.cut_off = agents.into_iter().map(|agent| (agent, now + MAX_RUN_AFTER_CUTOFF)).collect();
    }

    /// Adds `connected`, the time with a connected majority since the last call. Returns the tasks that do not run any
    /// more.
    pub(crate) fn stalled_tasks(&mut self, tasks: &[&str], connected: Duration) -> Vec<String> {
        let mut stalled = Vec::new();
        for task in tasks {
            let lines = self.line_counts.get(*task).copied().unwrap_or_default();
            let silent = self.silent.entry((*task).to_owned()).or_default();
            *silent = if silent.0 == lines { (lines, silent.1 + connected) } else { (lines, Duration::ZERO) };
            if silent.1 > MAX_SILENCE {
                stalled.push(format!("{task} was silent for {:?} while a majority was connected", silent.1));
            }
        }
        stalled
    }

    /// Records one line. Returns `false` if fencing rejected it.
    pub(crate) fn add_line(&mut self, text: &str, now: Instant) -> bool {
        let words: Vec<&str> = text.split_whitespace().collect();
        let [task, epoch, run, agent, event] = words[..] else {
            self.overlaps.push(format!("not a line: {text:?}"));
            return false;
        };
        let Ok(epoch) = epoch.parse::<u64>() else {
            self.overlaps.push(format!("not an epoch: {text:?}"));
            return false;
        };
        self.lines += 1;
        *self.line_counts.entry(task.to_owned()).or_default() += 1;
        if let Some(since) = self.cut_off.get(agent).filter(|since| **since < now) {
            self.late_lines.push(format!("{text:?}, {:?} too late", now - *since));
        }
        self.recent.push(format!("{task} {epoch} {run} {agent} {event}"));
        if self.recent.len() > 200 {
            self.recent.remove(0);
        }
        let known_runs = self.runs.entry(task.to_owned()).or_default();
        let (highest, newest) = self.newest.entry(task.to_owned()).or_insert((epoch, run.to_owned()));
        let late = epoch < *highest || (run != newest && known_runs.contains(run));
        if late && task.starts_with("fenced") {
            self.rejected += 1;
            return false;
        }
        if late {
            let recent: Vec<&String> = self.recent.iter().filter(|line| line.starts_with(task)).collect();
            let from = recent.len().saturating_sub(12);
            self.overlaps
                .push(format!("{text:?} after epoch {highest}, run {newest}; lines of it: {:#?}", &recent[from..]));
            return true;
        }
        known_runs.insert(run.to_owned());
        (*highest, *newest) = (epoch, run.to_owned());
        if event.starts_with("make=") || event.strip_prefix("tick=").is_some_and(is_near_real_time) {
            let runs = self.effects.entry(format!("{task} {event}")).or_default();
            runs.push(run.to_owned());
            runs.dedup();
        }
        if event == "end" {
            *self.ended.entry(task.to_owned()).or_default() += 1;
        }
        true
    }

    pub(crate) fn all_runs(&self) -> usize {
        self.runs.values().map(BTreeSet::len).sum()
    }
}

/// Whether a tick is near the real time. An agent whose clock is set back repeats old ticks, as it should.
fn is_near_real_time(tick: &str) -> bool {
    let tick = tick.parse::<jiff::Timestamp>().expect("a time in RFC 3339");
    (jiff::Timestamp::now() - tick).as_secs().abs() < 60
}

#[derive(Debug, Clone)]
pub(crate) struct Recorder {
    pub(crate) socket: PathBuf,
    record: Arc<Mutex<Record>>,
}

impl Recorder {
    pub(crate) fn start(dir: &Path) -> Self {
        let socket = dir.join("judge");
        let listener = UnixListener::bind(&socket).expect("bind the judge's socket");
        let record = Arc::new(Mutex::new(Record::default()));
        let shared = record.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                serve(&stream, &shared);
            }
        });
        Self { socket, record }
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("the judge has not panicked")
    }
}

fn serve(mut stream: &UnixStream, record: &Mutex<Record>) {
    let Some(Ok(line)) = BufReader::new(stream).lines().next() else { return };
    let accepted = record.lock().expect("the judge has not panicked").add_line(&line, Instant::now());
    // The run may be gone.
    drop(stream.write_all(if accepted { b"ok\n" } else { b"stale\n" }));
}

/// Proves that the recorder reports broken histories and accepts good ones.
pub(crate) fn self_test() {
    let recorder = |lines: &[&str]| {
        let mut record = Record::default();
        for line in lines {
            record.add_line(line, Instant::now());
        }
        (record.overlaps.len(), record.rejected)
    };
    assert_eq!(recorder(&["t 1 r1 a start", "t 1 r1 a end", "t 2 r2 b start", "u 1 r9 a start"]), (0, 0));
    assert_eq!(recorder(&["t 1 r1 a start", "t 2 r2 b start", "t 1 r1 a beat"]), (1, 0), "an overlap");
    assert_eq!(recorder(&["t 2 r1 a start", "t 1 r2 b start"]), (1, 0), "a falling epoch");
    assert_eq!(recorder(&["t 1 r1 a start", "t 1 r2 a start", "t 1 r1 a end"]), (1, 0), "two of one epoch");
    assert_eq!(recorder(&["fenced 2 r1 a start", "fenced 1 r2 b start"]), (0, 1), "the fence refuses");
    assert_eq!(recorder(&["nonsense"]).0, 1);
    let (mut record, now, second) = (Record::default(), Instant::now(), Duration::from_secs(1));
    record.cut_off(["a".to_owned()], now);
    record.add_line("t 1 r1 a beat", now + MAX_RUN_AFTER_CUTOFF);
    assert!(
        record.late_lines.is_empty() && record.stalled_tasks(&["t"], MAX_SILENCE * 2).is_empty(),
        "it may live so long"
    );
    record.add_line("t 1 r1 b beat", now + MAX_RUN_AFTER_CUTOFF + second);
    record.add_line("t 1 r1 a beat", now + MAX_RUN_AFTER_CUTOFF + second);
    assert_eq!(record.late_lines.len(), 1, "a run beyond its authority");
    assert!(record.stalled_tasks(&["t"], MAX_SILENCE * 2).is_empty(), "it was heard of");
    assert!(record.stalled_tasks(&["t"], MAX_SILENCE).is_empty());
    assert_eq!(record.stalled_tasks(&["t"], second).len(), 1, "a task that nobody makes any more");
}
