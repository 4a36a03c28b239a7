//! Builds every HTTP client, so that all of them follow the same rules.
//!
//! - Proxies are selected as in Go ([`proxy`]), and never used for loopback addresses.
//! - Redirects from HTTPS to HTTP are rejected.
//! - A TLS server name never changes where a connection goes ([`Route`]).
//! - Host names are resolved for each new connection. A [`Route`] tries silent addresses last ([`resolver`]).
//! - Renewed certificates take effect without a restart ([`RenewingClient`]).
//! - Error messages include the proxy, if one was used.

mod proxy;
mod renewing;
mod resolver;
mod route;
mod tunnel;

use std::sync::{Arc, LazyLock};

use reqwest::redirect::{Attempt, Policy};
use reqwest::{ClientBuilder, RequestBuilder, Response, Url};
use rustls::ClientConfig;
use tower::util::MapErrLayer;

use self::proxy::{Proxies, Proxy};
pub use self::renewing::{RenewingClient, SetupError};
use self::resolver::PendingRequest;
pub use self::resolver::timeout_after_lookup;
pub use self::route::{Route, RouteError};
use self::tunnel::Tunnels;
use crate::tls;

const REDIRECTS_MAX: usize = 10;

static PROXIES: LazyLock<Proxies> = LazyLock::new(|| {
    Proxies::from_variables(|name| std::env::var_os(name).map_or_default(|value| value.to_string_lossy().into_owned()))
});

/// Prepends `scheme` to an address that has none. A URL parser would take the host of `host:port` for the scheme.
pub fn with_default_scheme(address: &str, scheme: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") }
}

/// Returns a client builder with these TLS settings and the proxies from the environment.
pub fn builder(tls: ClientConfig) -> ClientBuilder {
    base_builder(tls).proxy(reqwest::Proxy::custom(|url| PROXIES.for_url(url).map(Proxy::connector_url)))
}

impl Route {
    /// A builder for the client of this route. `tls` must include [`Self::expected_address`].
    pub fn builder(&self, tls: ClientConfig) -> ClientBuilder {
        let route = Arc::new(self.clone());
        let tunnels = Tunnels::new(tls.clone());
        let mut builder = base_builder(tls).dns_resolver(Arc::clone(&route));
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
        let response = request.send().await?;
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
        self.proxy.as_ref().or_else(|| PROXIES.for_url(url))
    }
}

/// The settings of every client.
fn base_builder(tls: ClientConfig) -> ClientBuilder {
    let redirect = |attempt: Attempt<'_>| match attempt.previous() {
        [.., from] if from.scheme() == "https" && attempt.url().scheme() != "https" => {
            let to = attempt.url().origin().ascii_serialization();
            attempt.error(format!(
                "the server redirects from https to {to}, which has no TLS; configure it to redirect to an \
                 https address"
            ))
        }
        [earlier @ .., _] if earlier.len() < REDIRECTS_MAX => attempt.follow(),
        _ => attempt.error("too many redirects"),
    };
    reqwest::Client::builder()
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .redirect(Policy::custom(redirect))
        .tls_backend_preconfigured(tls)
}

/// Returns an error message suffix that identifies the proxy for this URL. Empty if no proxy is used.
pub fn proxy_hint(url: &Url) -> String {
    proxy_suffix(PROXIES.for_url(url))
}

fn proxy_suffix(proxy: Option<&Proxy>) -> String {
    proxy.map_or_default(|proxy| format!("; the request went through {proxy}"))
}

/// Describes why a request failed. Includes the proxy but not the URL, which may be a secret.
pub fn describe_error(error: &reqwest::Error) -> String {
    tls::format_causes(error) + &error.url().map_or_default(proxy_hint)
}
