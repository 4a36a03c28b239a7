//! Parses agent addresses, and decides which ones a command may fall back to.

use std::net::IpAddr;
use std::path::PathBuf;

use quorate_base::http_client::with_default_scheme;
use quorate_base::secret::without_credentials;
use reqwest::Url;

use crate::cli::client_error::ClientError;

/// The address of an agent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Origin {
    /// The address for display, with a scheme, and without credentials or a trailing slash.
    pub(super) display_address: String,
    /// The base URL for requests.
    pub(super) base: String,
    pub(super) socket: Option<PathBuf>,
    /// The address with `http://`, if it has no scheme and is therefore tried with TLS first.
    pub(super) plain: Option<Url>,
}

impl Origin {
    pub(super) fn parse(address: &str) -> Result<Self, ClientError> {
        let plain = Url::parse(&with_default_scheme(address, "http")).ok();
        let plain = plain.filter(|url| !address.contains("://") && !is_loopback(url));
        let display_address = with_default_scheme(address, if plain.is_some() { "https" } else { "http" });
        if let Some(path) = display_address.strip_prefix("unix://").filter(|path| !path.is_empty()) {
            let socket = Some(PathBuf::from(path));
            return Ok(Self { base: "http://localhost".to_owned(), socket, display_address, plain });
        }
        let base = display_address.trim_end_matches('/').to_owned();
        let display_address = without_credentials(&base);
        if base.starts_with("http://") || base.starts_with("https://") {
            Ok(Self { base, socket: None, display_address, plain })
        } else {
            Err(ClientError::UnsupportedScheme(display_address))
        }
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.base.starts_with("https://")
    }

    pub(super) fn url(&self) -> Option<Url> {
        Url::parse(&self.base).ok()
    }

    /// Whether two addresses can lead to the same agent. One without a scheme matches both schemes.
    fn matches(&self, other: &Self) -> bool {
        let urls = |origin: &Self| origin.url().into_iter().chain(origin.plain.clone());
        self.socket == other.socket && urls(self).any(|url| urls(other).any(|other_url| other_url == url))
    }
}

/// Whether requests to this URL stay on this machine.
fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let ip = host.trim_matches(['[', ']']).parse().map(|ip: IpAddr| ip.to_canonical());
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// Returns the other agents in a comma-separated list. Returns none if `address` is not in the list,
/// because it may belong to another cluster.
pub(super) fn alternatives<'a>(address: &str, failover_list: &'a str) -> Result<Vec<&'a str>, ClientError> {
    let normalize = |address: &str| Origin::parse(address).ok().filter(|origin| origin.url().is_some());
    let primary = normalize(address);
    let entries = failover_list.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    if let Some(invalid_entry) = entries.clone().find(|entry| normalize(entry).is_none()) {
        return Err(ClientError::InvalidSetting(format!(
            "QUORATE_HTTP_ADDRS contains {invalid_entry:?}, which is not an agent's address\n\
             separate URLs with commas, as in https://10.0.0.1:8558,https://10.0.0.2:8558"
        )));
    }
    let (matching, others): (Vec<_>, Vec<_>) = entries.partition(|entry| {
        normalize(entry).zip(primary.as_ref()).is_some_and(|(entry, primary)| entry.matches(primary))
    });
    Ok(if matching.is_empty() { Vec::new() } else { others })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_sent_but_not_displayed() {
        let origin = Origin::parse("https://bob:hunter2@proxy:1/quorate/").unwrap();
        assert_eq!(origin.base, "https://bob:hunter2@proxy:1/quorate");
        assert_eq!(origin.display_address, "https://proxy:1/quorate");
    }

    #[test]
    fn an_address_may_lack_its_scheme() {
        let base = |address: &str| Origin::parse(address).map(|place| place.base);
        assert_eq!(base("10.0.0.1:8558").unwrap(), "https://10.0.0.1:8558");
        assert_eq!(base("http://a:1/").unwrap(), "http://a:1");
        assert_eq!(base("https://a:1").unwrap(), "https://a:1");
        assert!(base("ftp://a:1").is_err() && base("unix://").is_err());
        let socket = Origin::parse("unix:///run/q.sock").unwrap();
        assert_eq!(
            (socket.display_address.as_str(), socket.socket),
            ("unix:///run/q.sock", Some("/run/q.sock".into()))
        );
    }

    #[test]
    fn an_address_without_a_scheme_starts_with_tls_off_the_loopback() {
        for address in ["10.0.0.1:8558", "edge-1", "[2001:db8::1]:8558"] {
            let origin = Origin::parse(address).unwrap();
            assert!(origin.uses_tls() && origin.plain.is_some(), "{address}");
        }
        for address in ["127.0.0.2:8558", "localhost:8558", "[::1]:8558", "http://10.0.0.1:8558"] {
            assert!(!Origin::parse(address).unwrap().uses_tls(), "{address}");
        }
        assert_eq!(Origin::parse("https://10.0.0.1:8558").unwrap().plain, None);
        for list in ["http://a:8558,b:8558", "https://a:8558,b:8558"] {
            assert_eq!(alternatives("a:8558", list).unwrap(), ["b:8558"]);
        }
    }
}
