//! Downloads blobs from other agents to disk, a few at a time, with one connection per blob.
//!
//! Transfers do not delay renewals or other messages. The data is streamed to a file, and is used only once it is
//! complete and verified.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::runtime;
use quorate_proto::BlobHash;
use quorate_store::{StagedBlob, StoreError};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::debug;

use super::blobs::Blobs;
use super::control::{Control, Transfer};
use super::gossip::command::Command;
use super::persist;

/// Maximum number of concurrent transfers.
const TRANSFERS_MAX: usize = 4;
/// Maximum number of chunks that were received but not yet written.
const QUEUED_CHUNKS_MAX: usize = 16;
/// Timeout per chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to download a blob from a peer.
#[derive(Debug, Clone, Copy)]
pub struct FetchRequest {
    /// The hash of the contents.
    pub hash: BlobHash,
    /// The size in bytes.
    pub len: u32,
    /// The peer's gossip address.
    pub from: SocketAddr,
}

/// The reason that a blob transfer failed.
enum TransferError {
    /// The peer does not have the contents.
    NotFound,
    /// A disk error.
    Store(StoreError),
    Network(std::io::Error),
}

/// Fetches the requested blobs until the channel closes.
pub async fn run(
    mut requests: mpsc::UnboundedReceiver<FetchRequest>,
    control: Control,
    blobs: Blobs,
    disk: persist::Store,
    commands: mpsc::Sender<Command>,
) {
    let mut queue: VecDeque<FetchRequest> = VecDeque::new();
    let mut in_flight: BTreeSet<BlobHash> = BTreeSet::new();
    let mut transfers = JoinSet::new();
    loop {
        tokio::select! {
            fetch = requests.recv() => {
                let Some(fetch) = fetch else { return };
                if in_flight.contains(&fetch.hash) {
                    continue;
                }
                // A retry may specify another peer, so the latest request replaces the queued one.
                queue.retain(|queued| queued.hash != fetch.hash);
                queue.push_back(fetch);
            }
            Some(join_result) = transfers.join_next() => {
                let Ok((fetch, result)) = join_result else { continue };
                let FetchRequest { hash, from, .. } = fetch;
                in_flight.remove(&hash);
                let is_missing = match result {
                    Ok(staged) => {
                        blobs.install(staged);
                        continue;
                    }
                    Err(TransferError::NotFound) => true,
                    Err(TransferError::Store(error)) => {
                        debug!(%hash, %from, %error, "failed to store blob");
                        if error.is_disk_full() {
                            disk.wait_for_space(usize::try_from(fetch.len).unwrap_or(usize::MAX));
                        }
                        false
                    }
                    Err(TransferError::Network(error)) => {
                        debug!(%hash, %from, %error, "failed to receive blob");
                        false
                    }
                };
                drop(commands.send(Command::BlobFailed { hash, from, is_missing }).await);
            }
        }
        while in_flight.len() < TRANSFERS_MAX {
            let Some(fetch) = queue.pop_front() else { break };
            in_flight.insert(fetch.hash);
            let (control, blobs) = (control.clone(), blobs.clone());
            transfers.spawn(async move { (fetch, transfer(fetch, &control, &blobs).await) });
        }
    }
}

async fn transfer(
    FetchRequest { hash, len, from }: FetchRequest,
    control: &Control,
    blobs: &Blobs,
) -> Result<StagedBlob, TransferError> {
    let mut transfer = control.fetch(from, hash, len).await.map_err(TransferError::Network)?;
    let (chunks, mut chunk_rx) = mpsc::channel::<Vec<u8>>(QUEUED_CHUNKS_MAX);
    let files = blobs.files.clone();
    let writer = runtime::spawn_blocking(move || {
        let mut incoming = files.begin(hash, len)?;
        while let Some(chunk) = chunk_rx.blocking_recv() {
            incoming.write(&chunk)?;
        }
        incoming.finish()
    });
    let receive_result = receive(&mut transfer, len, &chunks).await;
    drop(chunks);
    let store_result = writer.await;
    receive_result?;
    store_result.map_err(TransferError::Store)
}

async fn receive(transfer: &mut Transfer, len: u32, chunks: &mpsc::Sender<Vec<u8>>) -> Result<(), TransferError> {
    let mut remaining = usize::try_from(len).unwrap_or(usize::MAX);
    while remaining > 0 {
        let chunk = tokio::time::timeout(READ_TIMEOUT, transfer.next_chunk()).await;
        let chunk = chunk.map_err(|e| TransferError::Network(e.into()))?.map_err(TransferError::Network)?;
        let Some(chunk) = chunk else { return Err(TransferError::NotFound) };
        remaining = remaining.saturating_sub(chunk.len());
        if chunks.send(chunk).await.is_err() {
            return Ok(()); // The writer failed and reports the error.
        }
    }
    Ok(())
}
