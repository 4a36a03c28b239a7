//! Keyring handling on the gossip thread: switches to new keys, and notifies other components when the replicated
//! keyring changes.

use quorate_cluster::Ticket;
use quorate_proto::WriteVersion;
use quorate_proto::message::Value;
use quorate_proto::seal::Ring;
use tokio::sync::watch;

use super::Core;

/// Tracks the latest value of the keyring register, and publishes it once it is on disk.
#[derive(Debug)]
pub struct KeyringRegister {
    /// Receives the value once it is persisted locally.
    publisher: watch::Sender<Option<Vec<u8>>>,
    version: Option<WriteVersion>,
    /// The disk write that must finish before the new value is published.
    pending_write: Option<Ticket>,
    /// The latest disk write submitted to the store, and the latest one that finished.
    last_submitted: Option<Ticket>,
    last_durable: Option<Ticket>,
}

impl KeyringRegister {
    /// Creates a tracker, starting from the keyring version that is already known at startup.
    pub fn new(version: Option<WriteVersion>, publisher: watch::Sender<Option<Vec<u8>>>) -> Self {
        Self { publisher, version, pending_write: None, last_submitted: None, last_durable: None }
    }

    /// Records that the disk write identified by `ticket` was submitted to the store.
    pub(super) fn record_submitted(&mut self, ticket: Ticket) {
        self.last_submitted = self.last_submitted.max(Some(ticket));
    }

    /// Records that the disk write identified by `ticket` finished.
    pub(super) fn record_durable(&mut self, ticket: Ticket) {
        self.last_durable = self.last_durable.max(Some(ticket));
    }

    /// Publishes a changed keyring once it is on disk. An agent that reports having a key must not lose it.
    pub(super) fn publish_if_durable(&mut self, register: Option<&(WriteVersion, Option<Value>)>) {
        let Some((version, value)) = register else { return };
        let publish = || self.publisher.send_replace(value.as_ref().and_then(Value::inline).map(<[u8]>::to_vec));
        if self.version != Some(*version) {
            (self.version, self.pending_write) = (Some(*version), self.last_submitted);
            if self.pending_write.is_none() {
                publish();
            }
        }
        if self.pending_write.is_some() && self.pending_write <= self.last_durable {
            self.pending_write = None;
            publish();
        }
    }
}

impl Core {
    pub(super) fn set_ring(&mut self, ring: Ring) {
        self.death_notifications.set_ring(&ring);
        self.network.encryption.set_ring(ring);
        self.renew_death_notifications();
    }
}
