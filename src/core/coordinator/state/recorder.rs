//! Orders the coordinator's writes, and defers the outputs that depend on them (docs/internals/protocol.md, O1 and O2).
//!
//! Only one batch is in flight at a time. Decisions made in the meantime form the next *round*: its writes are merged,
//! and its deferred actions are released once all of them are committed. A majority therefore always stores a prefix of
//! the decisions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Epoch;
use quorate_proto::message::{Entry, INLINE_MAX};
use tracing::{debug, warn};

use crate::cluster::Now;
use crate::commit::ProposeError;
use crate::coordinator::{CallId, ChangeError, ChangeResponse, Output, RunReport, Snapshot};
use crate::delegation::calls::Reply;
use crate::rules::{Rule, Rules};
use crate::task::RunId;

/// A batch accepts no more decisions once its keys and inline values reach this many bytes.
const BATCH_SIZE: usize = 256 * 1024;
/// The delay before a rejected batch is proposed again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An action that is deferred until all earlier writes are committed.
#[derive(Debug)]
pub(crate) enum DeferredAction {
    /// Publishes this task snapshot.
    PublishSnapshot(Arc<Snapshot>),
    Output(Output),
    /// An output that is dropped if leadership is lost first.
    Event(Output),
    /// The response to a request, and the error to return if leadership is lost first.
    Response {
        id: CallId,
        result: Result<ChangeResponse, ChangeError>,
        fallback_error: ChangeError,
    },
    Reply(CallId, Reply),
    /// Responds to this call with permission to execute, once the delegated run's start is journaled.
    StartJournaled(CallId, RunId),
    /// Signals that a previous leader's run is journaled under this epoch.
    Adopted(RunId),
    RunEnded(RunReport),
}

#[derive(Debug, Default)]
struct Round {
    /// The writes of each decision. A decision is never split across batches.
    decisions: VecDeque<Vec<Entry>>,
    deferred: VecDeque<DeferredAction>,
}

/// Proposes the coordinator's writes one batch at a time, and defers responses until their batch is committed.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    rules: Rules,
    /// `None` while this agent is not the leader, in which case writes are dropped and nothing is deferred.
    epoch: Option<Epoch>,
    /// The writes of the current decision.
    entries: Vec<Entry>,
    next: Round,
    /// The round that is being written.
    current: Round,
    /// The batch in flight.
    batch: Option<Vec<Entry>>,
    /// When to propose a rejected batch again.
    retry_at: Option<Duration>,
    /// Whether the batch still needs to be proposed.
    needs_proposal: bool,
}

impl Recorder {
    pub(crate) fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    pub(crate) fn begin_term(&mut self, epoch: Epoch) {
        self.epoch = Some(epoch);
    }

    /// Drops the uncommitted writes at the end of a leadership term. Returns the actions that were waiting for them.
    pub(crate) fn end_term(&mut self) -> VecDeque<DeferredAction> {
        let Self { mut current, mut next, .. } = std::mem::replace(self, Self::new(self.rules));
        current.deferred.append(&mut next.deferred);
        current.deferred
    }

    /// Returns the epoch under which this agent writes.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// Adds writes to the current decision. A decision's writes are committed atomically.
    pub(crate) fn write(&mut self, entries: impl IntoIterator<Item = Entry>) {
        if self.epoch.is_some() {
            self.entries.extend(entries);
        }
    }

    /// Closes the current decision. Later writes may go into another batch.
    pub(crate) fn end_decision(&mut self) {
        if !self.entries.is_empty() {
            self.next.decisions.push_back(std::mem::take(&mut self.entries));
        }
    }

    /// Defers an action until all earlier writes and the rest of the current decision are committed.
    pub(crate) fn defer(&mut self, deferred: DeferredAction) {
        self.next.deferred.push_back(deferred);
    }

    /// Defers an action that is released before the rest of its round.
    pub(crate) fn defer_first(&mut self, deferred: DeferredAction) {
        self.next.deferred.push_front(deferred);
    }

    /// Whether the next [`Self::flush`] starts a new round.
    pub(crate) fn is_ready(&self) -> bool {
        self.batch.is_none() || !self.rules.is_enabled(Rule::RespondAfterCommit)
    }

    /// Whether all writes are committed.
    pub(crate) fn is_idle(&self) -> bool {
        self.batch.is_none() && self.entries.is_empty() && self.next.decisions.is_empty()
    }

    /// Closes the current decision. Returns the batch to propose now and the actions to release.
    pub(crate) fn flush(&mut self) -> (Option<Output>, VecDeque<DeferredAction>) {
        self.end_decision();
        let mut released = VecDeque::new();
        if !self.rules.is_enabled(Rule::RespondAfterCommit) {
            released.extend(
                self.next.deferred.pop_front_if(|deferred| matches!(deferred, DeferredAction::PublishSnapshot(_))),
            );
        }
        if !self.rules.is_enabled(Rule::OrderedWrites) {
            self.next.decisions.make_contiguous().reverse();
        }
        if self.batch.is_none() {
            self.current = std::mem::take(&mut self.next);
            released.append(&mut self.next_batch());
        }
        let batch = if std::mem::take(&mut self.needs_proposal) { self.batch.clone() } else { None };
        (self.epoch.zip(batch).map(|(epoch, entries)| Output::Propose(epoch, entries)), released)
    }

    /// Builds the next batch of the current round. If the round is complete, returns its deferred actions.
    fn next_batch(&mut self) -> VecDeque<DeferredAction> {
        let mut merged = BTreeMap::new();
        let mut size = 0;
        while size < BATCH_SIZE
            && let Some(entries) = self.current.decisions.pop_front()
        {
            for Entry { key, value } in entries {
                size += key.len() + value.as_ref().map_or(0, |value| value.len().min(INLINE_MAX));
                merged.insert(key, value);
            }
        }
        self.needs_proposal = !merged.is_empty();
        self.batch = self.needs_proposal.then(|| merged.into_iter().map(|(key, value)| Entry { key, value }).collect());
        if self.needs_proposal { VecDeque::new() } else { std::mem::take(&mut self.current.deferred) }
    }

    /// Advances after a committed batch, or schedules a retry for a rejected one. Returns the actions to release.
    pub(crate) fn handle_written(
        &mut self,
        epoch: Epoch,
        outcome: Result<(), ProposeError>,
        now: Now,
    ) -> VecDeque<DeferredAction> {
        match outcome {
            _ if self.epoch != Some(epoch) || self.batch.is_none() => {}
            Ok(()) => return self.next_batch(),
            // Later decisions build on this one, so it cannot be left out.
            Err(ProposeError::Rejected(reason) | ProposeError::DiskFull(reason)) => {
                warn!(reason = reason, "failed to store a task change; later changes are waiting for it");
                self.retry_at = Some(now.mono + RETRY_DELAY);
            }
            // Leadership is about to be lost.
            Err(error) => debug!(%error, "task change was not acknowledged"),
        }
        VecDeque::new()
    }

    pub(crate) fn handle_timeout(&mut self, now: Now) {
        self.needs_proposal |= self.retry_at.take_if(|at| *at <= now.mono).is_some();
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.retry_at
    }
}
