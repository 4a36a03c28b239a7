//! Helpers for forward-compatible records, which a later release can extend.
//!
//! An extensible record is a JSON object, declared with `Record::json`. Three rules keep it compatible across releases:
//!
//! 1. A field added after a release is optional: `#[serde(default, skip_serializing_if = "is_default")]`.
//! 2. The record has `#[serde(flatten)] unknown: UnknownFields`, as does every nested object that may gain fields.
//! 3. Code modifies the value that it read instead of building a new one, which would drop the unknown fields.
//!
//! A field that an older leader must not ignore also needs a cluster version `Feature`.

use std::collections::BTreeMap;

use quorate_proto::bincode_derive::de::{BorrowDecoder, Decoder};
use quorate_proto::bincode_derive::enc::Encoder;
use quorate_proto::bincode_derive::error::{DecodeError, EncodeError};
use quorate_proto::bincode_derive::{BorrowDecode, Decode, Encode};
use serde::{Deserialize, Serialize};

/// Preserves the record fields that a later release wrote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnknownFields(BTreeMap<String, serde_json::Value>);

impl UnknownFields {
    /// Drops a field that only an earlier release uses. Returns whether the record had it.
    pub fn remove(&mut self, key: &str) -> bool {
        self.0.remove(key).is_some()
    }
}

/// Whether a field has its default value and can be omitted.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A field that is omitted from its struct's binary encoding, so that released agents can still decode the struct.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Unencoded<T>(pub T);

impl<T> Encode for Unencoded<T> {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<T: Default, C> Decode<C> for Unencoded<T> {
    fn decode<D: Decoder<Context = C>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

impl<'de, T: Default, C> BorrowDecode<'de, C> for Unencoded<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

/// Stores a `Vec<u8>` or `[u8; N]` as base64, with `#[serde(with = "extensible::bytes")]`.
pub mod bytes {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Serializes bytes as base64.
    pub fn serialize<S: Serializer>(bytes: &impl AsRef<[u8]>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    /// Deserializes bytes from base64.
    pub fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<Vec<u8>>>(deserializer: D) -> Result<T, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)?;
        T::try_from(bytes).map_err(|_| D::Error::custom("wrong number of bytes"))
    }
}

/// Stores a time as Unix microseconds, with `#[serde(with = "extensible::time")]`.
pub mod time {
    use jiff::Timestamp;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Serializes a time as Unix microseconds.
    pub fn serialize<S: Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_i64(time.as_microsecond())
    }

    /// Deserializes a time from Unix microseconds.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        Timestamp::from_microsecond(i64::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Deserialize, Serialize, UnknownFields, is_default};

    #[derive(Debug, Serialize, Deserialize)]
    struct Sample {
        #[serde(with = "super::bytes")]
        hash: [u8; 2],
        #[serde(default, skip_serializing_if = "is_default")]
        count: u64,
        #[serde(flatten)]
        unknown: UnknownFields,
    }

    #[test]
    fn a_time_is_stored_in_whole_microseconds() {
        let time = "2026-10-25T02:30:00.123456789+01:00".parse().unwrap();
        let stored = super::time::serialize(&time, serde_json::value::Serializer).unwrap();
        assert_eq!(stored, json!(1_792_891_800_123_456_i64));
        let read = super::time::deserialize(&stored).unwrap();
        assert_eq!(super::time::serialize(&read, serde_json::value::Serializer).unwrap(), stored);
    }

    #[test]
    fn a_changed_record_keeps_the_fields_of_a_later_release() {
        let mut stored = json!({"hash": "AQI=", "later": {"list": [u64::MAX, -1, null, "text"]}});
        let mut sample: Sample = serde_json::from_str(&stored.to_string()).unwrap();
        assert_eq!((sample.hash, sample.count), ([1, 2], 0));
        sample.count = 3;
        stored["count"] = json!(3);
        assert_eq!(serde_json::to_value(sample).unwrap(), stored);
    }
}
