//! The authority to start run processes: either this agent's own lease or one delegated by a leader.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::Lease;
use quorate_core::task::{RunId, StartAttempt};
use quorate_proto::Epoch;
use tokio::sync::watch;

use super::attempt_error::AttemptError;
use crate::delegation::DelegatedLeases;

/// The leases under which this agent may start the processes of runs.
pub struct RunAuthority {
    /// This agent's lease while it is the leader.
    pub leader_lease: watch::Receiver<Option<Lease>>,
    /// The leases that leaders have delegated to this agent.
    pub delegated_leases: Arc<DelegatedLeases>,
    /// The minimum remaining lease time for starting a process.
    pub start_margin: Duration,
}

impl RunAuthority {
    /// Whether this run executes under a delegated lease.
    pub(super) fn is_delegated(&self, run: RunId) -> bool {
        self.delegated_leases.contains(run)
    }

    /// Returns the lease under which this run may start a process now.
    pub(super) async fn lease_for(&self, start: &StartAttempt) -> Result<Lease, AttemptError> {
        if self.is_delegated(start.run) {
            return self
                .delegated_leases
                .wait_for_lease(start.run, self.start_margin)
                .await
                .map_err(AttemptError::Interrupted);
        }
        self.own_lease(start.epoch)
    }

    /// Returns this agent's own lease, if it is valid.
    pub(super) fn own_lease(&self, epoch: Epoch) -> Result<Lease, AttemptError> {
        let lease = *self.leader_lease.borrow();
        let valid_lease =
            lease.filter(|lease| lease.epoch() == epoch && lease.is_live(self.start_margin, clock::now()));
        valid_lease.ok_or_else(|| AttemptError::Interrupted(format!("this agent has no valid lease of epoch {epoch}")))
    }
}
