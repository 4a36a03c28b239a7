//! Reads the lineage, serial and hashes of a Terraform state. The rest is treated as bytes.

use std::collections::BTreeMap;

use md5::{Digest, Md5};
use serde_json::value::RawValue;

use super::{CONTENT_MAX, StateFile, StateVersion};

/// Maximum lineage length. Terraform uses a UUID.
const LINEAGE_MAX: usize = 128;

/// Why content was rejected as a Terraform state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContentError {
    /// The state exceeds the size limit.
    #[error("the state has {} bytes, the limit is {CONTENT_MAX} ({} MiB); split the module, or configure another backend", .0, CONTENT_MAX >> 20)]
    TooLarge(usize),
    /// The content is not JSON, or is missing `lineage` or `serial`.
    #[error("this is not a Terraform state: {0}")]
    Malformed(String),
}

/// Whether a state is empty, encrypted or readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentKind {
    /// A state that Terraform wrote with no resources or outputs.
    Blank,
    /// A state encrypted by OpenTofu. The lineage and serial are copies of encrypted values and must not be changed.
    /// Early OpenTofu versions omit them.
    Encrypted,
    /// Any other state.
    Plain,
}

/// Lineage, serial, size and hashes of a state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateMetadata {
    /// Identifies the state across all its versions. Empty if Terraform failed to check for an existing state.
    pub lineage: String,
    /// Increases with each version of a lineage.
    pub serial: u64,
    /// Size in bytes.
    pub size: u64,
    /// The MD5 hash, for Terraform.
    pub md5: [u8; 16],
    /// The BLAKE3 hash, used to compare contents.
    pub hash: [u8; 32],
    /// Whether the state is empty, encrypted or readable.
    pub kind: ContentKind,
}

impl ContentKind {
    fn from_file(file: &StateFile<'_>) -> Self {
        if file.is_encrypted() {
            Self::Encrypted
        } else if file.is_blank() {
            Self::Blank
        } else {
            Self::Plain
        }
    }
}

impl StateMetadata {
    /// Checks a state's size and extracts its metadata. Other fields are ignored, because they vary between Terraform
    /// versions and OpenTofu may encrypt them.
    pub fn parse(bytes: &[u8]) -> Result<Self, ContentError> {
        if bytes.len() > CONTENT_MAX { Err(ContentError::TooLarge(bytes.len())) } else { Self::parse_unbounded(bytes) }
    }

    /// Extracts the metadata of an existing state file, with no size limit.
    pub fn parse_unbounded(bytes: &[u8]) -> Result<Self, ContentError> {
        let file = StateFile::parse(bytes).map_err(|error| sanitize_parse_error(&error))?;
        let kind = ContentKind::from_file(&file);
        let (lineage, serial) = match (file.lineage, file.serial) {
            (Some(lineage), Some(serial)) => (lineage, serial),
            (lineage, serial) if kind == ContentKind::Encrypted => {
                (lineage.unwrap_or_default(), serial.unwrap_or_default())
            }
            (None, _) => return Err(ContentError::Malformed("missing field `lineage`".to_owned())),
            (_, None) => return Err(ContentError::Malformed("missing field `serial`".to_owned())),
        };
        if lineage.len() > LINEAGE_MAX {
            return Err(ContentError::Malformed(format!("its lineage has {} characters", lineage.len())));
        }
        let hash = *blake3::hash(bytes).as_bytes();
        Ok(Self { lineage, serial, size: bytes.len() as u64, md5: md5(bytes), hash, kind })
    }
}

/// Rejects a user-supplied file that Terraform could not read, in cases where parsing the metadata would succeed or
/// give an obscure error.
pub(super) fn check_encoding(bytes: &[u8]) -> Result<(), ContentError> {
    let reason = match bytes {
        [0xef, 0xbb, 0xbf, ..] => "it starts with a byte order mark (BOM); save it as UTF-8 without one".to_owned(),
        _ if bytes.contains(&0) => "it is UTF-16 or binary data; save it as UTF-8".to_owned(),
        _ if bytes.trim_ascii_start().starts_with(b"[") => "it is a list, not an object".to_owned(),
        _ => match std::str::from_utf8(bytes) {
            Ok(_) => return Ok(()),
            Err(error) => format!("byte {} is not UTF-8; save it as UTF-8", error.valid_up_to()),
        },
    };
    Err(ContentError::Malformed(reason))
}

/// Sanitizes a parse error. The parser quotes values of the wrong type, which could leak a secret or the whole state.
fn sanitize_parse_error(error: &serde_json::Error) -> ContentError {
    let text = error.to_string();
    ContentError::Malformed(if error.is_data() && !text.starts_with("missing field") {
        let position = format!("line {} column {}", error.line(), error.column());
        format!("expected an object with a string `lineage` and a numeric `serial` at {position}")
    } else {
        text
    })
}

/// Rewrites a state's lineage and serial. All other values are preserved byte for byte; only the order of top-level
/// fields and the whitespace between them may change.
pub(super) fn with_lineage(bytes: &[u8], lineage: &str, serial: u64) -> Result<Vec<u8>, ContentError> {
    let parse_error = |error: serde_json::Error| sanitize_parse_error(&error);
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(bytes).map_err(parse_error)?;
    let (lineage, serial) = (serde_json::to_string(lineage).map_err(parse_error)?, serial.to_string());
    let mut text = String::with_capacity(bytes.len() + lineage.len());
    for (name, value) in fields.iter().map(|(name, value)| (name.as_str(), value.get())) {
        let value = match name {
            "lineage" | "serial" => continue,
            _ => value,
        };
        text.push_str(&serde_json::to_string(name).map_err(parse_error)?);
        text.extend([":", value, ","]);
    }
    Ok(format!("{{{text}\"lineage\":{lineage},\"serial\":{serial}}}").into_bytes())
}

/// Rewrites a readable state as the version that follows `previous`, or as a first version.
pub(crate) fn with_version(bytes: &[u8], previous: Option<&StateVersion>) -> Option<Vec<u8>> {
    let metadata = StateMetadata::parse_unbounded(bytes).ok().filter(|it| it.kind != ContentKind::Encrypted)?;
    match previous {
        Some(previous) => with_lineage(bytes, &previous.lineage, previous.serial.checked_add(1)?).ok(),
        None if metadata.lineage.is_empty() => with_lineage(bytes, &derive_lineage(metadata.hash), 1).ok(),
        None => with_lineage(bytes, &metadata.lineage, 1).ok(),
    }
}

/// Derives a deterministic lineage from the hash of a state that has none.
pub(super) fn derive_lineage(hash: [u8; 32]) -> String {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash[..16]);
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}

/// Returns the MD5 hash that Terraform uses to detect transfer errors. It does not protect against attackers.
pub fn md5(bytes: &[u8]) -> [u8; 16] {
    Md5::digest(bytes).into()
}

#[cfg(test)]
mod tests {
    use quorate_proto::hex;

    use super::*;

    #[test]
    fn only_state_metadata_is_parsed() {
        let content =
            StateMetadata::parse(br#"{"version":4,"serial":3,"lineage":"l","resources":[{"a":[1,{}]}]}"#).unwrap();
        assert_eq!((content.lineage.as_str(), content.serial, content.size), ("l", 3, 65));
        assert_eq!(hex(&md5(b"")), "d41d8cd98f00b204e9800998ecf8427e");
    }

    #[test]
    fn parse_errors_identify_the_encoding_and_do_not_leak_values() {
        let said =
            |bytes: &[u8]| check_encoding(bytes).and_then(|()| StateMetadata::parse(bytes)).unwrap_err().to_string();
        assert!(said(b"\xef\xbb\xbf{}").contains("byte order mark"));
        assert!(said(b"\xff\xfe{\0}\0").contains("UTF-16"));
        assert!(said(b"{\"serial\":1,\"lineage\":\"l\",\"o\":\"\xe9\"}").contains("byte 31 is not UTF-8"));
        assert!(said(br#"["l", 1]"#).contains("a list"));
        for text in [r#""{\"password\":\"hunter2\"}""#, r#"{"serial":"hunter2"}"#] {
            let said = said(text.as_bytes());
            assert!(said.contains("line 1 column") && !said.contains("hunter2"), "{said}");
        }
    }

    #[test]
    fn an_invalid_state_is_refused() {
        for bad in [
            &b""[..],
            b"{}",
            b"null",
            br#"{"serial":1}"#,
            br#"{"serial":-1,"lineage":"l"}"#,
            br#"{"serial":1,"lineage":"l"} x"#,
            b"\xff",
        ] {
            assert!(
                matches!(StateMetadata::parse(bad), Err(ContentError::Malformed(_))),
                "{}",
                String::from_utf8_lossy(bad)
            );
        }
        assert_eq!(StateMetadata::parse(&vec![0; CONTENT_MAX + 1]), Err(ContentError::TooLarge(CONTENT_MAX + 1)));
    }

    #[test]
    fn a_state_without_lineage_gets_one() {
        let bytes = br#"{"version":4,"serial":0,"lineage":"","resources":[{"n":1.0e400,"s":"\u00e9 }"}]}"#;
        let content = StateMetadata::parse(bytes).unwrap();
        assert_eq!((content.lineage.as_str(), content.serial), ("", 0));
        let lineage = derive_lineage(content.hash);
        assert!(uuid::Uuid::parse_str(&lineage).is_ok() && lineage == derive_lineage(content.hash));
        let expected = r#"{"resources":[{"n":1.0e400,"s":"\u00e9 }"}],"version":4,"lineage":"l\"","serial":7}"#;
        assert_eq!(String::from_utf8(with_lineage(bytes, "l\"", 7).unwrap()).unwrap(), expected);
        assert_eq!(StateMetadata::parse(expected.as_bytes()).unwrap().serial, 7);
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let deep = format!(r#"{{"serial":1,"lineage":"l","x":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
        assert!(StateMetadata::parse(deep.as_bytes()).is_ok());
    }
}
