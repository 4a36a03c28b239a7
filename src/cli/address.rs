//! Connection and TLS options shared by all commands that call an agent, as in CTS. Flags take precedence over
//! environment variables, and `QUORATE_*` over `CTS_*`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_base::http_client::with_default_scheme;
use quorate_core::definition::duration;

use super::client_error::ClientError;
use super::env;
use super::output::print_stderr;
use super::tls::TlsOptions;
use super::token_source::Token;

/// The default address of an agent.
pub(super) const DEFAULT: &str = "http://localhost:8558";

/// The default time to wait for a leader. Long enough for a lease to expire and an election to finish.
const LEADER_WAIT: Duration = Duration::from_secs(15);

/// The help heading for the connection flags, which are listed after the command's own flags.
pub(super) const HEADING: &str = "Connection options";

/// Connection flags for commands that call an agent.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct Address {
    /// Agent API address, or unix:///path [default: http://localhost:8558] [env: QUORATE_HTTP_ADDR, CTS_ADDRESS]
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    http_addr: Option<String>,
    /// Port of the HTTP API. Deprecated: use -http-addr
    #[arg(long, value_name = "PORT", hide = true, help_heading = HEADING)]
    port: Option<u16>,
    /// Path to a PEM-encoded CA file used to verify the agent's certificate [env: QUORATE_CACERT, CTS_CACERT]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    ca_cert: Option<PathBuf>,
    /// Path to a directory of PEM-encoded CA certificates [env: QUORATE_CAPATH, CTS_CAPATH]
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    ca_path: Option<PathBuf>,
    /// Path to a PEM-encoded client certificate [env: QUORATE_CLIENT_CERT, CTS_CLIENT_CERT]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    client_cert: Option<PathBuf>,
    /// Path to the PEM-encoded private key for -client-cert [env: QUORATE_CLIENT_KEY, CTS_CLIENT_KEY]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    client_key: Option<PathBuf>,
    /// Verify the agent's TLS certificate [default: true] [env: QUORATE_SSL_VERIFY, CTS_SSL_VERIFY]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = HEADING)]
    ssl_verify: Option<String>,
    /// Path to a file containing the API token [env: QUORATE_TOKEN (the token itself), QUORATE_TOKEN_FILE]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    token_file: Option<PathBuf>,
    /// How long to wait for a leader, if the command needs one (15s by default) [env: QUORATE_LEADER_WAIT]
    #[arg(long, value_name = "DURATION", help_heading = HEADING)]
    leader_wait: Option<String>,
    /// Whether the command targets one specific agent and must not fail over.
    #[arg(skip)]
    is_pinned: bool,
}

impl Address {
    /// Returns the agent's URL. Warns on standard error if the deprecated `-port` flag is set.
    pub(super) fn url(&self) -> Result<String, ClientError> {
        let configured_url = self.http_addr.clone();
        let configured_url =
            configured_url.or_else(|| env::read("QUORATE_HTTP_ADDR")).or_else(|| env::read("CTS_ADDRESS"));
        let url = configured_url.unwrap_or_else(|| DEFAULT.to_owned());
        let Some(port) = self.port else { return Ok(url) };
        print_stderr("==> Warning: the -port option is deprecated, use -http-addr instead");
        with_port(&url, port)
            .ok_or_else(|| ClientError::InvalidSetting(format!("-port {port} does not match the address {url}")))
    }

    /// Whether a flag or an environment variable sets the agent's address.
    pub(super) fn is_set(&self) -> bool {
        self.http_addr.is_some() || env::read("QUORATE_HTTP_ADDR").is_some() || env::read("CTS_ADDRESS").is_some()
    }

    /// Whether the user has chosen neither an address nor a port.
    pub(super) fn is_default(&self) -> bool {
        !self.is_set() && self.port.is_none()
    }

    /// Returns a copy that disables failover, for commands that target one specific agent.
    pub(super) fn pinned(&self) -> Self {
        Self { is_pinned: true, ..self.clone() }
    }

    /// Returns `QUORATE_HTTP_ADDRS` if the command may fail over. An address flag disables failover.
    pub(super) fn failover_addresses(&self) -> Option<String> {
        let is_fixed_address = self.is_pinned || self.http_addr.is_some() || self.port.is_some();
        env::read("QUORATE_HTTP_ADDRS").filter(|_| !is_fixed_address && env::read("QUORATE_HTTP_ADDR").is_some())
    }

    /// Returns a copy that connects to the Unix socket at `path`.
    pub(super) fn at_socket(&self, path: &Path) -> Self {
        Self { http_addr: Some(format!("unix://{}", path.display())), port: None, ..self.clone() }
    }

    /// How long to wait for a leader.
    pub(super) fn leader_wait(&self) -> Result<Duration, ClientError> {
        let Some(text) = self.leader_wait.clone().or_else(|| env::read("QUORATE_LEADER_WAIT")) else {
            return Ok(LEADER_WAIT);
        };
        let error_message =
            |error| format!("-leader-wait (QUORATE_LEADER_WAIT) {text:?} {error}: use a duration such as 30s or 0s");
        duration::parse(&text).map_err(|error| ClientError::InvalidSetting(error_message(error)))
    }

    /// The token to send, if there is one.
    pub(super) fn token(&self) -> Result<Option<Token>, ClientError> {
        Ok(Token::find(self.token_file.as_deref(), &env::read)?)
    }

    /// Returns the trusted CAs and the client certificate.
    pub(super) fn tls_options(&self) -> Result<TlsOptions, ClientError> {
        self.tls_options_with(&|name| {
            env::read(&format!("QUORATE_{name}")).or_else(|| env::read(&format!("CTS_{name}")))
        })
    }

    fn tls_options_with(&self, env: &dyn Fn(&str) -> Option<String>) -> Result<TlsOptions, ClientError> {
        let (cert, path) = if self.ca_cert.is_some() || self.ca_path.is_some() {
            (self.ca_cert.clone(), self.ca_path.clone())
        } else {
            (env("CACERT").map(PathBuf::from), env("CAPATH").map(PathBuf::from))
        };
        let flag_or_env = |flag: &Option<PathBuf>, name| flag.clone().or_else(|| env(name).map(PathBuf::from));
        let (client_cert, client_key) =
            (flag_or_env(&self.client_cert, "CLIENT_CERT"), flag_or_env(&self.client_key, "CLIENT_KEY"));
        let verify = self.ssl_verify.clone().or_else(|| env("SSL_VERIFY"));
        let identity = match (client_cert, client_key) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            (Some(_), None) => return Err(incomplete_identity("-client-cert", "-client-key")),
            (None, Some(_)) => return Err(incomplete_identity("-client-key", "-client-cert")),
        };
        Ok(TlsOptions { ca_path: cert.or(path), identity, verify: verify.map_or(Ok(true), |text| parse_bool(&text))? })
    }
}

fn incomplete_identity(present: &str, missing: &str) -> ClientError {
    ClientError::InvalidSetting(format!("{present} is set without {missing}: a client certificate needs both"))
}

/// Parses a boolean like Go's `strconv.ParseBool`.
fn parse_bool(text: &str) -> Result<bool, ClientError> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(ClientError::InvalidSetting(format!("-ssl-verify (SSL_VERIFY) must be true or false, not {text:?}"))),
    }
}

/// Replaces the port in `address`, and adds no scheme. Returns `None` if the address has no host.
fn with_port(address: &str, port: u16) -> Option<String> {
    // This scheme has no default port, which the URL would omit.
    let mut url = reqwest::Url::parse(&with_default_scheme(address, "tcp")).ok()?;
    url.set_port(Some(port)).ok()?;
    url.set_path("");
    let text = url.as_str().trim_end_matches('/');
    Some(if address.contains("://") { text } else { text.trim_start_matches("tcp://") }.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_legacy_port_option_replaces_only_the_port() {
        let check = |url: &str, expected: &str| assert_eq!(with_port(url, 9).as_deref(), Some(expected), "{url}");
        check("http://localhost:8558", "http://localhost:9");
        check("https://a.example", "https://a.example:9");
        check("https://[::1]:8558/", "https://[::1]:9");
        check("[::1]", "[::1]:9");
        check("a.example:8558/v1", "a.example:9");
        assert_eq!([with_port("http://", 9), with_port("unix:///run/q.sock", 9)], [None, None]);
    }

    #[test]
    fn flags_beat_the_environment() {
        let env = |name: &str| match name {
            "CACERT" => Some("env.pem".to_owned()),
            "SSL_VERIFY" => Some("false".to_owned()),
            _ => None,
        };
        let of_env = Address::default().tls_options_with(&env).unwrap();
        assert_eq!(of_env, TlsOptions { ca_path: Some("env.pem".into()), identity: None, verify: false });
        let flags = Address { ca_path: Some("dir".into()), ssl_verify: Some("1".to_owned()), ..Address::default() };
        let trust = flags.tls_options_with(&env).unwrap();
        assert_eq!((trust.ca_path, trust.verify), (Some("dir".into()), true));
        // As in CTS, a file is preferred to a directory.
        let both = Address { ca_cert: Some("f".into()), ca_path: Some("d".into()), ..Address::default() };
        assert_eq!(both.tls_options_with(&env).unwrap().ca_path, Some("f".into()));
    }

    #[test]
    fn an_incomplete_identity_and_an_invalid_switch_are_refused() {
        let none = |_: &str| None;
        let cert = Address { client_cert: Some("c".into()), ..Address::default() };
        assert!(cert.tls_options_with(&none).unwrap_err().to_string().contains("without -client-key"));
        let key = Address { client_key: Some("k".into()), ..Address::default() };
        assert!(key.tls_options_with(&none).unwrap_err().to_string().contains("without -client-cert"));
        let odd = Address { ssl_verify: Some("maybe".to_owned()), ..Address::default() };
        assert!(odd.tls_options_with(&none).unwrap_err().to_string().contains("\"maybe\""));
    }
}
