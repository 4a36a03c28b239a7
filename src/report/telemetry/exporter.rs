//! Sends spans: one `POST` for a batch. The SDK's tracer cannot create spans after a run, with IDs derived from it.

use std::time::Duration;

use prost::Message as _;
use quorate_base::credential::Credential;
use quorate_base::http_client::{self, RenewingClient, SetupError};
use quorate_base::secret::SecretString;
use quorate_base::tls::{self, CaSource};
use reqwest::StatusCode;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};

use super::message;
use super::otlp::ExportTraceServiceResponse;
use super::span::SpanRecord;
use super::{Settings, TIMEOUT};

/// Maximum bytes read from a response.
const RESPONSE_MAX: usize = 4096;
/// The longest wait before another attempt, even if the collector requests a longer one.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(1);

/// An error from exporting spans.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// A retryable error, with the delay that the collector requested, if any.
    #[error("{0}")]
    Retryable(String, Option<Duration>),
    /// A permanent error.
    #[error("{0}")]
    Permanent(String),
}

/// Sends spans to one collector.
#[derive(Debug, Clone)]
pub struct Exporter {
    client: RenewingClient,
    headers: Vec<(String, Credential)>,
    endpoint: SecretString,
    resource: Vec<(String, String)>,
}

/// Why the telemetry settings are invalid.
#[derive(Debug, thiserror::Error)]
pub enum ExporterSetupError {
    /// This header name is invalid.
    #[error("{0:?} is not a valid header name")]
    HeaderName(String),
    /// The value of this header is invalid.
    #[error("the value of header {0:?} is not valid")]
    HeaderValue(String),
    /// The HTTP client cannot be created.
    #[error(transparent)]
    Client(#[from] SetupError),
}

impl Exporter {
    /// Creates an exporter. `resource` holds default attributes, which the settings override. Fails if the settings are
    /// invalid; the error contains no secrets.
    pub fn new(settings: &Settings, resource: Vec<(String, String)>) -> Result<Self, ExporterSetupError> {
        current_headers(&settings.headers)?;
        let tls = tls::Client { verify: true, ca_source: settings.ca_cert.clone().map(CaSource::File), identity: None };
        let timeout = if settings.timeout.is_zero() { TIMEOUT } else { settings.timeout };
        let client = RenewingClient::new(tls, None, move |config| {
            http_client::builder(config)
                .timeout(timeout)
                .redirect(reqwest::redirect::Policy::none())
                .pool_max_idle_per_host(1)
        })?;
        let mut attributes = settings.resource.clone();
        attributes.push(("service.name".to_owned(), settings.service_name.clone()));
        for (key, value) in resource {
            if !attributes.iter().any(|(existing_key, _)| *existing_key == key) {
                attributes.push((key, value));
            }
        }
        Ok(Self {
            client,
            headers: settings.headers.clone(),
            endpoint: settings.endpoint.clone(),
            resource: attributes,
        })
    }

    /// Sends a batch once, and returns the number of spans that the collector rejected.
    pub async fn send(&self, spans: Vec<SpanRecord>) -> Result<u64, SendError> {
        let body = message::body(&self.resource, spans);
        let mut headers = current_headers(&self.headers).map_err(|error| SendError::Permanent(error.to_string()))?;
        // A user in the URL takes precedence.
        if reqwest::Url::parse(self.endpoint.expose()).is_ok_and(|url| url.authority().contains('@')) {
            headers.remove(reqwest::header::AUTHORIZATION);
        }
        let request = self.client.current().post(self.endpoint.expose()).headers(headers).body(body);
        let response = request.send().await;
        let mut response = response.map_err(|error| SendError::Retryable(http_client::describe_error(&error), None))?;
        let status = response.status();
        let retry_after =
            response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
        let retry_after = retry_after.map(|seconds| Duration::from_secs(seconds).min(RETRY_AFTER_MAX));
        let mut response_body = Vec::new();
        while response_body.len() < RESPONSE_MAX {
            match response.chunk().await {
                Ok(Some(chunk)) => response_body.extend_from_slice(&chunk),
                Ok(None) | Err(_) => break,
            }
        }
        if status.is_success() {
            let partial =
                ExportTraceServiceResponse::decode(response_body.as_slice()).ok().and_then(|it| it.partial_success);
            return Ok(partial.map_or(0, |partial| u64::try_from(partial.rejected_spans).unwrap_or(0)));
        }
        let text = format!("the collector returned {status}{}", http_client::proxy_hint(response.url()));
        // OTLP's specification allows a second attempt for these four. With any other status it would fail again.
        let retryable_statuses = [
            StatusCode::TOO_MANY_REQUESTS,
            StatusCode::BAD_GATEWAY,
            StatusCode::SERVICE_UNAVAILABLE,
            StatusCode::GATEWAY_TIMEOUT,
        ];
        Err(if retryable_statuses.contains(&status) {
            SendError::Retryable(text, retry_after)
        } else {
            SendError::Permanent(text)
        })
    }
}

/// Returns the headers for the next request.
fn current_headers(configured: &[(String, Credential)]) -> Result<HeaderMap, ExporterSetupError> {
    let mut headers = HeaderMap::new();
    for (name, value) in configured {
        let key = HeaderName::try_from(name.as_str()).map_err(|_| ExporterSetupError::HeaderName(name.clone()))?;
        let mut value = HeaderValue::try_from(value.current().expose())
            .map_err(|_| ExporterSetupError::HeaderValue(name.clone()))?;
        value.set_sensitive(true);
        headers.insert(key, value);
    }
    headers.insert(reqwest::header::CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
    Ok(headers)
}
