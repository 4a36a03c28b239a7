//! Saves and restores snapshots. Both take many requests, so each has a number and ends when no request comes.

mod restores;
mod saves;

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::{Lease, View};
use quorate_peer::gossip::command::ProposeError;
use quorate_peer::replica::Replica;
use quorate_proto::Epoch;
use tokio::sync::watch;

pub use self::restores::{Outcome, RestoreOptions, Restores};
pub use self::saves::Saves;

/// The size of the pieces in which a snapshot moves between agents.
pub const PIECE: usize = 2 << 20;
/// A transfer without a request for so long is given up.
const IDLE_MAX: Duration = Duration::from_secs(90);
/// Interval of the check for that.
const IDLE_CHECK: Duration = Duration::from_secs(5);

/// Why a step failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// This agent does not lead, or not since the transfer began. Nothing changed.
    #[error("the leader changed during the transfer, or it stood still for too long; nothing has changed: try again")]
    Interrupted,
    /// The file is no usable snapshot. Nothing changed.
    #[error("the snapshot is refused, and nothing has changed: {0}")]
    Invalid(String),
    /// The state of the cluster does not allow it. Nothing changed.
    #[error("{0}")]
    Conflict(String),
    /// This agent cannot read its own data.
    #[error("the stored data cannot be read: {0}")]
    Unreadable(String),
    /// The next leader knows whether the snapshot is restored.
    #[error("the leader changed at the end of the restore")]
    Unknown,
}

impl From<ProposeError> for BackupError {
    /// For writes that decide nothing.
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader | ProposeError::Unknown => Self::Interrupted,
            ProposeError::Refused(why) => Self::Conflict(format!("the cluster cannot store the snapshot: {why}")),
        }
    }
}

/// The snapshots that this agent is saving or restoring.
#[derive(Debug)]
pub struct Backup {
    /// Those that it saves.
    pub saves: Arc<Saves>,
    /// The one that it restores as the leader.
    pub restores: Arc<Restores>,
}

impl Backup {
    /// `lease`: the lease of this agent.
    pub fn new(replica: Replica, lease: watch::Receiver<Option<Lease>>, views: watch::Receiver<Arc<View>>) -> Self {
        let cluster = Cluster { replica, lease, views };
        Self { saves: Arc::new(Saves::new(cluster.clone())), restores: Arc::new(Restores::new(cluster)) }
    }
}

/// What both need of the cluster.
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

    /// The epoch under which this agent leads now.
    fn leading(&self) -> Result<Epoch, BackupError> {
        let (lease, view) = (*self.lease.borrow(), self.view());
        // The view is the first to show that a leadership is lost, with its writes of unknown outcome.
        let leads = view.leader.as_ref() == Some(&view.observer);
        let lease = lease.filter(|lease| leads && lease.is_live(Duration::ZERO, clock::now()));
        lease.map(|lease| lease.epoch()).ok_or(BackupError::Interrupted)
    }
}

fn new_id() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().1
}

/// Does work that reads files or takes long on another thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, BackupError> {
    runtime::spawn_blocking(work).await.map_err(|_| BackupError::Interrupted)
}
