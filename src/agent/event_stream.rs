//! The latest events of the coordinator in order, for `/v1/events` and the notifications.
//!
//! Entries are numbered from 1 in each epoch, so epoch and number identify an entry permanently. A new leader starts
//! with the known results of runs of the previous epoch, and with members that are not alive. So clients can get these
//! events twice, but miss none.

use std::collections::VecDeque;

use jiff::Timestamp;
use parking_lot::Mutex;
use quorate_cluster::view::MemberChange;
use quorate_core::coordinator::{EventReplay, TaskEvent};
use quorate_proto::MemberId;

use super::snapshot::ClusterSnapshot;

/// Maximum number of retained entries: a few minutes' worth in a busy cluster.
const ENTRIES_MAX: usize = 2_000;

/// A leadership, membership or task event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterEvent {
    /// An agent became the leader.
    LeaderElected {
        /// The leader.
        leader: MemberId,
        /// Why the agent became the leader, for display.
        reason: String,
    },
    /// The state of a member has changed, or the member is gone.
    Member(MemberChange),
    /// A task event.
    Task(Box<TaskEvent>),
}

/// A numbered event in the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The sequence number within the epoch.
    pub number: u64,
    /// When this agent saw it.
    pub observed_at: Timestamp,
    /// The event.
    pub event: ClusterEvent,
}

/// The entries after a given one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The epoch of all entries.
    pub epoch: u64,
    /// The entries in order.
    pub entries: Vec<Entry>,
    /// Entries in between are missing, because they are no longer stored.
    pub has_gap: bool,
    /// The number of the last entry that a client has seen after this batch.
    pub last_number: u64,
}

#[derive(Debug, Default)]
struct Ring {
    /// `None` until this agent first becomes the leader.
    epoch: Option<u64>,
    /// Whether this agent is the leader. The lease may be suspended for a moment, and then the numbers continue.
    is_leader: bool,
    last_number: u64,
    /// The previous epoch, whose run results are replayed.
    previous_epoch: Option<u64>,
    /// Whether some of the previous epoch's results are missing.
    is_replay_truncated: bool,
    entries: VecDeque<Entry>,
}

/// A bounded, ordered buffer of recent events.
#[derive(Debug, Default)]
pub struct EventStream {
    ring: Mutex<Ring>,
}

impl EventStream {
    /// Resets the stream when this agent becomes the leader in a new epoch.
    pub(super) fn start_epoch(&self, recap: EventReplay, cluster: &ClusterSnapshot, now: Timestamp) {
        let EventReplay { epoch, previous_epoch, end_events, is_truncated, absent_members, holds_and_plans } = recap;
        let mut ring = self.ring.lock();
        *ring = Ring {
            epoch: Some(epoch.0),
            is_leader: cluster.is_leader,
            previous_epoch,
            is_replay_truncated: is_truncated,
            ..Ring::default()
        };
        for end_event in end_events {
            let ended_at = end_event.result().map_or(now, |event| event.end_time);
            ring.push(ClusterEvent::Task(Box::new(end_event)), ended_at);
        }
        ring.push(
            ClusterEvent::LeaderElected {
                leader: cluster.view.observer.clone(),
                reason: cluster.leader_reason.clone(),
            },
            now,
        );
        for change in absent_members {
            ring.push(ClusterEvent::Member(change), now);
        }
        for event in holds_and_plans {
            ring.push(ClusterEvent::Task(Box::new(event)), now);
        }
    }

    /// Adds the next event of the coordinator.
    pub(super) fn add(&self, event: ClusterEvent, now: Timestamp) {
        self.ring.lock().push(event, now);
    }

    /// Updates the leadership flag from a published cluster view.
    pub(super) fn observe(&self, cluster: &ClusterSnapshot) {
        let mut ring = self.ring.lock();
        ring.is_leader = cluster.is_leader && ring.epoch == Some(cluster.view.epoch.0);
    }

    /// Returns the entries after the given one, at most `max`. For an entry of an earlier epoch these are all stored
    /// entries. Without an entry the batch is empty, and later calls continue from it. `None` if this agent is not the
    /// leader.
    pub fn entries_after(&self, cursor: Option<(u64, u64)>, max: usize) -> Option<Batch> {
        let ring = self.ring.lock();
        let epoch = ring.epoch.filter(|_| ring.is_leader)?;
        let (after_number, has_gap) = match cursor {
            None => (ring.last_number, false),
            Some((cursor_epoch, number)) if cursor_epoch == epoch => {
                let oldest = ring.entries.front().map_or(ring.last_number, |entry| entry.number - 1);
                (number.min(ring.last_number), number < oldest || number > ring.last_number)
            }
            Some((cursor_epoch, _)) => {
                let predates_replay = ring.previous_epoch.is_some_and(|previous| {
                    cursor_epoch < previous || cursor_epoch == previous && ring.is_replay_truncated
                });
                (0, predates_replay || ring.entries.front().is_some_and(|entry| entry.number > 1))
            }
        };
        let entries: Vec<Entry> =
            ring.entries.iter().filter(|entry| entry.number > after_number).take(max).cloned().collect();
        let last_number = entries.last().map_or(ring.last_number, |entry| entry.number);
        Some(Batch { epoch, entries, has_gap, last_number })
    }
}

impl Ring {
    fn push(&mut self, event: ClusterEvent, now: Timestamp) {
        self.last_number += 1;
        self.entries.push_back(Entry { number: self.last_number, observed_at: now, event });
        if self.entries.len() > ENTRIES_MAX {
            self.entries.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
