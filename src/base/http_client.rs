//! Builds every HTTP client, so that all of them follow the same rules.
//!
//! - Proxies are selected as in Go ([`proxy`]), and never used for loopback addresses.
//! - `ALL_PROXY` is used only for servers that are not directly reachable, which [`send`] detects.
//! - Redirects from HTTPS to HTTP are rejected.
//! - A TLS server name never changes where a connection goes ([`Route`]).
//! - Host names are resolved for each new connection. A [`Route`] tries silent addresses last ([`resolver`]).
//! - Renewed certificates take effect without a restart ([`RenewingClient`]).
//! - Error messages include the proxy, if one was used.

mod proxy;
mod reachability;
mod renewing;
mod resolver;
mod route;
mod tunnel;

use std::sync::{Arc, LazyLock};

use reqwest::header::{CONNECTION, HeaderValue};
use reqwest::redirect::{Attempt, Policy};
use reqwest::{ClientBuilder, RequestBuilder, Response, Url};
use rustls::ClientConfig;
use tower::util::MapErrLayer;

use self::proxy::{Proxies, Proxy};
use self::reachability::Reachability;
pub use self::renewing::{RenewingClient, SetupError};
use self::resolver::PendingRequest;
pub use self::resolver::timeout_after_lookup;
pub use self::route::{Route, RouteError};
use self::tunnel::Tunnels;
use crate::runtime;
use crate::tls;

const REDIRECTS_MAX: usize = 10;

static REACHABILITY: Reachability = Reachability::new();
static PROXIES: LazyLock<Proxies> = LazyLock::new(|| {
    Proxies::from_variables(|name| {
        std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()).unwrap_or_default()
    })
});

/// Returns a client builder with these TLS settings and the proxies from the environment.
pub fn builder(tls: ClientConfig) -> ClientBuilder {
    base_builder(tls, Url::clone).proxy(reqwest::Proxy::custom(|url| proxy_for(url).map(Proxy::connector_url)))
}

impl Route {
    /// A builder for the client of this route. `tls` must include [`Self::expected_address`].
    pub fn builder(&self, tls: ClientConfig) -> ClientBuilder {
        let route = Arc::new(self.clone());
        let tunnels = Tunnels::new(tls.clone());
        let destination = {
            let route = Arc::clone(&route);
            move |url: &Url| route.destination(url).unwrap_or_else(|| url.clone())
        };
        let mut builder = base_builder(tls, destination).dns_resolver(Arc::clone(&route));
        if self.alias().is_some() {
            let tunnels = Arc::clone(&tunnels);
            let explain = MapErrLayer::new(move |error| tunnels.explain(error));
            builder = builder.connector_layer(explain);
        }
        builder.proxy(reqwest::Proxy::custom(move |url| match route.destination(url) {
            Some(server) => Some(tunnels.open(route.proxy_for(&server)?.connector_url(), server)),
            None => Some(route.proxy_for(url)?.connector_url().into()),
        }))
    }

    /// Sends a request that was built with this route's client.
    pub async fn send(&self, request: RequestBuilder) -> reqwest::Result<Response> {
        let pending = PendingRequest(Some(&self.server));
        let response =
            if self.proxy.is_some() { request.send().await } else { send_to(Some(&self.server), request).await }?;
        pending.record_response();
        Ok(response)
    }

    /// Completes when one of the server's addresses has fallen silent. A long poll should then start again, because it
    /// may be waiting on that address.
    pub async fn address_lost(&self) {
        resolver::address_lost(&self.server).await;
    }

    /// Returns an error message suffix that identifies this route's proxy. Empty if no proxy is used.
    pub fn proxy_hint(&self) -> String {
        proxy_suffix(self.proxy_for(&self.server))
    }

    fn proxy_for(&self, url: &Url) -> Option<&Proxy> {
        self.proxy.as_ref().or_else(|| proxy_for(url))
    }
}

/// The settings of every client. `destination` maps a request URL to the server that receives the request.
fn base_builder(tls: ClientConfig, destination: impl Fn(&Url) -> Url + Send + Sync + 'static) -> ClientBuilder {
    let redirect = move |attempt: Attempt<'_>| match attempt.previous() {
        [.., from] if from.scheme() == "https" && attempt.url().scheme() != "https" => {
            let to = attempt.url().origin().ascii_serialization();
            attempt.error(format!(
                "the server redirects from https to {to}, which has no TLS; configure it to redirect to an \
                 https address"
            ))
        }
        [earlier @ .., from] if earlier.len() < REDIRECTS_MAX => {
            REACHABILITY.record_redirect(&destination(from), &destination(attempt.url()));
            attempt.follow()
        }
        _ => attempt.error("too many redirects"),
    };
    reqwest::Client::builder()
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .redirect(Policy::custom(redirect))
        .tls_backend_preconfigured(tls)
}

fn proxy_for(url: &Url) -> Option<&'static Proxy> {
    PROXIES.for_url(url).filter(|proxy| !proxy.is_fallback() || REACHABILITY.is_direct(url) == Some(false))
}

/// Sends a request that was built with a client from [`builder`].
pub async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    send_to(None, request).await
}

/// Sends a request to `server`, which defaults to the host in the request's URL.
async fn send_to(server: Option<&Url>, request: RequestBuilder) -> reqwest::Result<Response> {
    let (client, request) = request.build_split();
    let mut request = request?;
    let server = server.unwrap_or(request.url()).clone();
    if !PROXIES.for_url(&server).is_some_and(Proxy::is_fallback) {
        return client.execute(request).await;
    }
    let is_direct = match REACHABILITY.is_direct(&server) {
        Some(cached) => cached,
        None => REACHABILITY.probe(&server).await,
    };
    if !is_direct && server.scheme() == "http" {
        // A pooled proxy connection would be reused even after the server becomes directly reachable.
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let response = client.execute(request).await;
    let may_be_proxy_error = |it: &Response| !is_direct && matches!(it.status().as_u16(), 403 | 407 | 500..);
    if response.as_ref().map_or(true, may_be_proxy_error) {
        // The next attempt may need to switch between the proxy and a direct connection.
        runtime::spawn(async move { REACHABILITY.probe(&server).await });
    }
    response
}

/// Returns an error message suffix that identifies the proxy for this URL. Empty if no proxy is used.
pub fn proxy_hint(url: &Url) -> String {
    proxy_suffix(proxy_for(url))
}

fn proxy_suffix(proxy: Option<&Proxy>) -> String {
    proxy.map(|proxy| format!("; the request went through {proxy}")).unwrap_or_default()
}

/// Describes why a request failed. Includes the proxy but not the URL, which may be a secret.
pub fn describe_error(error: &reqwest::Error) -> String {
    tls::format_causes(error) + &error.url().map(proxy_hint).unwrap_or_default()
}
