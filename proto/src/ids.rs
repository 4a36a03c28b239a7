//! Names and numbers in messages. Each has its own type, so that two `u64`s are never confused.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Longest member id, in bytes.
pub const MEMBER_ID_MAX: usize = 63;

/// Why a text is not a [`MemberId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MemberIdError {
    /// Nothing changed; give a name.
    #[error("an id may not be empty")]
    Empty,
    /// Nothing changed; shorten it.
    #[error("an id has at most {MEMBER_ID_MAX} characters, this one has {0}")]
    TooLong(usize),
    /// Nothing changed; use letters, digits, `.`, `_` and `-`.
    #[error("an id has only letters, digits, `.`, `_` and `-`, found {0:?}")]
    Character(char),
}

/// The name of an agent: 1 to 63 of `A-Z a-z 0-9 . _ -`. The lowest in byte order leads. Copies share the text: it is
/// in every message, voter and run.
#[derive(Clone, Eq)]
pub struct MemberId {
    /// The first eight bytes as a number. It decides most comparisons. Missing bytes are zero, which no name has.
    start: u64,
    text: Arc<str>,
}

impl MemberId {
    /// Checks a name.
    pub fn new(text: impl Into<String>) -> Result<Self, MemberIdError> {
        let text = text.into();
        if text.is_empty() {
            return Err(MemberIdError::Empty);
        }
        if text.len() > MEMBER_ID_MAX {
            return Err(MemberIdError::TooLong(text.len()));
        }
        if let Some(bad) = text.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))) {
            return Err(MemberIdError::Character(bad));
        }
        let mut start = [0; 8];
        for (to, from) in start.iter_mut().zip(text.bytes()) {
            *to = from;
        }
        Ok(Self { start: u64::from_be_bytes(start), text: text.into() })
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether `start` has the whole name and its end.
    #[inline]
    fn is_short(&self) -> bool {
        self.text.len() < size_of::<u64>()
    }
}

impl PartialEq for MemberId {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.start == other.start && (self.is_short() || self.text == other.text)
    }
}

impl Ord for MemberId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match self.start.cmp(&other.start) {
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
            /// The first eight bytes in hex: enough to tell two apart in a log line.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0[..8].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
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
    /// 128 random bits made with a data directory: a new directory is a new instance (docs/protocol.md, R21).
    Instance
);
random_128!(
    /// 128 random bits made at process start: two processes never share one (docs/protocol.md, "Durable state").
    BootNonce
);
random_128!(
    /// The hash of the founding proposal (docs/protocol.md, F2): one for ever per cluster.
    ClusterId
);

/// BLAKE3 of the contents of a large value: its name on disk and on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct BlobHash(pub [u8; 32]);

impl BlobHash {
    /// The hash of these contents.
    pub fn of(contents: &[u8]) -> Self {
        Self(*blake3::hash(contents).as_bytes())
    }
}

impl fmt::Display for BlobHash {
    /// The complete hash in hex, because it is also the name of a file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for BlobHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..8].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
        #[derive(Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// The next number.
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
    /// Number of a leadership; only ever grows. Also the fencing token that work carries.
    Epoch
);
number!(
    /// Number of a write within one epoch, from 1.
    Seq
);
number!(
    /// Number of an agent's start: durable, strictly growing (gossip rule G8: `max(stored + 1, unix ms)`).
    Generation
);

/// Identifies one write batch for ever (invariant I3). Ordered by epoch, then seq.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct Stamp {
    /// The leadership that wrote it.
    pub epoch: Epoch,
    /// Its number in that leadership.
    pub seq: Seq,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.seq)
    }
}
