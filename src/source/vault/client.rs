//! The part of Vault's HTTP API that reads secrets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_base::secret::{SecretString, without_credentials};
use quorate_base::text_file;
use quorate_base::tls::TlsProblem;
use quorate_core::definition::Limit;
use reqwest::{Method, StatusCode, Url};
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Lease, Settings, generated, renewal};
use crate::http::{self, Http, HttpError, ServerAddress, format_causes, unix_socket_path};

/// Maximum response size.
const RESPONSE_MAX: usize = 1024 * 1024;
/// A Go server's response to plain HTTP on its TLS port.
const PLAIN_TO_TLS: &[u8] = b"Client sent an HTTP request to an HTTPS server";
/// Maximum attempts per request while Vault is unavailable, and the delay between them. Sealed and standby nodes
/// recover within seconds.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// The timeouts for one request, and for revoking leases at shutdown.
const TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The KV version 2 endpoints that a template can read. Any other path refers to a secret, as in CTS.
const KV_ENDPOINTS: [&str; 3] = ["data", "metadata", "subkeys"];

/// The reason that a Vault request failed. The messages never contain a token.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The settings are invalid.
    #[error("vault: {0}")]
    Settings(String),
    /// A TLS file or the token file is unreadable.
    #[error("vault: cannot read {}: {reason}", .path.display())]
    File {
        /// The file.
        path: std::path::PathBuf,
        /// The reason.
        reason: String,
    },
    /// The token file is missing. Vault Agent writes it after logging in.
    #[error("vault: the token file {} does not exist yet; has Vault Agent logged in?", text_file::name(.0))]
    NoTokenFile(std::path::PathBuf),
    /// Vault is unreachable. The request can be retried.
    #[error("cannot reach Vault at {address}: {reason}")]
    Unreachable {
        /// The configured address.
        address: String,
        /// The causes, joined.
        reason: String,
    },
    /// Vault returned an error status.
    #[error("Vault answered {status} for {path:?}: {message}")]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The path of the request.
        path: String,
        /// Vault's error message.
        message: String,
    },
    /// The token is missing a capability, so Vault would deny the request.
    #[error("the Vault token is missing `{capability}` for {path:?}; add that to the token's policy")]
    MissingCapability {
        /// The capability, as written in a policy.
        capability: &'static str,
        /// The path.
        path: String,
    },
    /// There is no such secret.
    #[error("there is no secret at {0:?}")]
    NotFound(String),
    /// The response is malformed.
    #[error("invalid response from Vault for {path:?}: {reason}")]
    InvalidResponse {
        /// The path of the request.
        path: String,
        /// A description of the problem.
        reason: &'static str,
    },
}

impl VaultError {
    /// Returns the limit that Vault's response points to.
    pub fn limit(&self) -> Option<Limit> {
        let Self::Rejected { status, message, .. } = self else { return None };
        Limit::of_response(*status, message)
    }

    /// Whether the same request may work later.
    pub(super) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NoTokenFile(_) | Self::Unreachable { .. } | Self::Rejected { status: 412 | 429 | 500.., .. }
        )
    }
}

/// A secret read from Vault.
pub struct Secret {
    /// The complete response. The values are in `data`, or in `data.data` for KV version 2.
    pub body: Value,
    /// Whether each request returns different values.
    pub is_dynamic: bool,
    /// The lease, which keeps the values valid while it is held.
    pub lease: Option<Lease>,
}

impl std::fmt::Debug for Secret {
    /// Omits the values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").field("is_dynamic", &self.is_dynamic).finish_non_exhaustive()
    }
}

/// A successful response.
pub(super) struct Response {
    /// The body, or null if there is none.
    pub(super) body: Value,
    /// Whether the response passed through Vault Proxy or another cache, which may return the same secret to other
    /// clients.
    pub(super) is_cached: bool,
}

/// A client with its token. An agent has one, because a wrapping token works only once.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    http: Http,
    base: Url,
    settings: Settings,
    /// The last wrapping token, and the token unwrapped from it.
    unwrapped_token: Mutex<Option<(SecretString, SecretString)>>,
    shutdown: CancellationToken,
    /// Each background task holds a receiver.
    tasks: watch::Sender<()>,
}

impl std::fmt::Debug for Client {
    /// Omits the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("base", &without_credentials(self.0.base.as_str())).finish_non_exhaustive()
    }
}

impl Client {
    /// Reads the certificates. Until [`Self::close`], the token is unwrapped and renewed in the background.
    pub async fn connect(settings: &Settings) -> Result<Self, VaultError> {
        let mut server = server_address(settings)?;
        let http = http::client(&settings.tls, &settings.transport, &mut server, 8200).await.map_err(settings_error)?;
        let client = Self(Arc::new(Shared {
            http,
            base: server.base,
            settings: settings.clone(),
            unwrapped_token: Mutex::default(),
            shutdown: CancellationToken::new(),
            tasks: watch::Sender::new(()),
        }));
        client.spawn(
            client.shutdown_token().clone().run_until_cancelled_owned(renewal::keep_token_renewed(client.clone())),
        );
        Ok(client)
    }

    /// Whether [`Self::connect`] would accept these settings and their files. Sends no request.
    pub fn check(settings: &Settings) -> Result<(), VaultError> {
        http::check(&settings.tls, &server_address(settings)?).map_err(settings_error)
    }

    /// Waits up to `timeout` for the token file to exist.
    pub async fn wait_for_token_file(&self, timeout: Duration) {
        let wait = async {
            while matches!(self.configured_token().await, Err(VaultError::NoTokenFile(_)))
                && self.0.unwrapped_token.lock().await.is_none()
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        // The next request reports a file that is still missing.
        tokio::time::timeout(timeout, wait).await.ok();
    }

    /// Revokes the leases that are not shared, waiting at most a few seconds.
    pub async fn close(&self) {
        self.0.shutdown.cancel();
        if tokio::time::timeout(CLOSE_TIMEOUT, self.0.tasks.closed()).await.is_err() {
            tracing::warn!("Vault did not respond: unrevoked leases remain valid until they expire");
        }
    }

    /// Reads a secret. `path` may end in `?version=3`. A path of a KV version 2 mount may leave out `data/`, as in CTS.
    pub async fn read(&self, path: &str) -> Result<Secret, VaultError> {
        self.fetch(path, None).await
    }

    /// Writes values to a path that returns a secret, such as `pki/issue/web`.
    pub async fn write(&self, path: &str, values: &BTreeMap<String, String>) -> Result<Secret, VaultError> {
        self.fetch(path, Some(json!(values))).await
    }

    async fn fetch(&self, path: &str, values: Option<Value>) -> Result<Secret, VaultError> {
        let (client, target) = (self.clone(), path.to_owned());
        // If the caller stops waiting, the response still arrives, and its lease is revoked.
        let join_result = self.spawn(async move { client.secret(&target, values).await }).await;
        join_result.unwrap_or_else(|error| Err(self.unreachable(error.to_string())))
    }

    async fn secret(&self, path: &str, values: Option<Value>) -> Result<Secret, VaultError> {
        let (path, query) = path.split_at(path.find('?').unwrap_or(path.len()));
        let path = path.trim_matches('/');
        let token = self.token().await?;
        let mount = self.mount(&token, path).await?;
        let v2_path = kv_v2_path(&mount, path);
        let path = v2_path.as_deref().unwrap_or(path).to_owned();
        let body = values.map(|values| if v2_path.is_some() { json!({"data": values}) } else { values });
        let (method, requested_at) = (if body.is_some() { Method::PUT } else { Method::GET }, Instant::now());
        let target = format!("{path}{query}");
        let response = self.send(&token, method, &target, body.as_ref()).await?;
        let lease = Lease::from_response(self, &path, &response, requested_at);
        let mut response_body = response.body;
        // KV version 2 returns this for a deleted version.
        if response_body["data"].get("data").is_some_and(Value::is_null) {
            return Err(VaultError::NotFound(path));
        }
        if !(response_body["data"].is_object() || response_body["auth"].is_object() || body.is_some()) {
            return Err(VaultError::InvalidResponse { path, reason: "`data` is missing" });
        }
        let mut is_dynamic = lease.is_some() || body.is_some();
        if !is_dynamic && !generated::is_storage_mount(&mount) {
            is_dynamic = generated::is_short_lived(&response_body["data"]);
            if !is_dynamic && let Ok(second_body) = self.request_with_token(&token, Method::GET, &target, None).await {
                is_dynamic = generated::differs(&response_body["data"], &second_body["data"]);
                // A new secret may have replaced the first one.
                response_body = second_body;
            }
        }
        Ok(Secret { body: response_body, is_dynamic, lease })
    }

    /// Returns the details of a path's mount, or null if the token may not read them.
    pub(super) async fn mount(&self, token: &SecretString, path: &str) -> Result<Value, VaultError> {
        match self.request_with_token(token, Method::GET, &format!("sys/internal/ui/mounts/{path}"), None).await {
            Ok(response) => Ok(response["data"].clone()),
            Err(error @ (VaultError::Rejected { .. } | VaultError::NotFound(_))) if !error.is_transient() => {
                Ok(Value::Null)
            }
            Err(error) => Err(error),
        }
    }

    /// The token for the next request. A file is read each time, because another program may replace the token there.
    pub(super) async fn token(&self) -> Result<SecretString, VaultError> {
        let client = self.clone();
        // Only this response contains the unwrapped token, so the request must not be canceled with its caller.
        let join_result = self.spawn(async move { client.find_token().await }).await;
        join_result.unwrap_or_else(|error| Err(self.unreachable(error.to_string())))
    }

    async fn find_token(&self) -> Result<SecretString, VaultError> {
        let configured_token = self.configured_token().await;
        if !self.0.settings.unwrap_token {
            return configured_token;
        }
        let mut unwrapped = self.0.unwrapped_token.lock().await;
        let wrapping_token = match (configured_token, &*unwrapped) {
            (Ok(configured_token), Some((used_token, token)))
                if configured_token == *used_token || configured_token.is_empty() =>
            {
                return Ok(token.clone());
            }
            // A wrapping token's file may be deleted after use.
            (Err(_), Some((_, token))) => return Ok(token.clone()),
            (configured_token, _) => configured_token?,
        };
        let path = "sys/wrapping/unwrap";
        let response = self.request_with_token(&wrapping_token, Method::PUT, path, Some(&json!({}))).await?;
        let client_token = response["auth"]["client_token"].as_str().or_else(|| response["data"]["token"].as_str());
        let missing_error = VaultError::InvalidResponse { path: path.to_owned(), reason: "the token is missing" };
        let token = client_token.filter(|token| !token.is_empty()).ok_or(missing_error)?;
        *unwrapped = Some((wrapping_token, token.into()));
        Ok(token.into())
    }

    async fn configured_token(&self) -> Result<SecretString, VaultError> {
        let shared = Arc::clone(&self.0);
        let read = move || match (shared.settings.token.current(), shared.settings.token_file.clone()) {
            // Without a last good value, the problem with the file is the error.
            (token, Some(path)) if token.is_empty() => text_file::read_secret(&path).map_err(|error| match error {
                error if error.is_not_found() => VaultError::NoTokenFile(path),
                error => VaultError::File { path, reason: format!("the token file {error}") },
            }),
            (token, _) => Ok(token),
        };
        let text = runtime::spawn_blocking(read).await?;
        Ok(super::token::parse(text.expose()))
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Returns the cancellation token that [`Self::close`] triggers.
    pub(super) fn shutdown_token(&self) -> &CancellationToken {
        &self.0.shutdown
    }

    /// Starts a task that [`Self::close`] waits for.
    pub(super) fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let task_guard = self.0.tasks.subscribe();
        runtime::spawn(async move {
            let _task_guard = task_guard;
            task.await
        })
    }

    pub(super) async fn put(&self, path: &str, body: &Value) -> Result<Value, VaultError> {
        self.request_with_token(&self.token().await?, Method::PUT, path, Some(body)).await
    }

    /// Sends a request with this token. `target` is the path below `/v1/`, with its query. Returns null for a response
    /// without a body.
    pub(super) async fn request_with_token(
        &self,
        token: &SecretString,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Value, VaultError> {
        self.send(token, method, target, body).await.map(|response| response.body)
    }

    async fn send(
        &self,
        token: &SecretString,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Response, VaultError> {
        let (path, query) = target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
        let mut url = self.0.base.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().push("v1").extend(path.split('/'));
        }
        url.set_query(query);
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.send_once(self.build_request(token, method.clone(), url.clone(), body), path).await {
                Err(error) if error.is_transient() && attempts < ATTEMPTS_MAX => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    fn build_request(
        &self,
        token: &SecretString,
        method: Method,
        url: Url,
        body: Option<&Value>,
    ) -> reqwest::RequestBuilder {
        let mut request =
            self.0.http.client.current().request(method, url).timeout(TIMEOUT).header("X-Vault-Request", "true");
        if !token.is_empty() {
            request = request.header("X-Vault-Token", token.expose());
        }
        if !self.0.settings.namespace.is_empty() {
            request = request.header("X-Vault-Namespace", &self.0.settings.namespace);
        }
        match body {
            Some(body) => request.json(body),
            None => request,
        }
    }

    fn unreachable(&self, reason: String) -> VaultError {
        VaultError::Unreachable {
            address: without_credentials(&self.0.settings.address),
            reason: reason + &self.0.http.proxy_suffix(),
        }
    }

    async fn send_once(&self, request: reqwest::RequestBuilder, path: &str) -> Result<Response, VaultError> {
        let unreachable = |error: &reqwest::Error, reason: Option<TlsProblem>| {
            self.unreachable(reason.map_or_else(|| format_causes(error), |tls_problem| tls_problem.to_string()))
        };
        let mut response = match self.0.http.send(request).await {
            Ok(response) => response,
            Err(error) => return Err(unreachable(&error, self.0.http.diagnose_tls(&error, true).await)),
        };
        let status = response.status();
        let is_cached = ["x-cache", "age"].into_iter().any(|name| response.headers().contains_key(name));
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| unreachable(&error, None))? {
            if body.len() + chunk.len() > RESPONSE_MAX {
                return Err(VaultError::InvalidResponse { path: path.to_owned(), reason: "the body exceeds 1 MiB" });
            }
            body.extend_from_slice(&chunk);
        }
        let parsed: Option<Value> = serde_json::from_slice(&body).ok();
        if status == StatusCode::NOT_FOUND {
            return Err(VaultError::NotFound(path.to_owned()));
        }
        if !status.is_success() {
            let errors = parsed.as_ref().and_then(|parsed| parsed["errors"].as_array());
            let errors = errors.into_iter().flatten().filter_map(Value::as_str).collect::<Vec<_>>().join("; ");
            let message = if body.starts_with(PLAIN_TO_TLS) {
                TlsProblem::ServerNeedsTls.to_string()
            } else if errors.is_empty() {
                "no error message".to_owned()
            } else {
                errors
            };
            let message = message + &self.0.http.proxy_suffix();
            return Err(VaultError::Rejected { status: status.as_u16(), path: path.to_owned(), message });
        }
        let parsed = parsed.or((status == StatusCode::NO_CONTENT).then_some(Value::Null));
        let body =
            parsed.ok_or(VaultError::InvalidResponse { path: path.to_owned(), reason: "the body is not JSON" })?;
        Ok(Response { body, is_cached })
    }
}

/// Returns the endpoint path of a KV version 2 secret, or `None` for other mount types.
pub(super) fn kv_v2_path(mount: &Value, path: &str) -> Option<String> {
    let mount_path = mount["path"].as_str().filter(|_| mount["options"]["version"] == "2")?;
    let subpath = path.strip_prefix(mount_path).filter(|subpath| !subpath.is_empty())?;
    let has_endpoint =
        subpath == "data" || subpath.split_once('/').is_some_and(|(first, _)| KV_ENDPOINTS.contains(&first));
    Some(if has_endpoint { path.to_owned() } else { format!("{mount_path}data/{subpath}") })
}

/// The address of the server: a URL, or a Unix socket with plain HTTP.
fn server_address(settings: &Settings) -> Result<ServerAddress, VaultError> {
    let text = settings.address.trim_end_matches('/');
    let invalid_address =
        |reason: String| VaultError::Settings(format!("address {:?}: {reason}", without_credentials(text)));
    let socket = unix_socket_path(&settings.address);
    if socket.is_some_and(|path| path.as_os_str().is_empty()) {
        return Err(invalid_address("the socket path is missing; for example, use unix:///run/vault.sock".to_owned()));
    }
    let base = Url::parse(if socket.is_some() { "http://localhost" } else { text });
    let base = base.map_err(|error| invalid_address(error.to_string()))?;
    match base.scheme() {
        "http" | "https" => Ok(ServerAddress { base, socket: socket.map(ToOwned::to_owned) }),
        other => Err(invalid_address(format!("the scheme {other:?} is unknown; use http, https or unix"))),
    }
}

fn settings_error(error: HttpError) -> VaultError {
    match error {
        HttpError::Settings(reason) => VaultError::Settings(reason),
        HttpError::File(file) => VaultError::File { path: file.path, reason: file.why },
    }
}

#[cfg(test)]
mod tests;
