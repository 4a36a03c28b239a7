//! The order of the coordinator's writes, and everything that waits for them (docs/protocol.md, O1 and O2).
//!
//! One batch is under way at a time. What is decided meanwhile forms the next *round*: its writes are merged, and what it
//! holds is released when all of them are committed. So a majority always has a prefix of the decisions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Epoch;
use quorate_proto::message::{Entry, INLINE_MAX};
use tracing::{debug, warn};

use super::{Answer, CallId, ChangeError, Output, RunReport, Snapshot};
use crate::cluster::Now;
use crate::commit::ProposeError;
use crate::delegation::calls::Reply;
use crate::rules::{Rule, Rules};
use crate::task::RunId;

/// A batch takes no further decision when it has so many bytes of keys and small values.
const BATCH_SIZE: usize = 256 * 1024;
/// Pause before a refused batch is proposed again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Something that waits until the writes before it are committed.
#[derive(Debug)]
pub(super) enum Held {
    /// These tasks are shown.
    Show(Arc<Snapshot>),
    Output(Output),
    /// An output that is dropped if the leadership ends first.
    Event(Output),
    /// The answer to a request, and its error if the leadership ends first.
    Answer {
        id: CallId,
        result: Result<Answer, ChangeError>,
        otherwise: ChangeError,
    },
    Reply(CallId, Reply),
    /// The journal has the start of a delegated run, and this call gets its authority.
    Entered(CallId, RunId),
    /// The journal has a run of a former leader under this epoch.
    Adopted(RunId),
    Ended(RunReport),
}

#[derive(Debug, Default)]
struct Round {
    /// A batch is never split within one of these.
    decisions: VecDeque<Vec<Entry>>,
    held: VecDeque<Held>,
}

/// Proposes the writes of the coordinator one batch at a time, and holds answers back until their batch is committed.
#[derive(Debug, Default)]
pub(super) struct Recorder {
    rules: Rules,
    /// `None`: this agent does not lead, so writes are dropped and nothing waits.
    epoch: Option<Epoch>,
    /// The writes of the present decision.
    entries: Vec<Entry>,
    next: Round,
    /// The round that is being written.
    current: Round,
    /// The batch that is under way.
    batch: Option<Vec<Entry>>,
    /// When the batch is proposed again, after a refusal.
    retry_at: Option<Duration>,
    /// The batch has not been proposed yet.
    is_due: bool,
}

impl Recorder {
    pub(super) fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    pub(super) fn begin(&mut self, epoch: Epoch) {
        self.epoch = Some(epoch);
    }

    /// Drops the writes that are not committed, because the leadership is over. Returns what waited for them.
    pub(super) fn end(&mut self) -> VecDeque<Held> {
        let Self { mut current, mut next, .. } = std::mem::replace(self, Self::new(self.rules));
        current.held.append(&mut next.held);
        current.held
    }

    /// The epoch under which this agent writes.
    pub(super) fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// Adds writes to the present decision. All its writes take effect together or not at all.
    pub(super) fn write(&mut self, entries: impl IntoIterator<Item = Entry>) {
        if self.epoch.is_some() {
            self.entries.extend(entries);
        }
    }

    /// Closes the present decision. Later writes may go into another batch.
    pub(super) fn end_decision(&mut self) {
        if !self.entries.is_empty() {
            self.next.decisions.push_back(std::mem::take(&mut self.entries));
        }
    }

    /// Holds something back until all writes so far, and the rest of the present decision, are committed.
    pub(super) fn hold(&mut self, held: Held) {
        self.next.held.push_back(held);
    }

    /// The same, but it is released before the rest of its round.
    pub(super) fn hold_first(&mut self, held: Held) {
        self.next.held.push_front(held);
    }

    /// Whether the next round begins with the next [`Self::flush`].
    pub(super) fn is_ready(&self) -> bool {
        self.batch.is_none() || !self.rules.keep(Rule::ShowCommitted)
    }

    /// Whether all writes are committed.
    pub(super) fn is_idle(&self) -> bool {
        self.batch.is_none() && self.entries.is_empty() && self.next.decisions.is_empty()
    }

    /// Ends the present decision. Returns the batch to propose now, and what need not wait any longer.
    pub(super) fn flush(&mut self) -> (Option<Output>, VecDeque<Held>) {
        self.end_decision();
        let mut released = VecDeque::new();
        if !self.rules.keep(Rule::ShowCommitted) {
            released.extend(self.next.held.pop_front_if(|held| matches!(held, Held::Show(_))));
        }
        if !self.rules.keep(Rule::OneOrder) {
            self.next.decisions.make_contiguous().reverse();
        }
        if self.batch.is_none() {
            self.current = std::mem::take(&mut self.next);
            released.append(&mut self.next_batch());
        }
        let batch = if std::mem::take(&mut self.is_due) { self.batch.clone() } else { None };
        (self.epoch.zip(batch).map(|(epoch, entries)| Output::Propose(epoch, entries)), released)
    }

    /// Takes the next batch of the current round. If there is none, returns what waited for the round.
    fn next_batch(&mut self) -> VecDeque<Held> {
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
        self.is_due = !merged.is_empty();
        self.batch = self.is_due.then(|| merged.into_iter().map(|(key, value)| Entry { key, value }).collect());
        if self.is_due { VecDeque::new() } else { std::mem::take(&mut self.current.held) }
    }

    /// Goes on after a committed batch, or repeats a refused one later. Returns what need not wait any longer.
    pub(super) fn handle_written(
        &mut self,
        epoch: Epoch,
        outcome: Result<(), ProposeError>,
        now: Now,
    ) -> VecDeque<Held> {
        match outcome {
            _ if self.epoch != Some(epoch) || self.batch.is_none() => {}
            Ok(()) => return self.next_batch(),
            // Later decisions build on this one, so it cannot be left out.
            Err(ProposeError::Refused(why)) => {
                warn!(reason = why, "a change of the tasks cannot be stored; later ones wait for it");
                self.retry_at = Some(now.mono + RETRY_PAUSE);
            }
            // The end of the leadership follows.
            Err(error) => debug!(%error, "a change of the tasks was not acknowledged"),
        }
        VecDeque::new()
    }

    pub(super) fn handle_timeout(&mut self, now: Now) {
        self.is_due |= self.retry_at.take_if(|at| *at <= now.mono).is_some();
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.retry_at
    }
}
