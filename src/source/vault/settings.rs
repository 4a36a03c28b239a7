//! The settings for Vault, including those from the environment.

use std::path::PathBuf;

use quorate_base::credential::Credential;
use quorate_base::secret::without_credentials;

use crate::consul::settings::{Tls, Transport};

/// `vault { .. }`, when it is enabled.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    /// The configured address, including the scheme.
    pub address: String,
    /// The Vault namespace, or empty for none.
    pub namespace: String,
    /// The token, or empty if none was found.
    pub token: Credential,
    /// `vault_agent_token_file`, which may not exist until Vault Agent has logged in.
    pub token_file: Option<PathBuf>,
    /// Whether the token is a wrapping token.
    pub unwrap_token: bool,
    /// Whether the agent renews the token.
    pub renew_token: bool,
    /// TLS settings.
    pub tls: Tls,
    /// Connection settings.
    pub transport: Transport,
}

impl std::fmt::Debug for Settings {
    /// Omits the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings")
            .field("address", &without_credentials(&self.address))
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}
