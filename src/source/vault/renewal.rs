//! Keeps the agent's own token alive, and warns before it expires.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::client::{Client, VaultError};
use super::lease::{duration, renewal_delay};

/// The retry interval while Vault is unavailable and the token's expiry is unknown. Wrapping tokens have short TTLs.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The retry interval for looking up the token's expiry.
const LOOKUP_PAUSE: Duration = Duration::from_secs(10);

/// Unwraps the token as soon as Vault responds, and renews it if configured. Returns when nothing is left to do.
pub(super) async fn keep_token_renewed(client: Client) {
    let settings = client.settings();
    let (mut expires_at, mut longest) = (None, Duration::ZERO);
    let (mut known_error, mut warning) = (None, ExpiryWarning::default());
    loop {
        let requested_at = Instant::now();
        let wait = match renew(&client).await {
            Ok(granted) if !granted.is_zero() => {
                if known_error.take().is_some() {
                    info!("Vault token renewal recovered");
                }
                (expires_at, longest) = (Some(requested_at + granted), longest.max(granted));
                let reason = "it has reached its maximum TTL";
                warning.update(granted, (granted * 3 < longest * 2).then_some(reason));
                renewal_delay(granted)
            }
            Ok(_) => match look_up(&client).await {
                Ok(lifetime) if !lifetime.left.is_zero() => {
                    let is_left_to_others =
                        !settings.renew_token && (lifetime.is_renewable || settings.token_file.is_some());
                    let reason = if is_left_to_others {
                        // Vault Agent renews or replaces a token before the last 10% of its TTL.
                        (lifetime.left * 10 <= lifetime.full).then_some("no other program has renewed or replaced it")
                    } else {
                        Some("it cannot be renewed")
                    };
                    warning.update(lifetime.left, reason);
                    renewal_delay(lifetime.left)
                }
                Err(error) if error.is_transient() => LOOKUP_PAUSE,
                // The token in a file may be replaced.
                _ if settings.token_file.is_some() => renewal_delay(Duration::MAX),
                _ => return debug!("the Vault token has no known expiry"),
            },
            Err(error) => {
                let left = expires_at.and_then(|expires_at: Instant| expires_at.checked_duration_since(Instant::now()));
                let wait = left.map_or(
                    if error.is_transient() { RETRY_PAUSE } else { renewal_delay(Duration::MAX) },
                    renewal_delay,
                );
                if known_error.replace(error.to_string()) != known_error {
                    let left = left.map(tracing::field::debug);
                    warn!(%error, left, "failed to read, unwrap or renew the Vault token; retrying");
                }
                wait
            }
        };
        tokio::time::sleep(wait).await;
    }
}

/// Renews the token and returns its new TTL, or zero if it is not renewed.
async fn renew(client: &Client) -> Result<Duration, VaultError> {
    let token = client.token().await?;
    if !client.settings().renew_token {
        return Ok(Duration::ZERO);
    }
    match client.request_as(&token, Method::PUT, "auth/token/renew-self", Some(&json!({}))).await {
        // Root tokens, batch tokens and tokens with `renewable = false`.
        Err(VaultError::Refused { status: 400, .. }) => Ok(Duration::ZERO),
        response => Ok(duration(&response?["auth"])),
    }
}

/// A token's TTL. Zero means that the token never expires.
#[derive(Default)]
struct Lifetime {
    left: Duration,
    full: Duration,
    is_renewable: bool,
}

async fn look_up(client: &Client) -> Result<Lifetime, VaultError> {
    let token = client.token().await?;
    // Vault Proxy adds its own token, and renews it.
    if token.is_empty() {
        return Ok(Lifetime::default());
    }
    let lifetime = &client.request_as(&token, Method::GET, "auth/token/lookup-self", None).await?["data"];
    let seconds = |name: &str| Duration::from_secs(lifetime[name].as_u64().unwrap_or(0).min(u32::MAX.into()));
    Ok(Lifetime { left: seconds("ttl"), full: seconds("creation_ttl"), is_renewable: lifetime["renewable"] == true })
}

/// Warns as soon as the token is known to expire, and again each time that half of the remaining time has passed.
#[derive(Default)]
struct ExpiryWarning {
    /// The remaining time at the last warning.
    warned_at: Option<Duration>,
}

impl ExpiryWarning {
    /// Logs a warning if one is due. `reason` is why the token will expire, or `None` if it will not.
    fn update(&mut self, left: Duration, reason: Option<&str>) {
        self.warned_at.take_if(|then| reason.is_none() || left * 2 <= *then || left > *then);
        if let (Some(reason), None) = (reason, self.warned_at) {
            self.warned_at = Some(left);
            let time = quorate_core::definition::duration::show(left);
            warn!(
                ?left,
                "the Vault token expires in {time}, because {reason}; use a periodic token, or Vault Agent \
                 with `vault_agent_token_file`"
            );
        }
    }
}
