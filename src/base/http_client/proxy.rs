//! Selects a request's proxy from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`. Follows Go's rules, so the variables mean
//! the same to Quorate, Terraform, and the Consul and Vault clients. reqwest interprets `NO_PROXY` differently,
//! sends loopback requests to the proxy, and reads `ALL_PROXY`.

use std::fmt;
use std::net::IpAddr;

use reqwest::Url;

const SOCKS_PORT: u16 = 1080;

/// The proxy settings from the environment.
#[derive(Debug)]
pub(super) struct Proxies {
    http: Option<Proxy>,
    https: Option<Proxy>,
    exceptions: Vec<Exception>,
}

/// A proxy and where it was configured.
#[derive(Debug, Clone)]
pub(super) struct Proxy {
    /// May contain a user and a password.
    url: Url,
    /// The environment variable that sets this proxy, or `None` if a kubeconfig sets it.
    variable: Option<&'static str>,
}

impl Proxy {
    /// The proxy of a kubeconfig. Returns `None` for a URL that reqwest would ignore, bypassing the proxy.
    pub(super) fn from_kubeconfig(url: &str) -> Option<Self> {
        let is_usable = |url: &Url| url.has_host() && ["http", "https", "socks5", "socks5h"].contains(&url.scheme());
        Self::parse(url, None).filter(|proxy| is_usable(&proxy.url))
    }

    fn parse(url: &str, variable: Option<&'static str>) -> Option<Self> {
        Some(Self { url: Url::parse(&super::with_default_scheme(url.trim(), "http")).ok()?, variable })
    }

    /// The URL for reqwest. As in Go, a SOCKS5 proxy resolves host names itself, which reqwest calls `socks5h`.
    pub(super) fn connector_url(&self) -> Url {
        let mut url = self.url.clone();
        let is_socks = matches!(url.scheme(), "socks5" | "socks5h");
        let port = url.port().or(Some(SOCKS_PORT));
        if is_socks && url.set_scheme("socks5h").and(url.set_port(port)).is_ok() { url } else { self.url.clone() }
    }
}

impl fmt::Display for Proxy {
    /// Formats the proxy without its credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { url, variable } = self;
        let port = url.port().map_or_default(|port| format!(":{port}"));
        let (scheme, host) = (url.scheme(), url.host_str().unwrap_or_default());
        write!(f, "the proxy {scheme}://{host}{port} from ")?;
        match variable {
            Some(variable) => write!(f, "{variable} (NO_PROXY lists exceptions)"),
            None => f.write_str("`proxy-url`"),
        }
    }
}

/// One entry of `NO_PROXY`.
#[derive(Debug)]
struct Exception {
    hosts: Hosts,
    /// `None` matches every port.
    port: Option<u16>,
}

#[derive(Debug)]
enum Hosts {
    All,
    /// An address and a prefix length.
    Network(IpAddr, u32),
    /// A domain and its subdomains.
    Domain(String),
    /// Only the subdomains of a domain.
    Subdomains(String),
}

impl Proxies {
    /// Parses the proxy variables. `read` returns a variable's value, or an empty string if it is unset.
    pub(super) fn from_variables(read: impl Fn(&str) -> String) -> Self {
        let first_set = |names: [&'static str; 2]| {
            names.into_iter().map(|name| (name, read(name))).find(|(_, value)| !value.trim().is_empty())
        };
        let proxy = |names| {
            let (variable, value) = first_set(names)?;
            Proxy::parse(&value, Some(variable))
        };
        let exceptions = first_set(["NO_PROXY", "no_proxy"]).map_or_default(|(_, list)| list.to_lowercase());
        Self {
            http: proxy(["HTTP_PROXY", "http_proxy"]),
            https: proxy(["HTTPS_PROXY", "https_proxy"]),
            exceptions: exceptions.split(',').filter_map(|entry| Exception::parse(entry.trim())).collect(),
        }
    }

    /// Returns the proxy for a URL, or `None` to connect directly.
    pub(super) fn for_url(&self, url: &Url) -> Option<&Proxy> {
        let proxy = if url.scheme() == "https" { self.https.as_ref() } else { self.http.as_ref() }?;
        let (host, port) = (url.host_str()?, url.port_or_known_default());
        let address = parse_ip(host);
        let is_loopback = address
            .map_or_else(|| is_in_domain("localhost", host.trim_end_matches('.')), |address| address.is_loopback());
        let is_exception = |it: &Exception| (it.port.is_none() || it.port == port) && it.hosts.contains(host, address);
        (!is_loopback && !self.exceptions.iter().any(is_exception)).then_some(proxy)
    }
}

impl Exception {
    /// Parses an entry. Returns `None` if it is empty or invalid.
    fn parse(entry: &str) -> Option<Self> {
        if entry == "*" {
            return Some(Self { hosts: Hosts::All, port: None });
        }
        if let Some((network, bits)) = entry.split_once('/') {
            return Some(Self { hosts: Hosts::Network(parse_ip(network)?, bits.parse().ok()?), port: None });
        }
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) if parse_ip(entry).is_none() => (host, Some(port.parse().ok()?)),
            _ => (entry, None),
        };
        let hosts = match (parse_ip(host), host.strip_prefix("*.").or_else(|| host.strip_prefix('.'))) {
            (Some(address), _) => Hosts::Network(address, if address.is_ipv4() { 32 } else { 128 }),
            (None, Some(domain)) => Hosts::Subdomains(ascii_domain(domain)?),
            (None, None) => Hosts::Domain(ascii_domain(host)?),
        };
        Some(Self { hosts, port })
    }
}

impl Hosts {
    /// Whether the host matches. `address` is set if the host is an IP address. Names are not resolved.
    fn contains(&self, host: &str, address: Option<IpAddr>) -> bool {
        match (self, address) {
            (Self::All, _) => true,
            (Self::Network(IpAddr::V4(network), bits), Some(IpAddr::V4(ip))) => {
                (network.to_bits() ^ ip.to_bits()).leading_zeros() >= *bits
            }
            (Self::Network(IpAddr::V6(network), bits), Some(IpAddr::V6(ip))) => {
                (network.to_bits() ^ ip.to_bits()).leading_zeros() >= *bits
            }
            (Self::Domain(domain), None) => is_in_domain(domain, host),
            (Self::Subdomains(domain), None) => is_in_domain(domain, host) && domain != host,
            _ => false,
        }
    }
}

/// Whether `host` is `domain` or one of its subdomains.
fn is_in_domain(domain: &str, host: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

pub(super) fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// Normalizes a domain name to the ASCII form used in URLs.
fn ascii_domain(name: &str) -> Option<String> {
    Url::parse(&format!("http://{name}")).ok()?.domain().map(ToOwned::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(env: &[(&str, &str)], url: &str) -> Option<String> {
        let read = |name: &str| env.iter().find(|(known, _)| *known == name).map_or("", |it| it.1).to_owned();
        Proxies::from_variables(read).for_url(&Url::parse(url).unwrap()).map(ToString::to_string)
    }

    #[test]
    fn a_socks_proxy_resolves_names_and_an_unknown_scheme_is_refused() {
        let url = |text| Proxy::from_kubeconfig(text).map(|proxy| proxy.connector_url().to_string());
        assert_eq!(url("socks5://me:secret@bastion").unwrap(), "socks5h://me:secret@bastion:1080");
        assert_eq!(url("squid:3128").unwrap(), "http://squid:3128/");
        assert_eq!([url("ftp://bastion"), url("socks5://")], [None, None]);
    }

    #[test]
    fn the_proxy_variable_is_selected_by_scheme_and_its_password_is_redacted() {
        let env = [("http_proxy", "small:1"), ("HTTP_PROXY", "me:secret@big:2"), ("ALL_PROXY", "all:3")];
        let shown = proxy(&env, "http://consul:8500").unwrap();
        assert!(shown.starts_with("the proxy http://big:2 from HTTP_PROXY"), "{shown}");
        assert_eq!(proxy(&env, "https://vault"), None);
        let shown = proxy(&[("HTTPS_PROXY", ""), ("https_proxy", "https://p")], "https://vault").unwrap();
        assert!(shown.starts_with("the proxy https://p from https_proxy"), "{shown}");
    }

    #[test]
    fn loopback_and_no_proxy_hosts_bypass_the_proxy() {
        for (list, direct, proxied) in [
            ("", "localhost:8500 LOCALHOST. 127.0.0.1 127.8.9.1 [::1] [::ffff:127.0.0.1]", "localhost.com 10.0.0.1"),
            ("*", "a 10.0.0.1", ""),
            (" A.com , ,b", "a.com x.y.a.com b:1", "xa.com com"),
            (".a.com,*.b.com", "x.a.com x.b.com", "a.com b.com"),
            ("a.com:8500,b.com:80", "a.com:8500 x.a.com:8500 b.com", "a.com:8501 a.com"),
            (
                "10.0.0.1,10.0.0.2:1,fd00::1,[fd00::2]:1",
                "10.0.0.1:5 10.0.0.2:1 [fd00::1] [fd00::2]:1",
                "10.0.0.2 [fd00::2]",
            ),
            ("10.1.0.0/16,fd00::/8", "10.1.200.3 [fd12::1]", "10.2.0.1 [fe80::1] ten"),
            ("0.0.0.0/0", "8.8.8.8", "[fd00::1] a"),
            ("10.*,.0.1,10.0.0.0/33,a/b,:80", "", "10.0.0.1 10.0.0.0 a"),
            ("bücher.example", "xn--bcher-kva.example", "bucher.example"),
        ] {
            let is_proxied =
                |host| proxy(&[("HTTP_PROXY", "p"), ("no_proxy", list)], &format!("http://{host}")).is_some();
            assert_eq!(direct.split_whitespace().find(|host| is_proxied(*host)), None, "{list}");
            assert_eq!(proxied.split_whitespace().find(|host| !is_proxied(*host)), None, "{list}");
        }
    }
}
