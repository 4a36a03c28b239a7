//! Replicates run logs from the leader to a majority. Writes one batch at a time, each with the logs queued since the
//! previous batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::Lease;
use quorate_cluster::collections::Collect as _;
use quorate_core::task::{LogLimits as Bounds, RunId, TaskName};
use quorate_peer::gossip::command::ProposeError;
use quorate_peer::replica::Replica;
use quorate_proto::Epoch;
use quorate_proto::message::Entry;
use quorate_report::tasks_snapshot::TasksSnapshot;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tracing::{debug, warn};

use super::index::Index;
use super::text::CompressedLog;
use super::{INDEX_PREFIX, Job, LiveLog, Logs, format_message, index_key, slot_key};

/// Maximum number of logs per batch. Each can be as large as `max_size`, and the batch is held in memory twice.
const BATCH_MAX: usize = 16;
/// How often to check whether open logs have grown.
const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to prune old logs.
const PRUNE_INTERVAL: Duration = Duration::from_mins(10);
/// Maximum number of registers deleted per pruning batch.
const PRUNE_BATCH_MAX: usize = 500;
const TAIL_LOST_MESSAGE: &str = "the run finished; the rest of its log was lost in a failover";

/// Stores the logs of runs in batches.
pub struct LogWriter {
    logs: Arc<Logs>,
    limits: Bounds,
    replica: Replica,
    lease: watch::Receiver<Option<Lease>>,
    tasks: watch::Receiver<Arc<TasksSnapshot>>,
}

/// The writes of one batch.
#[derive(Debug, Default)]
struct Batch {
    indexes: BTreeMap<TaskName, Index>,
    entries: BTreeMap<String, Option<Vec<u8>>>,
    logs: Vec<Arc<LiveLog>>,
}

impl LogWriter {
    /// Starts the writer for the agent's lifetime. Without `replica`, nothing is stored, because the data would not
    /// outlive the leader.
    pub fn start(
        limits: Bounds,
        replica: Option<Replica>,
        lease: watch::Receiver<Option<Lease>>,
        tasks: watch::Receiver<Arc<TasksSnapshot>>,
    ) -> Arc<Logs> {
        let Some(replica) = replica else { return Arc::new(Logs::new(limits, None)) };
        let (jobs, queue) = mpsc::unbounded_channel();
        let logs = Arc::new(Logs::new(limits, Some(jobs)));
        let writer = Self { logs: logs.clone(), limits, replica, lease, tasks };
        runtime::spawn(writer.run(queue));
        logs
    }

    async fn run(self, mut queue: mpsc::UnboundedReceiver<Job>) {
        let mut prune_timer = tokio::time::interval(PRUNE_INTERVAL);
        let mut growth_timer = tokio::time::interval(GROWTH_CHECK_INTERVAL);
        growth_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let has_open = self.logs.has_open();
            let first_job = tokio::select! {
                job = queue.recv() => match job {
                    Some(job) => job,
                    None => return,
                },
                _ = prune_timer.tick() => {
                    self.prune().await;
                    continue;
                }
                // A run that finishes within one interval needs only one log write.
                () = self.logs.log_opened.notified(), if !has_open => {
                    growth_timer.reset();
                    continue;
                }
                _ = growth_timer.tick(), if has_open => {
                    self.write_active_logs().await;
                    continue;
                }
            };
            let mut jobs = vec![first_job];
            while jobs.len() < BATCH_MAX {
                let Ok(job) = queue.try_recv() else { break };
                jobs.push(job);
            }
            self.logs.queued_jobs.fetch_sub(jobs.len(), Ordering::AcqRel);
            let (completions, jobs): (Vec<Job>, Vec<Job>) =
                jobs.into_iter().partition(|job| matches!(job, Job::Complete { .. }));
            // All jobs have the same epoch, except briefly after a leader change.
            let epochs: BTreeSet<Epoch> = jobs.iter().map(epoch_of).collect_set();
            for epoch in epochs {
                self.write(epoch, jobs.iter().filter(|job| epoch_of(job) == epoch)).await;
            }
            for job in completions {
                if let Job::Complete { epoch, runs } = job {
                    self.complete(epoch, runs).await;
                }
            }
        }
    }

    /// Completes any stored logs of these runs that are still open.
    async fn complete(&self, epoch: Epoch, runs: Vec<(TaskName, RunId)>) {
        for (task, run) in runs {
            let index = self.index(&mut Batch::default(), &task).await.unwrap_or_default();
            if index.find(run).is_none_or(|entry| !entry.is_open()) {
                continue;
            }
            if self.logs.get(run).is_some() {
                self.logs.queue_write(run, epoch, true);
            } else {
                let job = Job::CloseInterrupted {
                    epoch,
                    task,
                    run,
                    message: TAIL_LOST_MESSAGE.to_owned(),
                    timestamp: clock::wall().as_second(),
                };
                self.write(epoch, [&job].into_iter()).await;
            }
        }
    }

    /// Writes the logs that have grown.
    async fn write_active_logs(&self) {
        let lease = *self.lease.borrow();
        let Some(epoch) = lease.map(|lease| lease.epoch()) else { return };
        let timestamp = clock::wall().as_second();
        let due_logs = self.logs.take_due_logs(epoch, clock::now().mono).into_iter();
        let jobs: Vec<Job> =
            due_logs.map(|live_log| Job::Store { epoch, live_log, timestamp, has_exited: false }).collect();
        for jobs in jobs.chunks(BATCH_MAX) {
            self.write(epoch, jobs.iter()).await;
            debug!(runs = jobs.len(), "stored the output of active runs");
        }
    }

    async fn write(&self, epoch: Epoch, jobs: impl Iterator<Item = &Job>) {
        let limits = self.effective_limits();
        let mut batch = Batch::default();
        for job in jobs {
            let task = match job {
                Job::Store { live_log, .. } => &live_log.task,
                Job::CloseInterrupted { task, .. } | Job::Delete { task, .. } | Job::DeleteAll { task, .. } => task,
                Job::Complete { .. } => continue,
            };
            // An unreadable index is not overwritten.
            let was_changed = batch.indexes.contains_key(task);
            let mut index = match self.index(&mut batch, task).await {
                Ok(index) => index,
                Err(error) => {
                    warn!(task = task.as_str(), %error, "failed to store run log");
                    if let Job::Store { live_log, .. } = job {
                        self.logs.record_write(live_log, false);
                    }
                    continue;
                }
            };
            match job {
                Job::Store { live_log, timestamp, has_exited, .. } => {
                    let had_logs = !index.is_empty();
                    let text = self.text_to_store(live_log, &index, *has_exited).await;
                    let limits = if *has_exited { limits } else { limits.with_active_run() };
                    if *has_exited && live_log.state().is_repeat {
                        let size = (text.len(), text.omitted_bytes());
                        let slots = index.allocate_repeat_slot(live_log.run, size, limits, *timestamp);
                        batch.write_slots((task, live_log.run), &text, slots);
                    } else {
                        batch.add_log(&mut index, (task, live_log.run), &text, limits, *timestamp);
                    }
                    if !has_exited {
                        index.mark_open(live_log.run);
                    }
                    batch.logs.push(live_log.clone());
                    // Write nothing if log retention is disabled.
                    if was_changed || had_logs || !index.is_empty() {
                        batch.indexes.insert(live_log.task.clone(), index);
                    }
                }
                Job::CloseInterrupted { run, message, timestamp, .. } => {
                    let mut text = self.stored_prefix(task, *run, &index).await;
                    text.push(&format_message(message, text.ends_with_newline()));
                    batch.add_log(&mut index, (task, *run), &text, limits, *timestamp);
                    batch.indexes.insert(task.clone(), index);
                }
                Job::Delete { run, .. } => {
                    let slot = index.remove(*run);
                    batch.entries.extend(slot.map(|slot| (slot_key(task, slot), None)));
                    if was_changed || slot.is_some() {
                        batch.indexes.insert(task.clone(), index);
                    }
                }
                Job::Complete { .. } => {}
                Job::DeleteAll { .. } if index.is_empty() && !was_changed => {}
                Job::DeleteAll { task, .. } => {
                    batch.entries.extend(index.slots().map(|slot| (slot_key(task, slot), None)));
                    batch.indexes.insert(task.clone(), Index::default());
                }
            }
        }
        let batch_logs = std::mem::take(&mut batch.logs);
        let entries = batch.into_entries();
        let outcome = if entries.is_empty() { Ok(()) } else { self.replica.propose(epoch, entries).await };
        for live_log in &batch_logs {
            if let Err(error) = &outcome {
                warn_not_stored(live_log, error);
            }
            self.logs.record_write(live_log, outcome.is_ok());
        }
    }

    /// Returns the text to store for a run.
    async fn text_to_store(&self, live_log: &LiveLog, index: &Index, has_exited: bool) -> CompressedLog {
        let (missing_start, len) = {
            let state = live_log.state();
            (state.is_missing_start, state.text.len())
        };
        if !missing_start && index.find(live_log.run).is_none_or(|entry| entry.len <= len) {
            return live_log.state().text.clone();
        }
        let mut stored_text = self.stored_prefix(&live_log.task, live_log.run, index).await;
        let mut state = live_log.state();
        if missing_start && state.text.len() > 0 {
            let mut merged_text = stored_text.clone();
            merged_text.append_attempt(&state.text);
            (state.text, state.is_missing_start) = (merged_text, false);
        }
        if state.text.len() >= stored_text.len() {
            return state.text.clone();
        }
        // A run inherited from the previous leader may finish before its executor has resent the log.
        if has_exited {
            stored_text.push(&format_message(TAIL_LOST_MESSAGE, stored_text.ends_with_newline()));
        }
        stored_text
    }

    /// Returns the part of a run's log that a previous leader stored, which is often empty.
    async fn stored_prefix(&self, task: &str, run: RunId, index: &Index) -> CompressedLog {
        let max_bytes = self.limits.max_size;
        let stored_bytes = match index.find(run) {
            Some(entry) => self.replica.get(&slot_key(task, entry.slot)).await.ok().flatten(),
            None => None,
        };
        stored_bytes
            .and_then(|bytes| CompressedLog::reopen(&bytes, run, max_bytes))
            .unwrap_or_else(|| CompressedLog::new(max_bytes))
    }

    /// Returns a task's index, including this batch's changes.
    async fn index(&self, batch: &mut Batch, task: &str) -> Result<Index, String> {
        match batch.indexes.remove(task) {
            Some(index) => Ok(index),
            None => match self.replica.get(&index_key(task)).await.map_err(|error| error.to_string())? {
                Some(value) => quorate_proto::codec::decode_frame(&value)
                    .map_err(|_| "failed to decode the log index; a newer version may have written it".to_owned()),
                None => Ok(Index::default()),
            },
        }
    }

    fn effective_limits(&self) -> Bounds {
        self.limits.for_tasks(self.tasks.borrow().specs.len())
    }

    /// Deletes old logs, including those of tasks that no longer run.
    async fn prune(&self) {
        let lease = *self.lease.borrow();
        let Some(epoch) = lease.map(|lease| lease.epoch()).filter(|_| self.tasks.borrow().is_leader) else { return };
        let (limits, now) = (self.effective_limits(), clock::wall().as_second());
        let mut batch = Batch::default();
        let indexes = match self.replica.list(INDEX_PREFIX).await {
            Ok(indexes) => indexes,
            Err(error) => return debug!(%error, "failed to list old run logs, will retry"),
        };
        for (key, value) in indexes {
            let Some(task) = key.strip_prefix(INDEX_PREFIX) else { continue };
            let mut index = Index::decode(Some(&value));
            let freed_slots = index.prune(if index.has_active_run() { limits.with_active_run() } else { limits }, now);
            if freed_slots.is_empty() || batch.entries.len() > PRUNE_BATCH_MAX {
                // The next check deletes the rest.
                continue;
            }
            batch.entries.extend(freed_slots.into_iter().map(|slot| (slot_key(task, slot), None)));
            batch.indexes.insert(task.into(), index);
        }
        if !batch.indexes.is_empty()
            && let Err(error) = self.replica.propose(epoch, batch.into_entries()).await
        {
            debug!(%error, "failed to delete old run logs, will retry");
        }
    }
}

fn epoch_of(job: &Job) -> Epoch {
    match job {
        Job::Store { epoch, .. }
        | Job::CloseInterrupted { epoch, .. }
        | Job::Delete { epoch, .. }
        | Job::DeleteAll { epoch, .. }
        | Job::Complete { epoch, .. } => *epoch,
    }
}

fn warn_not_stored(live_log: &LiveLog, error: &ProposeError) {
    warn!(task = live_log.task.as_str(), run = %live_log.run, %error, "failed to store run log");
}

impl Batch {
    fn add_log(
        &mut self,
        index: &mut Index,
        (task, run): (&str, RunId),
        text: &CompressedLog,
        limits: Bounds,
        timestamp: i64,
    ) {
        let slots = index.allocate_slot(run, (text.len(), text.omitted_bytes()), limits, timestamp);
        self.write_slots((task, run), text, slots);
    }

    /// Writes a log to the slot that the index allocated, and deletes the slots that it freed.
    fn write_slots(
        &mut self,
        (task, run): (&str, RunId),
        text: &CompressedLog,
        (slot, freed_slots): (Option<u32>, BTreeSet<u32>),
    ) {
        self.entries.extend(freed_slots.into_iter().map(|slot| (slot_key(task, slot), None)));
        if let Some(slot) = slot {
            self.entries.insert(slot_key(task, slot), Some(text.encode(run)));
        }
    }

    fn into_entries(self) -> Vec<Entry> {
        let indexes = self.indexes.into_iter().map(|(task, index)| {
            let value = (!index.is_empty()).then(|| index.encode());
            Entry::new(index_key(&task), value)
        });
        self.entries.into_iter().map(|(key, value)| Entry::new(key, value)).chain(indexes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(n: u128) -> RunId {
        RunId::from_u128(n << 64)
    }

    #[test]
    fn a_batch_of_several_logs_of_one_task_keeps_the_newest() {
        let limits = Bounds { keep: 2, ..Bounds::default() };
        let (mut batch, mut index) = (Batch::default(), Index::default());
        for n in 1..=3 {
            let mut text = CompressedLog::new(1 << 20);
            text.push(&format!("run {n}"));
            batch.add_log(&mut index, ("web", run(n)), &text, limits, 0);
        }
        batch.indexes.insert("web".into(), index.clone());
        let entries: BTreeMap<String, Option<Vec<u8>>> =
            batch.into_entries().into_iter().map(|entry| (entry.key, entry.value)).collect();
        assert_eq!(entries.keys().map(String::as_str).collect::<Vec<_>>(), ["log/web/0", "log/web/1", "logs/web"]);
        for n in 2..=3 {
            let run = run(n);
            let key = slot_key("web", index.find(run).unwrap().slot);
            let text = CompressedLog::decode(entries[&key].as_deref().unwrap(), run).unwrap();
            assert_eq!(text.read(0, 99).unwrap().text, format!("run {n}"));
        }
        assert!(index.find(run(1)).is_none());
    }

    #[test]
    fn an_empty_log_index_is_deleted() {
        let mut batch = Batch::default();
        batch.indexes.insert("web".into(), Index::default());
        let entries = batch.into_entries();
        assert!(entries.len() == 1 && entries[0].key == "logs/web" && entries[0].value.is_none());
    }
}
