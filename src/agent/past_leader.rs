//! Past leaders, as the API shows them.

use jiff::Timestamp;
use quorate_proto::{Epoch, MemberId};

/// Maximum number of leadership terms that an agent keeps in memory.
pub const PAST_LEADERS_MAX: usize = 100;

/// A leadership term, as observed by this agent or by the leader itself. A partitioned agent misses terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastLeader {
    /// The leader.
    pub leader: MemberId,
    /// The highest known epoch when the agent was first seen as leader. This is its own epoch, unless another agent was
    /// claiming a higher one just then.
    pub epoch: Epoch,
    /// When the agent was first seen as the leader.
    pub started_at: Timestamp,
    /// When the term ended, or `None` if it is current.
    pub ended_at: Option<Timestamp>,
    /// Why the agent became the leader, for display.
    pub election_reason: String,
    /// Why the term ended, for display. Empty if the term is current or the reason is unknown.
    pub end_reason: String,
}
