//! Keeps the agent's own token alive, and warns before it expires.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::client::{Client, VaultError};
use super::lease::{lease_duration, renewal_delay};

/// The retry interval while Vault is unavailable and the token's expiry is unknown. Wrapping tokens have short TTLs.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The retry interval for looking up the token's expiry.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Unwraps the token as soon as Vault responds, and renews it if configured. Returns when nothing is left to do.
pub(super) async fn keep_token_renewed(client: Client) {
    let settings = client.settings();
    let (mut expires_at, mut longest_ttl) = (None, Duration::ZERO);
    let (mut last_error, mut warning) = (None, ExpiryWarning::default());
    loop {
        let requested_at = Instant::now();
        let wait = match renew(&client).await {
            Ok(ttl) if !ttl.is_zero() => {
                if last_error.take().is_some() {
                    info!("Vault token renewal recovered");
                }
                (expires_at, longest_ttl) = (Some(requested_at + ttl), longest_ttl.max(ttl));
                let reason = "it has reached its maximum TTL";
                warning.update(ttl, (ttl * 3 < longest_ttl * 2).then_some(reason));
                renewal_delay(ttl)
            }
            Ok(_) => match look_up_lifetime(&client).await {
                Ok(lifetime) if !lifetime.remaining.is_zero() => {
                    let is_renewed_externally =
                        !settings.renew_token && (lifetime.is_renewable || settings.token.is_from_file());
                    let reason = if is_renewed_externally {
                        // Vault Agent renews or replaces a token before the last 10% of its TTL.
                        (lifetime.remaining * 10 <= lifetime.creation_ttl)
                            .then_some("no other program has renewed or replaced it")
                    } else {
                        Some("it cannot be renewed")
                    };
                    warning.update(lifetime.remaining, reason);
                    renewal_delay(lifetime.remaining)
                }
                Err(error) if error.is_transient() => LOOKUP_RETRY_DELAY,
                // The token in a file may be replaced.
                _ if settings.token.is_from_file() => renewal_delay(Duration::MAX),
                _ => return debug!("the Vault token has no known expiry"),
            },
            Err(error) => {
                let remaining =
                    expires_at.and_then(|expires_at: Instant| expires_at.checked_duration_since(Instant::now()));
                let wait = remaining.map_or(
                    if error.is_transient() { RETRY_DELAY } else { renewal_delay(Duration::MAX) },
                    renewal_delay,
                );
                if last_error.replace(error.to_string()) != last_error {
                    let remaining = remaining.map(tracing::field::debug);
                    warn!(%error, left = remaining, "failed to read, unwrap or renew the Vault token; retrying");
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
    match client.request_with_token(&token, Method::PUT, "auth/token/renew-self", Some(&json!({}))).await {
        // Root tokens, batch tokens and tokens with `renewable = false`.
        Err(VaultError::Rejected { status: 400, .. }) => Ok(Duration::ZERO),
        response => Ok(lease_duration(&response?["auth"])),
    }
}

/// A token's TTL. Zero means that the token never expires.
#[derive(Default)]
struct Lifetime {
    remaining: Duration,
    creation_ttl: Duration,
    is_renewable: bool,
}

async fn look_up_lifetime(client: &Client) -> Result<Lifetime, VaultError> {
    let token = client.token().await?;
    // Vault Proxy adds its own token, and renews it.
    if token.is_empty() {
        return Ok(Lifetime::default());
    }
    let lifetime = &client.request_with_token(&token, Method::GET, "auth/token/lookup-self", None).await?["data"];
    let seconds = |name: &str| Duration::from_secs(lifetime[name].as_u64().unwrap_or(0).min(u32::MAX.into()));
    Ok(Lifetime {
        remaining: seconds("ttl"),
        creation_ttl: seconds("creation_ttl"),
        is_renewable: lifetime["renewable"] == true,
    })
}

/// Warns as soon as the token is known to expire, and again each time that half of the remaining time has passed.
#[derive(Default)]
struct ExpiryWarning {
    /// The remaining time at the last warning.
    last_warned_ttl: Option<Duration>,
}

impl ExpiryWarning {
    /// Logs a warning if one is due. `reason` is why the token will expire, or `None` if it will not.
    fn update(&mut self, remaining: Duration, reason: Option<&str>) {
        self.last_warned_ttl
            .take_if(|warned_ttl| reason.is_none() || remaining * 2 <= *warned_ttl || remaining > *warned_ttl);
        if let (Some(reason), None) = (reason, self.last_warned_ttl) {
            self.last_warned_ttl = Some(remaining);
            let time = quorate_core::definition::duration::show(remaining);
            warn!(
                left = ?remaining,
                "the Vault token expires in {time}, because {reason}; use a periodic token, or Vault Agent \
                 with `vault_agent_token_file`"
            );
        }
    }
}
