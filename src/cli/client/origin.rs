//! Parses agent addresses, and decides which ones a command may fall back to.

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
}

impl Origin {
    pub(super) fn parse(address: &str) -> Result<Self, ClientError> {
        let display_address = with_default_scheme(address, "http");
        if let Some(path) = display_address.strip_prefix("unix://").filter(|path| !path.is_empty()) {
            let socket = Some(PathBuf::from(path));
            return Ok(Self { base: "http://localhost".to_owned(), socket, display_address });
        }
        let base = display_address.trim_end_matches('/').to_owned();
        let display_address = without_credentials(&base);
        if base.starts_with("http://") || base.starts_with("https://") {
            Ok(Self { base, socket: None, display_address })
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
}

/// Returns the other agents in a comma-separated list. Returns none if `address` is not in the list,
/// because it may belong to another cluster.
pub(super) fn alternatives<'a>(address: &str, failover_list: &'a str) -> Result<Vec<&'a str>, ClientError> {
    let normalize = |address: &str| Origin::parse(address).ok().and_then(|origin| Some((origin.url()?, origin.socket)));
    let primary = normalize(address);
    let entries = failover_list.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    if let Some(invalid_entry) = entries.clone().find(|entry| normalize(entry).is_none()) {
        return Err(ClientError::InvalidSetting(format!(
            "QUORATE_HTTP_ADDRS contains {invalid_entry:?}, which is not an agent's address\n\
             separate URLs with commas, as in https://10.0.0.1:8558,https://10.0.0.2:8558"
        )));
    }
    let (matching, others): (Vec<_>, Vec<_>) = entries.partition(|entry| normalize(entry) == primary);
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
        assert_eq!(base("10.0.0.1:8558").unwrap(), "http://10.0.0.1:8558");
        assert_eq!(base("http://a:1/").unwrap(), "http://a:1");
        assert_eq!(base("https://a:1").unwrap(), "https://a:1");
        assert!(base("ftp://a:1").is_err() && base("unix://").is_err());
        let socket = Origin::parse("unix:///run/q.sock").unwrap();
        assert_eq!(
            (socket.display_address.as_str(), socket.socket),
            ("unix:///run/q.sock", Some("/run/q.sock".into()))
        );
    }
}
