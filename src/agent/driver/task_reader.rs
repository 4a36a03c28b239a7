//! Reads the stored tasks for the periodic checks and for a failover. They share one decoded copy.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_base::runtime;
use quorate_core::coordinator::RecoveredData;
use quorate_core::records::tasks::{self, StoredTasks, TaskDecoder};
use quorate_core::records::{self, Register, Undecodable, Values};
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::replica::Replica;

/// Reads the tasks from the local replica. Cheap to clone.
#[derive(Clone)]
pub(super) struct TaskReader {
    replica: Replica,
    decoder: Arc<Mutex<TaskDecoder>>,
}

impl TaskReader {
    pub(super) fn new(replica: Replica) -> Self {
        Self { replica, decoder: Arc::default() }
    }

    /// Returns the records and revisions of all tasks.
    pub(super) async fn tasks(&self) -> Result<StoredTasks, UnreadableValue> {
        let read = self.read(tasks::REGISTERS, |decoder, values| decoder.read(values, &mut Undecodable::new()));
        Ok(read.await?.unwrap_or_default())
    }

    /// Returns everything that a new leader loads. `None` if the agent is shutting down.
    pub(super) async fn read_for_failover(&self) -> Result<Option<Box<RecoveredData>>, UnreadableValue> {
        self.read(records::COORDINATOR_REGISTERS, |decoder, values| {
            Box::new(RecoveredData::decode_with(decoder, values))
        })
        .await
    }

    async fn read<T: Send + 'static>(
        &self,
        kinds: &[Register],
        decode: fn(&mut TaskDecoder, &Values) -> T,
    ) -> Result<Option<T>, UnreadableValue> {
        let values = self.replica.values(kinds).await?;
        let decoder = self.decoder.clone();
        let decode = move || decode(&mut decoder.lock().unwrap_or_else(PoisonError::into_inner), &values);
        Ok(runtime::spawn_blocking(decode).await.ok())
    }
}
