//! Writes the starts of runs to the journal in batches. Starts that arrive during a write go together into the next
//! one, so that a thousand of them cost only a few writes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_proto::Epoch;
use quorate_proto::message::Entry;
use tokio::sync::oneshot;

use crate::peer::gossip::command::ProposeError;
use crate::peer::replica::Replica;

/// The largest number of starts in one write: about 50 KiB.
const BATCH: usize = 256;

#[derive(Debug)]
struct Start {
    epoch: Epoch,
    entries: Vec<Entry>,
    reply: oneshot::Sender<Result<(), ProposeError>>,
}

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Batches {
    replica: Replica,
    waiting: Arc<Mutex<Vec<Start>>>,
    /// Held during a write.
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl Batches {
    pub(super) fn new(replica: Replica) -> Self {
        Self { replica, waiting: Arc::default(), writing: Arc::default() }
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Start>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Replica::propose`].
    pub(super) async fn write(&self, epoch: Epoch, entries: Vec<Entry>) -> Result<(), ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.waiting().push(Start { epoch, entries, reply });
        let this = self.clone();
        // This runs in its own task, because others may wait for the result too.
        tokio::spawn(async move {
            let _writes = this.writing.lock().await;
            this.write_batch().await;
        });
        answer.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Writes the waiting starts. Every start is followed by a call of this function, so none is left.
    async fn write_batch(&self) {
        let batch: Vec<Start> = {
            let mut waiting = self.waiting();
            let Some(epoch) = waiting.first().map(|start| start.epoch) else { return };
            let same = waiting.iter().take(BATCH).take_while(|start| start.epoch == epoch).count();
            waiting.drain(..same).collect()
        };
        let Some(epoch) = batch.first().map(|start| start.epoch) else { return };
        let entries = batch.iter().flat_map(|start| start.entries.iter().cloned()).collect();
        let outcome = self.replica.propose(epoch, entries).await;
        for start in batch {
            drop(start.reply.send(outcome.clone()));
        }
    }
}
