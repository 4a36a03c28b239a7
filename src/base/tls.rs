//! TLS for all clients and servers: trust stores, identities and readable errors.
//!
//! A certificate is trusted if a trusted CA signed it (checked by `webpki`), or if it is itself one of the configured
//! certificates. Go and OpenSSL accept the latter even with `CA:TRUE`, which `openssl req -x509` sets. Its names,
//! validity and key usage are still checked (`pinned`). Go and OpenSSL also accept CA-issued leaf certificates with
//! `CA:TRUE`, and X.509 version 1 client certificates (`issued`).
//!
//! Revocation is not checked. `api/server/tls.rs` reloads renewed server certificates, and `renewal` those of clients.

mod error_text;
mod files;
mod go_roots;
mod hello;
mod issued;
mod names;
mod p521;
mod pinned;
mod probe;
mod refusal;
mod renewal;
pub mod server;
mod verify;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};

pub use self::error_text::{TlsProblem, client_rejection_reason, explain, format_causes, tls_problem};
pub use self::files::{FILE_MAX, FileError, Pem, certificates, private_key};
pub use self::go_roots::config_for_environment;
pub use self::names::{names, validity};
pub use self::probe::Probe;
pub(crate) use self::renewal::ClientFiles;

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
#[derive(Debug, Clone, Default)]
pub struct Inline {
    /// The trusted CAs.
    pub ca_pem: Option<Pem>,
    /// The client certificate and key.
    pub identity: Option<(Pem, Pem)>,
}

impl Inline {
    /// Checks that the certificates can be parsed, and that the key belongs to its certificate.
    pub fn check(&self) -> Result<(), FileError> {
        self.ca_pem.as_ref().map(parse_ca).transpose()?;
        self.identity.iter().try_for_each(|(cert, key)| parse_key_pair(cert, key).map(drop))
    }
}

/// An IP address that a server's certificate must contain instead of the server's host.
#[derive(Debug, Clone)]
pub struct ExpectedAddress {
    pub(crate) host: ServerName<'static>,
    pub(crate) address: ServerName<'static>,
}

impl Client {
    /// Reads the files and builds the rustls configuration.
    pub fn config(&self) -> Result<ClientConfig, FileError> {
        let trusted = self.used_ca_source().map(CaSource::read).transpose()?.map(Arc::new);
        let key_pair = self.identity.as_ref().map(|(cert, key)| read_key_pair(cert, key)).transpose()?.map(Arc::new);
        self.build(&ClientFiles { trusted, key_pair }, None)
    }

    /// Builds the rustls configuration from the last good contents of the files, using `inline` where no file is
    /// configured.
    pub fn config_with(&self, inline: &Inline, expected: Option<ExpectedAddress>) -> Result<ClientConfig, FileError> {
        let mut files = self.last_good_files()?;
        if let (None, Some(pem), true) = (&files.trusted, &inline.ca_pem, self.verify) {
            files.trusted = Some(Arc::new(parse_ca(pem)?));
        }
        if let (None, Some((cert, key))) = (&files.key_pair, &inline.identity) {
            files.key_pair = Some(Arc::new(parse_key_pair(cert, key)?));
        }
        self.build(&files, expected)
    }

    fn used_ca_source(&self) -> Option<&CaSource> {
        self.ca_source.as_ref().filter(|_| self.verify)
    }

    pub(crate) fn build(
        &self,
        files: &ClientFiles,
        expected: Option<ExpectedAddress>,
    ) -> Result<ClientConfig, FileError> {
        let provider = provider();
        let verifier = match files.trusted.as_deref() {
            Some(trusted) => verify::ServerVerifier::with_roots(trusted.clone(), &provider)
                .map_err(|error| FileError::new("ca_cert", &PathBuf::new(), error.to_string()))?,
            None if self.verify => verify::ServerVerifier::with_system_roots(&provider),
            None => verify::ServerVerifier::insecure(&provider),
        };
        // SNI cannot carry an address, and sending the host could select another certificate.
        let enable_sni = expected.is_none();
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| FileError::new("cert", &PathBuf::new(), error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier.with_expected_address(expected)));
        let mut config = match files.key_pair.clone() {
            None => builder.with_no_client_auth(),
            Some(key_pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key_pair))),
        };
        config.enable_sni = enable_sni;
        hello::keep_small(&mut config);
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

fn read_key_pair(cert: &Path, key: &Path) -> Result<CertifiedKey, FileError> {
    parse_key_pair(&Pem::read("cert", cert)?, &Pem::read("key", key)?)
}

/// Parses a client's certificate and key, and checks that they belong together.
fn parse_key_pair(cert: &Pem, key: &Pem) -> Result<CertifiedKey, FileError> {
    let cert_error = |error: rustls::Error| match error {
        rustls::Error::InconsistentKeys(_) => {
            let reason = format!("the key in {} does not belong to it ({error})", key.origin.display());
            FileError::new("cert", &cert.origin, reason)
        }
        error => FileError::new("cert", &cert.origin, error.to_string()),
    };
    let chain = cert.certificates("cert")?;
    if chain.is_empty() {
        return Err(FileError::new("cert", &cert.origin, "no certificate in PEM format found".to_owned()));
    }
    let (key, provider) = (key.private_key()?, provider());
    let Some(public_key) = issued::legacy_public_key(&chain[0]) else {
        return CertifiedKey::from_der(chain, key, &provider).map_err(cert_error);
    };
    let key = provider.key_provider.load_private_key(key).map_err(cert_error)?;
    if key.public_key().is_some_and(|derived_key| derived_key != public_key) {
        return Err(cert_error(InconsistentKeys::KeyMismatch.into()));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn parse_ca(pem: &Pem) -> Result<verify::TrustedCertificates, FileError> {
    build_trust_store("ca_cert", &pem.origin, std::slice::from_ref(pem))
}

/// Builds a trust store from PEM data. `key` and `path` identify the setting in errors.
fn build_trust_store(key: &'static str, path: &Path, pems: &[Pem]) -> Result<verify::TrustedCertificates, FileError> {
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
