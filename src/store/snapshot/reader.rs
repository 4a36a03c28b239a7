//! Reads and verifies a snapshot from chunks of any size.

use quorate_proto::message::VALUE_MAX;

use super::{CHECKSUM_LEN, FORMAT, HEADER_MAX, Header, LENGTH_PREFIX_LEN, MAGIC, PREAMBLE_LEN};

/// Why the input is not a usable snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The input does not start with the snapshot magic number.
    #[error(
        "it is not a snapshot: use a file written by `quorate snapshot save`, and decompress it if it is compressed"
    )]
    NotSnapshot,
    /// The snapshot was written by a newer version.
    #[error(
        "it has format {0}, but this version supports {FORMAT}: it is damaged, or needs a newer version of Quorate"
    )]
    NewerFormat(u32),
    /// The snapshot is truncated.
    #[error("it is truncated after {0} bytes: copy it again, or use another snapshot")]
    Truncated(u64),
    /// The snapshot is corrupt.
    #[error("it is damaged ({0}): copy it again, or use another snapshot")]
    Damaged(&'static str),
}

/// A part of a snapshot.
#[derive(Clone, PartialEq, Eq)]
pub enum Item {
    /// The verified header, which is always the first item.
    Header(Box<Header>),
    /// A key and its stored value, unverified until [`Reader::finish`] succeeds.
    Register(String, Vec<u8>),
}

/// Omits values, because they may contain secrets.
impl std::fmt::Debug for Item {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Header(header) => header.fmt(f),
            Self::Register(key, value) => write!(f, "{key} ({} bytes)", value.len()),
        }
    }
}

/// The section that the reader expects next.
#[derive(Debug, Default)]
enum Section {
    #[default]
    Preamble,
    Header(usize),
    Lengths,
    Register(usize, usize),
    Checksum,
    End,
}

/// Reads and verifies one snapshot incrementally.
#[derive(Default)]
pub struct Reader {
    next_section: Section,
    /// The bytes of the next section received so far.
    buffer: Vec<u8>,
    hasher: blake3::Hasher,
    position: u64,
    size: Option<u64>,
    registers_left: u64,
    last_key: String,
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").field("position", &self.position).finish_non_exhaustive()
    }
}

impl Reader {
    /// Consumes a chunk, and returns the items that it completes.
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<Vec<Item>, ReadError> {
        let mut items = Vec::new();
        while !bytes.is_empty() {
            let section_len = match self.next_section {
                Section::Preamble => PREAMBLE_LEN,
                Section::Header(length) => length + CHECKSUM_LEN,
                Section::Lengths => LENGTH_PREFIX_LEN,
                Section::Register(key_len, value_len) => key_len + value_len,
                Section::Checksum => CHECKSUM_LEN,
                Section::End => return Err(ReadError::Damaged("unexpected trailing data")),
            };
            self.buffer.reserve_exact(section_len - self.buffer.len());
            let (chunk, remaining) = bytes.split_at(bytes.len().min(section_len - self.buffer.len()));
            self.buffer.extend_from_slice(chunk);
            self.position += chunk.len() as u64;
            bytes = remaining;
            if matches!(self.next_section, Section::Preamble)
                && MAGIC.iter().zip(&self.buffer).any(|(expected, actual)| expected != actual)
            {
                return Err(ReadError::NotSnapshot);
            }
            if self.buffer.len() == section_len {
                items.extend(self.parse_section()?);
            }
        }
        Ok(items)
    }

    /// The size of the whole file, once its header is read.
    pub fn size(&self) -> Option<u64> {
        self.size
    }

    /// Checks, at the end of the input, that the whole snapshot was received intact.
    pub fn finish(&self) -> Result<(), ReadError> {
        if matches!(self.next_section, Section::End) { Ok(()) } else { Err(ReadError::Truncated(self.position)) }
    }

    fn parse_section(&mut self) -> Result<Option<Item>, ReadError> {
        let mut bytes = std::mem::take(&mut self.buffer);
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte));
        let item = match self.next_section {
            Section::Preamble => {
                let (format, length) =
                    (number(&bytes[MAGIC.len()..PREAMBLE_LEN - 4]), number(&bytes[PREAMBLE_LEN - 4..]));
                self.next_section = match u32::try_from(format).unwrap_or(u32::MAX) {
                    FORMAT if length <= HEADER_MAX => Section::Header(length),
                    0..=FORMAT => return Err(ReadError::Damaged("invalid format version or header length")),
                    version => return Err(ReadError::NewerFormat(version)),
                };
                self.hasher.update(&bytes);
                return Ok(None);
            }
            Section::Lengths => {
                let (key_len, value_len) = (number(&bytes[..2]), number(&bytes[2..]));
                let end = self.position + (key_len + value_len + CHECKSUM_LEN) as u64;
                if key_len == 0 || value_len > VALUE_MAX || Some(end) > self.size {
                    return Err(ReadError::Damaged("a register has an impossible size"));
                }
                self.hasher.update(&bytes);
                self.next_section = Section::Register(key_len, value_len);
                return Ok(None);
            }
            Section::Checksum | Section::End => {
                if self.hasher.finalize() != bytes[..] {
                    return Err(ReadError::Damaged("it does not match its checksum"));
                }
                self.next_section = Section::End;
                return Ok(None);
            }
            Section::Header(length) => Item::Header(Box::new(self.parse_header(&bytes, length)?)),
            Section::Register(length, _) => {
                self.hasher.update(&bytes);
                let key = String::from_utf8(bytes.drain(..length).collect()).ok().filter(|key| *key > self.last_key);
                self.last_key = key.ok_or(ReadError::Damaged("invalid register key"))?;
                self.registers_left -= 1;
                Item::Register(self.last_key.clone(), bytes)
            }
        };
        self.next_section = if self.registers_left == 0 { Section::Checksum } else { Section::Lengths };
        Ok(Some(item))
    }

    fn parse_header(&mut self, bytes: &[u8], length: usize) -> Result<Header, ReadError> {
        let (text, checksum) = bytes.split_at(length);
        if self.hasher.update(text).finalize() != *checksum {
            return Err(ReadError::Damaged("its header does not match its checksum"));
        }
        self.hasher.update(checksum);
        let header = serde_json::from_slice::<Header>(text).ok().filter(|header| header.cluster().is_some());
        let header = header.ok_or(ReadError::Damaged("its header cannot be read"))?;
        self.size = Some(header.bytes.saturating_add(self.position + CHECKSUM_LEN as u64));
        self.registers_left = header.registers;
        Ok(header)
    }
}
