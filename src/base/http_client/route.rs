//! Keeps a server's TLS name apart from its address. The name never changes where a connection goes.
//!
//! reqwest takes both from the URL. A DNS name has to be sent in the handshake (SNI), so it replaces the host in request
//! URLs, and the resolver or a tunnel maps it back. An IP address is never sent, so only the certificate verifier sees it.

use std::net::IpAddr;

use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use rustls::pki_types::ServerName;

use super::proxy::{Proxy, parse_ip};
use super::resolver;
use crate::tls::ExpectedAddress;

/// How to reach one server: its address, its TLS server name and its proxy.
#[derive(Debug, Clone)]
pub struct Route {
    pub(super) server: Url,
    /// Overrides the proxies from the environment.
    pub(super) proxy: Option<Proxy>,
    base: Url,
    expected_address: Option<IpAddr>,
}

/// Why the settings of a route are invalid.
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    /// The server name is neither a DNS name nor an IP address.
    #[error("tls server_name {0:?}: {1}")]
    ServerName(String, String),
    /// The proxy URL is unusable. The message omits the URL, which may contain a password.
    #[error("`proxy-url` must be a URL that starts with http://, https:// or socks5://")]
    Proxy,
}

impl Route {
    /// A route to `server`, whose certificate must be valid for `server_name` if that is set.
    pub fn new(server: Url, server_name: Option<&str>) -> Result<Self, RouteError> {
        let mut route = Self { base: server.clone(), server, proxy: None, expected_address: None };
        let Some(name) = server_name.filter(|name| !name.is_empty() && route.server.scheme() == "https") else {
            return Ok(route);
        };
        let mut aliased_url = route.server.clone();
        if let Some(address) = parse_ip(name) {
            route.expected_address = Some(address);
        } else if let Err(error) = aliased_url.set_host(Some(name)) {
            return Err(RouteError::ServerName(name.to_owned(), error.to_string()));
        } else if aliased_url.domain().is_some() {
            route.base = aliased_url;
        } else {
            // URLs allow more spellings of an address, such as 10.1 for 10.0.0.1.
            route.expected_address = aliased_url.host_str().and_then(parse_ip);
        }
        Ok(route)
    }

    /// Uses the `proxy-url` of a kubeconfig for all requests, including those to the loopback.
    pub fn with_proxy(self, proxy_url: &str) -> Result<Self, RouteError> {
        Ok(Self { proxy: Some(Proxy::from_kubeconfig(proxy_url).ok_or(RouteError::Proxy)?), ..self })
    }

    /// The URL that requests must start with.
    pub fn base(&self) -> &Url {
        &self.base
    }

    /// The check that the TLS configuration needs if the server name is an IP address.
    pub fn expected_address(&self) -> Option<ExpectedAddress> {
        let host = ServerName::try_from(self.host().to_owned()).ok()?;
        let address = ServerName::from(self.expected_address?);
        (host != address).then_some(ExpectedAddress { host, address })
    }

    /// Restores the server's host in a request URL. Returns `None` if the URL already has the host to connect to.
    pub(super) fn destination(&self, url: &Url) -> Option<Url> {
        let mut url = self.is_alias(url.host_str()?).then(|| url.clone())?;
        url.set_host(self.server.host_str()).ok()?;
        Some(url)
    }

    /// The server name, if it replaces the host in request URLs.
    pub(super) fn alias(&self) -> Option<&str> {
        self.base.host_str().filter(|name| Some(*name) != self.server.host_str())
    }

    fn is_alias(&self, host: &str) -> bool {
        self.alias().is_some_and(|alias| alias.eq_ignore_ascii_case(host))
    }

    fn host(&self) -> &str {
        self.server.host_str().unwrap_or_default().trim_matches(['[', ']'])
    }
}

impl Resolve for Route {
    fn resolve(&self, name: Name) -> Resolving {
        let host = if self.is_alias(name.as_str()) { self.host() } else { name.as_str() }.to_owned();
        let is_direct = host == self.host() && self.proxy_for(&self.server).is_none();
        let server = is_direct.then(|| self.server.clone());
        Box::pin(async move {
            // The connection takes its port from the URL.
            let mut addresses = resolver::lookup(host).await?;
            if let Some(server) = server {
                resolver::put_silent_last(&mut addresses, &server).await;
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_server_name_changes_the_destination() {
        let addresses = ["127.0.0.2", "127.2", "0x7f000002", "127.0.0.2:1", "fd00::2", "[fd00::2]"];
        for server in ["https://localhost:6443/prefix", "https://[::1]", "http://127.0.0.1:8500"] {
            let server = Url::parse(server).unwrap();
            let uses_tls = server.scheme() == "https";
            for name in addresses {
                let route = Route::new(server.clone(), Some(name)).unwrap();
                assert_eq!((route.base(), route.expected_address().is_some()), (&server, uses_tls), "{name}");
            }
            let route = Route::new(server.clone(), Some("API.invalid")).unwrap();
            assert_eq!(route.alias(), uses_tls.then_some("api.invalid"));
            assert_eq!(route.destination(route.base()), uses_tls.then_some(server));
        }
    }
}
