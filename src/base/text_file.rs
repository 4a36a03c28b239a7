//! Reads user-supplied text files: configuration, variables, keys, tokens, certificates and Terraform state.
//!
//! A file must be UTF-8, or UTF-16 with a byte order mark (BOM), as Windows writes it. The BOM is removed and line
//! endings are preserved. Other encodings are rejected, because guessing could change a value. Errors never contain
//! file contents.

use std::borrow::Cow;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use encoding_rs::UTF_8;

use crate::secret::{SecretString, looks_like_secret};

/// The maximum size of a token file or cluster key file, in bytes.
pub const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Why a file could not be read as text. The message continues a sentence that starts with the file's [`name`].
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error.
    #[error("cannot be read: {0}")]
    Io(io::Error),
    /// The file does not exist, and its path relies on shell expansion.
    #[error("does not exist: `~` and variables such as `$HOME` are not expanded, so use the full path")]
    NotExpanded,
    /// A directory, a pipe or a device.
    #[error("is not a regular file")]
    NotRegular,
    /// The file exceeds this size in bytes.
    #[error("is larger than {}", size(*.0))]
    TooLarge(u64),
    /// The file is binary, damaged, or in an unsupported encoding.
    #[error("is not UTF-8 text, or contains a NUL character: save it as UTF-8, or as UTF-16 with a byte order mark")]
    NotText,
}

impl ReadError {
    /// Whether there is no such file.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::NotFound)
    }

    /// The error for a path that could not be opened.
    pub fn from_open_error(path: &Path, error: io::Error) -> Self {
        let needs_expansion = path.iter().filter_map(|part| part.to_str()).any(needs_shell_expansion);
        if needs_expansion && error.kind() == io::ErrorKind::NotFound { Self::NotExpanded } else { Self::Io(error) }
    }
}

/// Reads a regular file of at most `bytes_max` bytes. Rejects pipes, so it never blocks on another process.
pub fn read(path: &Path, bytes_max: u64) -> Result<String, ReadError> {
    decode(&read_bytes(path, bytes_max)?).map(Cow::into_owned)
}

/// Reads a regular file without decoding it, for files that may also contain binary data.
pub fn read_bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, ReadError> {
    let flags = (rustix::fs::OFlags::NONBLOCK | rustix::fs::OFlags::NOCTTY).bits().cast_signed();
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(flags)
        .open(path)
        .map_err(|error| ReadError::from_open_error(path, error))?;
    if !file.metadata().map_err(ReadError::Io)?.is_file() {
        return Err(ReadError::NotRegular);
    }
    read_limited(file, bytes_max)
}

/// Reads a file passed on the command line. It may be a pipe, as in `-token-file <(pass show quorate)`.
pub fn read_argument(path: &Path, bytes_max: u64) -> Result<String, ReadError> {
    read_stream(File::open(path).map_err(|error| ReadError::from_open_error(path, error))?, bytes_max)
}

/// Reads a stream of at most `bytes_max` bytes to its end.
pub fn read_stream(stream: impl Read, bytes_max: u64) -> Result<String, ReadError> {
    decode(&read_limited(stream, bytes_max)?).map(Cow::into_owned)
}

/// Reads a file that contains one token, and trims surrounding whitespace.
pub fn read_secret(path: &Path) -> Result<SecretString, ReadError> {
    Ok(read(path, SECRET_BYTES_MAX)?.trim().into())
}

/// Returns the keys in a one-key-per-line file, with their line numbers. Skips `#` comments, and byte order marks left
/// by concatenating files.
pub fn key_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let keys =
        text.lines().map(|line| line.trim_start_matches('\u{feff}').split('#').next().unwrap_or_default().trim());
    (1..).zip(keys).filter(|(_, key)| !key.is_empty())
}

/// Decodes a file's contents. A NUL is an error, because UTF-16 without a BOM and UTF-32 can otherwise be valid input.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, ReadError> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    if has_errors || text.contains('\0') { Err(ReadError::NotText) } else { Ok(text) }
}

/// Decodes a file's contents and replaces invalid bytes, for files whose comments may have any encoding.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Formats a path for a message. Redacts it if it looks like the secret itself instead of a path.
pub fn name(path: &Path) -> String {
    let text = path.to_string_lossy();
    if looks_like_secret(&text) { "(a key or token instead of a file path)".to_owned() } else { text.into() }
}

/// Whether a path component relies on shell expansion: `~`, `~name`, `$HOME`, `${HOME}`, `%APPDATA%`.
pub fn needs_shell_expansion(part: &str) -> bool {
    let is_name = |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '_' | '{' | '('));
    let is_windows_variable = part.strip_prefix('%').is_some_and(|rest| is_name(rest) && rest.contains('%'));
    part.starts_with('~') || part.split('$').skip(1).any(is_name) || is_windows_variable
}

fn read_limited(stream: impl Read, bytes_max: u64) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    stream.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes).map_err(ReadError::Io)?;
    if bytes.len() as u64 > bytes_max { Err(ReadError::TooLarge(bytes_max)) } else { Ok(bytes) }
}

fn size(bytes: u64) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{} MiB", bytes >> 20),
        10.. => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn all_supported_encodings_decode_to_the_same_text(text in "[a-z =\"\r\né€😀]{0,40}") {
            let marked = format!("\u{feff}{text}");
            for bytes in [
                text.clone().into_bytes(),
                marked.clone().into_bytes(),
                utf16_of(&marked, u16::to_le_bytes),
                utf16_of(&marked, u16::to_be_bytes),
            ] {
                prop_assert_eq!(&*decode(&bytes).unwrap(), &text);
                prop_assert_eq!(&*decode_lossy(&bytes), &text);
            }
        }
    }

    #[test]
    fn other_encodings_and_binary_data_are_rejected() {
        for (name, bytes) in [
            ("UTF-16LE without a BOM", &b"a\0b\0"[..]),
            ("UTF-16BE without a BOM", b"\0a\0b"),
            ("truncated UTF-16", b"\xff\xfea\0b"),
            ("an unpaired surrogate", b"\xff\xfe\x00\xd8"),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0"),
            ("Latin-1", b"a\ncaf\xe9\n"),
            ("a NUL", b"port = 1\n\0"),
        ] {
            assert!(matches!(decode(bytes), Err(ReadError::NotText)), "{name}");
        }
    }

    #[test]
    fn only_a_regular_file_within_the_limit_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let said = |name: &str| read(&dir.path().join(name), 1024).unwrap_err().to_string();
        std::fs::write(dir.path().join("large"), [b'x'; 1025]).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, dir.path().join("pipe"), rustix::fs::Mode::RWXU).unwrap();
        assert_eq!(said("large"), "is larger than 1 KiB");
        assert_eq!([said("pipe"), said(".")], ["is not a regular file"; 2]);
        assert!(said("gone").starts_with("cannot be read: No such file"));
        for name in ["~/key", "$HOME/key", "a-${ENV}", "%APPDATA%/key"] {
            assert!(said(name).contains("are not expanded"), "{name}");
        }
        std::fs::write(dir.path().join("token"), "\u{feff} hunter2\r\n").unwrap();
        assert_eq!(read_secret(&dir.path().join("token")).unwrap().expose(), "hunter2");
    }
}
