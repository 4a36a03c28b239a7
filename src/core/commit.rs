//! The commit queue, which orders all of the agent's register reads and writes (docs/internals/protocol.md, O3).
//!
//! A write reaches the leader's replica before it reaches a majority, and voters acknowledge writes in any order.
//! Therefore:
//!
//! - A write is proposed only after all earlier writes to its keys have completed. Writes to other keys do not wait, so
//!   a large value delays only the operations that depend on it.
//! - A read returns only committed values. [`Freshness`] controls whether it waits for in-flight writes.
//!
//! A write keeps its position in the queue even if its caller stops waiting.
//!
//! Follower reads are handled elsewhere. A follower does not know what is committed, so its replica is only served as
//! stale data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_cluster::collections::Collect as _;
use quorate_proto::message::{Put, Value};
use quorate_proto::{Epoch, WriteVersion};

use crate::cluster::{Cluster, Now, WriteId};
use crate::records;
use crate::rules::{Rule, Rules};

/// Why a write was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written, because this agent is not the leader in the write's epoch.
    #[error("this agent is no longer the leader for that epoch")]
    NotLeader,
    /// Nothing was written, because the write exceeds a limit. No leader would accept it.
    #[error("rejected: {0}")]
    Rejected(String),
    /// Nothing was written, because this agent has no space for a large value. Another leader may have.
    #[error("rejected: {0}")]
    DiskFull(String),
    /// The write may or may not have taken effect.
    #[error("leadership was lost before a majority acknowledged the write; its outcome is unknown")]
    OutcomeUnknown,
}

/// How a read treats in-flight writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Wait for in-flight writes to complete. Use this for read-modify-write.
    AfterWrites,
    /// Return the values from before the in-flight writes. Use this for display only.
    Committed,
}

/// Identifies a write in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuePosition(u64);

/// The result of a read: the registers that have a value, sorted by key.
pub type CommittedValues = Vec<(String, WriteVersion, Value)>;

/// A completed write or read, with the handle for replying to its caller.
#[derive(Debug)]
pub enum FinishedOperation<W, R> {
    /// The outcome of a write.
    Write(W, Result<(), ProposeError>),
    /// The result of a read.
    Read(R, CommittedValues),
}

/// A queue of pending writes and reads. The driver uses `W` and `R` to reply to writers and readers.
#[derive(Debug)]
pub struct CommitQueue<W, R> {
    rules: Rules,
    last_position: u64,
    /// Queued operations, in arrival order.
    waiting: Vec<Operation<W, R>>,
    /// In-flight writes. No two share a key.
    in_flight: BTreeMap<WriteId, InFlightWrite<W>>,
    finished: VecDeque<FinishedOperation<W, R>>,
}

#[derive(Debug)]
enum Operation<W, R> {
    Write(Write<W>),
    Read { prefix: String, freshness: Freshness, caller: R },
}

#[derive(Debug)]
struct Write<W> {
    position: QueuePosition,
    epoch: Epoch,
    keys: BTreeSet<String>,
    /// `None` until the write's large values are on disk.
    puts: Option<Result<Vec<Put>, ProposeError>>,
    expected_versions: BTreeMap<String, WriteVersion>,
    caller: W,
}

#[derive(Debug)]
struct InFlightWrite<W> {
    /// The committed values of the keys being written.
    previous_values: BTreeMap<String, Option<(WriteVersion, Value)>>,
    caller: W,
}

impl<W, R> CommitQueue<W, R> {
    /// Creates an empty queue.
    pub fn new(rules: Rules) -> Self {
        Self { rules, last_position: 0, waiting: Vec::new(), in_flight: BTreeMap::new(), finished: VecDeque::new() }
    }

    /// Queues a write to `keys` that is valid only in `epoch`. Supply the values with [`Self::handle_prepared`]. A key
    /// in `expected_versions` is written only if its latest version still matches the one specified.
    pub fn write(
        &mut self,
        epoch: Epoch,
        keys: BTreeSet<String>,
        expected_versions: BTreeMap<String, WriteVersion>,
        caller: W,
    ) -> QueuePosition {
        self.last_position += 1;
        let position = QueuePosition(self.last_position);
        self.waiting.push(Operation::Write(Write { position, epoch, keys, puts: None, expected_versions, caller }));
        position
    }

    /// Supplies the values of a queued write, or the error that prevented storing them.
    pub fn handle_prepared(&mut self, position: QueuePosition, puts: Result<Vec<Put>, ProposeError>) {
        let write = self.waiting.iter_mut().rev().find_map(|operation| match operation {
            Operation::Write(write) if write.position == position => Some(write),
            Operation::Write(_) | Operation::Read { .. } => None,
        });
        if let Some(write) = write {
            write.puts = Some(puts);
        }
    }

    /// Queues a read of the registers with this prefix.
    pub fn read(&mut self, prefix: String, freshness: Freshness, caller: R) {
        self.waiting.push(Operation::Read { prefix, freshness, caller });
    }

    /// Drops the reads whose callers are gone, so that later writes need not wait for them.
    pub fn drop_reads(&mut self, is_abandoned: impl Fn(&R) -> bool) {
        self.waiting.retain(|operation| !matches!(operation, Operation::Read { caller, .. } if is_abandoned(caller)));
    }

    /// Records that the cluster committed a write, or never will.
    pub fn handle_outcome(&mut self, id: WriteId, outcome: Result<(), ProposeError>) {
        if let Some(InFlightWrite { caller, .. }) = self.in_flight.remove(&id) {
            self.finished.push_back(FinishedOperation::Write(caller, outcome));
        }
    }

    /// Executes all writes and reads that are no longer blocked. Returns whether the cluster may have new outputs.
    pub fn advance(&mut self, cluster: &mut Cluster, now: Now) -> bool {
        let mut has_proposed = false;
        for operation in std::mem::take(&mut self.waiting) {
            if self.must_wait(&operation, cluster, now) {
                self.waiting.push(operation);
                continue;
            }
            match operation {
                Operation::Write(write) => {
                    self.propose(write, cluster, now);
                    has_proposed = true;
                }
                Operation::Read { prefix, caller, .. } => {
                    self.finished.push_back(FinishedOperation::Read(caller, self.read_committed(&prefix, cluster)));
                }
            }
        }
        has_proposed
    }

    /// Returns the next completed write or read.
    pub fn poll_finished(&mut self) -> Option<FinishedOperation<W, R>> {
        self.finished.pop_front()
    }

    /// Whether `operation` is blocked. `self.waiting` must contain only earlier operations.
    fn must_wait(&self, operation: &Operation<W, R>, cluster: &Cluster, now: Now) -> bool {
        let enforces_order = self.rules.is_enabled(Rule::WaitForEarlierWrites);
        let mut in_flight = self.in_flight.values().flat_map(|write| &write.previous_values);
        match operation {
            // Callers treat `NotLeader` as loss of leadership, so a write waits while the lease is suspended.
            Operation::Write(_) if cluster.is_suspended() => true,
            // The disk may hang. Once the term is over, the caller must be free to try the next leader.
            Operation::Write(Write { puts: None, epoch, .. }) => leads_in(*epoch, cluster, now),
            _ if !enforces_order => false,
            Operation::Write(Write { keys, .. }) => {
                in_flight.any(|(key, _)| keys.contains(key))
                    || self.waiting.iter().any(|earlier| match earlier {
                        Operation::Write(earlier) => !earlier.keys.is_disjoint(keys),
                        Operation::Read { prefix, .. } => has_prefix(keys, prefix),
                    })
            }
            Operation::Read { prefix, freshness: Freshness::AfterWrites, .. } => {
                let writes_prefix =
                    |it: &Operation<W, R>| matches!(it, Operation::Write(it) if has_prefix(&it.keys, prefix));
                in_flight.any(|(key, _)| key.starts_with(prefix)) || self.waiting.iter().any(writes_prefix)
            }
            // The file of a replaced large value is deleted before the write is committed.
            Operation::Read { prefix, freshness: Freshness::Committed, .. } => in_flight
                .any(|(key, previous)| key.starts_with(prefix) && matches!(previous, Some((_, Value::Blob { .. })))),
        }
    }

    fn propose(&mut self, write: Write<W>, cluster: &mut Cluster, now: Now) {
        let Write { epoch, keys, puts, expected_versions, caller, .. } = write;
        let puts = puts.unwrap_or(Ok(Vec::new())).and_then(|puts| check_key_limit(&puts, cluster).map(|()| puts));
        let outcome = match puts {
            _ if !leads_in(epoch, cluster, now) => Err(ProposeError::NotLeader),
            Err(error @ ProposeError::DiskFull(_)) if keys.iter().any(|key| is_needed_by_runs(key)) => {
                cluster.handle_blob_rejected(now);
                Err(error)
            }
            Err(error) => Err(error),
            Ok(mut puts) => {
                let registers = cluster.registers();
                let version = |key: &String| registers.get(key).map(|(version, _)| version);
                puts.retain(|put| {
                    expected_versions.get(&put.key).is_none_or(|expected| version(&put.key) == Some(expected))
                });
                let value = |key: &String| registers.get(key).and_then(|(version, it)| Some((*version, it.clone()?)));
                let previous_values = puts.iter().map(|put| (put.key.clone(), value(&put.key))).collect_map();
                if puts.is_empty() && !expected_versions.is_empty() {
                    Ok(())
                } else if let Some(id) = cluster.propose(&puts, now) {
                    self.in_flight.insert(id, InFlightWrite { previous_values, caller });
                    return;
                } else {
                    Err(ProposeError::NotLeader)
                }
            }
        };
        self.finished.push_back(FinishedOperation::Write(caller, outcome));
    }

    fn read_committed(&self, prefix: &str, cluster: &Cluster) -> CommittedValues {
        let local_entries =
            cluster.registers().range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        let hides_uncommitted = self.rules.is_enabled(Rule::WaitForEarlierWrites);
        let previous_value = |key: &String| {
            if hides_uncommitted {
                self.in_flight.values().find_map(|write| write.previous_values.get(key))
            } else {
                None
            }
        };
        local_entries
            .filter_map(|(key, (version, value))| {
                let (version, value) =
                    previous_value(key).cloned().unwrap_or_else(|| Some((*version, value.clone()?)))?;
                Some((key.clone(), version, value))
            })
            .collect()
    }
}

fn leads_in(epoch: Epoch, cluster: &Cluster, now: Now) -> bool {
    cluster.lease(now).is_some_and(|lease| lease.epoch() == epoch)
}

/// Whether a run cannot finish until this register is written. A run log, for example, can be lost.
fn is_needed_by_runs(key: &str) -> bool {
    let state_registers = [records::STATE, records::STATE_CONTENT, records::PART];
    records::COORDINATOR_REGISTERS.iter().chain(&state_registers).any(|register| register.matches_key(key))
}

fn has_prefix(keys: &BTreeSet<String>, prefix: &str) -> bool {
    keys.range(prefix.to_owned()..).next().is_some_and(|key| key.starts_with(prefix))
}

/// Enforces the maximum number of keys.
fn check_key_limit(puts: &[Put], cluster: &Cluster) -> Result<(), ProposeError> {
    if is_exempt_from_key_limit(puts) {
        Ok(())
    } else {
        cluster.check_keys(puts).map_err(|error| ProposeError::Rejected(error.to_string()))
    }
}

/// Deletions are exempt because they are the way out of a full store. The coordinator's batches are exempt because a
/// rejected one would block all later ones, including deletions. It limits its task count instead.
fn is_exempt_from_key_limit(puts: &[Put]) -> bool {
    let is_task_record =
        |put: &Put| records::COORDINATOR_REGISTERS.iter().any(|register| register.matches_key(&put.key));
    puts.iter().all(|put| put.value.is_none()) || puts.iter().any(is_task_record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{LAST_APPLY, LOG, Owner, RUN, Register, STATE, TASK, TOKEN};

    #[test]
    fn a_full_store_accepts_task_changes_and_deletions_but_no_new_logs_states_or_tokens() {
        let write = |register: Register| Put { key: register.key("t"), value: Some(vec![1].into()) };
        let delete = |register| Put { value: None, ..write(register) };
        let mut task_removal: Vec<_> = records::delete_owned(Owner::Task, "t").iter().map(Put::from).collect();
        task_removal.push(write(TASK.register));
        assert!(is_exempt_from_key_limit(&task_removal));
        assert!(is_exempt_from_key_limit(&[write(RUN.register), write(LAST_APPLY.register)]));
        for register in [LOG, STATE, TOKEN] {
            assert!(is_exempt_from_key_limit(&[delete(register)]));
            assert!(!is_exempt_from_key_limit(&[delete(register), write(register)]));
        }
    }
}
