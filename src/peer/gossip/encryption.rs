//! Encrypts and decrypts the datagrams of the gossip thread.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::seal::{
    DecryptedDatagram, Decryptor, DropReason, Encryptors, Fingerprint, Ring, SealError, SenderKeys,
};

/// Interval for refilling the budget of decryption attempts for datagrams that do not identify their key. See
/// [`quorate_proto::seal::Decryptor::refill_attempts`].
const REFILL_INTERVAL: Duration = Duration::from_millis(100);

/// Encrypts outgoing datagrams, and decrypts incoming ones.
pub struct Encryption {
    /// The gossip keyring, or `None` if encryption is disabled.
    ring: Option<Ring>,
    /// The key for each peer.
    sender_keys: SenderKeys,
    encryptors: Encryptors,
    decryptor: Decryptor,
    /// When the budget of decryption attempts was last refilled, on the monotonic clock.
    refilled_at: Duration,
}

impl Encryption {
    /// Creates the encryption state. `seed` seeds the datagram sessions.
    pub fn new(cluster_name: &str, ring: Option<Ring>, seed: [u8; 32], now: Duration) -> Self {
        Self {
            encryptors: Encryptors::new(cluster_name, ring.as_ref(), seed),
            decryptor: Decryptor::with_ring(cluster_name, ring.as_ref()),
            sender_keys: SenderKeys::default(),
            refilled_at: now,
            ring,
        }
    }

    pub(super) fn set_ring(&mut self, ring: Ring) {
        self.encryptors.set_ring(&ring);
        self.decryptor.set_ring(&ring);
        self.ring = Some(ring);
    }

    /// Whether this agent has a key.
    pub(super) fn has_key(&self) -> bool {
        self.ring.is_some()
    }

    /// The key for one datagram to a peer.
    pub(super) fn key_for(&mut self, to: SocketAddr) -> Option<Fingerprint> {
        self.ring.as_ref().map(|ring| self.sender_keys.choose(to, ring))
    }

    pub(super) fn encrypt(&mut self, to: SocketAddr, plaintext: &[u8]) -> Result<Vec<u8>, SealError> {
        let fingerprint = self.key_for(to);
        self.encryptors.encrypt_tagged(plaintext, fingerprint)
    }

    pub(super) fn decrypt(&mut self, datagram: &[u8]) -> Result<DecryptedDatagram, DropReason> {
        self.decryptor.decrypt(datagram)
    }

    /// Refills the budget of decryption attempts if the interval has elapsed.
    pub(super) fn refill_attempts(&mut self, now: Duration) {
        if now >= self.refilled_at + REFILL_INTERVAL {
            self.refilled_at = now;
            self.decryptor.refill_attempts();
        }
    }

    /// Records that a peer uses this key.
    pub(super) fn record_peer_key(&mut self, from: SocketAddr, fingerprint: Fingerprint) {
        self.sender_keys.record_received(from, fingerprint);
    }
}
