//! The one path to the registers: writes and reads of the agent take their turn here (docs/protocol.md, O3).
//!
//! The leader's own copy has a write before a majority has it, and voters acknowledge writes in any order. So:
//!
//! - A write is proposed when all earlier writes of its keys have an outcome. Writes of other keys do not wait, so a
//!   large value delays only what depends on it.
//! - A read returns committed values only. [`Freshness`] says whether it waits for writes that are under way.
//!
//! A caller that stops waiting changes nothing: its write keeps its place.
//!
//! # Not here
//!
//! A follower does not know what is committed. Its copy is shown only as stale.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_cluster::collections::Collect as _;
use quorate_proto::message::{Put, Value};
use quorate_proto::{Epoch, Stamp};

use crate::cluster::{Cluster, Now, WriteId};
use crate::records;
use crate::rules::{Rule, Rules};

/// Why a write was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written.
    #[error("this agent does not lead under that epoch any more")]
    NotLeader,
    /// Nothing was written: too large, or the disk is full.
    #[error("refused: {0}")]
    Refused(String),
    /// The write may or may not have taken effect.
    #[error("the leadership ended before a majority had acknowledged the write; its outcome is unknown")]
    Unknown,
}

/// What a read does about writes that are under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// It waits for their outcome. For a read on which a write is built.
    AfterWrites,
    /// It returns the values from before them. For a read that is only shown.
    Committed,
}

/// The place of a write in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuePosition(u64);

/// The result of a read: the registers that have a value, sorted by key.
pub type Committed = Vec<(String, Stamp, Value)>;

/// A write or read that is over, with the token of its caller.
#[derive(Debug)]
pub enum Finished<W, R> {
    /// The outcome of a write.
    Write(W, Result<(), ProposeError>),
    /// The result of a read.
    Read(R, Committed),
}

/// The writes and reads that wait for their turn.
/// `W` and `R` are what the driver needs to answer the callers of writes and reads.
#[derive(Debug)]
pub struct CommitQueue<W, R> {
    rules: Rules,
    places: u64,
    /// In the order of arrival.
    waiting: Vec<Operation<W, R>>,
    /// No two of them share a key.
    proposed: BTreeMap<WriteId, Proposed<W>>,
    finished: VecDeque<Finished<W, R>>,
}

#[derive(Debug)]
enum Operation<W, R> {
    Write(Write<W>),
    Read { prefix: String, freshness: Freshness, caller: R },
}

#[derive(Debug)]
struct Write<W> {
    place: QueuePosition,
    epoch: Epoch,
    keys: BTreeSet<String>,
    /// `None`: its large values are not on disk yet.
    puts: Option<Result<Vec<Put>, ProposeError>>,
    only: BTreeMap<String, Stamp>,
    caller: W,
}

#[derive(Debug)]
struct Proposed<W> {
    /// The committed values of its keys.
    before: BTreeMap<String, Option<(Stamp, Value)>>,
    caller: W,
}

impl<W, R> CommitQueue<W, R> {
    /// An empty queue.
    pub fn new(rules: Rules) -> Self {
        Self { rules, places: 0, waiting: Vec::new(), proposed: BTreeMap::new(), finished: VecDeque::new() }
    }

    /// Queues a write of these keys under this epoch and no other. Its values follow with [`Self::handle_prepared`].
    /// A key of `only` is left as it is unless its newest write still has the given stamp.
    pub fn write(
        &mut self,
        epoch: Epoch,
        keys: BTreeSet<String>,
        only: BTreeMap<String, Stamp>,
        caller: W,
    ) -> QueuePosition {
        self.places += 1;
        let place = QueuePosition(self.places);
        self.waiting.push(Operation::Write(Write { place, epoch, keys, puts: None, only, caller }));
        place
    }

    /// The values of a write are ready, or cannot be stored for this reason.
    pub fn handle_prepared(&mut self, place: QueuePosition, puts: Result<Vec<Put>, ProposeError>) {
        let write = self.waiting.iter_mut().rev().find_map(|operation| match operation {
            Operation::Write(write) if write.place == place => Some(write),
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
    pub fn drop_reads(&mut self, is_gone: impl Fn(&R) -> bool) {
        self.waiting.retain(|operation| !matches!(operation, Operation::Read { caller, .. } if is_gone(caller)));
    }

    /// The cluster has committed a write, or never will.
    pub fn handle_outcome(&mut self, id: WriteId, outcome: Result<(), ProposeError>) {
        if let Some(Proposed { caller, .. }) = self.proposed.remove(&id) {
            self.finished.push_back(Finished::Write(caller, outcome));
        }
    }

    /// Proposes and reads what has its turn. Returns whether the cluster may have new outputs.
    pub fn advance(&mut self, cluster: &mut Cluster, now: Now) -> bool {
        let mut has_proposed = false;
        for operation in std::mem::take(&mut self.waiting) {
            if self.must_wait(&operation, cluster) {
                self.waiting.push(operation);
                continue;
            }
            match operation {
                Operation::Write(write) => {
                    self.propose(write, cluster, now);
                    has_proposed = true;
                }
                Operation::Read { prefix, caller, .. } => {
                    self.finished.push_back(Finished::Read(caller, self.committed(&prefix, cluster)));
                }
            }
        }
        has_proposed
    }

    /// The next write or read that is over.
    pub fn poll_finished(&mut self) -> Option<Finished<W, R>> {
        self.finished.pop_front()
    }

    /// `self.waiting` has only the operations before this one.
    fn must_wait(&self, operation: &Operation<W, R>, cluster: &Cluster) -> bool {
        let keeps_order = self.rules.keep(Rule::WaitForEarlierWrites);
        let mut proposed = self.proposed.values().flat_map(|write| &write.before);
        match operation {
            // Callers take `NotLeader` for the end of the leadership, so a write waits while the lease is suspended.
            Operation::Write(write) if write.puts.is_none() || cluster.is_suspended() => true,
            _ if !keeps_order => false,
            Operation::Write(Write { keys, .. }) => {
                proposed.any(|(key, _)| keys.contains(key))
                    || self.waiting.iter().any(|earlier| match earlier {
                        Operation::Write(earlier) => !earlier.keys.is_disjoint(keys),
                        Operation::Read { prefix, .. } => has_prefix(keys, prefix),
                    })
            }
            Operation::Read { prefix, freshness: Freshness::AfterWrites, .. } => {
                let writes_it =
                    |it: &Operation<W, R>| matches!(it, Operation::Write(it) if has_prefix(&it.keys, prefix));
                proposed.any(|(key, _)| key.starts_with(prefix)) || self.waiting.iter().any(writes_it)
            }
            // The file of a replaced large value is deleted before the write is committed.
            Operation::Read { prefix, freshness: Freshness::Committed, .. } => {
                proposed.any(|(key, before)| key.starts_with(prefix) && matches!(before, Some((_, Value::Blob { .. }))))
            }
        }
    }

    fn propose(&mut self, write: Write<W>, cluster: &mut Cluster, now: Now) {
        let Write { epoch, puts, only, caller, .. } = write;
        let puts = puts.unwrap_or(Ok(Vec::new())).and_then(|puts| check_room(&puts, cluster).map(|()| puts));
        let outcome = match puts {
            _ if cluster.lease(now).is_none_or(|lease| lease.epoch() != epoch) => Err(ProposeError::NotLeader),
            Err(error) => Err(error),
            Ok(mut puts) => {
                let registers = cluster.registers();
                let stamp = |key: &String| registers.get(key).map(|(stamp, _)| stamp);
                puts.retain(|put| only.get(&put.key).is_none_or(|wanted| stamp(&put.key) == Some(wanted)));
                let value = |key: &String| registers.get(key).and_then(|(stamp, it)| Some((*stamp, it.clone()?)));
                let before = puts.iter().map(|put| (put.key.clone(), value(&put.key))).collect_map();
                if puts.is_empty() && !only.is_empty() {
                    Ok(())
                } else if let Some(id) = cluster.propose(&puts, now) {
                    self.proposed.insert(id, Proposed { before, caller });
                    return;
                } else {
                    Err(ProposeError::NotLeader)
                }
            }
        };
        self.finished.push_back(Finished::Write(caller, outcome));
    }

    fn committed(&self, prefix: &str, cluster: &Cluster) -> Committed {
        let own = cluster.registers().range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        let hides = self.rules.keep(Rule::WaitForEarlierWrites);
        let before =
            |key: &String| if hides { self.proposed.values().find_map(|write| write.before.get(key)) } else { None };
        own.filter_map(|(key, (stamp, value))| {
            let (stamp, value) = before(key).cloned().unwrap_or_else(|| Some((*stamp, value.clone()?)))?;
            Some((key.clone(), stamp, value))
        })
        .collect()
    }
}

fn has_prefix(keys: &BTreeSet<String>, prefix: &str) -> bool {
    keys.range(prefix.to_owned()..).next().is_some_and(|key| key.starts_with(prefix))
}

/// Checks the limit of keys. The coordinator limits its tasks instead, because all its later writes, deletions too, wait
/// for one that is refused.
fn check_room(puts: &[Put], cluster: &Cluster) -> Result<(), ProposeError> {
    let is_exempt = |put: &Put| records::OF_COORDINATOR.iter().any(|register| register.has(&put.key));
    if puts.iter().all(is_exempt) {
        Ok(())
    } else {
        cluster.check_keys(puts).map_err(|error| ProposeError::Refused(error.to_string()))
    }
}
