//! The authority to start processes of runs: the lease of this agent, or one that a leader has lent.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::Lease;
use quorate_core::task::{RunId, Start};
use quorate_proto::Epoch;
use tokio::sync::watch;

use super::stopped::Stopped;
use crate::delegation::DelegatedLeases;

/// The leases under which this agent may start the processes of runs.
pub struct Authority {
    /// This agent's lease while it is the leader.
    pub own: watch::Receiver<Option<Lease>>,
    /// The authority that leaders have lent to this agent.
    pub delegated: Arc<DelegatedLeases>,
    /// A process starts only if its lease lasts this much longer.
    pub start_margin: Duration,
}

impl Authority {
    /// Whether a leader has lent the authority for this run.
    pub(super) fn is_delegated(&self, run: RunId) -> bool {
        self.delegated.holds(run)
    }

    /// The lease under which a process of this run may start now.
    pub(super) async fn of(&self, start: &Start) -> Result<Lease, Stopped> {
        if self.is_delegated(start.run) {
            return self.delegated.authority(start.run, self.start_margin).await.map_err(Stopped::Interrupted);
        }
        self.own_lease(start.epoch)
    }

    /// The lease of this agent, if it is valid.
    pub(super) fn own_lease(&self, epoch: Epoch) -> Result<Lease, Stopped> {
        let lease = *self.own.borrow();
        let live = lease.filter(|lease| lease.epoch() == epoch && lease.is_live(self.start_margin, clock::now()));
        live.ok_or_else(|| Stopped::Interrupted(format!("this agent has no valid lease of epoch {epoch}")))
    }
}
