//! Restores a snapshot. The leader writes its entries under temporary keys during the upload, then commits them with a
//! single write (docs/internals/protocol.md, S1).

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::leadership::restore::{DONE_KEY, PENDING_KEY, RESTORED_EPOCHS, Restore, staged_key};
use quorate_cluster::settings::LeadershipMode;
use quorate_cluster::text;
use quorate_core::access::Caller;
use quorate_core::records::Pause;
use quorate_core::restore::{self, RestoreBuilder};
use quorate_core::state::{INDEX_PREFIX, StateIndex};
use quorate_peer::at_rest::AtRest;
use quorate_peer::gossip::command::ProposeError;
use quorate_proto::message::{Entry, INLINE_MAX, VALUE_MAX};
use quorate_proto::{Epoch, codec};
use quorate_store::snapshot::{Header, Item, Reader};
use tokio::sync::Mutex;
use tracing::{debug, info, warn};

use super::{BackupError, Cluster, IDLE_CHECK_INTERVAL, IDLE_TIMEOUT, new_id};

/// Maximum number of entries per write. A later leader replicates them again as one batch, which must fit a small
/// message.
const BATCH_SIZE: usize = 64;

/// Operator-supplied options for a restore.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions {
    /// Whether to replace the cluster's Terraform states and accept a snapshot with missing values.
    pub force: bool,
    /// The minimum epoch after the restore.
    pub min_epoch: u64,
}

/// The outcome of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Undecided: the leadership term that started the restore is still current.
    Pending,
    /// The restore completed. Contains the number of registers and the current epoch.
    Restored(u64, Epoch),
    /// The restore will never take effect.
    Aborted,
}

/// A snapshot upload in progress.
#[derive(Debug)]
struct Staging {
    id: u64,
    epoch: Epoch,
    options: RestoreOptions,
    reader: Reader,
    /// `None` until its header has arrived.
    source: Option<(Header, RestoreBuilder)>,
    staged_count: u64,
    last_used_at: Duration,
}

/// Receives a snapshot on the leader, and has the cluster restore it.
#[derive(Debug)]
pub struct Restores {
    cluster: Cluster,
    staging: Mutex<Option<Staging>>,
}

impl Restores {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, staging: Mutex::default() }
    }

    /// Checks that the cluster can restore a snapshot with this header. Returns warnings for the operator.
    pub async fn check(&self, header: &Header, options: RestoreOptions) -> Result<Vec<String>, BackupError> {
        let (view, reject) = (self.cluster.view(), |reason: String| Err(BackupError::Conflict(reason)));
        if view.mode == LeadershipMode::Alive {
            return reject(
                "a restore needs leadership = \"quorum\": \"alive\" mode cannot fence off agents of the lost cluster"
                    .into(),
            );
        }
        if let Some(required_version) =
            header.cluster_version.filter(|required_version| *required_version > view.version.number)
        {
            let current_version = view.version.number;
            return reject(format!(
                "the snapshot has cluster version {required_version}, but this cluster has version {current_version}: upgrade its agents"
            ));
        }
        if let Some(id) = header.keys.iter().find(|id| !self.cluster.replica.at_rest().has_key(id)) {
            return reject(format!(
                "the snapshot is encrypted with key {id}, which {} does not have: configure every agent with \
                 the original cluster's `at_rest` block and its `key_file` or, if it had none, its gossip \
                 encryption key",
                view.observer
            ));
        }
        let mut warnings = header.warnings();
        if let Some(missing) = header.missing_values_warning().filter(|_| !options.force) {
            return reject(format!("{missing}; use the snapshot of another agent, or restore the rest with -force"));
        }
        let tasks_with_state = self.tasks_with_state().await?;
        if !tasks_with_state.is_empty() {
            let message = format!("this cluster already has Terraform state ({})", text::list(&tasks_with_state, 5));
            if !options.force {
                return reject(format!("{message}; save a snapshot of it first, then replace them with -force"));
            }
            warnings.push(format!("{message}, which the restore replaces or deletes"));
        }
        self.first_epoch(header, options)?;
        if restore::is_clock_behind(Epoch(header.epoch), unix_ms()) {
            warnings.push(format!(
                "the clock on {} is wrong, or behind the time of an earlier restore: correct it, or set \
                 -min-epoch higher than every epoch that your resources have seen",
                view.observer
            ));
        }
        Ok(warnings)
    }

    /// Returns the tasks that have Terraform state in this cluster.
    async fn tasks_with_state(&self) -> Result<Vec<String>, BackupError> {
        let indexes = self.state_indexes().await?.into_iter();
        Ok(indexes
            .filter(|(_, index)| index.as_ref().is_none_or(|it| !it.versions.is_empty()))
            .map(|(task, _)| task)
            .collect())
    }

    /// Returns this cluster's state indexes by task, with `None` for those that fail to decode.
    async fn state_indexes(&self) -> Result<Vec<(String, Option<StateIndex>)>, BackupError> {
        let indexes = self.cluster.replica.list(INDEX_PREFIX).await;
        let indexes = indexes.map_err(|error| BackupError::Unreadable(error.to_string()))?.into_iter();
        Ok(indexes
            .map(|(key, index)| (key[INDEX_PREFIX.len()..].to_owned(), StateIndex::decode(Some(&index)).ok()))
            .collect())
    }

    fn first_epoch(&self, header: &Header, options: RestoreOptions) -> Result<Epoch, BackupError> {
        let min_epoch = self.cluster.leader_epoch()?.next().max(Epoch(options.min_epoch));
        restore::first_epoch(Epoch(header.epoch), min_epoch, unix_ms()).ok_or_else(|| {
            let limit = RESTORED_EPOCHS.end;
            BackupError::Invalid(format!("the epoch after a restore must be below {limit}: check -min-epoch"))
        })
    }

    /// Starts a restore and returns its ID and the current epoch.
    pub async fn begin(self: &Arc<Self>, options: RestoreOptions) -> Result<(u64, Epoch), BackupError> {
        let mut staging = self.staging.lock().await;
        let (id, epoch) = (new_id(), self.cluster.leader_epoch()?);
        if staging.as_ref().is_some_and(|other| other.epoch == epoch) {
            return Err(BackupError::Conflict(format!(
                "another restore is in progress; if its client has disconnected, it expires within {} seconds",
                IDLE_TIMEOUT.as_secs()
            )));
        }
        let (reader, last_used_at) = (Reader::default(), clock::now().mono);
        *staging = Some(Staging { id, epoch, options, reader, source: None, staged_count: 0, last_used_at });
        runtime::spawn(self.clone().abort_when_idle(id));
        Ok((id, epoch))
    }

    /// Stages the next bytes. After an error, only [`Self::abort`] may follow.
    pub async fn write(&self, id: u64, bytes: &[u8]) -> Result<(), BackupError> {
        let mut staging = self.staging.lock().await;
        let staging = staging.as_mut().filter(|it| it.id == id).ok_or(BackupError::Interrupted)?;
        let mut registers = Vec::new();
        for item in staging.reader.push(bytes).map_err(|error| BackupError::Invalid(error.to_string()))? {
            match item {
                Item::Header(header) => {
                    self.check(&header, staging.options).await?;
                    let (local_cluster, source_cluster) =
                        self.cluster.view().cluster.zip(header.cluster()).ok_or(BackupError::Interrupted)?;
                    let mut selection = RestoreBuilder::new(local_cluster, source_cluster, Epoch(header.epoch));
                    for (task, index) in self.state_indexes().await? {
                        selection.keep_unsaved(&task, index.unwrap_or_default());
                    }
                    staging.source = Some((*header, selection));
                }
                Item::Register(key, value) => registers.push((key, value)),
            }
        }
        if let Some((header, mut selection)) = staging.source.take() {
            let at_rest = self.cluster.replica.at_rest().clone();
            let (entries, selection) =
                runtime::spawn_blocking(move || (select_entries(registers, &mut selection, &at_rest), selection)).await;
            self.stage(staging, entries?).await?;
            staging.source = Some((header, selection));
        }
        staging.last_used_at = clock::now().mono;
        Ok(())
    }

    /// Writes already encrypted entries under temporary keys, where they stay until the restore commits.
    async fn stage(&self, staging: &mut Staging, entries: Vec<Entry>) -> Result<(), BackupError> {
        let (id, mut entries) = (staging.id, entries.into_iter().peekable());
        while entries.peek().is_some() {
            let batch = entries.by_ref().take(BATCH_SIZE).map(|it| Entry::new(staged_key(id, &it.key), it.value));
            let batch: Vec<Entry> = batch.collect();
            staging.staged_count += batch.len() as u64;
            self.cluster.replica.propose(staging.epoch, batch).await?;
        }
        Ok(())
    }

    /// Commits a fully uploaded restore. This ends the leadership term, and the next term completes the restore.
    pub async fn commit(&self, id: u64, caller: &Caller) -> Result<(), BackupError> {
        let mut staging_guard = self.staging.lock().await;
        let staging = staging_guard.as_mut().filter(|it| it.id == id).ok_or(BackupError::Interrupted)?;
        staging.reader.finish().map_err(|error| BackupError::Invalid(error.to_string()))?;
        let (header, mut selection) = staging.source.take().ok_or(BackupError::Interrupted)?;
        let reason = format!("restored the snapshot of {}; check the plans, then resume", header.time);
        let first_epoch = self.first_epoch(&header, staging.options)?;
        let additions =
            selection.extra_entries(&Pause::new(caller.to_string(), reason, clock::wall(), None), first_epoch);
        self.stage(staging, self.cluster.replica.at_rest().encrypt(additions).entries).await?;
        // A run may have stored a state meanwhile.
        self.check(&header, staging.options).await?;
        let decision =
            codec::encode(&selection.build(id, staging.staged_count, first_epoch, self.last_restore().await)).ok();
        let decision = decision.filter(|it| it.len() <= INLINE_MAX).ok_or(BackupError::Interrupted)?;
        let outcome = self.cluster.replica.propose(staging.epoch, vec![Entry::new(PENDING_KEY, Some(decision))]).await;
        match outcome {
            Ok(()) => {
                info!(time = header.time, cluster = header.cluster_name, epoch = %first_epoch, by = %caller, "snapshot restore committed");
            }
            Err(ProposeError::OutcomeUnknown) => {}
            Err(error) => return Err(error.into()),
        }
        *staging_guard = None;
        outcome.map_err(|_| BackupError::OutcomeUnknown)
    }

    /// Returns the outcome of the restore that started in the given epoch.
    pub async fn outcome(&self, id: u64, start_epoch: Epoch) -> Result<Outcome, BackupError> {
        let epoch = self.cluster.leader_epoch()?;
        Ok(match self.last_restore().await {
            _ if self.cluster.leader_epoch()? != epoch => Outcome::Pending,
            Some(last) if last.id == id => Outcome::Restored(last.staged_count, epoch),
            _ if epoch > start_epoch => Outcome::Aborted,
            _ => Outcome::Pending,
        })
    }

    async fn last_restore(&self) -> Option<Restore> {
        codec::decode_frame(&self.cluster.replica.get(DONE_KEY).await.ok()??).ok()
    }

    /// Deletes the staged registers of an uncommitted restore. If that fails, the next leader deletes them.
    pub async fn abort(&self, id: u64) {
        let Some(Staging { epoch, .. }) = self.staging.lock().await.take_if(|it| it.id == id) else { return };
        for batch in self.cluster.replica.list_versions(&staged_key(id, "")).await.chunks(BATCH_SIZE) {
            let deletions = batch.iter().map(|staged| Entry::new(&staged.key, None)).collect();
            if let Err(error) = self.cluster.replica.propose(epoch, deletions).await {
                return debug!(%error, "leaving staged restore registers for the next leader to delete");
            }
        }
    }

    async fn abort_when_idle(self: Arc<Self>, id: u64) {
        loop {
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
            let last_used_at = self.staging.lock().await.as_ref().filter(|it| it.id == id).map(|it| it.last_used_at);
            let Some(last_used_at) = last_used_at else { return };
            if clock::now().mono >= last_used_at + IDLE_TIMEOUT {
                warn!("restore aborted because the snapshot upload timed out; nothing has changed");
                return self.abort(id).await;
            }
        }
    }
}

/// Returns the snapshot entries to restore, re-encrypted with this cluster's key.
fn select_entries(
    registers: Vec<(String, Vec<u8>)>,
    selection: &mut RestoreBuilder,
    at_rest: &AtRest,
) -> Result<Vec<Entry>, BackupError> {
    let mut entries = Vec::new();
    for (key, stored) in registers {
        let value = at_rest.decrypt(&key, stored).map_err(|error| BackupError::Invalid(error.to_string()))?;
        let Some(value) = selection.select(&key, value) else { continue };
        let fits = value.len() + quorate_proto::at_rest::OVERHEAD <= VALUE_MAX;
        let entry = vec![Entry::new(key, Some(value))];
        entries.extend(if fits { at_rest.encrypt(entry).entries } else { entry });
    }
    Ok(entries)
}

fn unix_ms() -> u64 {
    u64::try_from(clock::wall().as_millisecond()).unwrap_or(0)
}
