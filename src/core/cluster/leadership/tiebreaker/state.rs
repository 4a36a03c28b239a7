//! This agent's view of the witness in Consul, and its open request.

use std::time::Duration;

use quorate_proto::Stamp;
use quorate_proto::message::Round;

use crate::cluster::settings::{LeadershipMode, Settings};
use crate::cluster::tiebreaker::Found;

/// See the module.
#[derive(Debug, Clone, Hash)]
pub(in crate::cluster::leadership) struct Tiebreaker {
    /// This agent can ask the register.
    pub(super) configured: bool,
    /// This agent is a majority of two by itself (K4).
    pub(super) alone: bool,
    pub(super) known: Option<Known>,
    pub(super) asked: Option<PendingRequest>,
    pub(super) next_id: u64,
    pub(super) failed: Option<Failure>,
    /// When this agent last failed to take the register, because its read was old.
    pub(super) refused: Option<Duration>,
    /// Since when the register has unexpected contents.
    pub(super) odd_since: Option<Duration>,
    /// The generation that this agent has agreed on and for which it has not created a record yet.
    pub(super) unused: Option<Stamp>,
}

/// The newest read.
#[derive(Debug, Clone, Hash)]
pub(super) struct Known {
    pub(super) index: u64,
    pub(super) found: Found,
    pub(super) at: Duration,
    /// Rounds up to this one were sent before the answer to the read.
    pub(super) round: Round,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct PendingRequest {
    pub(super) id: u64,
    pub(super) purpose: Purpose,
    pub(super) until: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Read,
    /// Change the register so that it names only this agent.
    Take,
    /// Change the register so that it names every voter.
    Name,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Failure {
    pub(super) at: Duration,
    pub(super) why: String,
}

impl Tiebreaker {
    pub(in crate::cluster::leadership) fn new(settings: &Settings) -> Self {
        Self {
            configured: settings.tiebreaker && settings.mode == LeadershipMode::Quorum,
            alone: false,
            known: None,
            asked: None,
            next_id: 0,
            failed: None,
            refused: None,
            odd_since: None,
            unused: None,
        }
    }

    pub(in crate::cluster::leadership) fn is_alone(&self) -> bool {
        self.alone
    }
}
