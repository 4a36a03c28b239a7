//! Decodes the JSON escapes in arbitrary output, and maps positions in the result back to that output.

/// Output with one level of JSON escapes decoded. Other backslashes are kept, and an incomplete escape at the end is
/// left out.
pub(super) struct Unescaped {
    pub(super) bytes: Vec<u8>,
    /// The end of each escape, as offsets into `bytes` and into the source.
    escape_ends: Vec<(usize, usize)>,
}

/// Why a backslash cannot be decoded.
enum NoEscape {
    /// The output ends, but more of it could complete the escape.
    Incomplete,
    Invalid,
}

impl Unescaped {
    /// Returns `None` if the result would equal the source.
    pub(super) fn new(source: &[u8]) -> Option<Self> {
        if !source.contains(&b'\\') {
            return None;
        }
        let (mut bytes, mut escape_ends, mut offset) = (Vec::with_capacity(source.len()), Vec::new(), 0);
        while offset < source.len() {
            match decode(&source[offset..]) {
                Ok((character, length)) => {
                    bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    offset += length;
                    escape_ends.push((bytes.len(), offset));
                }
                Err(NoEscape::Incomplete) => break,
                Err(NoEscape::Invalid) => {
                    bytes.push(source[offset]);
                    offset += 1;
                }
            }
        }
        (bytes.len() < source.len()).then_some(Self { bytes, escape_ends })
    }

    /// Converts an offset into `bytes` to an offset into the source.
    pub(super) fn source_offset(&self, offset: usize) -> usize {
        let earlier = &self.escape_ends[..self.escape_ends.partition_point(|(end, _)| *end <= offset)];
        earlier.last().map_or(offset, |(end, source_end)| source_end + offset - end)
    }
}

/// Decodes the escape at the start of `text`, and returns its length.
fn decode(text: &[u8]) -> Result<(char, usize), NoEscape> {
    let character = match text {
        [b'\\', literal @ (b'"' | b'\\' | b'/'), ..] => char::from(*literal),
        [b'\\', b'b', ..] => '\x08',
        [b'\\', b'f', ..] => '\x0c',
        [b'\\', b'n', ..] => '\n',
        [b'\\', b'r', ..] => '\r',
        [b'\\', b't', ..] => '\t',
        _ => {
            let first = code_unit(text)?;
            let second = if (0xd800..0xdc00).contains(&first) { Some(code_unit(&text[6..])?) } else { None };
            let character = char::decode_utf16(std::iter::once(first).chain(second)).next().and_then(Result::ok);
            return character.map(|it| (it, 6 * it.len_utf16())).ok_or(NoEscape::Invalid);
        }
    };
    Ok((character, 2))
}

/// Reads the `\uXXXX` at the start of `text`.
fn code_unit(text: &[u8]) -> Result<u16, NoEscape> {
    let digits = match text {
        [b'\\', b'u', rest @ ..] => &rest[..rest.len().min(4)],
        [] | [b'\\'] => return Err(NoEscape::Incomplete),
        _ => return Err(NoEscape::Invalid),
    };
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return Err(NoEscape::Invalid);
    }
    let digits = std::str::from_utf8(digits).ok().filter(|digits| digits.len() == 4);
    digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()).ok_or(NoEscape::Incomplete)
}
