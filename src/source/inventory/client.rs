//! The JSON HTTP client for built-in inventories.
//!
//! Each poll creates its own client, so it uses the current token and certificates, and never a dead connection.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::http_client::Route;
use quorate_base::runtime;
use quorate_base::secret::without_credentials;
use quorate_base::tls::{self, CaSource};
use quorate_core::definition::Limit;
use reqwest::header::{ACCEPT, HeaderMap, HeaderValue};
use reqwest::{Response, Url};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use tokio::time::{Instant, sleep};

use super::lister::{BYTES_MAX, Failure, PollEnvironment};
use super::settings::Tls;
use super::{output, retry_after};
use crate::http::unix_socket_path;

/// The connect timeout. A longer one would delay the first poll after an outage.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Responses above this size are parsed on a blocking thread.
const INLINE_BYTES_MAX: usize = 16 << 10;
/// Maximum number of retries per request after `Retry-After`.
const RETRIES_MAX: usize = 3;

/// How to reach a server.
#[derive(Clone, Default)]
pub(super) struct Connection {
    /// A URL, or `unix://` with a path.
    pub(super) address: String,
    pub(super) tls: Tls,
    /// Inline certificates, used where `tls` specifies no file.
    pub(super) inline: tls::Inline,
    /// Overrides the proxy environment variables.
    pub(super) proxy: Option<String>,
    /// The credentials.
    pub(super) headers: Vec<(&'static str, String)>,
    /// A redirect to another host drops `Authorization`, but no other header.
    pub(super) follows_redirects: bool,
    /// The maximum number of idle connections; `None`: no limit.
    pub(super) max_idle: Option<usize>,
    /// Whether a 429 or a closed connection means that the server allows this address no more connections.
    pub(super) limits_connections: bool,
}

/// A client for one server.
#[derive(Clone)]
pub(super) struct Client {
    /// The server's name in messages.
    pub(super) name: String,
    http: reqwest::Client,
    route: Route,
    headers: HeaderMap,
    environment: Arc<dyn PollEnvironment>,
    limits_connections: bool,
}

impl Client {
    /// Reads the certificates, without sending a request. `product` identifies the server in messages.
    pub(super) async fn new(
        product: &str,
        connection: Connection,
        environment: Arc<dyn PollEnvironment>,
    ) -> Result<Self, Failure> {
        let name = format!("{product} at {}", without_credentials(&connection.address));
        let setup_failure = |reason| Failure::new(format_args!("cannot query {name}: {reason}"));
        let server = parse_address(&connection.address).map_err(|error| setup_failure(error.to_string()))?;
        let headers = connection.header_map().map_err(setup_failure)?;
        let limits_connections = connection.limits_connections;
        let (http, route) =
            runtime::spawn_blocking(move || connection.http_client(server)).await.map_err(setup_failure)?;
        Ok(Self { name, http, route, headers, environment, limits_connections })
    }

    /// Returns the connection pool, without the credentials in the headers.
    pub(super) fn into_pool(self) -> reqwest::Client {
        self.http
    }

    /// Returns a copy that uses the connection pool of another client with the same address and TLS settings.
    pub(super) fn with_pool(&self, http: reqwest::Client) -> Self {
        Self { http, ..self.clone() }
    }

    /// Sends a request, and repeats it after each `Retry-After` delay that ends before `deadline`.
    pub(super) async fn send_with_retries(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let mut retries = 0;
        loop {
            let result = self.send(path, query).await;
            match result.as_ref().err().and_then(|failure| failure.retry_after) {
                Some(delay) if retries < RETRIES_MAX && Instant::now() + delay < deadline => sleep(delay).await,
                _ => return result,
            }
            retries += 1;
        }
    }

    /// Sends a request, and fails unless its status is a success.
    pub(super) async fn send(&self, path: &[&str], query: &[(&str, &str)]) -> Result<Response, Failure> {
        let mut url = self.route.base().clone();
        if !path.is_empty()
            && let Ok(mut segments) = url.path_segments_mut()
        {
            segments.pop_if_empty().extend(path);
        }
        let request = self.http.get(url).query(query).headers(self.headers.clone());
        let response = self.route.send(request).await.map_err(|error| self.transport_failure(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let path_suffix = if path.is_empty() { String::new() } else { format!(" for /{}", path.join("/")) };
        let failure = Failure::new(format_args!("{} returned {status}{path_suffix}", self.name))
            .with_retry_after(retry_after::from_response(status, response.headers(), clock::wall()));
        let body = self.body(response).await.unwrap_or_default();
        let message = self.redact(&error_message(&body));
        let limit = match status.as_u16() {
            429 if self.limits_connections => Some(Limit::Connections),
            status => Limit::of_response(status, &message),
        };
        Err(Failure { status: Some(status.as_u16()), ..failure }.with_limit(limit).with_output(&message))
    }

    /// Reads the body of a response.
    pub(super) async fn json<T: DeserializeOwned + Send + 'static>(&self, response: Response) -> Result<T, Failure> {
        let body = self.body(response).await?;
        let is_small = body.len() <= INLINE_BYTES_MAX;
        let parse = move || output::text(&body).and_then(|text| Ok(serde_json::from_str(&text)?));
        let parsed = if is_small { parse() } else { runtime::spawn_blocking(parse).await };
        parsed.map_err(|error| self.invalid_response(&error.to_string()))
    }

    /// Appends the next part of a body to `buffer`. Returns false at its end.
    pub(super) async fn read_chunk(&self, response: &mut Response, buffer: &mut Vec<u8>) -> Result<bool, Failure> {
        let Some(chunk) = response.chunk().await.map_err(|error| self.transport_failure(&error))? else {
            return Ok(false);
        };
        if buffer.len() + chunk.len() > BYTES_MAX {
            return Err(Failure::new(format_args!(
                "{} sent more than the limit of {} MiB",
                self.name,
                BYTES_MAX >> 20
            )));
        }
        buffer.extend_from_slice(&chunk);
        Ok(true)
    }

    /// Returns the failure for an unusable response.
    pub(super) fn invalid_response(&self, reason: &str) -> Failure {
        Failure::new(format_args!("{} returned an invalid response", self.name)).with_output(&self.redact(reason))
    }

    async fn body(&self, mut response: Response) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        while self.read_chunk(&mut response, &mut body).await? {}
        Ok(body)
    }

    fn transport_failure(&self, error: &reqwest::Error) -> Failure {
        let causes = tls::format_causes(error);
        Failure::new(format_args!("{} did not respond: {causes}{}", self.name, self.route.proxy_hint()))
            .with_limit(if self.limits_connections { Limit::of_connection_error(&causes) } else { None })
    }

    /// Redacts the poll's secrets and the credentials, which a server may echo.
    fn redact(&self, text: &str) -> String {
        let credentials = self.headers.values().filter(|value| value.is_sensitive());
        let tokens = credentials.filter_map(|value| value.to_str().ok()?.split_whitespace().last());
        tokens.fold(self.environment.redact(text), |text, token| {
            text.replace(token, quorate_core::definition::spec::REDACTED)
        })
    }
}

impl Connection {
    fn header_map(&self) -> Result<HeaderMap, String> {
        let mut headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("application/json"))]);
        for (name, text) in &self.headers {
            let mut value = HeaderValue::from_str(text.trim_matches('\r'))
                .map_err(|_| format!("the value of the {name} header contains a line break or a control character"))?;
            value.set_sensitive(!name.starts_with("impersonate-"));
            headers.append(*name, value);
        }
        Ok(headers)
    }

    fn http_client(self, server: Url) -> Result<(reqwest::Client, Route), String> {
        let Tls { verify, ca_cert, ca_path, cert, key, server_name } = self.tls;
        if cert.is_some() != key.is_some() {
            return Err("a client certificate and its key must be configured together".to_owned());
        }
        let ca_source = ca_cert.map(CaSource::File).or(ca_path.map(CaSource::Directory));
        let tls_client = tls::Client { verify: verify.unwrap_or(true), ca_source, identity: cert.zip(key) };
        let mut route = Route::new(server, server_name.as_deref()).map_err(|error| error.to_string())?;
        if let Some(proxy) = &self.proxy {
            route = route.with_proxy(proxy).map_err(|error| error.to_string())?;
        }
        let config =
            tls_client.config_with(&self.inline, route.expected_address()).map_err(|error| error.to_string())?;
        let mut builder = route.builder(config);
        if let Some(socket) = unix_socket_path(&self.address) {
            builder = builder.unix_socket(socket);
        }
        if let Some(count) = self.max_idle {
            builder = builder.pool_max_idle_per_host(count);
        }
        if !self.follows_redirects {
            builder = builder.redirect(reqwest::redirect::Policy::none());
        }
        Ok((builder.connect_timeout(CONNECT_TIMEOUT).build().map_err(|error| tls::format_causes(&error))?, route))
    }
}

/// Why the address of an inventory is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The scheme is missing or unsupported.
    #[error("the address must begin with https://, http:// or unix://")]
    Scheme,
    /// The URL is malformed.
    #[error("the address is not a valid URL: {0}")]
    Url(String),
}

/// The URL for requests to an address. The error does not repeat the address, which may hold a password.
pub fn parse_address(address: &str) -> Result<Url, AddressError> {
    let address = if unix_socket_path(address).is_some() { "http://localhost" } else { address };
    if !["http://", "https://"].iter().any(|scheme| address.to_ascii_lowercase().starts_with(scheme)) {
        return Err(AddressError::Scheme);
    }
    Url::parse(address).map_err(|error| AddressError::Url(error.to_string()))
}

/// The retry deadline of a poll that starts now. Half of its timeout is left for reading the list.
pub(super) fn retry_deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout / 2
}

/// The value of `Authorization` for `user:password`.
pub(super) fn basic_auth_header(credentials: &str) -> String {
    use base64::Engine as _;
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(credentials))
}

/// Returns the `message` field of an error response, or else the whole body.
fn error_message(body: &[u8]) -> String {
    let object: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    object["message"].as_str().map_or_else(|| String::from_utf8_lossy(body).into_owned(), str::to_owned)
}

/// Reads `null` as the default. Go programs write `null` for an empty list or map.
pub(super) fn nullable<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
