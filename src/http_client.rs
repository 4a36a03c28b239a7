//! Builds every HTTP client of the program, so that all follow the same rules.
//!
//! - A proxy is chosen as Go programs choose it ([`proxy`]), and never for the loopback.
//! - Names are looked up for each new connection.
//! - The text of an error names the proxy, if the request went through one.

mod proxy;

use std::sync::{Arc, LazyLock};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{ClientBuilder, Url};
use rustls::ClientConfig;

use self::proxy::Proxies;
use crate::tls;

static PROXIES: LazyLock<Proxies> = LazyLock::new(|| {
    Proxies::of(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()).unwrap_or_default())
});

/// A builder with these TLS settings and the proxies of the environment.
pub fn builder(tls: ClientConfig) -> ClientBuilder {
    routed(tls, None)
}

/// The same for a server that requests and its certificate call by another name than its address.
pub fn aliased(tls: ClientConfig, alias: &Alias) -> ClientBuilder {
    routed(tls, Some(alias.clone())).dns_resolver(Arc::new(alias.clone()))
}

fn routed(tls: ClientConfig, alias: Option<Alias>) -> ClientBuilder {
    let choose = move |url: &Url| {
        let real = alias.as_ref().and_then(|alias| alias.real(url));
        PROXIES.for_url(real.as_ref().unwrap_or(url)).map(|proxy| proxy.url.clone())
    };
    reqwest::Client::builder()
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .proxy(reqwest::Proxy::custom(choose))
        .tls_backend_preconfigured(tls)
}

/// The words to append to an error of a request for this URL. Empty if no proxy is used.
pub fn via(url: &Url) -> String {
    PROXIES.for_url(url).map(|proxy| format!("; the request went through {proxy}")).unwrap_or_default()
}

/// Why a request failed, with its proxy and without its URL, which may be a secret.
pub fn reason(error: &reqwest::Error) -> String {
    tls::causes(error) + &error.url().map(via).unwrap_or_default()
}

/// Another name for a host.
#[derive(Debug, Clone)]
pub struct Alias {
    /// The name in the URLs of requests.
    pub name: String,
    /// The host to connect to, as in a URL.
    pub host: String,
}

impl Alias {
    /// The URL with the real host; `None`: it is for another server.
    fn real(&self, url: &Url) -> Option<Url> {
        let mut url = url.host_str()?.eq_ignore_ascii_case(&self.name).then(|| url.clone())?;
        url.set_host(Some(&self.host)).ok()?;
        Some(url)
    }
}

impl Resolve for Alias {
    fn resolve(&self, name: Name) -> Resolving {
        let is_alias = name.as_str().eq_ignore_ascii_case(&self.name);
        let host = if is_alias { self.host.trim_matches(['[', ']']) } else { name.as_str() }.to_owned();
        Box::pin(async move {
            // The connection takes its port from the URL.
            let found = tokio::net::lookup_host((host, 0)).await?;
            Ok(Box::new(found) as Addrs)
        })
    }
}
