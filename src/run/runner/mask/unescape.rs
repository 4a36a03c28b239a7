//! Decodes the JSON escapes or percent-encoding in arbitrary output, and maps positions in the result back to that output.

/// A way to write any character as a sequence of others.
#[derive(Clone, Copy)]
pub(super) enum Escaping {
    Json,
    /// As in a URL or a form.
    Percent,
}

/// Output with one level of escapes decoded. Invalid escapes are kept, and an incomplete one at the end is left out.
pub(super) struct Unescaped {
    pub(super) bytes: Vec<u8>,
    /// The end of each escape, as offsets into `bytes` and into the source.
    escape_ends: Vec<(usize, usize)>,
}

/// Why an escape cannot be decoded.
enum NoEscape {
    /// The output ends, but more of it could complete the escape.
    Incomplete,
    Invalid,
}

impl Unescaped {
    /// Returns `None` if the result would equal the source.
    pub(super) fn new(source: &[u8], escaping: Escaping) -> Option<Self> {
        let (first_byte, decode): (u8, fn(&[u8]) -> _) = match escaping {
            Escaping::Json => (b'\\', decode_json),
            Escaping::Percent => (b'%', decode_percent),
        };
        if !source.contains(&first_byte) {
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

/// Decodes the percent-encoded character at the start of `text`, and returns its length. A byte that starts no UTF-8
/// sequence is Latin-1.
fn decode_percent(text: &[u8]) -> Result<(char, usize), NoEscape> {
    let mut bytes = vec![percent_byte(text)?];
    loop {
        match std::str::from_utf8(&bytes) {
            Ok(decoded) => {
                return decoded.chars().next().map(|first| (first, 3 * bytes.len())).ok_or(NoEscape::Invalid);
            }
            Err(error) if error.error_len().is_none() => match percent_byte(&text[3 * bytes.len()..]) {
                Ok(byte) => bytes.push(byte),
                Err(NoEscape::Incomplete) => return Err(NoEscape::Incomplete),
                Err(NoEscape::Invalid) => break,
            },
            Err(_) => break,
        }
    }
    Ok((char::from(bytes[0]), 3))
}

/// Reads the `%XX` at the start of `text`.
fn percent_byte(text: &[u8]) -> Result<u8, NoEscape> {
    match text {
        [b'%', rest @ ..] => u8::try_from(hex_number(rest, 2)?).map_err(|_| NoEscape::Invalid),
        [] => Err(NoEscape::Incomplete),
        _ => Err(NoEscape::Invalid),
    }
}

/// Decodes the JSON escape at the start of `text`, and returns its length.
fn decode_json(text: &[u8]) -> Result<(char, usize), NoEscape> {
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
    match text {
        [b'\\', b'u', rest @ ..] => hex_number(rest, 4),
        [] | [b'\\'] => Err(NoEscape::Incomplete),
        _ => Err(NoEscape::Invalid),
    }
}

/// Reads a number of `length` hexadecimal digits at the start of `text`.
fn hex_number(text: &[u8], length: usize) -> Result<u16, NoEscape> {
    let digits = &text[..text.len().min(length)];
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return Err(NoEscape::Invalid);
    }
    let digits = std::str::from_utf8(digits).ok().filter(|digits| digits.len() == length);
    digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()).ok_or(NoEscape::Incomplete)
}
