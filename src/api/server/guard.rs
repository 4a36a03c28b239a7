//! Protects an unauthenticated API from DNS rebinding and cross-site request forgery (CSRF).
//!
//! A page that an operator visits can make the operator's browser call the loopback in two ways. *DNS rebinding*: the
//! page's host name resolves to 127.0.0.1, so the browser takes the agent for the page's server. The `Host` header
//! still has the page's name. *Cross-site requests*: a form or script posts to `http://localhost:8558` and ignores the
//! response. The `Origin` header has the page's origin. A page cannot change these headers.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use actix_web::HttpRequest;
use actix_web::http::uri::Authority;
use actix_web::http::{Method, header};

/// The host names that requests may use.
#[derive(Debug, Clone)]
pub(crate) struct Guard {
    is_loopback: bool,
    allowed_hosts: Vec<String>,
}

/// Why a request was rejected as potentially cross-site.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CrossSiteError {
    #[error(
        "this API listens on loopback and does not accept the host name {0:?}; use localhost or an IP \
         address, or add the name to the configuration"
    )]
    Host(String),
    #[error("cross-origin write requests from {0:?} are not allowed")]
    Origin(String),
}

impl Guard {
    /// `addr` is the listener address, or `None` for a Unix socket, which browsers cannot reach. The list adds allowed
    /// host names for a listener on the loopback.
    pub(crate) fn new(addr: Option<SocketAddr>, allowed_hosts: &[String]) -> Self {
        let allowed_hosts = allowed_hosts.iter().map(|name| strip_port(name).to_owned()).collect();
        Self { is_loopback: addr.is_some_and(|addr| addr.ip().to_canonical().is_loopback()), allowed_hosts }
    }

    /// Checks the `Host` and `Origin` headers. On error, the request must be denied with 403.
    pub(crate) fn check(&self, request: &HttpRequest) -> Result<(), CrossSiteError> {
        let host = header_text(request, &header::HOST);
        // An absolute target contains the host too.
        let uri_host = request.uri().authority().map(Authority::as_str);
        if self.is_loopback {
            for host in host.as_deref().into_iter().chain(uri_host) {
                if !self.is_allowed_host(strip_port(host)) {
                    return Err(CrossSiteError::Host(strip_port(host).to_owned()));
                }
            }
        }
        let is_write = !matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        if is_write && let Some(origin) = header_text(request, &header::ORIGIN) {
            let authority = origin.split_once("://").map(|(_, authority)| authority);
            if authority.is_none_or(|authority| !host.as_deref().is_some_and(|h| h.eq_ignore_ascii_case(authority))) {
                return Err(CrossSiteError::Origin(origin.into_owned()));
            }
        }
        Ok(())
    }

    fn is_allowed_host(&self, host: &str) -> bool {
        let host = host.trim_suffix('.');
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
            || self.allowed_hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(host))
    }
}

/// A header as text. Invalid text is replaced, so it matches no name.
fn header_text<'a>(request: &'a HttpRequest, name: &header::HeaderName) -> Option<Cow<'a, str>> {
    request.headers().get(name).map(|value| String::from_utf8_lossy(value.as_bytes()))
}

/// The host of `host:port`, without the brackets of an IPv6 address.
fn strip_port(authority: &str) -> &str {
    if let Some(rest) = authority.strip_prefix('[') {
        return rest.split_once(']').map_or(rest, |(host, _)| host);
    }
    match authority.rsplit_once(':') {
        // More than one colon and no brackets: an address without a port.
        Some((host, _)) if !host.contains(':') => host,
        _ => authority,
    }
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    fn guard(addr: &str) -> Guard {
        Guard::new(addr.parse().ok(), &["agent.example:8558".to_owned()])
    }

    fn allows(guard: &Guard, method: Method, host: &str, origin: Option<&str>) -> bool {
        let mut request = TestRequest::with_uri("/v1/status").method(method).insert_header(("host", host));
        if let Some(origin) = origin {
            request = request.insert_header(("origin", origin));
        }
        guard.check(&request.to_http_request()).is_ok()
    }

    #[test]
    fn a_loopback_listener_answers_to_loopback_names_only() {
        let guard = guard("127.0.0.1:8558");
        for host in [
            "localhost",
            "LOCALHOST:8558",
            "localhost.",
            "127.0.0.1:1",
            "127.8.8.8",
            "[::1]:8558",
            "[::1]",
            "Agent.Example",
        ] {
            assert!(allows(&guard, Method::GET, host, None), "{host}");
        }
        for host in ["evil.example", "localhost.evil.example:8558", "10.0.0.1", "", "127.0.0.1.evil.example", "[::2]"] {
            assert!(!allows(&guard, Method::GET, host, None), "{host}");
        }
    }

    #[test]
    fn a_public_listener_answers_to_any_name() {
        assert!(allows(&guard("0.0.0.0:8558"), Method::GET, "anything.example", None));
    }

    #[test]
    fn cross_origin_write_requests_are_rejected() {
        let guard = guard("127.0.0.1:8558");
        let host = "localhost:8558";
        assert!(allows(&guard, Method::POST, host, None));
        assert!(allows(&guard, Method::POST, host, Some("http://localhost:8558")));
        assert!(!allows(&guard, Method::POST, host, Some("http://localhost:9999")));
        assert!(!allows(&guard, Method::POST, host, Some("https://evil.example")));
        assert!(!allows(&guard, Method::PATCH, host, Some("null")));
        assert!(allows(&guard, Method::GET, host, Some("https://evil.example")), "reading is for CORS to refuse");
    }
}
