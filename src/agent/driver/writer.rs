//! Stores changes of the tasks on a majority, one at a time and in order. Two simultaneous writes could change places,
//! and the next leader would find the older one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_proto::Epoch;
use quorate_proto::message::Entry;
use tokio::sync::{mpsc, oneshot};
use tracing::debug;

use super::Internal;
use crate::agent::request::ChangeError;
use crate::peer::gossip::command::ProposeError;
use crate::peer::replica::Replica;

/// Gets the outcome of a write.
pub(super) type WriteReply = oneshot::Sender<Result<(), ProposeError>>;

/// Gets the answer to a request for a change.
pub(super) type Reply<T> = oneshot::Sender<Result<T, ChangeError>>;

struct Change {
    epoch: Epoch,
    entries: Vec<Entry>,
    then: Option<WriteReply>,
}

/// The queue of changes. It cannot grow without limit, because all waiting changes are answered when the leadership
/// ends.
#[derive(Debug)]
pub(super) struct Writer {
    changes: mpsc::UnboundedSender<Change>,
    /// Changes that are not answered yet.
    waiting: Arc<AtomicUsize>,
}

impl Writer {
    /// Starts the task that writes. It ends when the queue is dropped.
    ///
    /// Outcomes go through the queue of the loop. So the loop has published a change before its caller gets the answer.
    pub(super) fn new(replica: Replica, internal: mpsc::UnboundedSender<Internal>) -> Self {
        let (sender, mut changes) = mpsc::unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let left = Arc::clone(&waiting);
        tokio::spawn(async move {
            while let Some(Change { epoch, entries, then }) = changes.recv().await {
                let outcome = replica.propose(epoch, entries).await;
                left.fetch_sub(1, Ordering::AcqRel);
                if let Err(error) = &outcome {
                    debug!(%error, "a change of the tasks was not acknowledged");
                }
                if let Some(then) = then {
                    drop(internal.send(Internal::Written(then, outcome)));
                }
            }
        });
        Self { changes: sender, waiting }
    }

    /// Whether all queued changes are answered.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.load(Ordering::Acquire) == 0
    }

    /// Queues one batch, to be written under this leadership and no other.
    pub(super) fn write(&self, epoch: Epoch, entries: Vec<Entry>, then: Option<WriteReply>) {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        // The receiver lives as long as this queue.
        drop(self.changes.send(Change { epoch, entries, then }));
    }

    /// The same. The caller gets this answer when a majority has stored the batch.
    pub(super) fn write_and_answer<T: Send + 'static>(
        &self,
        epoch: Epoch,
        entries: Vec<Entry>,
        reply: Reply<T>,
        answer: T,
    ) {
        let (then, outcome) = oneshot::channel();
        self.write(epoch, entries, Some(then));
        tokio::spawn(async move { drop(reply.send(acknowledged(&outcome.await).map(|()| answer))) });
    }
}

/// The outcome of a write as an answer to the API.
pub(super) fn acknowledged(
    outcome: &Result<Result<(), ProposeError>, oneshot::error::RecvError>,
) -> Result<(), ChangeError> {
    match outcome {
        Ok(Ok(())) => Ok(()),
        // The change was applied in memory. It may have started or ended a run, even if nothing was written.
        Ok(Err(ProposeError::NotLeader | ProposeError::Unknown)) | Err(_) => Err(ChangeError::Lost),
        Ok(Err(ProposeError::Refused(why))) => Err(ChangeError::Failed(why.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::at_rest::AtRest;
    use crate::peer::gossip::command::Command;

    #[tokio::test]
    async fn a_write_begins_when_the_one_before_it_has_ended() {
        let (commands, mut core) = mpsc::channel(8);
        let (internal, mut event_loop) = mpsc::unbounded_channel();
        let writer = Writer::new(Replica::new(commands, AtRest::off()), internal);
        let (then, mut told) = oneshot::channel();
        writer.write(Epoch(1), vec![Entry::new("task/a", Some(b"old".to_vec()))], None);
        writer.write(Epoch(1), vec![Entry::new("task/a", None)], Some(then));
        let Some(Command::Propose(_, first, reply)) = core.recv().await else { panic!("a proposal") };
        assert!(first[0].value.is_some());
        tokio::task::yield_now().await;
        assert!(core.try_recv().is_err(), "the second one waits");
        assert!(!writer.is_idle());
        reply.send(Err(ProposeError::Unknown)).unwrap();
        let Some(Command::Propose(_, second, reply)) = core.recv().await else { panic!("a proposal") };
        assert!(second[0].value.is_none());
        reply.send(Ok(())).unwrap();
        assert!(matches!(event_loop.recv().await, Some(Internal::Written(_, Ok(())))));
        assert!(told.try_recv().is_err(), "only the loop answers");
        assert!(writer.is_idle());
    }
}
