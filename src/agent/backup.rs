//! Saves and restores snapshots. A transfer spans many requests, so it has an ID and expires when idle.

mod restores;
mod saves;

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::{Lease, View};
use quorate_peer::gossip::command::ProposeError;
use quorate_peer::replica::Replica;
use quorate_proto::Epoch;
use tokio::sync::watch;

pub use self::restores::{Outcome, RestoreOptions, Restores};
pub use self::saves::Saves;

/// Chunk size for snapshot transfers between agents.
pub const CHUNK_SIZE: usize = 2 << 20;
/// Idle timeout of a transfer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Interval for checking the idle timeout.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An error from saving or restoring a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// This agent is not the leader, or lost leadership during the transfer. Nothing changed.
    #[error("the leader changed during the transfer, or the transfer stalled; nothing has changed: try again")]
    Interrupted,
    /// The file is not a valid snapshot. Nothing changed.
    #[error("the snapshot was rejected, and nothing has changed: {0}")]
    Invalid(String),
    /// The cluster's current state does not allow the operation. Nothing changed.
    #[error("{0}")]
    Conflict(String),
    /// This agent cannot read its own data.
    #[error("failed to read the stored data: {0}")]
    Unreadable(String),
    /// The outcome of the restore is unknown. Only the next leader can report it.
    #[error("the leader changed at the end of the restore")]
    OutcomeUnknown,
}

impl From<ProposeError> for BackupError {
    /// Converts the error of a write that does not commit the restore.
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader | ProposeError::OutcomeUnknown => Self::Interrupted,
            ProposeError::Rejected(reason) | ProposeError::DiskFull(reason) => {
                Self::Conflict(format!("the cluster cannot store the snapshot: {reason}"))
            }
        }
    }
}

/// The snapshots that this agent is saving or restoring.
#[derive(Debug)]
pub struct Backup {
    /// The saves in progress.
    pub saves: Arc<Saves>,
    /// The restore in progress, if this agent is the leader.
    pub restores: Arc<Restores>,
}

impl Backup {
    /// Creates the snapshot services. `lease` tracks this agent's lease.
    pub fn new(replica: Replica, lease: watch::Receiver<Option<Lease>>, views: watch::Receiver<Arc<View>>) -> Self {
        let cluster = Cluster { replica, lease, views };
        Self { saves: Arc::new(Saves::new(cluster.clone())), restores: Arc::new(Restores::new(cluster)) }
    }
}

/// Cluster handles shared by saves and restores.
#[derive(Debug, Clone)]
struct Cluster {
    replica: Replica,
    lease: watch::Receiver<Option<Lease>>,
    views: watch::Receiver<Arc<View>>,
}

impl Cluster {
    fn view(&self) -> Arc<View> {
        self.views.borrow().clone()
    }

    /// Returns the current epoch if this agent is the leader.
    fn leader_epoch(&self) -> Result<Epoch, BackupError> {
        let (lease, view) = (*self.lease.borrow(), self.view());
        // The view is the first to reflect lost leadership, after which pending writes have an unknown outcome.
        let is_leader = view.leader.as_ref() == Some(&view.observer);
        let lease = lease.filter(|lease| is_leader && lease.is_live(Duration::ZERO, clock::now()));
        lease.map(|lease| lease.epoch()).ok_or(BackupError::Interrupted)
    }
}

fn new_id() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().1
}
