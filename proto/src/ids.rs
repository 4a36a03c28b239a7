//! IDs and counters used in messages. Each has its own type, so that two `u64`s are never confused.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::hex;

/// Maximum length of a member ID, in bytes.
pub const MEMBER_ID_MAX: usize = 63;

/// An error from parsing a [`MemberId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MemberIdError {
    /// The ID is empty.
    #[error("an ID must not be empty")]
    Empty,
    /// The ID exceeds the maximum length.
    #[error("an ID must have at most {MEMBER_ID_MAX} characters, found {0}")]
    TooLong(usize),
    /// The ID contains a character other than letters, digits, `.`, `_` and `-`.
    #[error("an ID may contain only letters, digits, `.`, `_` and `-`, found {0:?}")]
    Character(char),
}

/// An agent's ID: 1 to 63 characters from `A-Z a-z 0-9 . _ -`. The lowest in byte order becomes the leader. Clones
/// share the string, because every message, voter and run contains one.
#[derive(Clone, Eq)]
pub struct MemberId {
    /// The first eight bytes as an integer, which settles most comparisons. Padded with zeros, which no ID contains.
    prefix: u64,
    text: Arc<str>,
}

impl MemberId {
    /// Validates and creates an ID.
    pub fn new(text: impl Into<String>) -> Result<Self, MemberIdError> {
        let text = text.into();
        if text.is_empty() {
            return Err(MemberIdError::Empty);
        }
        if text.len() > MEMBER_ID_MAX {
            return Err(MemberIdError::TooLong(text.len()));
        }
        if let Some(invalid_char) = text.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')))
        {
            return Err(MemberIdError::Character(invalid_char));
        }
        let mut prefix_bytes = [0; 8];
        for (to, from) in prefix_bytes.iter_mut().zip(text.bytes()) {
            *to = from;
        }
        Ok(Self { prefix: u64::from_be_bytes(prefix_bytes), text: text.into() })
    }

    /// Returns the ID as a string.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether `prefix` holds the entire ID and at least one padding byte.
    #[inline]
    fn is_short(&self) -> bool {
        self.text.len() < size_of::<u64>()
    }
}

impl PartialEq for MemberId {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.prefix == other.prefix && (self.is_short() || self.text == other.text)
    }
}

impl Ord for MemberId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match self.prefix.cmp(&other.prefix) {
            Ordering::Equal if !self.is_short() => self.text.cmp(&other.text),
            order => order,
        }
    }
}

impl PartialOrd for MemberId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for MemberId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemberId").field(&self.text).finish()
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for MemberId {
    type Err = MemberIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl Encode for MemberId {
    fn encode<E: bincode::enc::Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
        self.as_str().encode(encoder)
    }
}

impl<C> Decode<C> for MemberId {
    fn decode<D: bincode::de::Decoder<Context = C>>(decoder: &mut D) -> Result<Self, bincode::error::DecodeError> {
        let text = String::decode(decoder)?;
        Self::new(text).map_err(|e| bincode::error::DecodeError::OtherString(e.to_string()))
    }
}

bincode::impl_borrow_decode!(MemberId);

impl Serialize for MemberId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for MemberId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

macro_rules! random_128 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
        pub struct $name(pub [u8; 16]);

        impl fmt::Display for $name {
            /// Writes the first eight bytes in hex, which is enough to distinguish IDs in logs.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex(&self.0[..8]))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }
    };
}

random_128!(
    /// A random 128-bit ID generated with a data directory. A new directory is a new instance
    /// (docs/internals/protocol.md, R21).
    Instance
);
random_128!(
    /// A random 128-bit ID generated at startup, unique to each process (docs/internals/protocol.md, "Durable state").
    BootNonce
);
random_128!(
    /// A cluster's permanent ID: the hash of its bootstrap proposal (docs/internals/protocol.md, F2).
    ClusterId
);

/// The BLAKE3 hash of a large value, which identifies it on disk and on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct BlobHash(pub [u8; 32]);

impl BlobHash {
    /// Returns the hash of these contents.
    pub fn from_contents(contents: &[u8]) -> Self {
        Self(*blake3::hash(contents).as_bytes())
    }
}

impl fmt::Display for BlobHash {
    /// Writes the full hash in hex, because it is also used as a file name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for BlobHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0[..8]))
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
        #[derive(Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next number.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// The monotonically increasing number of a leadership term. Runs carry it as a fencing token.
    Epoch
);
number!(
    /// A write's sequence number within its epoch, starting at 1.
    Seq
);
number!(
    /// A durable number that strictly increases at each agent start (gossip rule G8: `max(stored + 1, unix ms)`).
    Generation
);

/// The version that uniquely identifies a write batch (invariant I3). Ordered by epoch, then sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct WriteVersion {
    /// The epoch in which the batch was written.
    pub epoch: Epoch,
    /// The batch's sequence number within the epoch.
    pub seq: Seq,
}

impl fmt::Display for WriteVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.seq)
    }
}
