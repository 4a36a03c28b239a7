//! Past leaders, as the API shows them.

use chrono::{DateTime, Utc};
use quorate_proto::{Epoch, MemberId};

/// The number of leaderships that an agent remembers.
pub const LEADERSHIPS_MAX: usize = 100;

/// A leadership as this agent or the leader itself saw it. An agent that is cut off misses leaderships.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastLeader {
    /// The leader.
    pub leader: MemberId,
    /// The highest known epoch when the agent was first seen as leader. This is its own epoch, unless another agent was
    /// claiming a higher one just then.
    pub epoch: Epoch,
    /// When it was first seen as leader.
    pub from: DateTime<Utc>,
    /// When it ended; `None`: it has not ended.
    pub until: Option<DateTime<Utc>>,
    /// The reason for the leadership, for people.
    pub why: String,
    /// The reason for its end, for people. Empty: it has not ended, or the reason is unknown here.
    pub end: String,
}
