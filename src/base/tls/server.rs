//! TLS settings of the API server: reads the certificate, key and CAs from PEM files and validates them.
//!
//! `quorate config check` and the server use the same functions, so the server starts if the check passes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::ResolvesServerCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::{CaSource, FileError, certificates, private_key, provider};

/// The `tls` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// The PEM file with the API certificate, followed by its CA chain.
    pub cert: PathBuf,
    /// The PEM file with the private key.
    pub key: PathBuf,
    /// The CAs that client certificates must come from, if `verify_incoming` is set.
    pub client_cas: Option<CaSource>,
}

/// Why TLS cannot be used. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file or directory cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// Both files are valid, but do not belong together.
    #[error("the key in {} does not belong to the certificate in {}", .key.display(), .cert.display())]
    KeyMismatch {
        /// Path of the certificate.
        cert: PathBuf,
        /// Path of the key.
        key: PathBuf,
    },
}

impl TlsError {
    /// The name of the invalid `tls` setting.
    pub fn key(&self) -> &'static str {
        match self {
            Self::File(file) => file.key,
            Self::KeyMismatch { .. } => "key",
        }
    }
}

impl Tls {
    /// Reads and checks all files.
    pub fn load(&self) -> Result<ServerConfig, TlsError> {
        self.server_config(Arc::new(SingleCertAndKey::from(self.load_key_pair()?)))
    }

    /// Builds a server configuration that takes its certificate from `resolver`.
    pub fn server_config(&self, resolver: Arc<dyn ResolvesServerCert>) -> Result<ServerConfig, TlsError> {
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| file_error("cert", &self.cert, &error))?;
        let builder = match &self.client_cas {
            Some(ca_source) => builder.with_client_cert_verifier(ca_source.client_verifier()?),
            None => builder.with_no_client_auth(),
        };
        Ok(builder.with_cert_resolver(resolver))
    }

    /// Reads the certificate and the key, and checks that they belong together.
    pub fn load_key_pair(&self) -> Result<CertifiedKey, TlsError> {
        let chain = certificates("cert", &self.cert)?;
        if chain.is_empty() {
            return Err(file_error("cert", &self.cert, &"no certificate in PEM format found"));
        }
        let key = private_key(&self.key)?;
        CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                TlsError::KeyMismatch { cert: self.cert.clone(), key: self.key.clone() }
            }
            error => file_error("cert", &self.cert, &error),
        })
    }
}

fn file_error(key: &'static str, path: &Path, reason: &dyn std::fmt::Display) -> TlsError {
    TlsError::File(FileError { key, path: path.to_owned(), why: reason.to_string() })
}
