//! Reloads the API's TLS certificate when its files change, and logs failed handshakes.
//!
//! New connections get a renewed certificate. New CAs and settings need a restart.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_agent::handle::MetricsText;
pub use quorate_base::tls::CaSource;
pub use quorate_base::tls::server::{Tls, TlsError};
use quorate_base::tls::{client_rejection_reason, validity};
use quorate_core::health::CertificateValidity;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// How often the certificate files are checked for changes.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Logs a failed handshake. A rejected client certificate is a warning, because TLS cannot report the details to the
/// client. Any client can trigger one, so warnings are limited to one per second.
pub(super) fn report_failed_handshake(error: &std::io::Error, client: Option<SocketAddr>) {
    static LAST_WARNING: AtomicU64 = AtomicU64::new(u64::MAX);
    let (second, client) = (quorate_base::clock::now().mono.as_secs(), client.map(tracing::field::display));
    if let Some(reason) = client_rejection_reason(error)
        && LAST_WARNING.swap(second, Ordering::Relaxed) != second
    {
        tracing::warn!(client, reason, "rejected client certificate");
    } else {
        tracing::debug!(client, %error, "TLS handshake failed");
    }
}

/// Inode, size and time of both files; `None` if a file does not exist.
type FileVersions = (Option<(u64, u64, i64, i64)>, Option<(u64, u64, i64, i64)>);

fn file_versions(tls: &Tls) -> FileVersions {
    let version_of =
        |path: &Path| fs::metadata(path).map(|meta| (meta.ino(), meta.size(), meta.mtime(), meta.mtime_nsec())).ok();
    (version_of(&tls.cert), version_of(&tls.key))
}

/// The certificate and key of the API. Each handshake checks whether the files have changed, so a renewed certificate
/// needs no restart. Files that do not belong together are ignored, because one of them may still be the old one.
#[derive(Debug)]
pub(crate) struct ReloadingCertificate {
    tls: Tls,
    current: Mutex<(FileVersions, Arc<CertifiedKey>)>,
    metrics: Arc<dyn MetricsText>,
}

impl ReloadingCertificate {
    /// Reads the files, and returns a server configuration that follows their changes.
    pub(crate) fn load(tls: &Tls, metrics: Arc<dyn MetricsText>) -> Result<(ServerConfig, Arc<Self>), TlsError> {
        let (versions, pair) = (file_versions(tls), Arc::new(tls.load_key_pair()?));
        let resolver = Arc::new(Self { tls: tls.clone(), current: Mutex::new((versions, Arc::clone(&pair))), metrics });
        resolver.publish_expiry(&pair);
        Ok((tls.server_config(resolver.clone())?, resolver))
    }

    fn publish_expiry(&self, pair: &CertifiedKey) {
        if let Some((not_before, not_after)) = pair.cert.first().and_then(|certificate| validity(certificate)) {
            self.metrics.set_api_certificate(CertificateValidity { not_before, not_after });
        }
    }

    /// Periodically checks for a renewed certificate, so that the expiry warning clears even without new connections.
    /// Never returns.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
            self.reload_if_changed();
        }
    }

    /// The certificate and key, read again if their files have changed.
    fn reload_if_changed(&self) -> Arc<CertifiedKey> {
        // The pair is complete even if a thread panicked while it held the lock.
        let mut current = self.current.lock();
        let versions = file_versions(&self.tls);
        if current.0 != versions {
            // Record the file versions even if the files are unusable, so that each change logs only one warning.
            current.0 = versions;
            match self.tls.load_key_pair() {
                Ok(pair) => {
                    self.publish_expiry(&pair);
                    current.1 = Arc::new(pair);
                    tracing::info!(cert = %self.tls.cert.display(), "reloaded the API certificate");
                }
                Err(error) => tracing::warn!("failed to reload the API certificate, keeping the old one: {error}"),
            }
        }
        Arc::clone(&current.1)
    }
}

impl ResolvesServerCert for ReloadingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.reload_if_changed())
    }
}
