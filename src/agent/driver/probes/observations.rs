//! Lets a check compare its observations with those of the other agents, through the health record.

use std::sync::Arc;

use quorate_cluster::View;
use quorate_core::health::{DependencyChecks, HealthRecord, KeyChecks, Observations, UnreachableReports};
use tokio::sync::watch;

/// Publishes this agent's observations, and reads those of its peers.
#[derive(Clone)]
pub(super) struct SharedObservations {
    pub(super) findings: watch::Sender<DependencyChecks>,
    pub(super) record: watch::Receiver<Arc<HealthRecord>>,
    pub(super) views: watch::Receiver<Arc<View>>,
}

impl SharedObservations {
    pub(super) fn of_peers(&self) -> Observations {
        self.record.borrow().peer_observations(&self.views.borrow())
    }

    pub(super) fn key_checks(&self) -> KeyChecks {
        self.record.borrow().key_checks(&self.views.borrow())
    }

    pub(super) fn unreachable_reports(&self) -> UnreachableReports {
        self.record.borrow().unreachable_reports(&self.views.borrow())
    }

    /// Waits until the peers' observations meet a condition.
    pub(super) async fn wait_for_peers(&mut self, condition: impl Fn(&Observations) -> bool) {
        while self.record.changed().await.is_ok() {
            if condition(&self.of_peers()) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}
