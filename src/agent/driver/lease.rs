//! Publishes the leader's lease to the agent's components and the guardian.
//!
//! The coordinator decides when this agent starts and stops acting under an epoch. In between, renewals bypass the event
//! loop. With thousands of tasks, one input such as a reload can occupy the loop for longer than a lease lasts, and the
//! guardian would terminate every run although the lease is valid.

use std::sync::Arc;

use quorate_base::runtime;
use quorate_cluster::{Event, Lease};
use quorate_guardian::Guardian;
use quorate_peer::gossip::PeerEvent;
use quorate_report::metrics::Metrics;
use tokio::sync::{mpsc, watch};

use super::execution::Execution;
use super::peer_handle::PeerHandle;

/// Passes the lease to everything that depends on it. Cheap to clone.
#[derive(Clone)]
pub(super) struct LeasePublisher {
    lease: watch::Sender<Option<Lease>>,
    metrics: Arc<Metrics>,
    guardian: Guardian,
}

impl LeasePublisher {
    pub(super) fn new(peer: &PeerHandle, execution: &Execution) -> Self {
        let guardian = execution.runner.processes.guardian.clone();
        Self { lease: peer.lease.clone(), metrics: peer.metrics.clone(), guardian }
    }

    /// Publishes the coordinator's lease, unless a renewal of it is already published.
    pub(super) fn set(&self, lease: Option<Lease>) {
        self.publish_if(lease, |current| !current.zip(lease).is_some_and(|(current, lease)| current.renews(&lease)));
    }

    /// Publishes the renewals among these events as they arrive. Returns a channel with all the events.
    pub(super) fn publish_renewals(
        self,
        mut events: mpsc::UnboundedReceiver<PeerEvent>,
    ) -> mpsc::UnboundedReceiver<PeerEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        runtime::spawn(async move {
            while let Some(event) = events.recv().await {
                if let PeerEvent::Event(Event::LeaseExtended(lease)) = event {
                    self.publish_if(Some(lease), |current| current.is_some_and(|current| lease.renews(&current)));
                }
                // The loop may have ended.
                drop(sender.send(event));
            }
        });
        receiver
    }

    /// Replaces the published lease if it satisfies `condition`. The channel's lock orders concurrent callers.
    fn publish_if(&self, lease: Option<Lease>, condition: impl FnOnce(Option<Lease>) -> bool) {
        self.lease.send_if_modified(|current| {
            if !condition(*current) {
                return false;
            }
            *current = lease;
            self.metrics.set_lease_expiry(lease.map(|lease| lease.expiry_boot()));
            if let Some(lease) = &lease {
                self.guardian.extend_deadline(lease);
            }
            true
        });
    }
}
