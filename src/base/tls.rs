//! TLS for all clients and servers: trust stores, identities and readable errors.
//!
//! A certificate is trusted if a trusted CA signed it (checked by `webpki`), or if it is itself one of the configured
//! certificates. Go and OpenSSL accept the latter even with `CA:TRUE`, which `openssl req -x509` sets. Its names,
//! validity and key usage are still checked (`pinned`). Go and OpenSSL also accept CA-issued leaf certificates with
//! `CA:TRUE`, and X.509 version 1 client certificates (`issued`).
//!
//! Revocation is not checked. `api/server/tls.rs` reloads renewed server certificates.

mod error_text;
mod files;
mod issued;
mod names;
mod p521;
mod pinned;
mod probe;
mod refusal;
pub mod server;
mod verify;

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};

pub use self::error_text::{TlsProblem, client_rejection_reason, explain, format_causes, tls_problem};
pub use self::files::{FILE_MAX, FileError, Pem, certificates, private_key};
pub use self::names::{names, validity};
pub use self::probe::Probe;

/// Where to load trusted CA certificates from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaSource {
    /// One PEM file.
    File(PathBuf),
    /// A directory of PEM files. Subdirectories are ignored.
    Directory(PathBuf),
}

/// Client-side TLS settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// Whether the server's certificate is checked at all.
    pub verify: bool,
    /// The trusted CAs, or `None` for the system CAs.
    pub ca_source: Option<CaSource>,
    /// PEM files with the client certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Default for Client {
    fn default() -> Self {
        Self { verify: true, ca_source: None, identity: None }
    }
}

/// Certificates and keys that have no file of their own, such as those in a kubeconfig.
#[derive(Debug, Default)]
pub struct Inline {
    /// The trusted CAs.
    pub ca_pem: Option<Pem>,
    /// The client certificate and key.
    pub identity: Option<(Pem, Pem)>,
}

/// An IP address that a server's certificate must contain instead of the server's host.
#[derive(Debug)]
pub struct ExpectedAddress {
    pub(crate) host: ServerName<'static>,
    pub(crate) address: ServerName<'static>,
}

impl Client {
    /// Reads the files and builds the rustls configuration.
    pub fn config(&self) -> Result<ClientConfig, FileError> {
        self.config_with(&Inline::default(), None)
    }

    /// Builds the rustls configuration, using `inline` where no file is configured.
    pub fn config_with(&self, inline: &Inline, expected: Option<ExpectedAddress>) -> Result<ClientConfig, FileError> {
        let provider = provider();
        let cert_error = |path: &PathBuf, error: rustls::Error| FileError::new("cert", path, error.to_string());
        let verifier = match (&self.ca_source, self.verify) {
            (_, false) => verify::ServerVerifier::insecure(&provider),
            (None, true) => match &inline.ca_pem {
                Some(pem) => verify::ServerVerifier::with_roots(
                    build_trust_store("ca_cert", &pem.origin, std::slice::from_ref(pem))?,
                    &provider,
                )
                .map_err(|error| FileError::new("ca_cert", &pem.origin, error.to_string()))?,
                None => verify::ServerVerifier::with_system_roots(&provider),
            },
            (Some(ca_source), true) => verify::ServerVerifier::with_roots(ca_source.read()?, &provider)
                .map_err(|error| FileError::new(ca_source.key(), ca_source.path(), error.to_string()))?,
        };
        // SNI cannot carry an address, and sending the host could select another certificate.
        let enable_sni = expected.is_none();
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| FileError::new("cert", &PathBuf::new(), error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier.with_expected_address(expected)));
        let identity = match &self.identity {
            Some((cert, key)) => Some((Pem::read("cert", cert)?, Pem::read("key", key)?)),
            None => inline.identity.clone(),
        };
        let mut config = match &identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let chain = cert.certificates("cert")?;
                let cert = &cert.origin;
                if chain.is_empty() {
                    return Err(FileError::new("cert", cert, "no certificate in PEM format found".to_owned()));
                }
                let key = key.private_key()?;
                match issued::legacy_public_key(&chain[0]) {
                    None => builder.with_client_auth_cert(chain, key).map_err(|error| cert_error(cert, error))?,
                    Some(public_key) => {
                        let key =
                            provider.key_provider.load_private_key(key).map_err(|error| cert_error(cert, error))?;
                        if key.public_key().is_some_and(|derived_key| derived_key != public_key) {
                            return Err(cert_error(cert, InconsistentKeys::KeyMismatch.into()));
                        }
                        builder
                            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
                    }
                }
            }
        };
        config.enable_sni = enable_sni;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }
}

impl CaSource {
    /// Returns a verifier that requires a client certificate from one of these CAs.
    pub fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, FileError> {
        let verifier = verify::ClientVerifier::with_roots(self.read()?, &provider());
        verifier
            .map(|verifier| Arc::new(verifier) as Arc<dyn ClientCertVerifier>)
            .map_err(|error| FileError::new(self.key(), self.path(), error.to_string()))
    }

    /// Returns the configuration key, `ca_cert` or `ca_path`.
    pub fn key(&self) -> &'static str {
        match self {
            Self::File(_) => "ca_cert",
            Self::Directory(_) => "ca_path",
        }
    }

    fn path(&self) -> &PathBuf {
        match self {
            Self::File(path) | Self::Directory(path) => path,
        }
    }

    fn read(&self) -> Result<verify::TrustedCertificates, FileError> {
        let pems: Result<Vec<_>, _> =
            files::list_ca_files(self)?.iter().map(|file| Pem::read(self.key(), file)).collect();
        build_trust_store(self.key(), self.path(), &pems?)
    }
}

/// Builds a trust store from PEM data. `key` and `path` identify the setting in errors.
fn build_trust_store(
    key: &'static str,
    path: &std::path::Path,
    pems: &[Pem],
) -> Result<verify::TrustedCertificates, FileError> {
    let mut trusted =
        verify::TrustedCertificates { roots: RootCertStore::empty(), pinned_hashes: std::collections::BTreeSet::new() };
    for pem in pems {
        for certificate in pem.certificates(key)? {
            trusted.add(certificate).map_err(|error| FileError::new(key, &pem.origin, error.to_string()))?;
        }
    }
    if trusted.pinned_hashes.is_empty() {
        return Err(FileError::new(key, path, "no certificate in PEM format found".to_owned()));
    }
    Ok(trusted)
}

/// Returns the crypto provider for all connections.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.kx_groups.push(&p521::P521);
    Arc::new(provider)
}

#[cfg(test)]
mod tests;
