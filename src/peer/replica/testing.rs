//! Registers for tests without a cluster: writes apply at once.
#![expect(clippy::unwrap_used, reason = "only tests use this module")]

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_proto::message::Value;
use quorate_proto::{Epoch, Instance, MemberId, Seq, WriteVersion};
use quorate_store::Store;
use tokio::sync::mpsc;

use super::{AtRest, Command, RegisterSnapshot, Replica};
use crate::gossip::command::ProposeError;

/// The fake registers, and how they react to writes.
#[derive(Debug, Default)]
pub struct FakeRegisters {
    /// The sequence number and value of each register.
    pub entries: BTreeMap<String, (u64, Vec<u8>)>,
    /// Writes to this register are rejected.
    pub rejected_key: Option<&'static str>,
    /// A concurrent write that happens just before the next re-encryption.
    pub(crate) concurrent_write: Option<(&'static str, Vec<u8>)>,
    /// The number of re-encryption writes.
    pub(crate) replace_count: usize,
    writes: u64,
}

impl FakeRegisters {
    /// Writes a register.
    pub fn put(&mut self, key: &str, value: Vec<u8>) {
        self.writes += 1;
        self.entries.insert(key.to_owned(), (self.writes, value));
    }

    fn replace(&mut self, entries: Vec<(WriteVersion, quorate_proto::message::Entry)>) -> Result<(), ProposeError> {
        self.replace_count += 1;
        if let Some((key, value)) = self.concurrent_write.take() {
            self.put(key, value);
        }
        if entries.iter().any(|(_, entry)| self.rejected_key == Some(entry.key.as_str())) {
            return Err(ProposeError::DiskFull("the disk is full".to_owned()));
        }
        for (version, entry) in entries {
            if self.entries.get(&entry.key).is_some_and(|(seq, _)| version.seq == Seq(*seq)) {
                self.put(&entry.key, entry.value.unwrap_or_default());
            }
        }
        Ok(())
    }
}

/// Creates a leader's replica that is backed by in-memory registers, and returns both.
pub fn fake_leader(at_rest: AtRest) -> (Replica, Arc<Mutex<FakeRegisters>>) {
    let (commands, mut command_rx) = mpsc::channel(8);
    let fake = Arc::new(Mutex::new(FakeRegisters::default()));
    let shared = fake.clone();
    tokio::spawn(async move {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(dir.path(), &MemberId::new("a1").unwrap(), Instance([1; 16]), 0).unwrap();
        while let Some(command) = command_rx.recv().await {
            let mut fake = shared.lock();
            match command {
                Command::Read { prefix, max_bytes, reply, .. } => {
                    let registers = fake.entries.iter().filter(|(key, _)| key.starts_with(&prefix));
                    let registers = registers.map(|(key, (seq, value))| {
                        let value = value.iter().copied().take(max_bytes).collect();
                        (key.clone(), WriteVersion { epoch: Epoch(1), seq: Seq(*seq) }, Value::Inline(value), true)
                    });
                    let files = store.blobs().clone();
                    drop(reply.send(RegisterSnapshot { registers: registers.collect(), files }));
                }
                Command::Propose(_, entries, reply) => {
                    for entry in entries {
                        match entry.value {
                            Some(value) => fake.put(&entry.key, value),
                            None => drop(fake.entries.remove(&entry.key)),
                        }
                    }
                    drop(reply.send(Ok(())));
                }
                Command::Replace(_, entries, reply) => drop(reply.send(fake.replace(entries))),
                other => panic!("{other:?}"),
            }
        }
    });
    (Replica::new(commands, at_rest), fake)
}
