//! Run logs: the output of a run's processes, with secrets redacted.
//!
//! During a run, the executing agent holds the log in memory, compressed and size-limited ([`text`]). The leader
//! replicates it to a majority ([`writer`]) every few seconds while it grows, so that most of it survives a leader
//! failure, and in full right after the run finishes. A failed write is logged and does not affect the run. Each task
//! has one register that lists its logs ([`index`]), plus one slot per log. [`LogReader`] reads both.
//!
//! `runner::recorder` receives and redacts the output, and `api` handles access control.

mod index;
mod reader;
mod table;
mod text;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_base::clock;
use quorate_core::task::{LogLimits as Bounds, RunId, TaskName};
use quorate_proto::Epoch;
use tokio::sync::{Notify, mpsc};
use tracing::warn;

pub use self::reader::{LogError, LogReader, LogState, RepeatLog, Run};
use self::table::LogTable;
use self::text::CompressedLog;
pub use self::text::LogChunk;
pub use self::writer::LogWriter;

/// Key prefix of each task's log index in the replicated store.
const INDEX_PREFIX: &str = "logs/";
/// Key prefix of the log contents in the replicated store.
const LOG_PREFIX: &str = "log/";
/// Minimum interval between writes of an active run's log: the first if it grew by a quarter, otherwise the second.
const WRITE_INTERVALS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// Maximum number of logs queued for writing. Each can be as large as `max_size`.
const QUEUED_JOBS_MAX: usize = 64;
/// Starts each line that the agent writes, before its timestamp.
const MESSAGE_PREFIX: &str = "==> ";
/// The agent's own messages about a command never exceed this many bytes.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Returns the store key of a task's log index.
fn index_key(task: &str) -> String {
    format!("{INDEX_PREFIX}{task}")
}

/// Returns the store key of one of a task's numbered, reusable log slots.
fn slot_key(task: &str, slot: u32) -> String {
    format!("{LOG_PREFIX}{task}/{slot}")
}

/// A run's in-memory log.
#[derive(Debug)]
pub struct LiveLog {
    task: TaskName,
    run: RunId,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    text: CompressedLog,
    /// Whether the log is complete, unless another attempt starts. Only [`LogTable`] sets this.
    is_complete: bool,
    /// Whether a later run of the task has started.
    is_superseded: bool,
    /// Whether this agent tracked the run as its leader. It may also be the executor.
    is_tracked_as_leader: bool,
    /// Whether the run was inherited from the previous leader, so the text starts at its current attempt. The next
    /// write prepends the stored output of earlier attempts.
    is_missing_start: bool,
    /// Whether the run was a successful repeat, whose log has a reserved slot.
    is_repeat: bool,
    /// Number of pending writer jobs for this log.
    pending_jobs: usize,
    /// Whether the text ends with a complete line.
    ends_with_newline: bool,
    /// The last partial write during the run.
    last_write: Option<PartialWrite>,
}

/// The last write of a log whose run is still in progress.
#[derive(Debug, Clone, Copy)]
struct PartialWrite {
    epoch: Epoch,
    /// The length of the text in bytes.
    len: u64,
    /// The time of the write, by `Now::mono`.
    written_at: Duration,
}

impl LiveLog {
    pub(crate) fn new(task: TaskName, run: RunId, max_size: usize) -> Self {
        let state = State {
            text: CompressedLog::new(max_size),
            is_complete: false,
            is_superseded: false,
            is_tracked_as_leader: false,
            is_missing_start: false,
            is_repeat: false,
            pending_jobs: 0,
            ends_with_newline: true,
            last_write: None,
        };
        Self { task, run, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Appends text to the log.
    pub fn push(&self, text: &str) {
        if text.is_empty() {
            return;
        }
        let mut state = self.state();
        state.text.push(text);
        state.ends_with_newline = text.ends_with('\n');
    }

    /// Appends an agent message on its own line.
    pub(crate) fn push_message(&self, message: &str) {
        let mut state = self.state();
        let line = format_message(message, state.ends_with_newline);
        state.text.push(&line);
        state.ends_with_newline = true;
    }

    /// Whether a process printed anything. Only the text can tell, because that is all that an executor sends.
    fn has_process_output(&self) -> bool {
        let is_message = |line: &str| {
            let timestamp = line.strip_prefix(MESSAGE_PREFIX).and_then(|rest| rest.split(' ').next());
            timestamp.and_then(quorate_core::time::parse).is_some()
        };
        self.read(0, MESSAGE_BYTES_MAX)
            .is_some_and(|(chunk, _)| chunk.text.lines().any(|line| !line.trim().is_empty() && !is_message(line)))
    }

    /// Returns a chunk starting at offset `offset`, and whether it is the last.
    pub(crate) fn read(&self, offset: u64, max_bytes: usize) -> Option<(LogChunk, bool)> {
        let state = self.state();
        let chunk = state.text.read(offset, max_bytes)?;
        let is_last = state.is_complete && chunk.next_offset >= state.text.len();
        Some((chunk, is_last))
    }
}

/// Formats an agent message as a log line.
fn format_message(message: &str, at_line_start: bool) -> String {
    let timestamp = format!("{:.3}", clock::wall());
    format!("{}{MESSAGE_PREFIX}{timestamp} {message}\n", if at_line_start { "" } else { "\n" })
}

/// A job for the log writer.
#[derive(Debug)]
enum Job {
    /// Store the current log of a run.
    Store {
        epoch: Epoch,
        live_log: Arc<LiveLog>,
        /// The current Unix time in seconds.
        timestamp: i64,
        /// Whether a run process exited. Otherwise, the log has only grown.
        has_exited: bool,
    },
    /// Close the log of a previous leader's run with this message.
    CloseInterrupted {
        epoch: Epoch,
        task: TaskName,
        run: RunId,
        message: String,
        /// When the exit was detected, as Unix time in seconds.
        timestamp: i64,
    },
    /// Complete the logs of these finished runs, in case the previous leader failed before storing them in full.
    Complete { epoch: Epoch, runs: Vec<(TaskName, RunId)> },
    /// Delete this run's stored log.
    Delete { epoch: Epoch, task: TaskName, run: RunId },
    /// Delete all logs of a deleted task.
    DeleteAll { epoch: Epoch, task: TaskName },
}

/// This agent's in-memory run logs and the writer's queue. Shared between threads.
#[derive(Debug)]
pub struct Logs {
    limits: Bounds,
    /// The latest log of each task, and the logs queued for writing.
    table: Mutex<LogTable>,
    jobs: Option<mpsc::UnboundedSender<Job>>,
    queued_jobs: AtomicUsize,
    /// Wakes the writer when a log is opened.
    log_opened: Notify,
}

impl Logs {
    /// Creates an empty set of logs. Nothing is persisted without the writer queue `jobs`.
    fn new(limits: Bounds, jobs: Option<mpsc::UnboundedSender<Job>>) -> Self {
        Self { limits, table: Mutex::default(), jobs, queued_jobs: AtomicUsize::new(0), log_opened: Notify::new() }
    }

    /// Opens a run's log, or reopens it for another attempt. Removes the task's older logs, except those queued for
    /// writing and that of the previous run, whose result may not be reported yet.
    pub(crate) fn begin(&self, task: &TaskName, run: RunId) -> Arc<LiveLog> {
        let mut table = self.table.lock();
        table.retain_for_task(task, |live_log| {
            let mut state = live_log.state();
            let is_needed = live_log.run == run || state.pending_jobs > 0;
            is_needed || !state.is_complete && !std::mem::replace(&mut state.is_superseded, true)
        });
        let new_log = || Arc::new(LiveLog::new(task.clone(), run, self.limits.max_size));
        let live_log = table.get(run).cloned().unwrap_or_else(new_log);
        table.insert(&live_log);
        self.log_opened.notify_one();
        live_log
    }

    /// Opens the leader's copy of a log that an executor uploads.
    pub fn begin_as_leader(&self, task: &TaskName, run: RunId, is_adopted: bool) {
        let live_log = self.begin(task, run);
        let mut state = live_log.state();
        state.is_tracked_as_leader = true;
        state.is_missing_start |= is_adopted && self.jobs.is_some();
    }

    /// Releases an executor's log. The log is retained if this agent has become the run's leader.
    pub(crate) fn release(&self, run: RunId) {
        let mut table = self.table.lock();
        if table.get(run).is_some_and(|live_log| !live_log.state().is_tracked_as_leader) {
            table.remove(run);
        }
    }

    /// Whether any log may still grow.
    fn has_open(&self) -> bool {
        self.table.lock().open_logs().next().is_some()
    }

    /// Returns a run's in-memory log.
    pub fn get(&self, run: RunId) -> Option<Arc<LiveLog>> {
        self.table.lock().get(run).cloned()
    }

    /// Queues a log write after a run process exited and was reported. `is_complete` is whether it was the last
    /// process.
    pub fn queue_write(&self, run: RunId, epoch: Epoch, is_complete: bool) {
        let Some(live_log) = self.table.lock().set_complete(run, is_complete) else { return };
        let Some(jobs) = &self.jobs else { return };
        if self.queued_jobs.fetch_add(1, Ordering::AcqRel) >= QUEUED_JOBS_MAX {
            self.queued_jobs.fetch_sub(1, Ordering::AcqRel);
            warn!(task = live_log.task.as_str(), %run, "run log not stored: {QUEUED_JOBS_MAX} other logs are queued for writing");
            return;
        }
        let timestamp = clock::wall().as_second();
        live_log.state().pending_jobs += 1;
        // The writer only stops on agent shutdown.
        drop(jobs.send(Job::Store { epoch, live_log, timestamp, has_exited: true }));
    }

    /// Stores the log of a successful repeat in place of the previous one, unless its command printed nothing.
    pub fn finish_repeat(&self, run: RunId, epoch: Epoch) {
        match self.get(run).filter(|live_log| live_log.has_process_output()) {
            Some(live_log) => {
                live_log.state().is_repeat = true;
                self.queue_write(run, epoch, true);
            }
            None => self.discard(run),
        }
    }

    /// Completes a finished run's log, which is still open if the run finished between attempts.
    pub fn complete(&self, run: RunId, epoch: Epoch) {
        if self.get(run).is_some_and(|live_log| !live_log.state().is_complete) {
            self.queue_write(run, epoch, true);
        }
    }

    /// Whether no in-memory log has a pending write.
    pub fn is_flushed(&self) -> bool {
        self.table.lock().values().all(|live_log| live_log.state().pending_jobs == 0)
    }

    /// Records a finished writer job. If a majority stored the log (`is_stored`) and it is complete, removes it from
    /// memory.
    fn record_write(&self, live_log: &LiveLog, is_stored: bool) {
        let mut table = self.table.lock();
        let mut state = live_log.state();
        state.pending_jobs = state.pending_jobs.saturating_sub(1);
        let is_removable = is_stored && state.is_complete && state.pending_jobs == 0;
        drop(state);
        if is_removable {
            table.remove(live_log.run);
        }
    }

    /// Returns the open logs that have grown and are due for a write, and marks them as pending.
    fn take_due_logs(&self, epoch: Epoch, now: Duration) -> Vec<Arc<LiveLog>> {
        let is_due = |live_log: &Arc<LiveLog>| {
            let mut state = live_log.state();
            let (len, last_write) = (state.text.len(), state.last_write.filter(|write| write.epoch == epoch));
            let is_due = state.pending_jobs == 0
                && last_write.map_or(len > 0, |last_write| {
                    let interval = if len / 5 * 4 >= last_write.len { WRITE_INTERVALS.0 } else { WRITE_INTERVALS.1 };
                    len > last_write.len && now.saturating_sub(last_write.written_at) >= interval
                });
            if is_due {
                state.last_write = Some(PartialWrite { epoch, len, written_at: now });
                state.pending_jobs += 1;
            }
            is_due
        };
        self.table.lock().open_logs().filter(|live_log| is_due(live_log)).cloned().collect()
    }

    /// Closes the log of a previous leader's run by appending a final message to the stored part.
    pub fn close_interrupted(&self, epoch: Epoch, task: &TaskName, run: RunId, message: &str) {
        let timestamp = clock::wall().as_second();
        self.enqueue(Job::CloseInterrupted { epoch, task: task.clone(), run, message: message.to_owned(), timestamp });
    }

    /// Completes the logs of the `finished_runs` runs at the start of a leadership term. `is_active_locally` returns
    /// whether a run is still active locally.
    pub fn handle_failover(
        &self,
        epoch: Epoch,
        finished_runs: Vec<(TaskName, RunId)>,
        is_active_locally: impl Fn(RunId) -> bool,
    ) {
        // Nothing would close the log of a run that was between two attempts.
        self.table.lock().retain_open(is_active_locally);
        self.enqueue(Job::Complete { epoch, runs: finished_runs });
    }

    fn enqueue(&self, job: Job) {
        if let Some(jobs) = &self.jobs {
            self.queued_jobs.fetch_add(1, Ordering::AcqRel);
            // The writer only stops on agent shutdown.
            drop(jobs.send(job));
        }
    }

    /// Stops tracking a run as its leader. This agent still executes the run, so the log stays open.
    pub fn release_as_leader(&self, run: RunId) {
        if let Some(live_log) = self.get(run) {
            live_log.state().is_tracked_as_leader = false;
        }
    }

    /// Closes a log without storing it. The leader's copy of an executor's log is removed, because the next leader may
    /// receive more of it.
    pub fn close(&self, run: RunId) {
        let mut table = self.table.lock();
        if table.set_complete(run, true).is_some_and(|live_log| live_log.state().is_tracked_as_leader) {
            table.remove(run);
        }
    }

    /// Removes a log that is not needed.
    pub fn discard(&self, run: RunId) {
        let Some(live_log) = self.table.lock().remove(run) else { return };
        let last_write = live_log.state().last_write;
        if let Some(PartialWrite { epoch, .. }) = last_write {
            self.enqueue(Job::Delete { epoch, task: live_log.task.clone(), run });
        }
    }

    /// Removes the logs of a deleted task.
    pub fn delete_task_logs(&self, epoch: Epoch, task: &TaskName) {
        self.table.lock().retain_for_task(task, |live_log| !live_log.state().is_complete);
        self.enqueue(Job::DeleteAll { epoch, task: task.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(n: u128) -> RunId {
        RunId::from_u128(n)
    }

    #[test]
    fn agent_messages_start_on_a_new_line() {
        let live_log = LiveLog::new("web".into(), run(1), 1 << 20);
        live_log.push_message("first");
        live_log.push("no end");
        live_log.push_message("second");
        let (chunk, over) = live_log.read(0, 1 << 20).unwrap();
        let lines: Vec<&str> = chunk.text.lines().collect();
        assert!(lines[0].ends_with("Z first") && lines[1] == "no end" && lines[2].ends_with("Z second"), "{lines:?}");
        assert!(lines[0].starts_with("==> 20") && !over);
    }

    #[test]
    fn the_latest_run_log_keeps_all_attempts_in_memory_until_stored() {
        let (jobs, mut queue) = mpsc::unbounded_channel();
        let logs = Logs::new(Bounds::default(), Some(jobs));
        logs.begin(&"web".into(), run(1)).push("a");
        logs.begin(&"db".into(), run(2)).push("b");
        logs.begin(&"web".into(), run(1)).push("c");
        logs.queue_write(run(1), Epoch(1), true);
        assert_eq!(
            logs.get(run(1)).unwrap().read(0, 9).map(|(chunk, over)| (chunk.text, over)),
            Some(("ac".to_owned(), true))
        );
        logs.begin(&"web".into(), run(3));
        assert!(logs.get(run(2)).is_some() && logs.get(run(3)).is_some());
        let Ok(Job::Store { epoch: Epoch(1), live_log, .. }) = queue.try_recv() else { panic!("it is to be written") };
        assert!(live_log.run == run(1) && logs.get(run(1)).is_some(), "until it is written it is here");
        assert!(!logs.is_flushed(), "a leadership transfer waits for it");
        logs.record_write(&live_log, true);
        assert!(logs.is_flushed());
        assert!(logs.get(run(1)).is_none());
        // A log that could not be written stays until the next run.
        logs.queue_write(run(3), Epoch(1), true);
        logs.record_write(&logs.get(run(3)).unwrap(), false);
        assert!(logs.get(run(3)).is_some());
        logs.begin(&"web".into(), run(4));
        assert!(logs.get(run(3)).is_none());
        logs.begin(&"web".into(), run(3));
        logs.discard(run(3));
        assert!(logs.get(run(3)).is_none());
    }

    #[test]
    fn a_repeat_is_stored_only_if_its_command_printed_anything() {
        for (output, is_stored) in [("", false), (" \n", false), ("added web-1", true), ("==> added web-1\n", true)] {
            let (jobs, mut queue) = mpsc::unbounded_channel();
            let logs = Logs::new(Bounds::default(), Some(jobs));
            let live_log = logs.begin(&"web".into(), run(1));
            live_log.push_message("run 1 of web");
            live_log.push(output);
            live_log.push_message("success");
            logs.finish_repeat(run(1), Epoch(1));
            assert_eq!(matches!(queue.try_recv(), Ok(Job::Store { .. })), is_stored, "{output:?}");
        }
    }

    #[test]
    fn a_former_leader_keeps_no_incomplete_log() {
        let logs = Logs::new(Bounds::default(), None);
        logs.begin_as_leader(&"delegated".into(), run(1), false);
        for (task, number) in [("complete", 2), ("pausing", 3), ("ending", 4)] {
            logs.begin(&task.into(), run(number));
        }
        logs.close(run(1));
        logs.close(run(2));
        logs.handle_failover(Epoch(2), Vec::new(), |it| it == run(4));
        assert_eq!([1, 2, 3, 4].map(|number| logs.get(run(number)).is_some()), [false, true, false, true]);
    }

    #[test]
    fn another_attempt_opens_a_log_again() {
        let logs = Logs::new(Bounds::default(), None);
        logs.begin(&"web".into(), run(1)).push("a");
        logs.close(run(1));
        let is_over = || logs.get(run(1)).unwrap().read(0, 9).unwrap().1;
        assert!(is_over());
        logs.begin(&"web".into(), run(1));
        assert!(!is_over());
    }

    #[test]
    fn a_growing_log_is_flushed_periodically() {
        let (jobs, mut queue) = mpsc::unbounded_channel();
        let logs = Logs::new(Bounds::default(), Some(jobs));
        let timestamp = |seconds: u64| {
            let due = logs.take_due_logs(Epoch(1), Duration::from_secs(seconds));
            for live_log in &due {
                logs.record_write(live_log, true);
            }
            due.len()
        };
        let live_log = logs.begin(&"web".into(), run(1));
        assert_eq!(timestamp(0), 0, "there is nothing");
        live_log.push(&"a".repeat(1000));
        assert_eq!((timestamp(1), timestamp(9)), (1, 0));
        live_log.push("b");
        assert_eq!((timestamp(10), timestamp(30), timestamp(31)), (0, 0, 1), "a little more has time");
        live_log.push(&"c".repeat(1000));
        assert_eq!((timestamp(32), timestamp(33)), (0, 1));
        assert_eq!(
            logs.take_due_logs(Epoch(2), Duration::from_secs(34)).len(),
            1,
            "under another epoch all is written"
        );
        logs.close(run(1));
        live_log.push("d");
        assert_eq!(timestamp(99), 0, "the end is written by itself");
        // A log that is not needed at the end is removed again.
        logs.discard(run(1));
        assert!(matches!(queue.try_recv(), Ok(Job::Delete { epoch: Epoch(2), .. })));
    }

    #[test]
    fn logs_that_cannot_be_written_do_not_pile_up() {
        let (jobs, queue) = mpsc::unbounded_channel();
        let logs = Logs::new(Bounds::default(), Some(jobs));
        for n in 0..200 {
            logs.begin(&format!("t{n}").into(), run(n));
            logs.queue_write(run(n), Epoch(1), true);
        }
        assert_eq!(queue.len(), QUEUED_JOBS_MAX);
    }
}
