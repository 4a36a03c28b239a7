//! Encrypts and decrypts the datagrams of the gossip thread.

use std::net::SocketAddr;

use quorate_proto::seal::{
    DecryptedDatagram, Decryptor, DropReason, Encryptors, Fingerprint, Ring, SealError, SenderKeys,
};

/// Encrypts outgoing datagrams, and decrypts incoming ones.
pub struct Encryption {
    /// The gossip keyring, or `None` if encryption is disabled.
    ring: Option<Ring>,
    /// The key for each peer.
    sender_keys: SenderKeys,
    encryptors: Encryptors,
    decryptor: Decryptor,
}

impl Encryption {
    /// Creates the encryption state. `seed` seeds the datagram sessions.
    pub fn new(cluster_name: &str, ring: Option<Ring>, seed: [u8; 32]) -> Self {
        Self {
            encryptors: Encryptors::new(cluster_name, ring.as_ref(), seed),
            decryptor: Decryptor::with_ring(cluster_name, ring.as_ref()),
            sender_keys: SenderKeys::default(),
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

    /// Records that a peer uses this key.
    pub(super) fn record_peer_key(&mut self, from: SocketAddr, fingerprint: Fingerprint) {
        self.sender_keys.record_received(from, fingerprint);
    }
}
