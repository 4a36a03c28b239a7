//! Reads certificates and private keys from PEM files and directories.
//!
//! PEM parser errors quote the file, so they are never propagated.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_cluster::collections::Sort as _;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::CaSource;
use crate::secret::SecretString;
use crate::text_file::{self, ReadError};

/// The maximum PEM file size. The bundle of all public CAs is about 250 KB.
pub const FILE_MAX: u64 = 4 << 20;

/// The error for an unsupported key. rustls itself only reports that it cannot parse the key.
const UNSUPPORTED_KEY: &str = "the key is too short, damaged or of an unsupported type: generate one using RSA with 2048 \
                           to 8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";

/// An unusable TLS file or directory. No connection was attempted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{key}` {}: {why}", text_file::name(.path))]
pub struct FileError {
    /// The configuration key that specifies the path.
    pub key: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The human-readable reason.
    pub why: String,
}

impl FileError {
    pub(super) fn new(key: &'static str, path: &Path, reason: String) -> Self {
        Self { key, path: path.to_owned(), why: reason }
    }
}

/// Lists the CA files, sorted by name.
pub(super) fn list_ca_files(ca_source: &CaSource) -> Result<Vec<PathBuf>, FileError> {
    let dir = match ca_source {
        CaSource::File(path) => return Ok(vec![path.clone()]),
        CaSource::Directory(dir) => dir,
    };
    let paths = || -> std::io::Result<Vec<PathBuf>> {
        let paths: Result<Vec<_>, _> = fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path())).collect();
        let mut files: Vec<PathBuf> = paths?.into_iter().filter(|path| path.is_file()).collect();
        files.stable_sort();
        Ok(files)
    };
    paths().map_err(|error| FileError::new(ca_source.key(), dir, error.to_string()))
}

/// Reads all certificates in a file and skips other content. `key` is the configuration key, for errors.
pub fn certificates(key: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    Pem::read(key, path)?.certificates(key)
}

/// Reads a private key and checks that its type is supported.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    Pem::read("key", path)?.private_key()
}

/// PEM-encoded certificates or a key.
#[derive(Debug, Clone)]
pub struct Pem {
    /// Where the data came from, for errors.
    pub origin: PathBuf,
    /// The PEM data.
    pub text: SecretString,
}

impl Pem {
    pub(super) fn read(key: &'static str, path: &Path) -> Result<Self, FileError> {
        Ok(Self { origin: path.to_owned(), text: read(key, path)?.into() })
    }

    pub(super) fn certificates(&self, key: &'static str) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let text = self.text.expose();
        let parsed: Result<_, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        parsed.map_err(|error| FileError::new(key, &self.origin, describe_pem_error(&error, text).to_owned()))
    }

    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        let path = &self.origin;
        let text = self.text.expose();
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
            let reason = match error {
                _ if text.contains("ENCRYPTED") => {
                    "the key needs a passphrase; store it without one, readable to the agent only"
                }
                pem::Error::NoItemsFound => "no private key in PEM format found",
                error => describe_pem_error(&error, text),
            };
            FileError::new("key", path, reason.to_owned())
        })?;
        match super::provider().key_provider.load_private_key(key.clone_key()) {
            Ok(_) => Ok(key),
            Err(_) => Err(FileError::new("key", path, UNSUPPORTED_KEY.to_owned())),
        }
    }
}

fn describe_pem_error(error: &pem::Error, text: &str) -> &'static str {
    let is_joined = |line: &str| line.starts_with("-----BEGIN ") && line.contains("-----END ");
    match error {
        _ if text.lines().any(is_joined) => {
            "line breaks are missing: in PEM, -----BEGIN and -----END must be on their own lines (`echo \
             $KEY` needs quotes, and \\n must be a real line break)"
        }
        pem::Error::MissingSectionEnd { .. } => "an -----END line is missing: the file is truncated",
        pem::Error::IllegalSectionStart { .. } => "a -----BEGIN line does not end with five dashes",
        _ => "the text between -----BEGIN and -----END is not base64",
    }
}

/// Reads a file and normalizes its lines. The parser would skip a block whose first line is indented, has a byte order
/// mark, or was concatenated to another file without a newline.
fn read(key: &'static str, path: &Path) -> Result<String, FileError> {
    let file_error = |error| match error {
        ReadError::Io(error) => FileError::new(key, path, error.to_string()),
        error => FileError::new(key, path, format!("it {error}")),
    };
    let bytes = text_file::read_bytes(path, FILE_MAX).map_err(file_error)?;
    // Text outside of the blocks may have any encoding, and a directory may have other files.
    let text =
        text_file::decode_lossy(&bytes).replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    Ok(text.split(['\n', '\r']).map(str::trim).collect::<Vec<_>>().join("\n"))
}
