//! Runs a kubeconfig's credential plugin, and caches the credential until it expires or is rejected.

use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use quorate_base::clock;
use quorate_base::tls::Pem;
use quorate_core::time;
use serde::Deserialize;

use super::access::{ClientConfig, bearer};
use crate::inventory::lister::{Failure, PollEnvironment};
use crate::inventory::program::with_crlf_advice;

/// A credential is replaced this long before it expires, so that it lasts for a poll.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_secs(30);

/// An invocation of a credential plugin.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ExecPlugin {
    pub(super) argv: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    /// The server that the credential is for.
    pub(super) server: String,
}

/// Caches the plugin's last credential.
#[derive(Default)]
pub(super) struct CredentialCache(Mutex<Option<(ExecPlugin, Credential)>>);

#[derive(Deserialize)]
struct ExecCredential {
    status: Credential,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Credential {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

impl CredentialCache {
    pub(super) async fn get(
        &self,
        plugin: ExecPlugin,
        environment: &dyn PollEnvironment,
    ) -> Result<Credential, Failure> {
        if let Some((cached_plugin, credential)) = &*self.0.lock()
            && *cached_plugin == plugin
            && credential.is_valid(clock::wall())
        {
            return Ok(credential.clone());
        }
        let with_context = |failure: Failure| failure.with_advice("this is the kubeconfig's credential plugin");
        let output = match environment.run(&plugin.argv, &plugin.variables).await {
            Ok(output) => output,
            Err(failure) => return Err(with_crlf_advice(with_context(failure), &plugin.argv, environment).await),
        };
        // The parse error could contain the token.
        let credential = serde_json::from_slice(&output.stdout).ok().map(|it: ExecCredential| it.status);
        let Some(credential) = credential.filter(|it| it.token.is_some() || it.client_key_data.is_some()) else {
            let message = format!("{} printed no ExecCredential with a token or a certificate", plugin.argv[0]);
            return Err(with_context(Failure::new(message).with_output_tail(&output.stderr)));
        };
        *self.0.lock() = Some((plugin, credential.clone()));
        Ok(credential)
    }

    /// Clears the cached credential. Returns whether there was one.
    pub(super) fn clear(&self) -> bool {
        self.0.lock().take().is_some()
    }
}

impl Credential {
    pub(super) fn add_to(self, config: &mut ClientConfig) {
        let pem = |text: String| Pem { origin: PathBuf::from("from the credential plugin"), text: text.into() };
        config.authorization = self.token.as_deref().filter(|token| !token.is_empty()).map(bearer);
        if let Some((certificate, key)) = self.client_certificate_data.zip(self.client_key_data)
            && !key.is_empty()
        {
            config.connection.inline.identity = Some((pem(certificate), pem(key)));
        }
    }

    fn is_valid(&self, now: Timestamp) -> bool {
        let is_unexpired = |text: &str| time::parse(text).is_some_and(|expires_at| now + EXPIRY_MARGIN < expires_at);
        self.expiration_timestamp.as_deref().is_none_or(is_unexpired)
    }
}
