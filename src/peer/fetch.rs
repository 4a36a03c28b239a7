//! Fetches the contents of large values from other agents to the disk: one connection for each, a few at a time.
//!
//! This does not delay renewals and other messages. The data goes directly to a file, and is used only when it is
//! complete and correct.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::runtime;
use quorate_proto::BlobHash;
use quorate_store::{StoreError, Whole};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::debug;

use super::blobs::Blobs;
use super::control::{Control, Transfer};
use super::gossip::command::Command;
use super::persist;

/// Limit of simultaneous transfers.
const TRANSFERS_MAX: usize = 4;
/// Limit of pieces that are read from the network and not yet written.
const QUEUED_CHUNKS_MAX: usize = 16;
/// Timeout for one piece.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Contents that the core needs.
#[derive(Debug, Clone, Copy)]
pub struct Fetch {
    /// The hash of the contents.
    pub hash: BlobHash,
    /// The size in bytes.
    pub len: u32,
    /// The peer's gossip address.
    pub from: SocketAddr,
}

/// The reason why contents could not be fetched.
enum Failed {
    /// The peer does not have the contents.
    Gone,
    /// An error of the disk.
    Store(StoreError),
    Network(std::io::Error),
}

/// Fetches the requested contents, for ever.
pub async fn run(
    mut asked: mpsc::UnboundedReceiver<Fetch>,
    control: Control,
    blobs: Blobs,
    disk: persist::Store,
    commands: mpsc::Sender<Command>,
) {
    let mut queue: VecDeque<Fetch> = VecDeque::new();
    let mut running: BTreeSet<BlobHash> = BTreeSet::new();
    let mut transfers = JoinSet::new();
    loop {
        tokio::select! {
            fetch = asked.recv() => {
                let Some(fetch) = fetch else { return };
                if running.contains(&fetch.hash) {
                    continue;
                }
                // The core asks again, perhaps another peer. The newest request replaces the older one.
                queue.retain(|queued| queued.hash != fetch.hash);
                queue.push_back(fetch);
            }
            Some(ended) = transfers.join_next() => {
                let Ok((fetch, result)) = ended else { continue };
                let Fetch { hash, from, .. } = fetch;
                running.remove(&hash);
                let gone = match result {
                    Ok(whole) => {
                        blobs.keep(whole);
                        continue;
                    }
                    Err(Failed::Gone) => true,
                    Err(Failed::Store(error)) => {
                        debug!(%hash, %from, %error, "contents not stored");
                        if error.is_disk_full() {
                            disk.wait_for_space(usize::try_from(fetch.len).unwrap_or(usize::MAX));
                        }
                        false
                    }
                    Err(Failed::Network(error)) => {
                        debug!(%hash, %from, %error, "contents not received");
                        false
                    }
                };
                drop(commands.send(Command::BlobFailed { hash, from, gone }).await);
            }
        }
        while running.len() < TRANSFERS_MAX {
            let Some(fetch) = queue.pop_front() else { break };
            running.insert(fetch.hash);
            let (control, blobs) = (control.clone(), blobs.clone());
            transfers.spawn(async move { (fetch, transfer(fetch, &control, &blobs).await) });
        }
    }
}

async fn transfer(Fetch { hash, len, from }: Fetch, control: &Control, blobs: &Blobs) -> Result<Whole, Failed> {
    let mut transfer = control.fetch(from, hash, len).await.map_err(Failed::Network)?;
    let (pieces, mut written) = mpsc::channel::<Vec<u8>>(QUEUED_CHUNKS_MAX);
    let files = blobs.files.clone();
    let writer = runtime::spawn_blocking(move || {
        let mut incoming = files.begin(hash, len)?;
        while let Some(piece) = written.blocking_recv() {
            incoming.write(&piece)?;
        }
        incoming.finish()
    });
    let received = receive(&mut transfer, len, &pieces).await;
    drop(pieces);
    let stored = writer.await.map_err(|e| Failed::Network(std::io::Error::other(e)))?;
    received?;
    stored.map_err(Failed::Store)
}

async fn receive(transfer: &mut Transfer, len: u32, pieces: &mpsc::Sender<Vec<u8>>) -> Result<(), Failed> {
    let mut left = usize::try_from(len).unwrap_or(usize::MAX);
    while left > 0 {
        let piece = tokio::time::timeout(READ_TIMEOUT, transfer.next()).await;
        let piece = piece.map_err(|e| Failed::Network(e.into()))?.map_err(Failed::Network)?;
        let Some(piece) = piece else { return Err(Failed::Gone) };
        left = left.saturating_sub(piece.len());
        if pieces.send(piece).await.is_err() {
            return Ok(()); // The writer has failed, and says why.
        }
    }
    Ok(())
}
