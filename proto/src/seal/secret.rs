//! The cluster's shared key, the session keys derived from it, and the cryptography of one datagram.

use std::fmt;

use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit, Nonce, Tag};

use super::{
    CHECKSUM_LEN, COUNTER_RANGE, DropReason, Fingerprint, HEADER_LEN, HINT_OFFSET, MODE_PLAIN, MODE_SEALED, SealError,
    TAG_LEN,
};

/// Domain separation: one string for each use of a hash, never reused, with the version inside.
const NAME_CONTEXT: &str = "quorate 2026 v1 cluster name";
const SESSION_CONTEXT: &str = "quorate 2026 v1 datagram session key";
const HINT_CONTEXT: &str = "quorate 2026 v1 datagram session hint";
const CHECKSUM_CONTEXT: &str = "quorate 2026 v1 plain datagram check";

/// The secret that a cluster shares. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 32]);

impl Key {
    /// Creates a key from 32 bytes. Returns `None` for any other length.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the raw key, for storing it. Never print it.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Derives a key for the purpose given by `context`. The concatenation of `parts` must be unambiguous.
    pub(crate) fn derive(&self, context: &'static str, parts: &[&[u8]]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key(context);
        hasher.update(&self.0);
        for part in parts {
            hasher.update(part);
        }
        *hasher.finalize().as_bytes()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(secret)")
    }
}

/// Returns the first 16 bytes of a hash of the cluster's name. They bind an envelope or a connection to the cluster.
pub(crate) fn name_hash(cluster_name: &str) -> [u8; 16] {
    let hash = blake3::derive_key(NAME_CONTEXT, cluster_name.as_bytes());
    let mut truncated = [0; 16];
    truncated.copy_from_slice(&hash[..16]);
    truncated
}

/// The name and the key that all members share.
pub(super) struct ClusterSecret {
    name: String,
    name_hash: [u8; 16],
    key: Option<GroupKey>,
}

struct GroupKey {
    key: Key,
    fingerprint: Fingerprint,
    /// The key for computing session hints. Derived in advance, because every datagram of an unknown session needs it.
    hint_key: [u8; 32],
}

impl ClusterSecret {
    pub(super) fn new(cluster_name: &str, key: Option<&Key>) -> Self {
        let key = key.map(|key| GroupKey {
            key: key.clone(),
            fingerprint: Fingerprint::from_key(key),
            hint_key: key.derive(HINT_CONTEXT, &[cluster_name.as_bytes()]),
        });
        Self { name: cluster_name.to_owned(), name_hash: name_hash(cluster_name), key }
    }

    /// Returns the byte that identifies this key in a session ID (a keyed hash of the ID's first seven bytes), or
    /// `None` if there is no key.
    pub(super) fn hint(&self, session: [u8; 8]) -> Option<u8> {
        let key = self.key.as_ref()?;
        Some(blake3::keyed_hash(&key.hint_key, &session[..HINT_OFFSET]).as_bytes()[0])
    }

    /// Returns the length of the tag or checksum after the payload.
    pub(super) fn trailer_len(&self) -> usize {
        if self.key.is_some() { TAG_LEN } else { CHECKSUM_LEN }
    }

    /// Returns the header byte that indicates whether datagrams are encrypted.
    pub(super) fn mode(&self) -> u8 {
        if self.key.is_some() { MODE_SEALED } else { MODE_PLAIN }
    }

    /// Derives the key material for a session. The key and session ID have fixed lengths, so the concatenated input is
    /// unambiguous for any cluster name.
    pub(super) fn session_secret(&self, session: [u8; 8]) -> Secret {
        match &self.key {
            Some(GroupKey { key, fingerprint, .. }) => {
                let derived = key.derive(SESSION_CONTEXT, &[self.name.as_bytes(), &session]);
                let cipher = ChaCha20Poly1305::new(&derived.into());
                Secret::Sealed { cipher, name_hash: self.name_hash, key_fingerprint: *fingerprint }
            }
            None => Secret::Plain { checksum_key: blake3::derive_key(CHECKSUM_CONTEXT, self.name.as_bytes()) },
        }
    }
}

/// The key material that encrypts and decrypts one session's datagrams.
#[derive(Clone)]
pub(super) enum Secret {
    Sealed { cipher: ChaCha20Poly1305, name_hash: [u8; 16], key_fingerprint: Fingerprint },
    Plain { checksum_key: [u8; 32] },
}

impl Secret {
    pub(super) fn mode(&self) -> u8 {
        match self {
            Self::Sealed { .. } => MODE_SEALED,
            Self::Plain { .. } => MODE_PLAIN,
        }
    }

    /// Returns the fingerprint of the gossip encryption key from which this secret was derived.
    pub(super) fn key_fingerprint(&self) -> Option<Fingerprint> {
        match self {
            Self::Sealed { key_fingerprint, .. } => Some(*key_fingerprint),
            Self::Plain { .. } => None,
        }
    }

    /// Encrypts the datagram's payload in place and appends the authentication tag. Without a key, appends a checksum
    /// instead.
    pub(super) fn encrypt_in_place(&self, datagram: &mut Vec<u8>) -> Result<(), SealError> {
        match self {
            Self::Sealed { cipher, name_hash, .. } => {
                let (header, body) = datagram.split_at_mut(HEADER_LEN);
                let (nonce, aad) = nonce_and_aad(header, name_hash);
                // Encryption fails only for a plaintext of 256 GiB.
                let tag = cipher.encrypt_inout_detached(&nonce, &aad, body.into()).map_err(|_| SealError::Exhausted)?;
                datagram.extend_from_slice(&tag);
            }
            Self::Plain { checksum_key } => {
                let checksum = blake3::keyed_hash(checksum_key, datagram);
                datagram.extend_from_slice(&checksum.as_bytes()[..CHECKSUM_LEN]);
            }
        }
        Ok(())
    }

    /// Verifies and decrypts the payload, returning the kind and body.
    pub(super) fn decrypt(&self, header: &[u8; HEADER_LEN], payload: &[u8]) -> Result<Vec<u8>, DropReason> {
        let trailer_len = match self {
            Self::Sealed { .. } => TAG_LEN,
            Self::Plain { .. } => CHECKSUM_LEN,
        };
        let length = payload.len().checked_sub(trailer_len).filter(|&length| length > 0).ok_or(DropReason::TooShort)?;
        let (body, trailer) = payload.split_at(length);
        match self {
            Self::Sealed { cipher, name_hash, .. } => {
                let (nonce, aad) = nonce_and_aad(header, name_hash);
                let tag = Tag::try_from(trailer).map_err(|_| DropReason::TooShort)?;
                let mut plaintext = body.to_vec();
                cipher
                    .decrypt_inout_detached(&nonce, &aad, plaintext.as_mut_slice().into(), &tag)
                    .map_err(|_| DropReason::DecryptionFailed)?;
                Ok(plaintext)
            }
            Self::Plain { checksum_key } => {
                let mut hasher = blake3::Hasher::new_keyed(checksum_key);
                hasher.update(header).update(body);
                let checksum = hasher.finalize();
                if checksum.as_bytes()[..CHECKSUM_LEN] == *trailer {
                    Ok(body.to_vec())
                } else {
                    Err(DropReason::DecryptionFailed)
                }
            }
        }
    }
}

/// Returns the nonce (four zero bytes and the header's counter) and the associated data (header and name hash).
fn nonce_and_aad(header: &[u8], name_hash: &[u8; 16]) -> (Nonce, [u8; HEADER_LEN + 16]) {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&header[COUNTER_RANGE]);
    let mut aad = [0; HEADER_LEN + 16];
    aad[..HEADER_LEN].copy_from_slice(&header[..HEADER_LEN]);
    aad[HEADER_LEN..].copy_from_slice(name_hash);
    (nonce.into(), aad)
}
