//! Serves snapshots. Each is a point-in-time copy of the replicated store, taken when the save starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::leadership::registers::has_cluster_data;
use quorate_peer::gossip::command::RegisterSnapshot;
use quorate_store::snapshot::{Origin, Source, Writer};

use super::{BackupError, CHUNK_SIZE, Cluster, IDLE_CHECK_INTERVAL, IDLE_TIMEOUT, new_id};

/// Maximum number of concurrent snapshots. Each has a copy of all small values in memory.
const SAVES_MAX: usize = 8;

#[derive(Debug)]
struct Save {
    /// `None` while a chunk is being read.
    writer: Option<Writer>,
    last_used_at: Duration,
}

/// The snapshots that this agent is sending.
#[derive(Debug)]
pub struct Saves {
    cluster: Cluster,
    active: Mutex<BTreeMap<u64, Save>>,
}

impl Saves {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, active: Mutex::default() }
    }

    /// Starts a snapshot and returns its ID and size. With `stale`, uses the local replica even on a follower.
    pub async fn begin(self: &Arc<Self>, stale: bool) -> Result<(u64, u64), BackupError> {
        if self.active.lock().len() >= SAVES_MAX {
            return Err(BackupError::Conflict(format!("{SAVES_MAX} snapshots are being saved: try again later")));
        }
        let epoch = self.cluster.leader_epoch();
        let RegisterSnapshot { registers, files } =
            self.cluster.replica.raw_snapshot().await.ok_or(BackupError::Interrupted)?;
        let is_current = epoch.is_ok() && epoch == self.cluster.leader_epoch();
        if !is_current && !stale {
            return Err(BackupError::Interrupted);
        }
        let (view, source) = (self.cluster.view(), if stale { Source::Stale } else { Source::Leader });
        let Some(cluster) = view.cluster else {
            return Err(BackupError::Conflict(format!(
                "{} has not joined a cluster, so it has no data",
                view.observer
            )));
        };
        let (cluster_name, agent) = (view.name.clone(), view.observer.clone());
        let origin = Origin { cluster_name, cluster, epoch: view.epoch, agent, source };
        let registers = registers.into_iter().map(|(key, version, value, _)| (key, (version, Some(value))));
        let writer = runtime::spawn_blocking(move || {
            let registers = registers.collect_map();
            (is_current || has_cluster_data(&registers)).then(|| Writer::new(origin, registers, &files))
        });
        let writer = writer.await.ok_or_else(|| {
            let advice = view.no_data_advice.as_deref().unwrap_or("this agent has no data yet");
            BackupError::Conflict(format!(
                "{advice}. Save the snapshot on a surviving agent, with -data-dir DIR if it is stopped"
            ))
        })?;
        let writer = writer.map_err(|error| BackupError::Unreadable(error.to_string()))?;
        let (id, size) = (new_id(), writer.size());
        self.active.lock().insert(id, Save { writer: Some(writer), last_used_at: clock::now().mono });
        runtime::spawn(self.clone().end_when_idle(id));
        Ok((id, size))
    }

    /// Returns the next bytes of a snapshot.
    pub async fn read(&self, id: u64) -> Result<Vec<u8>, BackupError> {
        let writer = self.active.lock().get_mut(&id).and_then(|save| save.writer.take());
        let mut writer = writer.ok_or(BackupError::Interrupted)?;
        let (chunk, writer) = runtime::spawn_blocking(move || (writer.next_chunk(CHUNK_SIZE), writer)).await;
        let chunk = chunk.map_err(|error| BackupError::Unreadable(error.to_string()))?;
        if let Some(save) = self.active.lock().get_mut(&id) {
            *save = Save { writer: Some(writer), last_used_at: clock::now().mono };
        }
        Ok(chunk)
    }

    /// Closes a snapshot download session and frees its resources.
    pub async fn end(&self, id: u64) {
        let save = self.active.lock().remove(&id);
        runtime::spawn_blocking(move || drop(save)).await;
    }

    async fn end_when_idle(self: Arc<Self>, id: u64) {
        while self.active.lock().get(&id).is_some_and(|save| clock::now().mono < save.last_used_at + IDLE_TIMEOUT) {
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        }
        self.end(id).await;
    }
}
