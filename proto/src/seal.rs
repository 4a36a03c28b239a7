//! The datagram envelope, which authenticates cluster members and protects against tampering and replay.
//!
//! ```text
//! magic "Qr" | version | mode | session, 8 | counter, 8 | kind and body, encrypted | tag, 16
//! ```
//!
//! A sealed (encrypted) envelope adds 36 bytes, and a plain one 28. No handshake or persistent state is needed: each
//! process generates a random *session* at startup and derives its own key from the group key, cluster name and
//! session. Under that key, the *counter* is the nonce and never repeats: it starts at 1, and sealing fails before it
//! wraps. Two processes share a nonce only if they generate the same 64 random bits under one group key, which is
//! expected after about 2^32 starts.
//!
//! Without a group key, the envelope is *plain*: neither encrypted nor authenticated. A checksum keyed by the cluster
//! name still detects other clusters and corrupt packets. An agent with a key rejects plain datagrams, and one without
//! a key rejects sealed ones, so a peer cannot force a downgrade.
//!
//! The caller owns the sockets and supplies the session's randomness. [`crate::noise`] implements control connections.
//!
//! # Key rotation
//!
//! During a rotation, a cluster has several keys in a [`Ring`]. The last byte of the session is a *hint*, a keyed hash
//! of the other seven. It identifies the key to agents that have it, and looks random to others. A process has one
//! session per key ([`Encryptors`]), and [`SenderKeys`] chooses the key for each peer.
//!
//! # Replays
//!
//! [`Decryptor`] tracks the last 1,024 counters of each of the last 1,024 authenticated sessions. An attacker can
//! replay a recorded datagram after its session is evicted, or to another receiver. This does not affect safety,
//! because every message is idempotent: gossip is ordered by generation, bump and incarnation, and control messages by
//! epoch, version, round and boot nonce. However, a replayed acknowledgment may mask a member failure for one probe
//! period.

mod ring;
mod sealers;
mod secret;
mod sender_keys;
mod window;

#[cfg(test)]
mod tests;

use std::fmt;

pub use ring::{Fingerprint, ParseFingerprintError, RING_MAX, Ring, RingError};
pub use sealers::Encryptors;
pub use secret::Key;
pub use sender_keys::SenderKeys;

pub(crate) use secret::name_hash;

use secret::{ClusterSecret, Secret};
use window::Sessions;

/// Maximum datagram size, including the envelope. Fits the minimum IPv6 MTU with room for a tunnel.
pub const DATAGRAM_MAX: usize = 1_200;
/// Largest plaintext (kind and body) that fits a datagram in either mode.
pub const PLAINTEXT_MAX: usize = DATAGRAM_MAX - HEADER_LEN - TAG_LEN;
/// The first bytes of every datagram and every control connection.
pub const MAGIC: [u8; 2] = *b"Qr";
/// Version of the envelope, the frames and the messages in them.
pub const VERSION: u8 = 1;
/// Kind byte of a SWIM packet.
pub const KIND_GOSSIP: u8 = 0;
/// Kind byte of a control message.
pub const KIND_CONTROL: u8 = 1;
/// Kind byte of a compact lease renewal.
pub const KIND_RENEWAL: u8 = 2;

/// Mode byte: not encrypted.
pub(crate) const MODE_PLAIN: u8 = 0;
/// Mode byte: encrypted with a group key.
pub(crate) const MODE_SEALED: u8 = 1;

const HEADER_LEN: usize = 20;
const TAG_LEN: usize = 16;
const CHECKSUM_LEN: usize = 8;
const SESSION_RANGE: std::ops::Range<usize> = 4..12;
/// The offset in a session ID of the hint, the byte that identifies the encryption key.
const HINT_OFFSET: usize = 7;
const COUNTER_RANGE: std::ops::Range<usize> = 12..20;

/// The type of a datagram's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A SWIM packet.
    Gossip,
    /// A control message ([`crate::message::Message`]).
    Control,
    /// A compact lease renewal ([`crate::message::Renewal`]).
    Renewal,
}

impl Kind {
    /// Returns the byte that identifies this kind at the start of a datagram's plaintext.
    pub const fn byte(self) -> u8 {
        match self {
            Self::Gossip => KIND_GOSSIP,
            Self::Control => KIND_CONTROL,
            Self::Renewal => KIND_RENEWAL,
        }
    }

    /// Returns the kind with that byte, if there is one.
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            KIND_GOSSIP => Some(Self::Gossip),
            KIND_CONTROL => Some(Self::Control),
            KIND_RENEWAL => Some(Self::Renewal),
            _ => None,
        }
    }
}

/// An error from encrypting a datagram. No counter value was consumed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// Does not fit a datagram: send it over the control connection.
    #[error("{0} bytes exceed the maximum datagram payload of {PLAINTEXT_MAX}")]
    TooLarge(usize),
    /// The plaintext does not start with a known kind. This is a bug.
    #[error("the plaintext does not start with a known kind")]
    Kind,
    /// 2^64 datagrams were sent, so the process must restart. Unreachable in practice.
    #[error("the session counter is exhausted")]
    Exhausted,
}

/// Why a datagram was dropped. No state changed, and no response is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{}", self.as_str())]
pub enum DropReason {
    /// More than [`DATAGRAM_MAX`] bytes.
    TooLarge,
    /// Shorter than an envelope with a kind.
    TooShort,
    /// The datagram does not start with [`MAGIC`].
    Magic,
    /// The version of the envelope is unknown to this build.
    Version,
    /// The session is unknown and no local key decrypts the datagram. The sender has a different key or cluster name,
    /// or is not an agent, or this agent has no key.
    UnknownKey,
    /// Not encrypted, but this agent has a key.
    Plain,
    /// A corrupt datagram from a known session, or an unencrypted one that is corrupt or has a different cluster name.
    DecryptionFailed,
    /// A duplicate, or older than the replay window.
    Replayed,
    /// The kind byte is unknown.
    Kind,
}

impl DropReason {
    /// All reasons, so that every counter exists from the start.
    pub const ALL: [Self; 9] = [
        Self::TooLarge,
        Self::TooShort,
        Self::Magic,
        Self::Version,
        Self::UnknownKey,
        Self::Plain,
        Self::DecryptionFailed,
        Self::Replayed,
        Self::Kind,
    ];

    /// Returns the reason as a metric label.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TooLarge => "too_large",
            Self::TooShort => "too_short",
            Self::Magic => "magic",
            Self::Version => "version",
            Self::UnknownKey => "unknown_key",
            Self::Plain => "plain",
            Self::DecryptionFailed => "bad_seal",
            Self::Replayed => "replayed",
            Self::Kind => "kind",
        }
    }
}

/// A datagram that is authentic and was not received before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecryptedDatagram {
    /// The type of the body.
    pub kind: Kind,
    /// The body, without the kind byte.
    pub plaintext: Vec<u8>,
    /// The key that encrypted the datagram, or `None` if it was unencrypted.
    pub key_fingerprint: Option<Fingerprint>,
}

/// Encrypts outgoing datagrams. Use one per process and socket, because it owns the nonce counter.
pub struct Encryptor {
    secret: Secret,
    session: [u8; 8],
    counter: u64,
}

impl Encryptor {
    /// Creates an encryptor. `session` must be 8 random bytes, generated at each startup and never persisted. With a
    /// key, the last one is replaced by the hint from which receivers identify that key.
    pub fn new(cluster_name: &str, key: Option<&Key>, mut session: [u8; 8]) -> Self {
        let cluster_secret = ClusterSecret::new(cluster_name, key);
        if let Some(hint) = cluster_secret.hint(session) {
            session[HINT_OFFSET] = hint;
        }
        Self { secret: cluster_secret.session_secret(session), session, counter: 0 }
    }

    /// Builds a datagram from a body of the given kind, encrypted if there is a key.
    pub fn encrypt(&mut self, kind: Kind, body: &[u8]) -> Result<Vec<u8>, SealError> {
        let size = body.len() + 1;
        if size > PLAINTEXT_MAX {
            return Err(SealError::TooLarge(size));
        }
        let counter = self.counter.checked_add(1).ok_or(SealError::Exhausted)?;
        self.counter = counter;

        let mut datagram = Vec::with_capacity(HEADER_LEN + size + TAG_LEN);
        datagram.extend_from_slice(&MAGIC);
        datagram.push(VERSION);
        datagram.push(self.secret.mode());
        datagram.extend_from_slice(&self.session);
        datagram.extend_from_slice(&counter.to_be_bytes());
        datagram.push(kind.byte());
        datagram.extend_from_slice(body);
        self.secret.encrypt_in_place(&mut datagram)?;
        Ok(datagram)
    }

    /// Builds a datagram from a plaintext whose first byte is the kind, as produced by the cluster state machine.
    pub fn encrypt_tagged(&mut self, plaintext: &[u8]) -> Result<Vec<u8>, SealError> {
        let (&kind_byte, body) = plaintext.split_first().ok_or(SealError::Kind)?;
        self.encrypt(Kind::from_byte(kind_byte).ok_or(SealError::Kind)?, body)
    }
}

impl fmt::Debug for Encryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encryptor").field("counter", &self.counter).finish_non_exhaustive()
    }
}

/// Authenticates and decrypts datagrams from any number of senders.
pub struct Decryptor {
    cluster_name: String,
    /// One entry per key, the primary first. If encryption is disabled, a single entry without a key.
    cluster_secrets: Vec<ClusterSecret>,
    sessions: Sessions,
}

impl Decryptor {
    /// Creates a decryptor. The cluster name and key must match the senders'.
    pub fn new(cluster_name: &str, key: Option<&Key>) -> Self {
        Self::with_ring(cluster_name, key.cloned().map(Ring::single).as_ref())
    }

    /// Creates a decryptor that accepts any key in the keyring. `None` disables encryption.
    pub fn with_ring(cluster_name: &str, ring: Option<&Ring>) -> Self {
        let mut this =
            Self { cluster_name: cluster_name.to_owned(), cluster_secrets: Vec::new(), sessions: Sessions::default() };
        match ring {
            Some(ring) => this.set_ring(ring),
            None => this.cluster_secrets.push(ClusterSecret::new(cluster_name, None)),
        }
        this
    }

    /// Replaces the keyring and evicts the sessions of removed keys.
    pub fn set_ring(&mut self, ring: &Ring) {
        self.cluster_secrets = ring.keys().map(|key| ClusterSecret::new(&self.cluster_name, Some(key))).collect();
        self.sessions.retain(|fingerprint| fingerprint.is_none_or(|fingerprint| ring.contains(fingerprint)));
    }

    /// Verifies a datagram and returns its plaintext. Only authenticated sessions are tracked, so an attacker cannot
    /// evict them.
    pub fn decrypt(&mut self, datagram: &[u8]) -> Result<DecryptedDatagram, DropReason> {
        if datagram.len() > DATAGRAM_MAX {
            return Err(DropReason::TooLarge);
        }
        let Some((header, payload)) = datagram.split_first_chunk::<HEADER_LEN>() else {
            return Err(DropReason::TooShort);
        };
        if header[..2] != MAGIC {
            return Err(DropReason::Magic);
        }
        if header[2] != VERSION {
            return Err(DropReason::Version);
        }
        match header[3] {
            mode if mode == self.cluster_secrets[0].mode() => {}
            MODE_PLAIN => return Err(DropReason::Plain),
            _ => return Err(DropReason::UnknownKey),
        }
        let mut session = [0; 8];
        session.copy_from_slice(&header[SESSION_RANGE]);
        let mut counter = [0; 8];
        counter.copy_from_slice(&header[COUNTER_RANGE]);
        let counter = u64::from_be_bytes(counter);

        let (mut plaintext, secret) = match self.sessions.secret(session) {
            Some(cached_secret) => {
                let cached_secret = cached_secret.clone();
                (cached_secret.decrypt(header, payload)?, cached_secret)
            }
            None => self.decrypt_first(session, header, payload)?,
        };
        let key_fingerprint = secret.key_fingerprint();
        if !self.sessions.accept(session, secret, counter) {
            return Err(DropReason::Replayed);
        }
        let kind = plaintext.first().copied().and_then(Kind::from_byte).ok_or(DropReason::Kind)?;
        plaintext.remove(0);
        Ok(DecryptedDatagram { kind, plaintext, key_fingerprint })
    }

    /// Decrypts the first datagram of a session. The last byte of the session ID (the hint) identifies the key, at the
    /// cost of one short hash per key.
    fn decrypt_first(
        &self,
        session: [u8; 8],
        header: &[u8; HEADER_LEN],
        payload: &[u8],
    ) -> Result<(Vec<u8>, Secret), DropReason> {
        if payload.len() <= self.cluster_secrets[0].trailer_len() {
            return Err(DropReason::TooShort);
        }
        let matches_hint = |cluster_secret: &ClusterSecret| {
            cluster_secret.hint(session).is_none_or(|hint| hint == session[HINT_OFFSET])
        };
        for cluster_secret in self.cluster_secrets.iter().filter(|cluster_secret| matches_hint(cluster_secret)) {
            let secret = cluster_secret.session_secret(session);
            match secret.decrypt(header, payload) {
                Ok(plaintext) => return Ok((plaintext, secret)),
                Err(reason) if cluster_secret.mode() == MODE_PLAIN => return Err(reason),
                Err(_) => {}
            }
        }
        Err(DropReason::UnknownKey)
    }
}

impl fmt::Debug for Decryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decryptor").finish_non_exhaustive()
    }
}
