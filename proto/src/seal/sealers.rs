//! The datagram encryptors of one process, with a session for each key in its keyring.

use super::{Encryptor, Fingerprint, Key, Ring, SealError};

/// An [`Encryptor`] for each key of the ring.
#[derive(Debug)]
pub struct Encryptors {
    cluster_name: String,
    seed: [u8; 32],
    /// The number of sessions started. A key that is removed and reinstalled gets a new session, so no nonce is reused.
    sessions_started: u64,
    /// One encryptor per key, the primary first. If encryption is disabled, a single one that sends plaintext.
    by_key: Vec<(Option<Fingerprint>, Encryptor)>,
}

impl Encryptors {
    /// Creates an encryptor for each key. `seed` must be random, unique per process start and socket, and never
    /// persisted. A `ring` of `None` disables encryption.
    pub fn new(cluster_name: &str, ring: Option<&Ring>, seed: [u8; 32]) -> Self {
        let mut this = Self { cluster_name: cluster_name.to_owned(), seed, sessions_started: 0, by_key: Vec::new() };
        if let Some(ring) = ring {
            this.set_ring(ring);
        } else {
            let encryptor = this.start_session(None);
            this.by_key.push((None, encryptor));
        }
        this
    }

    /// Replaces the keyring. Existing keys keep their sessions, and each new key starts one.
    pub fn set_ring(&mut self, ring: &Ring) {
        let mut previous = std::mem::take(&mut self.by_key);
        for (fingerprint, key) in ring.fingerprints().zip(ring.keys()) {
            let existing_index = previous.iter().position(|(other, _)| *other == Some(fingerprint));
            let encryptor = match existing_index {
                Some(index) => previous.swap_remove(index).1,
                None => self.start_session(Some(key)),
            };
            self.by_key.push((Some(fingerprint), encryptor));
        }
    }

    /// Encrypts a plaintext whose first byte is the kind. Uses the requested key if it is in the keyring, and otherwise
    /// the primary key.
    pub fn encrypt_tagged(&mut self, plaintext: &[u8], fingerprint: Option<Fingerprint>) -> Result<Vec<u8>, SealError> {
        let index = self
            .by_key
            .iter()
            .position(|(candidate, _)| fingerprint.is_some() && *candidate == fingerprint)
            .unwrap_or(0);
        self.by_key[index].1.encrypt_tagged(plaintext)
    }

    /// Starts a session for a key, with an ID derived from the seed and the session count.
    fn start_session(&mut self, key: Option<&Key>) -> Encryptor {
        self.sessions_started += 1;
        let mut input = self.sessions_started.to_be_bytes().to_vec();
        input.extend(key.map_or([0; 8], |key| Fingerprint::from_key(key).bytes()));
        let hash = blake3::keyed_hash(&self.seed, &input);
        let mut session = [0; 8];
        session.copy_from_slice(&hash.as_bytes()[..8]);
        Encryptor::new(&self.cluster_name, key, session)
    }
}
