//! A long-lived HTTP client that follows its certificate files.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use reqwest::ClientBuilder;
use rustls::ClientConfig;

use crate::tls::{self, ClientFiles, ExpectedAddress, FileError};

/// Why an HTTP client cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// A certificate or key cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The other settings are invalid.
    #[error("{}", tls::format_causes(.0))]
    Client(reqwest::Error),
}

/// An HTTP client that is replaced when its certificates change. Swapping only the certificates would leave the old
/// ones in effect for open connections and resumed TLS sessions.
#[derive(Clone)]
pub struct RenewingClient(Arc<Shared>);

struct Shared {
    settings: Settings,
    current: Mutex<Generation>,
}

struct Settings {
    tls: tls::Client,
    expected: Option<ExpectedAddress>,
    builder: Box<dyn Fn(ClientConfig) -> ClientBuilder + Send + Sync>,
}

/// The client for one version of the files.
struct Generation {
    files: ClientFiles,
    tls_config: ClientConfig,
    client: reqwest::Client,
}

impl Settings {
    fn build(&self, files: ClientFiles) -> Result<Generation, SetupError> {
        let tls_config = self.tls.build(&files, self.expected.clone())?;
        let client = (self.builder)(tls_config.clone()).build().map_err(SetupError::Client)?;
        Ok(Generation { files, tls_config, client })
    }
}

impl RenewingClient {
    /// Reads the certificates. `builder` is called again after each renewal.
    pub fn new(
        tls: tls::Client,
        expected: Option<ExpectedAddress>,
        builder: impl Fn(ClientConfig) -> ClientBuilder + Send + Sync + 'static,
    ) -> Result<Self, SetupError> {
        let settings = Settings { tls, expected, builder: Box::new(builder) };
        let current = Mutex::new(settings.build(settings.tls.last_good_files()?)?);
        Ok(Self(Arc::new(Shared { settings, current })))
    }

    /// Returns the client for the next request.
    pub fn current(&self) -> reqwest::Client {
        self.renew().client.clone()
    }

    /// Returns the TLS configuration for the next connection.
    pub fn tls_config(&self) -> ClientConfig {
        self.renew().tls_config.clone()
    }

    fn renew(&self) -> MutexGuard<'_, Generation> {
        let Shared { settings, current } = &*self.0;
        let mut current = current.lock();
        if let Some(files) = settings.tls.last_good_files().ok().filter(|files| !files.is_same(&current.files)) {
            match settings.build(files) {
                Ok(renewed) => *current = renewed,
                Err(error) => tracing::warn!(%error, "failed to switch to the new certificates"),
            }
        }
        current
    }
}

impl fmt::Debug for RenewingClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RenewingClient").field(&self.0.settings.tls).finish()
    }
}
