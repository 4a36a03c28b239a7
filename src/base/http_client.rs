//! Builds every HTTP client of the program, so that all follow the same rules.
//!
//! - A proxy is chosen as Go programs choose it ([`proxy`]), and never for the loopback.
//! - `ALL_PROXY` is for servers that no direct connection reaches. [`send`] finds that out.
//! - No redirect leads from https to http.
//! - Names are looked up for each new connection.
//! - The text of an error names the proxy, if the request went through one.

mod proxy;
mod reachability;

use std::sync::{Arc, LazyLock};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{CONNECTION, HeaderValue};
use reqwest::redirect::{Attempt, Policy};
use reqwest::{ClientBuilder, RequestBuilder, Response, Url};
use rustls::ClientConfig;

use self::proxy::{Proxies, Proxy};
use self::reachability::Reachability;
use crate::runtime;
use crate::tls;

const REDIRECTS_MAX: usize = 10;

static SERVERS: Reachability = Reachability::new();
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
    let real = move |url: &Url| alias.as_ref().and_then(|alias| alias.real(url)).unwrap_or_else(|| url.clone());
    let redirect = {
        let real = real.clone();
        move |attempt: Attempt<'_>| match attempt.previous() {
            [.., from] if from.scheme() == "https" && attempt.url().scheme() != "https" => {
                let to = attempt.url().origin().ascii_serialization();
                attempt.error(format!(
                    "the server redirects from https to {to}, which has no TLS; let it name an https address"
                ))
            }
            [earlier @ .., from] if earlier.len() < REDIRECTS_MAX => {
                SERVERS.redirect(&real(from), &real(attempt.url()));
                attempt.follow()
            }
            _ => attempt.error("too many redirects"),
        }
    };
    let choose = move |url: &Url| proxy_for(&real(url)).map(|proxy| proxy.url.clone());
    reqwest::Client::builder()
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .proxy(reqwest::Proxy::custom(choose))
        .redirect(Policy::custom(redirect))
        .tls_backend_preconfigured(tls)
}

fn proxy_for(url: &Url) -> Option<&'static Proxy> {
    PROXIES.for_url(url).filter(|proxy| !proxy.is_fallback() || SERVERS.is_direct(url) == Some(false))
}

/// Sends a request of such a client.
pub async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    send_to(None, request).await
}

/// The same with the real address of the server, if the request calls it by an [`Alias`].
pub async fn send_to(server: Option<&Url>, request: RequestBuilder) -> reqwest::Result<Response> {
    let (client, request) = request.build_split();
    let mut request = request?;
    let server = server.unwrap_or(request.url()).clone();
    if !PROXIES.for_url(&server).is_some_and(Proxy::is_fallback) {
        return client.execute(request).await;
    }
    let is_direct = match SERVERS.is_direct(&server) {
        Some(known) => known,
        None => SERVERS.probe(&server).await,
    };
    if !is_direct && server.scheme() == "http" {
        // An open connection to the proxy would also get the requests that are meant to go directly again.
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let response = client.execute(request).await;
    let may_be_refusal_of_proxy = |it: &Response| !is_direct && matches!(it.status().as_u16(), 403 | 407 | 500..);
    if response.as_ref().map_or(true, may_be_refusal_of_proxy) {
        // The next attempt may have to go the other way.
        runtime::spawn(async move { SERVERS.probe(&server).await });
    }
    response
}

/// The words to append to an error of a request for this URL. Empty if no proxy is used.
pub fn via(url: &Url) -> String {
    proxy_for(url).map(|proxy| format!("; the request went through {proxy}")).unwrap_or_default()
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
