//! A member as gossip sees it.

use std::time::Duration;

use quorate_proto::Identity;

/// A member, this agent included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The identity. For a member that is gone, the last known one.
    pub identity: Identity,
    /// Its state.
    pub state: MemberState,
    /// How many suspicions it has refuted with this identity.
    pub incarnation: u16,
    /// Since when it is in this state, on the monotonic clock.
    pub since: Duration,
    /// Since when it has been alive or suspect without a break or a restart, on the monotonic clock.
    pub alive_since: Duration,
}

/// State of a member as gossip sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberState {
    /// Answers.
    Alive,
    /// Did not answer a probe; has time to refute.
    Suspect,
    /// Did not refute.
    Down,
    /// Left cleanly.
    Left,
}

impl MemberState {
    /// The word in the API, the logs and the metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        }
    }
}
