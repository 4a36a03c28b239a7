//! Reads runs and their logs: active runs from memory, past runs from the replicated store.
//!
//! Reads use the local replica, which is current on the leader and may be stale on other agents.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jiff::Timestamp;
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_core::records::{TERRAFORM_RUNS, history};
use quorate_core::task::report::RunEvent;
use quorate_core::task::{RunId, TaskName};
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::replica::Replica;

use super::index::{Index, StoredLog};
use super::text::{CompressedLog, LogChunk};
use super::{INDEX_PREFIX, LiveLog, Logs, index_key, slot_key};

/// This agent's view of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// The task that the run belongs to.
    pub task: TaskName,
    /// The outcome, or `None` if it is unknown or the run is in progress.
    pub event: Option<RunEvent>,
    /// The state of the run's log.
    pub log: Option<LogState>,
}

/// The latest repeat whose command printed anything. It has a log, but no event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepeatLog {
    /// The run ID.
    pub run: RunId,
    /// When the repeat finished, in whole seconds.
    pub finished_at: Timestamp,
}

/// The size and the state of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogState {
    /// Length of the whole text in bytes.
    pub bytes: u64,
    /// Number of bytes omitted by truncation.
    pub truncated_bytes: u64,
    /// Whether the log may still grow.
    pub open: bool,
}

/// Why there is no log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// No such run is known.
    #[error("run {0} not found")]
    RunNotFound(RunId),
    /// The log is not stored.
    #[error("the log of run {0} is not stored")]
    NotStored(RunId),
    /// The stored log cannot be read, for this reason.
    #[error("failed to read the run log: {0}")]
    Unreadable(String),
}

/// Reads the current and past runs, and their logs.
#[derive(Debug)]
pub struct LogReader {
    logs: Arc<Logs>,
    replica: Replica,
}

impl LogReader {
    /// Creates a reader for the logs in this agent's memory and in the replicated store.
    pub fn new(logs: Arc<Logs>, replica: Replica) -> Self {
        Self { logs, replica }
    }

    /// Returns the events of finished runs for one task or all tasks, latest first.
    pub async fn finished_runs(
        &self,
        task: Option<&str>,
    ) -> Result<BTreeMap<TaskName, VecDeque<RunEvent>>, UnreadableValue> {
        let registers = [history::REGISTERS, &[TERRAFORM_RUNS.register]].concat();
        let values = match task {
            None => self.replica.values(&registers).await?,
            Some(task) => self.replica.task_values(&registers, task).await?,
        };
        let mut events_by_task =
            history::all(&values).into_iter().map(|(task, entry)| (task, entry.events)).collect_map();
        for (task, runs) in TERRAFORM_RUNS.all(&values) {
            let events = events_by_task.entry(task).or_default();
            events.extend(runs.events());
            events.make_contiguous().stable_sort_by_key(|event| std::cmp::Reverse(event.start_time));
        }
        Ok(events_by_task)
    }

    /// Returns the log state of each of these runs.
    pub async fn log_states(&self, task: &str, runs: &[RunId]) -> Result<BTreeMap<RunId, LogState>, UnreadableValue> {
        // Check memory first. A log leaves memory once it is stored, so the opposite order could miss it.
        let live_states: Vec<_> = runs.iter().filter_map(|run| Some((*run, self.live_state(*run)?))).collect();
        let index = Index::decode(self.replica.get(&index_key(task)).await?.as_deref());
        let state = |entry: &StoredLog| LogState {
            bytes: entry.len,
            truncated_bytes: entry.omitted_bytes,
            open: entry.is_open(),
        };
        let stored_states = runs.iter().filter_map(|run| Some((*run, state(index.find(*run)?))));
        let mut states = stored_states.collect_map();
        states.extend(live_states);
        Ok(states)
    }

    /// Returns the task's latest repeat whose command printed anything, if its log is still stored.
    pub async fn repeat_log(&self, task: &str) -> Result<Option<RepeatLog>, UnreadableValue> {
        let index = Index::decode(self.replica.get(&index_key(task)).await?.as_deref());
        let Some(entry) = index.repeat() else { return Ok(None) };
        // The index has only a prefix of the run ID.
        let run = self.replica.get(&slot_key(task, entry.slot)).await?.and_then(|value| CompressedLog::run_of(&value));
        let finished_at = Timestamp::from_second(entry.finished_at).ok();
        Ok(run.zip(finished_at).map(|(run, finished_at)| RepeatLog { run, finished_at }))
    }

    fn live_state(&self, run: RunId) -> Option<LogState> {
        let live_log = self.logs.get(run)?;
        let state = live_log.state();
        Some(LogState {
            bytes: state.text.len(),
            truncated_bytes: state.text.omitted_bytes(),
            open: !state.is_complete,
        })
    }

    /// Looks up a run. `task_hint` is its task, if known.
    pub async fn find(&self, run: RunId, task_hint: Option<&str>) -> Result<Option<Run>, UnreadableValue> {
        let task = match (self.logs.get(run), task_hint) {
            (Some(live_log), _) => live_log.task.clone(),
            (None, Some(task)) => task.into(),
            (None, None) => match self.task_of(run).await? {
                Some(task) => task,
                None => return Ok(None),
            },
        };
        let events = self.finished_runs(Some(&task)).await?;
        let event = events.get(&task).and_then(|events| events.iter().find(|event| event.id == run)).cloned();
        let log = self.log_states(&task, &[run]).await?.remove(&run);
        Ok((event.is_some() || log.is_some() || task_hint.is_some()).then_some(Run { task, event, log }))
    }

    async fn task_of(&self, run: RunId) -> Result<Option<TaskName>, UnreadableValue> {
        let contains_run = |value: &[u8]| Index::decode(Some(value)).find(run).is_some();
        let indexes = self.replica.list(INDEX_PREFIX).await?;
        let indexed_task =
            indexes.iter().find(|(_, value)| contains_run(value)).and_then(|(key, _)| key.strip_prefix(INDEX_PREFIX));
        if let Some(task) = indexed_task {
            return Ok(Some(task.into()));
        }
        let events_by_task = self.finished_runs(None).await?;
        Ok(events_by_task
            .into_iter()
            .find(|(_, events)| events.iter().any(|event| event.id == run))
            .map(|(task, _)| task))
    }

    /// Returns a chunk of a run's log, and whether it is the last.
    pub async fn read(
        &self,
        task: &str,
        run: RunId,
        offset: u64,
        max_bytes: usize,
    ) -> Result<(LogChunk, bool), LogError> {
        let corrupt_error = || LogError::Unreadable("the data is corrupt".to_owned());
        let live_log = self.live_log(task, run);
        if let Some(live) = live_log.as_ref().filter(|live| !live.state().is_missing_start) {
            return live.read(offset, max_bytes).ok_or_else(corrupt_error);
        }
        let to_log_error = |error: UnreadableValue| LogError::Unreadable(error.reason());
        let index = self.replica.get(&index_key(task)).await.map_err(to_log_error)?;
        let index = Index::decode(index.as_deref());
        let Some(entry) = index.find(run) else {
            return live_log.ok_or(LogError::NotStored(run))?.read(offset, max_bytes).ok_or_else(corrupt_error);
        };
        let key = slot_key(task, entry.slot);
        let value = self.replica.get(&key).await.map_err(to_log_error)?.ok_or(LogError::NotStored(run))?;
        // The slot may have been reused by another run in the meantime.
        let text = CompressedLog::decode(&value, run).ok_or(LogError::NotStored(run))?;
        let chunk = text.read(offset, max_bytes).ok_or_else(corrupt_error)?;
        let is_last = chunk.next_offset >= text.len() && !entry.is_open() && live_log.is_none();
        Ok((chunk, is_last))
    }

    fn live_log(&self, task: &str, run: RunId) -> Option<Arc<LiveLog>> {
        self.logs.get(run).filter(|live| live.task == task)
    }
}
