//! Encryption at rest: the envelope around a register value.
//!
//! ```text
//! magic "QrR" | version | key ID, 8 | nonce, 24 | encrypted value | tag, 16
//! ```
//!
//! The cipher is XChaCha20-Poly1305. The nonce is a keyed hash of the register name and value, so sealing is
//! deterministic and needs no randomness. Two different values under one key share a nonce only if two 192-bit hashes
//! collide. Determinism reveals whether a register's value is unchanged. The register name is authenticated, so an
//! envelope decrypts only under its own name.
//!
//! Callers supply the keys and decide which registers to encrypt.

use std::fmt;

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};

use crate::hex;

/// The prefix of every envelope. No JSON or other register value starts with these bytes, even one that starts with
/// `Q`.
const MAGIC: [u8; 4] = [b'Q', b'r', b'R', 1];
const KEY_ID_LEN: usize = 8;
const NONCE_LEN: usize = 24;
const HEADER_LEN: usize = MAGIC.len() + KEY_ID_LEN + NONCE_LEN;
/// The number of bytes that an envelope adds to its value.
pub const OVERHEAD: usize = HEADER_LEN + 16;
/// How many bytes at the start of an envelope identify its key.
pub const KEY_PREFIX_LEN: usize = MAGIC.len() + KEY_ID_LEN;

/// Context strings for key derivation. Each purpose has its own, so that the derived keys are independent.
const SEAL_CONTEXT: &str = "quorate 2026 v1 at rest key";
const NONCE_CONTEXT: &str = "quorate 2026 v1 at rest nonce";
const ID_CONTEXT: &str = "quorate 2026 v1 at rest key id";
const GOSSIP_KEY_CONTEXT: &str = "quorate 2026-11 terraform state at rest, from the key of the cluster";

/// Derives the at-rest key from a gossip encryption key, so that no key serves two purposes.
pub fn derive_storage_key(key: &[u8; 32]) -> [u8; 32] {
    blake3::derive_key(GOSSIP_KEY_CONTEXT, key)
}

/// Identifies a key without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId([u8; KEY_ID_LEN]);

impl KeyId {
    /// Returns the ID of an at-rest key.
    pub fn from_key(key: &[u8; 32]) -> Self {
        let mut id = [0; KEY_ID_LEN];
        id.copy_from_slice(&blake3::derive_key(ID_CONTEXT, key)[..KEY_ID_LEN]);
        Self(id)
    }

    /// Returns the ID of the key that encrypted a stored value, or `None` if the value is not encrypted. Needs only the
    /// first [`KEY_PREFIX_LEN`] bytes.
    pub fn from_envelope(prefix: &[u8]) -> Option<Self> {
        let id = prefix.strip_prefix(&MAGIC)?.get(..KEY_ID_LEN)?;
        id.try_into().ok().map(Self)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyId({self})")
    }
}

/// One key and the values that are derived from it.
#[derive(Clone)]
struct DerivedKeys {
    id: KeyId,
    cipher_key: [u8; 32],
    nonce_key: [u8; 32],
}

/// An agent's at-rest keys. Never printed.
#[derive(Clone)]
pub struct Keys {
    keys: Vec<DerivedKeys>,
    encrypts: bool,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<KeyId> = self.keys.iter().map(|key| key.id).collect();
        f.debug_struct("Keys").field("ids", &ids).field("seals", &self.encrypts).finish_non_exhaustive()
    }
}

/// An error from decrypting an envelope.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// This agent does not have the key. The data is not lost: an agent with the key can decrypt it.
    #[error("it is encrypted with key {0}, which this agent does not have")]
    NoKey(KeyId),
    /// The envelope was modified or truncated, or belongs to another register.
    #[error("it cannot be decrypted: the data was changed or belongs to another register")]
    Corrupt,
}

impl Keys {
    /// Creates a key set. Every key can decrypt. If encryption is enabled, the first key also encrypts.
    pub fn new(keys: &[[u8; 32]], encrypts: bool) -> Self {
        let derive = |key: &[u8; 32]| DerivedKeys {
            id: KeyId::from_key(key),
            cipher_key: blake3::derive_key(SEAL_CONTEXT, key),
            nonce_key: blake3::derive_key(NONCE_CONTEXT, key),
        };
        Self { keys: keys.iter().map(derive).collect(), encrypts }
    }

    /// Adds decrypt-only keys.
    #[must_use]
    pub fn with_decryption_keys(mut self, extra_keys: &[[u8; 32]]) -> Self {
        self.keys.extend(Self::new(extra_keys, false).keys);
        self
    }

    /// Whether new values are encrypted.
    pub fn encrypts(&self) -> bool {
        self.encrypts && !self.keys.is_empty()
    }

    /// Whether there is no key at all.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the IDs of all keys.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.keys.iter().map(|key| key.id)
    }

    /// Returns the encryption key's ID, or `None` if encryption is disabled.
    pub fn primary_id(&self) -> Option<KeyId> {
        self.keys.first().filter(|_| self.encrypts).map(|key| key.id)
    }

    /// Encrypts a value for storage under `name`. Returns it unchanged if encryption is disabled.
    pub fn encrypt(&self, name: &str, value: Vec<u8>) -> Vec<u8> {
        let Some(key) = self.keys.first().filter(|_| self.encrypts) else { return value };
        let mut hash = blake3::Hasher::new_keyed(&key.nonce_key);
        hash.update(&(name.len() as u64).to_le_bytes()).update(name.as_bytes()).update(&value);
        let mut envelope = Vec::with_capacity(value.len() + OVERHEAD);
        envelope.extend_from_slice(&MAGIC);
        envelope.extend_from_slice(&key.id.0);
        let mut nonce = XNonce::default();
        nonce.copy_from_slice(&hash.finalize().as_bytes()[..NONCE_LEN]);
        envelope.extend_from_slice(&nonce);
        let cipher = XChaCha20Poly1305::new(&key.cipher_key.into());
        let aad = aad(&envelope, name);
        let payload = Payload { msg: &value, aad: &aad };
        // Encryption fails only for values over 256 GiB.
        match cipher.encrypt(&nonce, payload) {
            Ok(ciphertext) => {
                envelope.extend_from_slice(&ciphertext);
                envelope
            }
            Err(_) => value,
        }
    }

    /// Decrypts a value stored under `name`. An unencrypted value is returned unchanged.
    pub fn decrypt(&self, name: &str, stored: Vec<u8>) -> Result<Vec<u8>, OpenError> {
        if !is_sealed(&stored) {
            return Ok(stored);
        }
        let (header, ciphertext) = stored.split_at_checked(HEADER_LEN).ok_or(OpenError::Corrupt)?;
        let nonce = XNonce::try_from(&header[KEY_PREFIX_LEN..]).map_err(|_| OpenError::Corrupt)?;
        let key = self.key_for(header)?;
        let cipher = XChaCha20Poly1305::new(&key.cipher_key.into());
        let payload = Payload { msg: ciphertext, aad: &aad(header, name) };
        cipher.decrypt(&nonce, payload).map_err(|_| OpenError::Corrupt)
    }

    /// Checks that the key for a stored value is available. Inspects only the first [`KEY_PREFIX_LEN`] bytes.
    pub fn check(&self, prefix: &[u8]) -> Result<(), OpenError> {
        if is_sealed(prefix) { self.key_for(prefix).map(drop) } else { Ok(()) }
    }

    fn key_for(&self, prefix: &[u8]) -> Result<&DerivedKeys, OpenError> {
        let id = KeyId::from_envelope(prefix).ok_or(OpenError::Corrupt)?;
        self.keys.iter().find(|key| key.id == id).ok_or(OpenError::NoKey(id))
    }

    /// Whether a stored value needs no rewrite: it is encrypted with the current key, or is plaintext while encryption
    /// is disabled. The first [`KEY_PREFIX_LEN`] bytes are enough.
    pub fn is_current(&self, prefix: &[u8]) -> bool {
        is_sealed(prefix) == self.primary_id().is_some() && KeyId::from_envelope(prefix) == self.primary_id()
    }
}

/// Whether a stored value is encrypted.
pub fn is_sealed(stored: &[u8]) -> bool {
    stored.starts_with(&MAGIC)
}

/// Returns the additional authenticated data: the header, then the name.
fn aad(header: &[u8], name: &str) -> Vec<u8> {
    [header, name.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &[u8] = b"{\"lineage\":\"l\"}";

    #[test]
    fn any_key_decrypts_and_the_first_key_encrypts() {
        let (old, new) = (Keys::new(&[[1; 32]], true), Keys::new(&[[2; 32], [1; 32]], true));
        let ciphertext = old.encrypt("a", VALUE.to_vec());
        assert_eq!(ciphertext.len(), VALUE.len() + OVERHEAD);
        assert!(!ciphertext.windows(7).any(|part| part == b"lineage"));
        assert_eq!(new.decrypt("a", ciphertext.clone()).unwrap(), VALUE);
        assert!(
            old.is_current(&ciphertext)
                && !new.is_current(&ciphertext)
                && new.is_current(&new.encrypt("a", VALUE.to_vec()))
        );
        let error = old.decrypt("a", new.encrypt("a", VALUE.to_vec())).unwrap_err();
        assert!(matches!(error, OpenError::NoKey(_)), "{error}");
        assert_eq!(
            format!("{old:?}").len(),
            format!("{:?}", Keys::new(&[[7; 32]], true)).len(),
            "only ids are printed"
        );
    }

    #[test]
    fn encryption_is_deterministic_and_the_nonce_depends_on_name_and_value() {
        let keys = Keys::new(&[[1; 32]], true);
        assert_eq!(keys.encrypt("a", VALUE.to_vec()), keys.encrypt("a", VALUE.to_vec()));
        assert_ne!(keys.encrypt("a", VALUE.to_vec())[12..36], keys.encrypt("b", VALUE.to_vec())[12..36]);
        assert_ne!(keys.encrypt("a", VALUE.to_vec())[12..36], keys.encrypt("a", b"x".to_vec())[12..36]);
    }

    #[test]
    fn decryption_fails_for_a_tampered_envelope_or_a_different_name() {
        let keys = Keys::new(&[[1; 32]], true);
        let ciphertext = keys.encrypt("a", VALUE.to_vec());
        assert_eq!(keys.decrypt("b", ciphertext.clone()), Err(OpenError::Corrupt));
        for at in 12..ciphertext.len() {
            let mut changed = ciphertext.clone();
            changed[at] ^= 1;
            assert_eq!(keys.decrypt("a", changed), Err(OpenError::Corrupt), "byte {at}");
        }
        for length in 4..ciphertext.len() {
            assert!(keys.decrypt("a", ciphertext[..length].to_vec()).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn values_stay_plaintext_when_encryption_is_disabled() {
        let off = Keys::new(&[[1; 32]], false);
        assert_eq!(off.encrypt("a", VALUE.to_vec()), VALUE);
        assert_eq!(off.decrypt("a", VALUE.to_vec()).unwrap(), VALUE);
        assert!(off.is_current(VALUE) && !off.encrypts() && !Keys::new(&[[1; 32]], true).is_current(VALUE));
        assert_eq!(off.decrypt("a", Keys::new(&[[1; 32]], true).encrypt("a", VALUE.to_vec())).unwrap(), VALUE);
        assert!(!Keys::new(&[], true).encrypts());
    }

    #[test]
    fn the_envelope_prefix_identifies_the_encryption_key() {
        let (old, new) = (Keys::new(&[[1; 32]], true), Keys::new(&[[2; 32]], true));
        let ciphertext = old.encrypt("a", VALUE.to_vec());
        let prefix = &ciphertext[..KEY_PREFIX_LEN];
        assert_eq!(KeyId::from_envelope(prefix), Some(KeyId::from_key(&[1; 32])));
        assert_eq!((KeyId::from_envelope(VALUE), old.primary_id()), (None, Some(KeyId::from_key(&[1; 32]))));
        assert_eq!((old.check(prefix), new.check(VALUE)), (Ok(()), Ok(())));
        assert_eq!(new.check(prefix), Err(OpenError::NoKey(KeyId::from_key(&[1; 32]))));
        assert!(old.is_current(prefix) && !new.is_current(prefix));
        // Truncated within the key ID: still an envelope, but with no known key.
        assert_eq!(old.check(&prefix[..KEY_PREFIX_LEN - 1]), Err(OpenError::Corrupt));
        assert!(!old.is_current(&prefix[..KEY_PREFIX_LEN - 1]));
        let both = new.with_decryption_keys(&[[1; 32]]);
        assert_eq!(
            (both.decrypt("a", ciphertext), both.primary_id()),
            (Ok(VALUE.to_vec()), Some(KeyId::from_key(&[2; 32])))
        );
    }
}
