//! The keys of the gossip thread: it takes over new keys and informs the other parts when the register of the keys
//! changes.

use quorate_cluster::Ticket;
use quorate_proto::Stamp;
use quorate_proto::message::Value;
use quorate_proto::seal::Ring;
use tokio::sync::watch;

use super::Core;

/// Reports the register of the keys: the last value, and whether it is on disk.
#[derive(Debug)]
pub struct KeyRegister {
    /// Gets the value once it is on this disk.
    agreed: watch::Sender<Option<Vec<u8>>>,
    stamp: Option<Stamp>,
    /// The value is reported when this ticket is on disk.
    due: Option<Ticket>,
    /// The newest ticket that was passed to the disk, and the newest that is on disk.
    given: Option<Ticket>,
    durable: Option<Ticket>,
}

impl KeyRegister {
    /// At start: the value with this stamp is already known.
    pub fn new(stamp: Option<Stamp>, agreed: watch::Sender<Option<Vec<u8>>>) -> Self {
        Self { agreed, stamp, due: None, given: None, durable: None }
    }

    /// This ticket was passed to the disk.
    pub(super) fn note_given(&mut self, ticket: Ticket) {
        self.given = self.given.max(Some(ticket));
    }

    /// This ticket is on disk.
    pub(super) fn note_durable(&mut self, ticket: Ticket) {
        self.durable = self.durable.max(Some(ticket));
    }

    /// Reports a new value of the register when it is on disk. An agent that says that it has a key must not lose it.
    pub(super) fn watch(&mut self, register: Option<&(Stamp, Option<Value>)>) {
        let Some((stamp, value)) = register else { return };
        let tell = || self.agreed.send_replace(value.as_ref().and_then(Value::inline).map(<[u8]>::to_vec));
        if self.stamp != Some(*stamp) {
            (self.stamp, self.due) = (Some(*stamp), self.given);
            if self.due.is_none() {
                tell();
            }
        }
        if self.due.is_some() && self.due <= self.durable {
            self.due = None;
            tell();
        }
    }
}

impl Core {
    pub(super) fn take_ring(&mut self, ring: Ring) {
        self.death_notices.set_ring(&ring);
        self.network.encryption.set_ring(ring);
        self.renew_death_notices();
    }
}
