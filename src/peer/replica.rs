//! Access to the registers: reads from the local copy, and writes as the leader.
//!
//! The copy is current on the leader, which reads only after recovery and while it may act (R11). On other agents it
//! can be stale. On the leader, a read returns only committed values, and by default waits for earlier writes to its
//! keys ([`quorate_core::commit`]).
//!
//! Only this module encrypts values on write and decrypts them on read ([`AtRest`]). If one value cannot be decrypted,
//! the whole read fails, so that no caller treats the value as missing.

mod reseal;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::future::Future;
use std::io;

use futures_util::future::try_join_all;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::commit::Freshness;
use quorate_core::records::{Register, Values};
use quorate_proto::message::{Entry, Value};
use quorate_proto::{Epoch, WriteVersion};
pub use reseal::reencrypt_until_done;
use tokio::sync::{mpsc, oneshot};

use super::at_rest::{AtRest, HEADER_SIZE, UnreadableValue};
use super::gossip::command::{Command, ProposeError, RegisterSnapshot};

/// Maximum number of attempts to read a register whose contents are being replaced concurrently.
const READ_ATTEMPTS: usize = 3;

/// A handle for reading and writing registers, the cluster's replicated key-value entries. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Replica {
    commands: mpsc::Sender<Command>,
    at_rest: AtRest,
    freshness: Freshness,
}

/// A register without its contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyVersion {
    /// The register key.
    pub key: String,
    /// The write version. Changes when the value changes, and also when a new leader is elected.
    pub version: WriteVersion,
}

impl Replica {
    /// Creates a handle that uses the gossip thread's command queue.
    pub fn new(commands: mpsc::Sender<Command>, at_rest: AtRest) -> Self {
        Self { commands, at_rest, freshness: Freshness::AfterWrites }
    }

    /// Returns a handle for display-only reads, which do not wait for in-flight writes.
    #[must_use]
    pub fn committed(&self) -> Self {
        Self { freshness: Freshness::Committed, ..self.clone() }
    }

    /// The encryption of stored values.
    pub fn at_rest(&self) -> &AtRest {
        &self.at_rest
    }

    /// Writes one batch, only within the leadership term of `epoch`. `Ok` means that the batch is durable on a
    /// majority, including large values (up to `VALUE_MAX`).
    pub async fn propose(&self, epoch: Epoch, entries: Vec<Entry>) -> Result<(), ProposeError> {
        let (command, outcome) = self.proposal(epoch, entries);
        if self.commands.send(command).await.is_err() {
            return Err(ProposeError::NotLeader);
        }
        // This is a separate task, so that a caller that stops waiting does not cancel the write.
        runtime::spawn(outcome).await.unwrap_or(Err(ProposeError::OutcomeUnknown))
    }

    /// Like `propose`, for a caller that sends the command to the gossip thread itself to control the order. The caller
    /// must await the outcome: the write is considered in flight until then.
    pub fn proposal(
        &self,
        epoch: Epoch,
        entries: Vec<Entry>,
    ) -> (Command, impl Future<Output = Result<(), ProposeError>> + Send + use<>) {
        let (reply, response) = oneshot::channel();
        let encrypted = self.at_rest.encrypt(entries);
        let outcome = async move {
            let outcome = response.await.unwrap_or(Err(ProposeError::OutcomeUnknown));
            drop(encrypted.in_flight);
            outcome
        };
        (Command::Propose(epoch, encrypted.entries, reply), outcome)
    }

    /// Returns the replicated entries with this key prefix, decrypted and sorted by key. A follower omits entries whose
    /// blobs it does not have.
    pub async fn list(&self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, UnreadableValue> {
        let key_prefix = prefix.to_owned();
        self.read_decrypted(prefix, move |key| key.starts_with(&key_prefix)).await
    }

    /// Reads all replicated entries of these kinds concurrently.
    pub async fn values(&self, kinds: &[Register]) -> Result<Values, UnreadableValue> {
        Ok(try_join_all(kinds.iter().map(|kind| self.list(kind.name))).await?.into_iter().flatten().collect_map())
    }

    /// Reads one task's replicated entries of these kinds.
    pub async fn task_values(&self, kinds: &[Register], task: &str) -> Result<Values, UnreadableValue> {
        let keys: Vec<String> = kinds.iter().map(|kind| kind.key(task)).collect();
        let values = try_join_all(keys.iter().map(|key| self.get(key))).await?;
        Ok(keys.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?))).collect_map())
    }

    /// Returns the decrypted value stored under `key`, if any.
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, UnreadableValue> {
        let target_key = key.to_owned();
        Ok(self
            .read_decrypted(key, move |candidate| candidate == target_key)
            .await?
            .pop()
            .map(|(_, contents)| contents))
    }

    /// Checks that this agent has the encryption key for the value stored under `key`, if any. The value is not
    /// decrypted.
    pub async fn check(&self, key: &str) -> Result<(), UnreadableValue> {
        let target_key = key.to_owned();
        let found = self.load(key, HEADER_SIZE, move |found| found == target_key, read_header).await;
        found.iter().try_for_each(|(key, _, header)| self.at_rest.check(key, header))
    }

    /// Returns the keys with this prefix and their versions, sorted by key.
    pub async fn list_versions(&self, prefix: &str) -> Vec<KeyVersion> {
        let Some(RegisterSnapshot { registers, .. }) = self.read(prefix, 0).await else { return Vec::new() };
        registers.into_iter().map(|(key, version, ..)| KeyVersion { key, version }).collect()
    }

    /// Returns a snapshot of all replicated entries without decrypting them, or `None` if the agent is shutting down.
    pub async fn raw_snapshot(&self) -> Option<RegisterSnapshot> {
        self.read("", usize::MAX).await
    }

    /// Whether the gossip thread responds to a read of this prefix.
    pub async fn is_responsive(&self, prefix: &str) -> bool {
        self.read(prefix, 0).await.is_some()
    }

    /// Reads the replicated entries with this key prefix, truncating inline values to the specified number of bytes.
    async fn read(&self, prefix: &str, max_bytes: usize) -> Option<RegisterSnapshot> {
        let (reply, response) = oneshot::channel();
        self.commands
            .send(Command::Read { prefix: prefix.to_owned(), max_bytes, freshness: self.freshness, reply })
            .await
            .ok()?;
        response.await.ok()
    }

    async fn read_decrypted(
        &self,
        prefix: &str,
        key_filter: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, Vec<u8>)>, UnreadableValue> {
        let at_rest = self.at_rest.clone();
        let decrypt = move |key: &str, value: Value, files: &quorate_store::Blobs| {
            read_value(key, value, files).map(|stored_value| at_rest.decrypt(key, stored_value))
        };
        let loaded = self.load(prefix, usize::MAX, key_filter, decrypt).await;
        loaded.into_iter().map(|(key, _, plaintext)| Ok((key, plaintext?))).collect()
    }

    /// Applies `read_entry` to each value that `key_filter` selects. Blobs and multiple values are processed on a
    /// blocking thread.
    async fn load<T: Send + 'static>(
        &self,
        prefix: &str,
        max_bytes: usize,
        key_filter: impl Fn(&str) -> bool,
        read_entry: impl Fn(&str, Value, &quorate_store::Blobs) -> io::Result<T> + Clone + Send + 'static,
    ) -> Vec<(String, WriteVersion, T)> {
        let mut last_error = String::new();
        for _ in 0..READ_ATTEMPTS {
            let Some(RegisterSnapshot { mut registers, files }) = self.read(prefix, max_bytes).await else {
                return Vec::new();
            };
            registers.retain(|(key, _, _, is_local)| *is_local && key_filter(key));
            let is_small = matches!(registers[..], [] | [(_, _, Value::Inline(_), _)]);
            let read_entry = read_entry.clone();
            let read_all = move || {
                let entries = registers.into_iter().map(|(key, version, value, _)| {
                    let contents = read_entry(&key, value, &files)?;
                    Ok((key, version, contents))
                });
                entries.collect::<io::Result<Vec<_>>>()
            };
            let loaded = if is_small { read_all() } else { runtime::spawn_blocking(read_all).await };
            match loaded {
                Ok(loaded) => return loaded,
                Err(error) if error.kind() == io::ErrorKind::NotFound => last_error = error.to_string(),
                Err(error) => {
                    last_error = error.to_string();
                    break;
                }
            }
        }
        // If a leader treated this unreadable value as missing, other agents would believe it (R6).
        drop(self.commands.send(Command::DataCorrupted(format!("failed to read a large value: {last_error}"))).await);
        std::future::pending().await
    }
}

/// Returns a value's bytes without decrypting them. A blob is read from disk.
fn read_value(_: &str, value: Value, files: &quorate_store::Blobs) -> io::Result<Vec<u8>> {
    match value {
        Value::Inline(bytes) => Ok(bytes.to_vec()),
        Value::Blob { hash, len } => files.read(hash, len),
    }
}

/// Returns the start of a value, which identifies its encryption key.
fn read_header(_: &str, value: Value, files: &quorate_store::Blobs) -> io::Result<Vec<u8>> {
    match value {
        Value::Inline(bytes) => Ok(bytes.to_vec()),
        Value::Blob { hash, .. } => files.read_prefix(hash, HEADER_SIZE),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::at_rest::Keys;
    use quorate_proto::message::INLINE_MAX;
    use quorate_proto::{Instance, MemberId, Seq};

    use super::*;
    use crate::at_rest::Source;
    use crate::gossip_keys::GossipKeys;

    fn replica(keys: &[[u8; 32]]) -> (Replica, mpsc::Receiver<Command>) {
        let (commands, core) = mpsc::channel(8);
        let source = Source::File(Keys::new(keys, true));
        (Replica::new(commands, AtRest::new(source, GossipKeys::new(None, None), None)), core)
    }

    #[tokio::test]
    async fn a_write_is_in_flight_until_it_ends_even_without_a_waiter() {
        let (replica, mut core) = replica(&[[1; 32]]);
        let id = quorate_proto::at_rest::KeyId::from_key(&[1; 32]);
        let entries = vec![Entry::new("task/a", Some(b"text".to_vec())), Entry::new("run/a", Some(b"text".to_vec()))];
        let waiting = tokio::spawn({
            let replica = replica.clone();
            async move { replica.propose(Epoch(1), entries).await }
        });
        let Some(Command::Propose(_, entries, reply)) = core.recv().await else { panic!("a proposal") };
        assert_eq!(quorate_proto::at_rest::KeyId::from_envelope(entries[0].value.as_ref().unwrap()), Some(id));
        assert_eq!(entries[1].value.as_deref(), Some(b"text".as_slice()));
        // The caller stopped waiting, but the write is still in flight.
        waiting.abort();
        assert!(waiting.await.is_err());
        drop(replica.at_rest.encrypt(Vec::new()));
        reply.send(Ok(())).unwrap();
    }

    #[tokio::test]
    async fn one_value_that_cannot_be_opened_is_an_error_of_the_whole_answer() {
        let dir = tempfile::tempdir().unwrap();
        let (agent, instance) = (MemberId::new("a1").unwrap(), Instance([1; 16]));
        let (store, _) = quorate_store::Store::open(dir.path(), &agent, instance, 0).unwrap();
        let files = store.blobs().clone();
        let (replica, mut core) = replica(&[[1; 32]]);
        let other = Keys::new(&[[2; 32]], true);
        let ours = Keys::new(&[[1; 32]], true);
        let long = vec![b'x'; INLINE_MAX + 1];
        let encrypted = ours.encrypt("task/b", long.clone());
        let hash = files.put(&encrypted).unwrap();
        let version = WriteVersion { epoch: Epoch(1), seq: Seq(1) };
        let register = move |key: &str, keys: &Keys| {
            (key.to_owned(), version, Value::from(keys.encrypt(key, b"text".to_vec())), true)
        };
        let large = Value::Blob { hash, len: u32::try_from(encrypted.len()).unwrap() };
        tokio::spawn(async move {
            while let Some(Command::Read { prefix, reply, .. }) = core.recv().await {
                let mut registers = vec![
                    register("task/a", &ours),
                    ("task/b".to_owned(), version, large.clone(), true),
                    register("task/c", &other),
                ];
                registers.retain(|(key, ..)| key.starts_with(&prefix));
                drop(reply.send(RegisterSnapshot { registers, files: files.clone() }));
            }
        });
        assert_eq!(replica.get("task/a").await, Ok(Some(b"text".to_vec())));
        assert_eq!(replica.get("task/b").await, Ok(Some(long)));
        assert_eq!(replica.get("task/d").await, Ok(None));
        assert_eq!(replica.list("task/").await.unwrap_err().key, "task/c");
        assert_eq!(replica.check("task/b").await, Ok(()));
        assert_eq!(replica.check("task/c").await.unwrap_err().key, "task/c");
        assert_eq!(replica.check("task/d").await, Ok(()));
    }
}
