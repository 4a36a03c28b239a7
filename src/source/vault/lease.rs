//! The lease of a dynamic secret: renewed while it is held, and revoked when it is dropped, unless others may need it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

use super::client::{Client, Response, VaultError};

/// Minimum renewal interval.
const RENEW_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Maximum renewal interval. A lease also expires with the token that created it, which only a renewal detects.
const RENEW_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The retry interval for revoking a lease while Vault is unavailable.
const REVOKE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Holds a lease. Dropping it revokes the lease in the background; `revoke` waits for that.
#[derive(Debug)]
pub struct Lease {
    _release: DropGuard,
    is_shared: Arc<AtomicBool>,
    expiring: CancellationToken,
    renewal_task: tokio::task::JoinHandle<()>,
}

impl Lease {
    /// Starts renewing the lease in the response for `path`, if it has one. The TTL is measured from when the request
    /// was sent.
    pub(super) fn from_response(
        client: &Client,
        path: &str,
        response: &Response,
        requested_at: Instant,
    ) -> Option<Self> {
        let (body, is_cached) = (&response.body, response.is_cached);
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(ToOwned::to_owned);
        let subject = text(&body["lease_id"]).map(Subject::Secret);
        let subject =
            subject.or_else(|| text(&body["auth"]["client_token"]).map(|token| Subject::Token(token.into())))?;
        let lease_info = subject.lease_info(body);
        // A lease without a duration does not expire.
        let ttl =
            Some(lease_duration(lease_info)).filter(|ttl| !ttl.is_zero()).unwrap_or(Duration::from_hours(24 * 365));
        let renewer = Renewer {
            client: client.clone(),
            path: path.to_owned(),
            is_renewable: lease_info["renewable"] == true,
            subject,
            initial_ttl: ttl,
            expires_at: requested_at + ttl,
            expiring: CancellationToken::new(),
        };
        let (release, expiring) = (client.shutdown_token().child_token(), renewer.expiring.clone());
        let is_shared = Arc::new(AtomicBool::new(is_cached));
        let renewal_task = client.spawn(renewer.run(release.clone(), is_shared.clone()));
        Some(Self { _release: release.drop_guard(), is_shared, expiring, renewal_task })
    }

    /// Marks the secret as shared, so that its lease is left to expire instead of being revoked.
    pub fn mark_shared(&self) {
        self.is_shared.store(true, Ordering::SeqCst);
    }

    /// Waits until the lease cannot be renewed any more. It usually has two thirds of its duration left then.
    pub async fn expiring(&self) {
        self.expiring.cancelled().await;
    }

    /// Whether the lease expired or was revoked.
    pub fn is_finished(&self) -> bool {
        self.renewal_task.is_finished()
    }
}

enum Subject {
    /// A secret, identified by its lease ID.
    Secret(String),
    /// A Vault token.
    Token(quorate_base::secret::SecretString),
}

impl Subject {
    /// Returns the part of a response that contains `lease_duration` and `renewable`.
    fn lease_info<'a>(&self, response: &'a Value) -> &'a Value {
        match self {
            Self::Secret(_) => response,
            Self::Token(_) => &response["auth"],
        }
    }
}

/// Returns the `lease_duration` of a response or of its `auth`.
pub(super) fn lease_duration(lease_info: &Value) -> Duration {
    Duration::from_secs(lease_info["lease_duration"].as_u64().unwrap_or(0).min(u32::MAX.into()))
}

/// The wait before the next renewal. Two more attempts fit into the time that is left.
pub(super) fn renewal_delay(remaining: Duration) -> Duration {
    (remaining / 3).clamp(RENEW_INTERVAL_MIN, RENEW_INTERVAL_MAX)
}

struct Renewer {
    client: Client,
    /// The path of the secret, for the log.
    path: String,
    subject: Subject,
    is_renewable: bool,
    /// The initial lease duration.
    initial_ttl: Duration,
    expires_at: Instant,
    expiring: CancellationToken,
}

impl Renewer {
    async fn run(mut self, released: CancellationToken, is_shared: Arc<AtomicBool>) {
        let has_expired = released.run_until_cancelled(self.keep_renewed()).await.is_some();
        if has_expired {
            self.expiring.cancel();
            return info!(path = self.path, "Vault lease expired");
        }
        if is_shared.load(Ordering::SeqCst) {
            return debug!(path = self.path, left = ?self.remaining(), "leaving shared Vault lease to expire");
        }
        loop {
            match self.revoke().await {
                Ok(()) => return debug!(path = self.path, "Vault lease revoked"),
                Err(error)
                    if error.is_transient()
                        && self.remaining() > REVOKE_RETRY_DELAY
                        && !self.client.shutdown_token().is_cancelled() =>
                {
                    self.client.shutdown_token().run_until_cancelled(tokio::time::sleep(REVOKE_RETRY_DELAY)).await;
                }
                Err(error) => {
                    let remaining = self.remaining();
                    return warn!(path = self.path, %error, left = ?remaining, "failed to revoke Vault lease; it remains valid until it expires");
                }
            }
        }
    }

    fn remaining(&self) -> Duration {
        self.expires_at.saturating_duration_since(Instant::now())
    }

    /// Renews the lease, and returns when it has expired.
    async fn keep_renewed(&mut self) {
        let mut has_warned = false;
        while !self.remaining().is_zero() {
            tokio::time::sleep(renewal_delay(self.remaining())).await;
            let requested_at = Instant::now();
            if self.is_renewable && !self.remaining().is_zero() {
                match self.renew(self.initial_ttl).await {
                    Ok(granted_ttl) => (self.expires_at, has_warned) = (requested_at + granted_ttl, false),
                    Err(error) => {
                        if !std::mem::replace(&mut has_warned, true) {
                            warn!(path = self.path, %error, left = ?self.remaining(), "failed to renew Vault lease");
                        }
                        // The lease no longer exists in Vault.
                        if matches!(error, VaultError::Rejected { status: 400, .. }) {
                            self.expiring.cancel();
                        }
                    }
                }
            }
            if self.remaining() * 3 <= self.initial_ttl * 2 {
                self.expiring.cancel();
            }
        }
    }

    /// Requests a new TTL for the lease, and returns the TTL that Vault grants.
    async fn renew(&self, ttl: Duration) -> Result<Duration, VaultError> {
        let increment = ttl.as_secs();
        let response = match &self.subject {
            Subject::Secret(id) => {
                self.client.put("sys/leases/renew", &json!({"lease_id": id, "increment": increment})).await
            }
            Subject::Token(token) => {
                let body = json!({"increment": increment});
                self.client.request_with_token(token, Method::PUT, "auth/token/renew-self", Some(&body)).await
            }
        };
        Ok(lease_duration(self.subject.lease_info(&response?)))
    }

    async fn revoke(&self) -> Result<(), VaultError> {
        let id = match &self.subject {
            Subject::Secret(id) => id,
            Subject::Token(token) => {
                let result = self
                    .client
                    .request_with_token(token, Method::PUT, "auth/token/revoke-self", Some(&json!({})))
                    .await;
                return result.map(drop);
            }
        };
        let is_denied = |result: &Result<_, _>| matches!(result, Err(VaultError::Rejected { status: 403, .. }));
        // A policy may allow either form. Vault's default policy allows neither, but it lets a token shorten a lease.
        let mut result = self.client.put(&format!("sys/leases/revoke/{id}"), &json!({})).await;
        if is_denied(&result) {
            result = self.client.put("sys/leases/revoke", &json!({"lease_id": id})).await;
        }
        if is_denied(&result) && self.is_renewable && self.renew(Duration::from_secs(1)).await.is_ok() {
            return Ok(());
        }
        result.map(drop)
    }
}
