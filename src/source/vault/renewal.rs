//! Keeps the agent's own token alive.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::client::{Client, VaultError};
use super::lease::{duration, pause};

/// The wait while Vault is away and the end of the token is unknown. Wrapping tokens have little time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Unwraps the token as soon as Vault answers, and renews it if the settings say so. Returns when nothing is left to do.
pub(super) async fn keep_token(client: Client) {
    let settings = client.settings();
    let (mut ends, mut longest) = (None, Duration::ZERO);
    let (mut known_error, mut is_capped) = (None, false);
    loop {
        let asked = Instant::now();
        let wait = match renew(&client).await {
            Ok(granted) if !granted.is_zero() => {
                if known_error.take().is_some() {
                    info!("the token of Vault is renewed again");
                }
                (ends, longest) = (Some(asked + granted), longest.max(granted));
                let was_capped = std::mem::replace(&mut is_capped, granted * 3 < longest * 2);
                if is_capped && !was_capped {
                    warn!(left = ?granted, "the token of Vault has reached its maximum TTL; use a periodic token or `vault_agent_token_file`");
                }
                pause(granted)
            }
            Ok(_) => {
                debug!("the token of Vault needs no renewal, or allows none");
                // A file may get another token.
                if settings.token_file.is_none() {
                    return;
                }
                pause(Duration::MAX)
            }
            Err(error) => {
                let left = ends.and_then(|ends: Instant| ends.checked_duration_since(Instant::now()));
                let wait = left.map_or(if error.is_passing() { RETRY_PAUSE } else { pause(Duration::MAX) }, pause);
                if known_error.replace(error.to_string()) != known_error {
                    let left = left.map(tracing::field::debug);
                    warn!(%error, left, "the token of Vault cannot be unwrapped or renewed; trying again");
                }
                wait
            }
        };
        tokio::time::sleep(wait).await;
    }
}

/// Returns the time that the token has now. Zero: it is not renewed.
async fn renew(client: &Client) -> Result<Duration, VaultError> {
    let token = client.token().await?;
    if !client.settings().renew_token {
        return Ok(Duration::ZERO);
    }
    match client.ask_as(&token, Method::PUT, "auth/token/renew-self", Some(&json!({}))).await {
        // Root tokens and batch tokens cannot be renewed.
        Err(VaultError::Refused { status: 400, .. }) => Ok(Duration::ZERO),
        answer => Ok(duration(&answer?["auth"])),
    }
}
