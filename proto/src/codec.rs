//! Encodes and decodes wire values, with a size limit on every decode. This is the only module that calls bincode.
//!
//! The format is bincode 2 "standard" (little-endian, variable-length integers). Other code calls [`encode`] and
//! `decode_*`, so that the library can be replaced (bincode is no longer maintained).
//!
//! The encoding is canonical. bincode alone would also accept the number 1 as three, five or nine bytes. These decoders
//! reject bytes that [`encode`] would not produce, so encoded values can be hashed and compared.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};

/// Maximum memory, in bytes, that the length prefixes in a datagram may claim.
pub const DATAGRAM_LIMIT: usize = 4 * 1024;
/// Maximum size of a value decoded from a control frame.
pub const FRAME_LIMIT: usize = 32 * 1024 * 1024;

/// A type that can be encoded and decoded.
pub trait Wire: bincode::Encode + bincode::Decode<()> {}
impl<T: bincode::Encode + bincode::Decode<()>> Wire for T {}

/// An encoding or decoding error. Nothing changed.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The input is not a value of this type: unrelated, truncated, from a newer version, or malicious. Not retryable.
    #[error("decode: {0}")]
    Decode(String),
    /// Bytes were left over.
    #[error("decode: {0} trailing bytes")]
    Trailing(usize),
    /// The encoding is not canonical, for example a small number in a long form.
    #[error("decode: the encoding is not canonical")]
    NotCanonical,
    /// A local value exceeds the limit. This is a bug.
    #[error("encode: {0}")]
    Encode(String),
}

fn config<const LIMIT: usize>() -> Configuration<LittleEndian, Varint, Limit<LIMIT>> {
    bincode::config::standard().with_limit::<LIMIT>()
}

/// Encodes a value. Control messages never exceed [`FRAME_LIMIT`].
pub fn encode<T: bincode::Encode>(value: &T) -> Result<Vec<u8>, CodecError> {
    bincode::encode_to_vec(value, config::<FRAME_LIMIT>()).map_err(|e| CodecError::Encode(e.to_string()))
}

/// Decodes exactly one value from a datagram's bytes.
pub fn decode_datagram<T: Wire>(bytes: &[u8]) -> Result<T, CodecError> {
    reject_trailing(bytes, decode_limited::<T, DATAGRAM_LIMIT>(bytes)?)
}

/// Decodes exactly one value from a frame's bytes.
pub fn decode_frame<T: Wire>(bytes: &[u8]) -> Result<T, CodecError> {
    reject_trailing(bytes, decode_limited::<T, FRAME_LIMIT>(bytes)?)
}

/// Decodes one value from the start of `bytes`, and returns it with the number of bytes consumed.
pub fn decode_prefix<T: Wire>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    decode_limited::<T, DATAGRAM_LIMIT>(bytes)
}

fn decode_limited<T: Wire, const LIMIT: usize>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let (value, consumed): (T, usize) =
        bincode::decode_from_slice(bytes, config::<LIMIT>()).map_err(|e| CodecError::Decode(e.to_string()))?;
    let mut comparer = ComparingWriter { remaining: &bytes[..consumed] };
    match bincode::encode_into_writer(&value, &mut comparer, config::<LIMIT>()) {
        Ok(()) if comparer.remaining.is_empty() => Ok((value, consumed)),
        _ => Err(CodecError::NotCanonical),
    }
}

fn reject_trailing<T>(bytes: &[u8], (value, consumed): (T, usize)) -> Result<T, CodecError> {
    match bytes.len() - consumed {
        0 => Ok(value),
        trailing_len => Err(CodecError::Trailing(trailing_len)),
    }
}

/// A writer that compares the new encoding with the bytes that were read, without a copy.
struct ComparingWriter<'a> {
    remaining: &'a [u8],
}

impl bincode::enc::write::Writer for ComparingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        match self.remaining.strip_prefix(bytes) {
            Some(remaining) => {
                self.remaining = remaining;
                Ok(())
            }
            None => Err(bincode::error::EncodeError::Other("differs")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_in_a_longer_form_than_needed_is_refused() {
        assert_eq!(decode_datagram::<u64>(&[250]).unwrap(), 250);
        for long in [&[251, 250, 0][..], &[252, 250, 0, 0, 0], &[253, 250, 0, 0, 0, 0, 0, 0, 0]] {
            assert!(matches!(decode_datagram::<u64>(long), Err(CodecError::NotCanonical)), "{long:?}");
        }
        assert_eq!(decode_datagram::<u64>(&[251, 251, 0]).unwrap(), 251);
    }

    #[test]
    fn bytes_left_over_or_missing_are_refused() {
        assert!(matches!(decode_frame::<u64>(&[1, 2]), Err(CodecError::Trailing(1))));
        assert!(matches!(decode_frame::<u64>(&[]), Err(CodecError::Decode(_))));
        assert_eq!(decode_prefix::<u64>(&[1, 2]).unwrap(), (1, 1));
    }

    #[test]
    fn a_hostile_length_allocates_nothing() {
        let mut bytes = vec![253];
        bytes.extend_from_slice(&u64::MAX.to_le_bytes());
        assert!(matches!(decode_datagram::<Vec<u8>>(&bytes), Err(CodecError::Decode(_))));
        assert!(matches!(decode_frame::<Vec<String>>(&bytes), Err(CodecError::Decode(_))));
        assert!(matches!(decode_datagram::<Vec<u8>>(&[251, 1, 16]), Err(CodecError::Decode(_))));
    }
}
