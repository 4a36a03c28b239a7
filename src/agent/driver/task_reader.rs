//! Reads the stored tasks for the periodic checks and for a failover. They share one decoded copy.
//!
//! One thread does all decoding. glibc keeps freed memory for the thread that allocated it, so a pool of threads would
//! end up holding the memory of one failover each.

use std::io;
use std::sync::mpsc;

use quorate_core::coordinator::RecoveredData;
use quorate_core::records::tasks::{self, StoredTasks, TaskDecoder};
use quorate_core::records::{self, Register, Undecodable, Values};
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::replica::Replica;
use tokio::sync::oneshot;

type Job = Box<dyn FnOnce(&mut TaskDecoder) + Send>;

/// Reads the tasks from the local replica. Cheap to clone.
#[derive(Clone)]
pub(super) struct TaskReader {
    replica: Replica,
    jobs: mpsc::Sender<Job>,
}

impl TaskReader {
    /// Starts the decoding thread, which exits when the last clone is dropped.
    pub(super) fn start(replica: Replica) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        std::thread::Builder::new().name("decoder".to_owned()).spawn(move || {
            let mut decoder = TaskDecoder::default();
            for job in queue {
                job(&mut decoder);
            }
        })?;
        Ok(Self { replica, jobs })
    }

    /// Returns the records and revisions of all tasks.
    pub(super) async fn tasks(&self) -> Result<StoredTasks, UnreadableValue> {
        let read = self.read(tasks::REGISTERS, |decoder, values| decoder.read(values, &mut Undecodable::new()));
        Ok(read.await?.unwrap_or_default())
    }

    /// Returns everything that a new leader loads. `None` if the agent is shutting down.
    pub(super) async fn read_for_failover(&self) -> Result<Option<Box<RecoveredData>>, UnreadableValue> {
        let read = self.read(records::COORDINATOR_REGISTERS, |decoder, values| {
            Box::new(RecoveredData::decode_with(decoder, values))
        });
        let Some(mut recovered) = read.await? else { return Ok(None) };
        let prefix = records::LOG_INDEX.name;
        let indexes = self.replica.list_versions(prefix).await;
        recovered.tasks_with_logs.extend(indexes.iter().filter_map(|it| it.key.strip_prefix(prefix)).map(Into::into));
        Ok(Some(recovered))
    }

    async fn read<T: Send + 'static>(
        &self,
        kinds: &[Register],
        decode: fn(&mut TaskDecoder, &Values) -> T,
    ) -> Result<Option<T>, UnreadableValue> {
        let values = self.replica.values(kinds).await?;
        let (reply, result) = oneshot::channel();
        drop(self.jobs.send(Box::new(move |decoder| drop(reply.send(decode(decoder, &values))))));
        Ok(result.await.ok())
    }
}
