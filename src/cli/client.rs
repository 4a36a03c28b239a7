//! The HTTP client for the agent API. Selects the agent for each request and handles retries.
//!
//! A read is retried if its agent becomes unreachable, or has no leader while another agent has one. A write is retried
//! only if it is known to have had no effect.

mod cluster_view;
mod connection;
mod failover;
pub(super) mod local;
mod loopback;
mod origin;
mod response;

use std::mem::ManuallyDrop;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_api::Endpoint;
use quorate_api::bodies::{ErrorBody, ErrorCause, ErrorCode, Failure};
use quorate_api::endpoints::{GET_EXECUTORS, GET_READY};
use quorate_base::tls::TlsProblem;
use quorate_cluster::text::abbreviate;
use reqwest::{RequestBuilder, StatusCode};
use serde_json::Value;
use tokio::runtime::Runtime;

use self::connection::Connection;
use self::failover::{Agents, FAILOVER_DELAY, LONG_FAILOVER_DELAY};
use self::response::Response;
use super::address::Address;
use super::client_error::ClientError;
use super::color::{clean, clean_lines};
use super::leader_wait::LeaderWait;
use super::token_source::Token;

/// The default response timeout. The agent itself can take up to 65 s to handle a command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(75);

/// An API client that lives for one command.
#[derive(Debug)]
pub(super) struct Client {
    address: Address,
    agents: Agents,
    /// The local agent's admin socket, set after falling back from the default address.
    admin_socket: OnceLock<Connection>,
    /// Whether the last request got a response, so that a read needs no probe.
    is_connected: AtomicBool,
    /// Never dropped, because that would wait for the DNS lookups of abandoned probes.
    runtime: ManuallyDrop<Runtime>,
    token: Option<Token>,
    request_timeout: Option<Duration>,
    leader_wait: LeaderWait,
}

impl Client {
    /// Creates a client for the address from the flags, the environment or the default, in that order.
    pub(super) fn new(address: &Address) -> Result<Self, ClientError> {
        Self::build(address, Some(RESPONSE_TIMEOUT))
    }

    /// Creates a client without a timeout, for requests that run Terraform.
    pub(super) fn without_timeout(address: &Address) -> Result<Self, ClientError> {
        Self::build(address, None)
    }

    /// Creates a client with a long timeout, for transferring large Terraform states.
    pub(super) fn for_states(address: &Address) -> Result<Self, ClientError> {
        Self::build(address, Some(Duration::from_mins(10)))
    }

    /// Creates a client that does not wait for a leader.
    pub(super) fn without_leader_wait(address: &Address) -> Result<Self, ClientError> {
        Ok(Self { leader_wait: LeaderWait::new(Duration::ZERO), ..Self::new(address)? })
    }

    /// Creates a client with a short timeout, for commands that poll until their own deadline.
    pub(super) fn for_polling(address: &Address) -> Result<Self, ClientError> {
        Self::build(address, Some(Duration::from_secs(10)))
    }

    /// Sets the request timeout.
    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        Self { request_timeout: Some(timeout), ..self }
    }

    fn build(address: &Address, request_timeout: Option<Duration>) -> Result<Self, ClientError> {
        let url = address.url()?;
        let token = address.token()?;
        let failover_list = address.failover_addresses().unwrap_or_default();
        let urls = std::iter::once(url.as_str()).chain(origin::alternatives(&url, &failover_list)?);
        let agents = urls.map(|url| Connection::new(url, address, token.as_ref())).collect::<Result<_, _>>()?;
        // The worker notices when a proxy closes an idle connection, even while the command waits at a prompt.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Ok(Self {
            address: address.clone(),
            agents: Agents::new(agents),
            admin_socket: OnceLock::new(),
            is_connected: AtomicBool::new(false),
            runtime: ManuallyDrop::new(runtime.map_err(|error| ClientError::InvalidSetting(error.to_string()))?),
            token,
            request_timeout,
            leader_wait: LeaderWait::new(address.leader_wait()?),
        })
    }

    /// Whether there are other agents to fail over to.
    pub(super) fn can_fail_over(&self) -> bool {
        self.agents.count() > 1
    }

    /// Switches to another live agent, if any. An agent without a leader may be partitioned from the others.
    pub(super) fn try_another_agent(&self) {
        self.runtime.block_on(self.agents.rotate());
    }

    /// Sends a request without a body.
    pub(super) fn call(&self, endpoint: Endpoint) -> Result<Value, ClientError> {
        // Some proxies reject a POST without a content length.
        let is_post = endpoint.method() == "POST";
        self.parse_json(
            &self
                .fetch_body(endpoint, &|request| if is_post { request.header("content-length", 0) } else { request })?,
        )
    }

    /// Sends a request without a body and deserializes the response.
    pub(super) fn fetch<T: serde::de::DeserializeOwned>(&self, endpoint: Endpoint) -> Result<T, ClientError> {
        self.deserialize(&self.call(endpoint)?)
    }

    /// Sends a request with a JSON body.
    pub(super) fn send(&self, endpoint: Endpoint, body: &Value) -> Result<Value, ClientError> {
        self.parse_json(&self.fetch_body(endpoint, &|request| request.json(body))?)
    }

    /// Streams the response body to a callback. A callback error aborts the request and becomes the inner error.
    pub(super) fn stream(
        &self,
        endpoint: Endpoint,
        on_chunk: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> Result<std::io::Result<()>, ClientError> {
        self.stream_as("*/*", LONG_FAILOVER_DELAY, endpoint, on_chunk)
    }

    /// Streams server-sent events. The caller can resume them, so a silent agent is abandoned early.
    pub(super) fn stream_events(
        &self,
        endpoint: Endpoint,
        on_chunk: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> Result<std::io::Result<()>, ClientError> {
        self.stream_as("text/event-stream", FAILOVER_DELAY, endpoint, on_chunk)
    }

    fn stream_as(
        &self,
        media_type: &str,
        max_wait: Duration,
        endpoint: Endpoint,
        mut on_chunk: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> Result<std::io::Result<()>, ClientError> {
        // Without a timeout, because a run may print nothing for hours.
        let accept = |request: RequestBuilder| request.header("accept", media_type);
        let mut response = self.send_with_retries(endpoint, &accept, async |response| self.open(response).await)?;
        let agent = response.agent;
        loop {
            let Some(chunk) = self.while_alive(agent, max_wait, response.chunk())? else { return Ok(Ok(())) };
            if let Err(error) = on_chunk(&chunk) {
                return Ok(Err(error));
            }
        }
    }

    /// Returns the raw response body, for Terraform states.
    pub(super) fn get_bytes(&self, endpoint: Endpoint) -> Result<Vec<u8>, ClientError> {
        self.fetch_body(endpoint, &|request| request)
    }

    /// Queries an endpoint that returns a body with both 200 and 503. Returns whether the status was 200, and the body.
    pub(super) fn get_with_status(&self, endpoint: Endpoint) -> Result<(bool, Value), ClientError> {
        let (status, body) =
            self.send_with_retries(endpoint, &|request| self.apply_timeout(request), async |response| {
                Ok((response.status, response.body().await?))
            })?;
        if !status.is_success() && status != StatusCode::SERVICE_UNAVAILABLE {
            return Err(self.error_response(status, &body));
        }
        Ok((status.is_success(), self.parse_json(&body)?))
    }

    pub(super) fn put_bytes(&self, endpoint: Endpoint, body: &[u8]) -> Result<Value, ClientError> {
        self.parse_json(
            &self.fetch_body(endpoint, &|request| {
                request.header("content-type", "application/json").body(body.to_vec())
            })?,
        )
    }

    /// Streams a request body of `size` bytes. Each call of `read_chunks` must start at the beginning.
    pub(super) fn put_chunks<I: Iterator<Item = std::io::Result<Vec<u8>>> + Send + 'static>(
        &self,
        endpoint: &Endpoint,
        size: u64,
        read_chunks: impl Fn() -> I,
    ) -> Result<Value, ClientError> {
        let mut tried = Vec::new();
        loop {
            let agent = self.choose_agent(false)?;
            let content = reqwest::Body::wrap_stream(futures_util::stream::iter(read_chunks()));
            let request = agent.request(endpoint.clone()).header("content-type", "application/octet-stream");
            let request = request.header("content-length", size).body(content);
            let response = async { self.open(Response::receive(agent, request).await?).await?.body().await };
            match self.while_alive(agent, LONG_FAILOVER_DELAY, response) {
                Err(error) if self.fail_over_for_audit(agent, &error, &mut tried) => {}
                outcome => return self.parse_json(&outcome?),
            }
        }
    }

    /// Deserializes a JSON response.
    pub(super) fn deserialize<T: serde::de::DeserializeOwned>(&self, value: &Value) -> Result<T, ClientError> {
        T::deserialize(value)
            .map_err(|error| ClientError::InvalidResponse(self.agent().display_address(), error.to_string()))
    }

    fn parse_json(&self, body: &[u8]) -> Result<Value, ClientError> {
        serde_json::from_slice(body)
            .map_err(|error| ClientError::InvalidResponse(self.agent().display_address(), error.to_string()))
    }

    fn apply_timeout(&self, request: RequestBuilder) -> RequestBuilder {
        match self.request_timeout {
            Some(request_timeout) => request.timeout(request_timeout),
            None => request,
        }
    }

    /// Returns the body of a successful response. The callback adds the request's headers and body.
    fn fetch_body(
        &self,
        endpoint: Endpoint,
        build_request: &dyn Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Vec<u8>, ClientError> {
        self.send_with_retries(endpoint, &|request| self.apply_timeout(build_request(request)), async |response| {
            self.open(response).await?.body().await
        })
    }

    /// Sends a request until `read_response` succeeds or a retry would be unsafe or pointless.
    fn send_with_retries<'a, T>(
        &'a self,
        mut endpoint: Endpoint,
        build_request: &dyn Fn(RequestBuilder) -> RequestBuilder,
        read_response: impl AsyncFn(Response<'a>) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let is_read = endpoint.method() == "GET";
        let max_wait = if is_read { FAILOVER_DELAY } else { LONG_FAILOVER_DELAY };
        let mut failovers_left = self.agents.count() - 1;
        let mut searches_left = failovers_left;
        let mut tried = Vec::new();
        loop {
            let agent = self.choose_agent(is_read)?;
            let request = build_request(agent.request(endpoint.clone()));
            // A long-poll index is only valid on the agent that returned it.
            endpoint = endpoint.without("index");
            let mut is_stale = false;
            let outcome = self.while_alive(agent, max_wait, async {
                let response = Response::receive(agent, request).await?;
                is_stale = response.is_stale;
                read_response(response).await
            });
            if searches_left > 0
                && (is_read && is_stale || outcome.as_ref().is_err_and(|it| self.may_be_cut_off(agent, it, is_read)))
                && self.runtime.block_on(self.agents.find_leader(agent))
            {
                searches_left -= 1;
                continue;
            }
            let Err(error) = outcome else { return outcome };
            let is_between_leaders = error.has_code(ErrorCode::NoLeader)
                || self.can_fail_over()
                    && (error.has_cause(ErrorCause::Stopping) || is_read && error.has_code(ErrorCode::OutcomeUnknown));
            match error {
                ClientError::ConnectionRefused(_) | ClientError::Tls(_, TlsProblem::ServerNeedsTls)
                    if self.address.is_default() && self.admin_socket.get().is_none() =>
                {
                    let local = local::connect(&self.address, self.token.as_ref(), error)?;
                    drop(self.admin_socket.set(local));
                }
                ClientError::Unreachable(address, reason) if !is_read && self.can_fail_over() => {
                    let reason =
                        format!("{reason}\nthe request may have taken effect, so it was not sent to another agent");
                    return Err(ClientError::Unreachable(address, reason));
                }
                ClientError::ConnectionRefused(_) | ClientError::ConnectFailed(..) | ClientError::Unreachable(..)
                    if failovers_left > 0 =>
                {
                    failovers_left -= 1;
                }
                ClientError::Api { ref message, .. }
                    if is_between_leaders && self.leader_wait.wait_for_retry(message) =>
                {
                    self.try_another_agent();
                }
                _ if self.fail_over_for_audit(agent, &error, &mut tried) => {}
                _ => return Err(error),
            }
        }
    }

    /// Whether a request had no effect, and may have failed only because its agent cannot reach the leader.
    fn may_be_cut_off(&self, agent: &Connection, error: &ClientError, is_read: bool) -> bool {
        if error.has_code(ErrorCode::Unauthenticated) {
            // Such an agent does not learn about new tokens. A ready agent's rejection is final, so that a wrong token
            // does not count toward the lockout on every agent.
            let readiness = || self.runtime.block_on(agent.status_of(GET_READY, FAILOVER_DELAY));
            return self.token.is_some() && readiness() == Some(StatusCode::SERVICE_UNAVAILABLE);
        }
        error.has_code(ErrorCode::NoLeader) || is_read && error.has_code(ErrorCode::OutcomeUnknown)
    }

    /// Switches agents after an audit rejection, and returns whether it did. Only the agent that receives a request audits
    /// it, so this also helps if the leader rejected it.
    fn fail_over_for_audit(&self, agent: &Connection, error: &ClientError, tried: &mut Vec<usize>) -> bool {
        error.has_cause(ErrorCause::AuditFailed) && self.runtime.block_on(self.agents.find_auditor(agent, tried))
    }

    fn agent(&self) -> &Connection {
        self.admin_socket.get().unwrap_or_else(|| self.agents.current())
    }

    /// Selects the agent for the next request. A write is attempted only once, so it goes to an agent that just
    /// responded.
    fn choose_agent(&self, is_read: bool) -> Result<&Connection, ClientError> {
        if !self.can_fail_over() || is_read && self.is_connected.load(Ordering::Relaxed) {
            return Ok(self.agent());
        }
        self.runtime.block_on(self.agents.select())?;
        if !is_read && self.agents.has_failed_over() {
            // The unreachable agent may have been the leader, and this one may still forward to it. A leader-only read
            // waits for the failover. If the read fails, the write reports the reason.
            drop(self.send_with_retries(GET_EXECUTORS, &|request| self.apply_timeout(request), async |response| {
                self.check_status(response).await
            }));
        }
        Ok(self.agent())
    }

    /// Waits for `work`, or fails if `agent` stops responding first.
    fn while_alive<T>(
        &self,
        agent: &Connection,
        max_wait: Duration,
        work: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let outcome = self.runtime.block_on(async {
            tokio::select! {
                biased;
                outcome = work => outcome,
                () = self.agents.wait_for_failover(agent, max_wait) => {
                    Err(ClientError::Unreachable(agent.display_address(), "the agent stopped responding".to_owned()))
                }
            }
        });
        self.is_connected.store(outcome.is_ok(), Ordering::Relaxed);
        outcome
    }

    /// Converts an error status to an error. Does not read the body of a successful response.
    async fn check_status<'a>(&self, response: Response<'a>) -> Result<Response<'a>, ClientError> {
        if !response.status.is_success() {
            return Err(self.error_response(response.status, &response.body().await?));
        }
        Ok(response)
    }

    /// Checks a response like [`Self::check_status`], and resets the leader wait if a leader responded.
    async fn open<'a>(&self, response: Response<'a>) -> Result<Response<'a>, ClientError> {
        let response = self.check_status(response).await?;
        if !response.is_stale {
            self.leader_wait.reset();
        }
        Ok(response)
    }

    fn error_response(&self, status: StatusCode, body: &[u8]) -> ClientError {
        let Failure { error, request_id, change } = serde_json::from_slice(body).unwrap_or_else(|_| {
            let message = abbreviate(String::from_utf8_lossy(body).trim(), 300);
            Failure { error: ErrorBody { message, code: None, cause: None }, request_id: None, change: None }
        });
        let code = error.code_or_default(status.as_u16());
        let message = clean_lines(error.message.trim());
        ClientError::Api {
            status,
            code,
            cause: error.cause(),
            message,
            request_id,
            hint: self.hint(status),
            change: change.map(|it| Box::new(it.into())),
        }
    }

    /// Returns a hint for authentication and authorization errors.
    fn hint(&self, status: StatusCode) -> String {
        match (status, &self.token) {
            (StatusCode::UNAUTHORIZED, None) => {
                "\nset QUORATE_TOKEN or use -token-file FILE; on the agent's host, an administrator needs no \
                 token with -http-addr unix://DATA_DIR/admin.sock"
                    .to_owned()
            }
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, Some(token)) => {
                format!("\nthe token came from {}", clean(&token.origin))
            }
            _ => String::new(),
        }
    }
}

impl From<ClientError> for super::output::Failure {
    fn from(error: ClientError) -> Self {
        Self::new(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_api_error_includes_the_message_and_request_id() {
        let status = StatusCode::BAD_REQUEST;
        let (message, request_id) = ("no".to_owned(), Some("r-1".to_owned()));
        let code = quorate_api::bodies::ErrorCode::Invalid;
        let refusal =
            ClientError::Api { status, code, cause: None, message, request_id, hint: String::new(), change: None };
        assert_eq!(refusal.to_cts_message(), "400 Bad Request: no, see logs for more details (Request ID: r-1)");
        assert_eq!(refusal.to_string(), "request returned 400 status code with error: no");
    }
}
