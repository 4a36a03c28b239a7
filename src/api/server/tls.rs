//! TLS of the API: reads certificate, key and authorities from PEM files, checks them against each other, and prepares
//! them for the listener.
//!
//! `quorate config check` and the start use the same [`Tls::load`], so a start works if the check passes.
//!
//! New connections get a renewed certificate. New authorities and settings need a restart.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::agent::handle::MetricsText;
pub use crate::tls::Authorities;
use crate::tls::{FileError, certificates, client_refusal, not_after, private_key, provider};

/// The time between two looks at the files of the certificate.
const RENEWAL_CHECK: Duration = Duration::from_secs(5);

/// The `tls` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// PEM file with the certificate of the API, then those of its authorities.
    pub cert: PathBuf,
    /// PEM file with its private key.
    pub key: PathBuf,
    /// `verify_incoming`: clients must present a certificate of one of these authorities.
    pub clients: Option<Authorities>,
}

/// Why TLS cannot be used. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file or directory cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// Both files are valid, but do not belong together.
    #[error("the key in {} does not belong to the certificate in {}", .key.display(), .cert.display())]
    Pair {
        /// Path of the certificate.
        cert: PathBuf,
        /// Path of the key.
        key: PathBuf,
    },
}

impl TlsError {
    /// The key of the `tls` block that is wrong.
    pub fn key(&self) -> &'static str {
        match self {
            Self::File(file) => file.key,
            Self::Pair { .. } => "key",
        }
    }
}

impl Tls {
    /// Reads and checks all files.
    pub fn load(&self) -> Result<ServerConfig, TlsError> {
        self.load_for(None).map(|(config, _)| config)
    }

    /// The same, and reports the expiry of the certificate to the metrics.
    pub(crate) fn load_for(
        &self,
        metrics: Option<Arc<dyn MetricsText>>,
    ) -> Result<(ServerConfig, Arc<Served>), TlsError> {
        let provider = provider();
        let served = Arc::new(Served::new(self.clone(), Arc::clone(&provider), metrics)?);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| wrong("cert", &self.cert, &error))?;
        let builder = match &self.clients {
            Some(authorities) => builder.with_client_cert_verifier(authorities.client_verifier()?),
            None => builder.with_no_client_auth(),
        };
        Ok((builder.with_cert_resolver(served.clone()), served))
    }

    /// Reads the certificate and the key, and checks that they belong together.
    fn pair(&self, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
        let chain = certificates("cert", &self.cert)?;
        if chain.is_empty() {
            return Err(wrong("cert", &self.cert, &"there is no certificate in PEM form in it"));
        }
        let key = private_key(&self.key)?;
        CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => TlsError::Pair { cert: self.cert.clone(), key: self.key.clone() },
            error => wrong("cert", &self.cert, &error),
        })
    }

    /// Data that changes when one of the two files changes.
    fn stamp(&self) -> Stamp {
        let of = |path: &Path| {
            fs::metadata(path).map(|meta| (meta.ino(), meta.size(), meta.mtime(), meta.mtime_nsec())).ok()
        };
        (of(&self.cert), of(&self.key))
    }
}

/// Logs why a handshake has failed. TLS cannot tell a client what is wrong with its certificate, so that is a warning.
/// Anybody can cause one, so there is one in a second at most.
pub(super) fn report_failed_handshake(error: &std::io::Error, client: Option<SocketAddr>) {
    static LAST_WARNING: AtomicU64 = AtomicU64::new(u64::MAX);
    let (second, client) = (crate::clock::now().mono.as_secs(), client.map(tracing::field::display));
    if let Some(reason) = client_refusal(error)
        && LAST_WARNING.swap(second, Ordering::Relaxed) != second
    {
        tracing::warn!(client, reason, "the API has refused the certificate of a client");
    } else {
        tracing::debug!(client, %error, "a handshake failed");
    }
}

fn wrong(key: &'static str, path: &Path, why: &dyn std::fmt::Display) -> TlsError {
    TlsError::File(FileError { key, path: path.to_owned(), why: why.to_string() })
}

/// Inode, size and time of both files; `None` if a file does not exist.
type Stamp = (Option<(u64, u64, i64, i64)>, Option<(u64, u64, i64, i64)>);

/// The certificate and key of the API. Each handshake checks whether the files have changed, so a renewed certificate
/// needs no restart. Files that do not belong together are ignored, because one of them may still be the old one.
#[derive(Debug)]
pub(crate) struct Served {
    tls: Tls,
    provider: Arc<CryptoProvider>,
    current: Mutex<(Stamp, Arc<CertifiedKey>)>,
    metrics: Option<Arc<dyn MetricsText>>,
}

impl Served {
    fn new(tls: Tls, provider: Arc<CryptoProvider>, metrics: Option<Arc<dyn MetricsText>>) -> Result<Self, TlsError> {
        let (stamp, pair) = (tls.stamp(), Arc::new(tls.pair(&provider)?));
        let served = Self { tls, provider, current: Mutex::new((stamp, Arc::clone(&pair))), metrics };
        served.publish_expiry(&pair);
        Ok(served)
    }

    fn publish_expiry(&self, pair: &CertifiedKey) {
        let ends = pair.cert.first().and_then(|certificate| not_after(certificate));
        if let (Some(metrics), Some(ends)) = (&self.metrics, ends) {
            metrics.api_certificate(ends);
        }
    }

    /// Looks for a renewed certificate regularly, so that the warning about its expiry also ends on an agent that gets no
    /// new connections. Never returns.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(RENEWAL_CHECK).await;
            self.newest();
        }
    }

    /// The certificate and key, read again if their files have changed.
    fn newest(&self) -> Arc<CertifiedKey> {
        // The pair is complete even if a thread panicked while it held the lock.
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let stamp = self.tls.stamp();
        if current.0 != stamp {
            // Store the stamp even if the files cannot be used, so that there is only one warning for each change.
            current.0 = stamp;
            match self.tls.pair(&self.provider) {
                Ok(pair) => {
                    self.publish_expiry(&pair);
                    current.1 = Arc::new(pair);
                    tracing::info!(cert = %self.tls.cert.display(), "the API has a new certificate");
                }
                Err(error) => tracing::warn!("the API keeps its old certificate: {error}"),
            }
        }
        Arc::clone(&current.1)
    }
}

impl ResolvesServerCert for Served {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.newest())
    }
}
