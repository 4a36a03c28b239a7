//! The cluster's keyring: a primary key that encrypts, and additional keys that only decrypt.

use std::fmt;
use std::str::FromStr;

use super::Key;
use crate::{from_hex, hex};

/// Maximum number of keys in a ring. A rotation needs two. The cost of a forged datagram grows with this number.
pub const RING_MAX: usize = 8;

const FINGERPRINT_CONTEXT: &str = "quorate 2026 v1 group key fingerprint";

/// Identifies a key without revealing it: 8 bytes of a hash, shown as 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint([u8; 8]);

impl Fingerprint {
    /// Returns the fingerprint of a key.
    pub fn from_key(key: &Key) -> Self {
        let mut truncated = [0; 8];
        truncated.copy_from_slice(&key.derive(FINGERPRINT_CONTEXT, &[])[..8]);
        Self(truncated)
    }

    /// Returns the key fingerprint as bytes.
    pub(super) fn bytes(self) -> [u8; 8] {
        self.0
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

/// The error returned for an invalid fingerprint string.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a key fingerprint must be 16 hexadecimal digits")]
pub struct ParseFingerprintError;

impl FromStr for Fingerprint {
    type Err = ParseFingerprintError;

    fn from_str(text: &str) -> Result<Self, ParseFingerprintError> {
        from_hex(text).map(Self).ok_or(ParseFingerprintError)
    }
}

/// An error from building a keyring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// There is no key.
    #[error("a keyring needs at least one key")]
    Empty,
    /// More than [`RING_MAX`].
    #[error("found {0} keys, but a keyring can have at most {RING_MAX}")]
    TooMany(usize),
    /// A key is duplicated.
    #[error("key {0} is listed twice")]
    Duplicate(Fingerprint),
}

/// A keyring: the primary key, which encrypts, followed by decrypt-only keys. Holds 1 to [`RING_MAX`] distinct keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Ring(Vec<(Fingerprint, Key)>);

impl Ring {
    /// Creates a ring with the first key as the primary.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Result<Self, RingError> {
        let keys: Vec<_> = keys.into_iter().map(|key| (Fingerprint::from_key(&key), key)).collect();
        if keys.is_empty() {
            return Err(RingError::Empty);
        }
        if keys.len() > RING_MAX {
            return Err(RingError::TooMany(keys.len()));
        }
        let duplicate = keys
            .iter()
            .enumerate()
            .find(|(n, (fingerprint, _))| keys[..*n].iter().any(|(other, _)| other == fingerprint));
        match duplicate {
            Some((_, (fingerprint, _))) => Err(RingError::Duplicate(*fingerprint)),
            None => Ok(Self(keys)),
        }
    }

    /// Creates a ring with a single key.
    pub fn single(key: Key) -> Self {
        Self(vec![(Fingerprint::from_key(&key), key)])
    }

    /// Returns the fingerprint of the encryption key.
    pub fn primary(&self) -> Fingerprint {
        self.0[0].0
    }

    /// Returns all fingerprints, the primary first.
    pub fn fingerprints(&self) -> impl ExactSizeIterator<Item = Fingerprint> + '_ {
        self.0.iter().map(|(fingerprint, _)| *fingerprint)
    }

    /// Returns all keys, the primary first.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Key> + '_ {
        self.0.iter().map(|(_, key)| key)
    }

    /// Returns the key with this fingerprint.
    pub fn key(&self, fingerprint: Fingerprint) -> Option<&Key> {
        self.0.iter().find(|(other, _)| *other == fingerprint).map(|(_, key)| key)
    }

    /// Whether the ring contains the key with this fingerprint.
    pub fn contains(&self, fingerprint: Fingerprint) -> bool {
        self.key(fingerprint).is_some()
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.fingerprints().map(|fingerprint| fingerprint.to_string())).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_bytes(&[byte; 32]).unwrap()
    }

    #[test]
    fn a_keyring_has_a_primary_key_and_rejects_empty_duplicate_or_oversized_key_lists() {
        let ring = Ring::new([key(1), key(2)]).unwrap();
        assert_eq!(ring.primary(), Fingerprint::from_key(&key(1)));
        assert!(ring.contains(Fingerprint::from_key(&key(2))) && !ring.contains(Fingerprint::from_key(&key(3))));
        assert_eq!(Ring::new([]), Err(RingError::Empty));
        assert_eq!(Ring::new([key(1), key(2), key(1)]), Err(RingError::Duplicate(Fingerprint::from_key(&key(1)))));
        assert_eq!(Ring::new((0..9).map(key)), Err(RingError::TooMany(9)));
    }

    #[test]
    fn fingerprints_round_trip_and_keyring_debug_output_shows_only_fingerprints() {
        let fingerprint = Fingerprint::from_key(&key(0x41));
        assert_eq!(fingerprint.to_string().parse(), Ok(fingerprint));
        for wrong in ["", "0123456789abcde", "0123456789abcdeg", "0123456789abcdef0", "+123456789abcdef"] {
            assert_eq!(wrong.parse::<Fingerprint>(), Err(ParseFingerprintError));
        }
        assert_eq!(format!("{:?}", Ring::single(key(0x41))), format!("[\"{fingerprint}\"]"));
    }
}
