//! Registers this agent as a Consul service at startup, and deregisters it on graceful shutdown, as in CTS.
//!
//! A Consul agent drops the service if it loses its data, or after the health check has failed for a long time. So the
//! registration is checked periodically and restored if it is missing.
//!
//! The Consul agent updates the catalog with the token that registered the service. Once that token is revoked, the
//! check's status in the catalog never changes again, so the service is registered again with each new token.

use std::time::Duration;

use quorate_base::secret::SecretString;
use rand::RngExt as _;
use rand::rngs::StdRng;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::client::Client;
use super::error::ConsulError;
use super::request::Endpoint;
use super::settings::Registration;

/// The path of the request that registers a service.
const REGISTER_PATH: [&str; 4] = ["v1", "agent", "service", "register"];
/// Interval for checking that the registration still exists. Matches the health check interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for rereading the token. An agent that dies before it notices a rotation stays `passing`.
const TOKEN_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for checking the registration.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of characters of health check output to report.
const OUTPUT_MAX: usize = 200;

/// Retries per call, as in CTS. The backoff starts at 1 to 1.5 s and doubles each time.
const RETRIES: u32 = 8;

/// Registers one agent.
#[derive(Debug, Clone)]
pub struct Registrar {
    /// The client for Consul.
    pub client: Client,
    /// The settings.
    pub settings: Registration,
    /// This agent's service ID, unique in Consul.
    pub id: String,
    /// The API port, or `None` for a Unix socket, which Consul cannot check.
    pub port: Option<u16>,
    /// Whether the API uses TLS.
    pub is_tls: bool,
    /// The cluster name, for the tag `cts-cluster:<name>`. `None` for a single agent.
    pub cluster: Option<String>,
}

impl Registrar {
    /// Registers the service, retrying for about ten minutes while Consul is unavailable. Drop the future to cancel.
    /// Returns the token that Consul accepted.
    pub async fn register(&self, rng: &mut StdRng) -> Result<SecretString, ConsulError> {
        tracing::info!(service = self.settings.service_name, id = self.id, "registering as a service with Consul");
        let (body, token) = (self.body(), self.token());
        self.put(&REGISTER_PATH, Some(&body), rng).await.map(|()| token)
    }

    /// Re-registers the service whenever it is missing from Consul or the token has changed. `accepted_token` holds the
    /// token of the last successful registration. Never returns.
    pub async fn keep_registered(&self, accepted_token: &watch::Sender<Option<SecretString>>) {
        let mut last_error = None;
        let mut token = self.token();
        loop {
            token = tokio::time::timeout(CHECK_INTERVAL, self.next_token(&token)).await.unwrap_or(token);
            let is_new_token = accepted_token.borrow().as_ref() != Some(&token);
            match self.renew(is_new_token).await {
                Ok(()) => {
                    last_error = None;
                    accepted_token.send_replace(Some(token.clone()));
                }
                Err(error) if last_error.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to check or renew the Consul service registration; retrying");
                    last_error = Some(error);
                }
            }
        }
    }

    /// Returns the token for the next request.
    pub fn token(&self) -> SecretString {
        self.client.credentials().token
    }

    /// Waits for a token other than `previous`.
    async fn next_token(&self, previous: &SecretString) -> SecretString {
        loop {
            tokio::time::sleep(TOKEN_INTERVAL).await;
            let token = self.token();
            if token != *previous {
                return token;
            }
        }
    }

    /// Registers the service if it is missing or the token is new. Otherwise it is left alone, because re-registering
    /// restarts its check.
    async fn renew(&self, is_new_token: bool) -> Result<(), ConsulError> {
        if is_new_token {
            self.register_once().await?;
            tracing::info!(id = self.id, "registered this agent's service with the current Consul token");
        } else if !self.is_registered().await? {
            self.register_once().await?;
            tracing::info!(id = self.id, "this agent's service was missing from Consul; re-registered it");
        }
        Ok(())
    }

    /// Registers the service without retries.
    pub async fn register_once(&self) -> Result<(), ConsulError> {
        let result = self.client.put(&REGISTER_PATH, &self.parameters(), Some(&self.body())).await;
        result.map_err(|error| self.explain_denial(error))
    }

    /// Returns the first output line of this agent's health check, if Consul ran the check and it failed.
    pub async fn failing_check(&self) -> Result<Option<String>, ConsulError> {
        let response = self.get(&["v1", "agent", "health", "service", "id", &self.id]).await?;
        // The response status reflects the service's health, so a 503 has a body too.
        let body = self.client.body(response, &Endpoint::LOCAL_LEADER).await?;
        let service: Value = serde_json::from_slice(&body).unwrap_or_default();
        let mut checks = service["Checks"].as_array().into_iter().flatten();
        let critical_check = checks.find(|check| check["CheckID"] == self.check_id() && check["Status"] == "critical");
        let output = critical_check.and_then(|check| check["Output"].as_str()?.lines().next());
        Ok(output.map(|line| line.chars().take(OUTPUT_MAX).collect()))
    }

    fn check_id(&self) -> String {
        format!("{}-health", self.id)
    }

    async fn get(&self, path: &[&str]) -> Result<reqwest::Response, ConsulError> {
        let mut url = self.client.url(path);
        if !self.parameters().is_empty() {
            url.query_pairs_mut().extend_pairs(self.parameters());
        }
        self.client.send(self.client.request(Method::GET, url).timeout(CHECK_TIMEOUT)).await
    }

    async fn is_registered(&self) -> Result<bool, ConsulError> {
        let response = self.get(&["v1", "agent", "service", &self.id]).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(false),
            status if status.is_success() => Ok(true),
            status => Err(self.explain_denial(
                self.client.response_error(status, &self.client.body(response, &Endpoint::LOCAL_LEADER).await?),
            )),
        }
    }

    fn parameters(&self) -> Vec<(&str, &str)> {
        let namespace = self.settings.namespace.as_str();
        if namespace.is_empty() { Vec::new() } else { vec![("ns", namespace)] }
    }

    /// Converts a 403 to an error that specifies the missing permission.
    fn explain_denial(&self, error: ConsulError) -> ConsulError {
        match error {
            ConsulError::Response { status: 403, body } => {
                ConsulError::Permission { service: self.settings.service_name.clone(), why: body }
            }
            error => error,
        }
    }

    /// Removes the service from Consul.
    pub async fn deregister(&self, rng: &mut StdRng) -> Result<(), ConsulError> {
        self.put(&["v1", "agent", "service", "deregister", &self.id], None, rng).await
    }

    async fn put(&self, path: &[&str], body: Option<&Value>, rng: &mut StdRng) -> Result<(), ConsulError> {
        let parameters = self.parameters();
        let mut retries = 0;
        loop {
            let error = match self.client.put(path, &parameters, body).await {
                Ok(()) => return Ok(()),
                Err(error @ ConsulError::Response { status: 403, .. }) => return Err(self.explain_denial(error)),
                Err(error @ ConsulError::Response { status: 400..=428 | 430..=499, .. }) => return Err(error),
                Err(error) => error,
            };
            if retries == RETRIES {
                return Err(error);
            }
            let backoff = Duration::from_secs(1 << retries).mul_f64(1.0 + rng.random::<f64>() / 2.0);
            tracing::warn!(%error, wait = ?backoff, "Consul service registration request failed; retrying");
            tokio::time::sleep(backoff).await;
            retries += 1;
        }
    }

    fn body(&self) -> Value {
        let settings = &self.settings;
        let tags: Vec<String> = std::iter::once("cts".to_owned())
            .chain(self.cluster.as_ref().map(|name| format!("cts-cluster:{name}")))
            .collect();
        let mut body = json!({"ID": self.id, "Name": settings.service_name, "Tags": tags});
        if let Some(port) = self.port {
            body["Port"] = json!(port);
        }
        if !settings.address.is_empty() {
            body["Address"] = json!(settings.address);
        }
        if !settings.namespace.is_empty() {
            body["Namespace"] = json!(settings.namespace);
        }
        let scheme = if self.is_tls { "https" } else { "http" };
        let default_address = self.port.map(|port| format!("{scheme}://localhost:{port}"));
        let configured_address = Some(settings.check_address.clone()).filter(|address| !address.is_empty());
        if let Some(base) = configured_address.or(default_address).filter(|_| settings.default_check) {
            body["Check"] = json!({
                "CheckID": self.check_id(),
                "Name": "CTS Health Status",
                "Notes": "Check created by Consul-Terraform-Sync",
                "HTTP": format!("{}/v1/health", base.trim_end_matches('/')),
                "Interval": "10s",
                "Timeout": "2s",
                "DeregisterCriticalServiceAfter": "30m",
                "Status": "critical",
                "TLSSkipVerify": true,
            });
        }
        body
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;

    async fn registrar(settings: Registration, cluster: Option<&str>) -> Registrar {
        let client = Client::new(&Settings::default()).await.unwrap();
        let cluster = cluster.map(ToOwned::to_owned);
        Registrar { client, settings, id: "cts-01".into(), port: Some(8558), is_tls: false, cluster }
    }

    #[tokio::test]
    async fn defaults_match_cts_and_the_cluster_name_is_a_tag() {
        let body = registrar(Registration::default(), Some("edge")).await.body();
        assert_eq!(body["Tags"], json!(["cts", "cts-cluster:edge"]));
        assert_eq!((&body["Name"], &body["Port"]), (&json!("consul-terraform-sync"), &json!(8558)));
        let check = &body["Check"];
        assert_eq!(check["HTTP"], "http://localhost:8558/v1/health");
        assert_eq!((&check["CheckID"], &check["Status"]), (&json!("cts-01-health"), &json!("critical")));
        assert!(body.get("Address").is_none() && body.get("Namespace").is_none());
    }

    #[tokio::test]
    async fn the_registration_uses_the_configured_values() {
        let settings = Registration {
            address: "cts.example.com".into(),
            namespace: "ops".into(),
            check_address: "https://cts.example.com:8558".into(),
            ..Registration::default()
        };
        let body = registrar(settings.clone(), None).await.body();
        assert_eq!((&body["Address"], &body["Namespace"]), (&json!("cts.example.com"), &json!("ops")));
        assert_eq!(body["Check"]["HTTP"], "https://cts.example.com:8558/v1/health");
        let socket = Registrar { port: None, ..registrar(Registration::default(), None).await }.body();
        assert!(socket.get("Port").is_none() && socket.get("Check").is_none(), "{socket}");
        let none = registrar(Registration { default_check: false, ..settings }, None).await.body();
        assert!(none.get("Check").is_none());
    }
}
