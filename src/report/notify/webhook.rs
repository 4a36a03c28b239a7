//! Delivers notifications by HTTP: one signed `POST` for each.

use std::path::PathBuf;
use std::time::Duration;

use aws_lc_rs::hmac;
use quorate_base::http_client::{self, RenewingClient, SetupError};
use quorate_base::secret::SecretString;
use quorate_base::tls::{self, CaSource};
use quorate_cluster::collections::Sort as _;
use quorate_cluster::text::{abbreviate, one_line};
use quorate_core::definition::spec::REDACTED;
use reqwest::StatusCode;

use super::{DeliveryError, Format, Notification};

/// The signature header: `sha256=`, followed by the hex-encoded HMAC-SHA256 of `<timestamp header>.<body>`.
pub const SIGNATURE_HEADER: &str = "X-Quorate-Signature";
/// Header with the delivery time in Unix seconds, so that receivers can reject stale requests.
const TIMESTAMP_HEADER: &str = "X-Quorate-Timestamp";
/// Header with the notification ID, which is stable across retries.
const ID_HEADER: &str = "X-Quorate-Notice";
/// Maximum characters of a response included in an error.
const RESPONSE_MAX: usize = 200;
/// Maximum bytes read from a response.
const READ_MAX: usize = 16 << 10;
/// Minimum length of a URL segment that is treated as secret.
const SECRET_SEGMENT_MIN: usize = 6;

/// Builds a client that trusts `ca_cert`. Redirects are disabled, so that the secret URL does not leak to another
/// server.
pub(super) fn client(ca_cert: Option<PathBuf>, timeout: Duration) -> Result<RenewingClient, SetupError> {
    let tls = tls::Client { verify: true, ca_source: ca_cert.map(CaSource::File), identity: None };
    RenewingClient::new(tls, None, move |config| {
        http_client::builder(config).timeout(timeout).redirect(reqwest::redirect::Policy::none())
    })
}

pub(super) async fn post(
    client: &reqwest::Client,
    url: &SecretString,
    secret: Option<&SecretString>,
    format: Format,
    notification: &Notification,
    now: i64,
) -> Result<(), DeliveryError> {
    let body = notification.body(format);
    let time = now.to_string();
    let mut request =
        client.post(url.expose()).header("Content-Type", "application/json").header(ID_HEADER, &notification.id);
    if let Some(secret) = secret {
        request = request.header(SIGNATURE_HEADER, signature(secret.expose(), &time, &body));
    }
    let response = request.header(TIMESTAMP_HEADER, time).body(body).send().await;
    let mut response = response.map_err(|error| http_client::describe_error(&error))?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let proxy_note = http_client::proxy_hint(response.url());
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.ok().flatten().filter(|_| bytes.len() < READ_MAX) {
        bytes.extend_from_slice(&chunk);
    }
    let text = redact_url(&String::from_utf8_lossy(&bytes), url.expose());
    let excerpt = abbreviate(&one_line(&text), RESPONSE_MAX);
    let reason =
        format!("the webhook returned {status}{}{excerpt}{proxy_note}", if excerpt.is_empty() { "" } else { ": " });
    Err(DeliveryError { reason, is_permanent: is_permanent(status) })
}

/// Redacts the URL from a response, which often echoes it: `Cannot POST /services/..`. Segments are matched
/// individually, because the response may encode the separators.
fn redact_url(response: &str, url: &str) -> String {
    let mut parts: Vec<&str> = url.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_')).collect();
    parts.retain(|part| part.len() >= SECRET_SEGMENT_MIN);
    parts.stable_sort_by_key(|part| std::cmp::Reverse(part.len()));
    parts.into_iter().fold(response.to_owned(), |text, part| text.replace(part, REDACTED))
}

/// Whether the status is a permanent client error, as opposed to a timeout or rate limit.
fn is_permanent(status: StatusCode) -> bool {
    status.is_client_error() && ![StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status)
}

fn signature(secret: &str, time: &str, body: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let mut mac = hmac::Context::with_key(&key);
    mac.update(time.as_bytes());
    mac.update(b".");
    mac.update(body);
    format!("sha256={}", quorate_proto::hex(mac.sign().as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_errors_are_permanent_except_408_and_429() {
        let final_ones =
            [400, 401, 404, 408, 413, 429, 500, 503].map(|status| is_permanent(StatusCode::from_u16(status).unwrap()));
        assert_eq!(final_ones, [true, true, true, false, true, false, false, false]);
    }

    #[test]
    fn webhook_url_secrets_are_redacted_from_responses() {
        let excerpt = redact_url("Cannot POST &#47;in&#47;hunter2x?k=s3cret-9", "https://h/in/hunter2x?k=s3cret-9");
        assert_eq!(excerpt, format!("Cannot POST &#47;in&#47;{REDACTED}?k={REDACTED}"));
    }

    /// RFC 4231, test case 2, with its data cut at the dot that stands between time and body here.
    #[test]
    fn a_signature_is_hmac_of_time_and_body() {
        let own = signature("Jefe", "what do ya want for nothing?", b"");
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"Jefe");
        let plain = quorate_proto::hex(hmac::sign(&key, b"what do ya want for nothing?").as_ref());
        assert_eq!(plain, "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843");
        assert_eq!(
            own,
            format!("sha256={}", quorate_proto::hex(hmac::sign(&key, b"what do ya want for nothing?.").as_ref()))
        );
        assert_ne!(signature("Jefe", "1", b"2"), signature("Jefe", "12", b""));
    }
}
