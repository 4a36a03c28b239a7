//! The settings for Vault, including those from the environment.

use std::path::PathBuf;

use quorate_base::secret::{SecretString, without_credentials};

use crate::consul::settings::{Tls, Transport};

/// `vault { .. }`, when it is enabled.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    /// With scheme, as configured.
    pub address: String,
    /// Empty: none.
    pub namespace: String,
    /// Token; empty: none was found.
    pub token: SecretString,
    /// The file that the token comes from, if it is a file. Another program may renew the token there.
    pub token_file: Option<PathBuf>,
    /// The token is a wrapping token.
    pub unwrap_token: bool,
    /// The agent renews the token.
    pub renew_token: bool,
    /// TLS.
    pub tls: Tls,
    /// Connections.
    pub transport: Transport,
}

impl std::fmt::Debug for Settings {
    /// Without the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings")
            .field("address", &without_credentials(&self.address))
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}
