//! The settings for Consul, including those from the environment.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::credential::Credential;
use quorate_base::secret::{SecretString, without_credentials};

/// `consul { .. }`.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    /// `host:port`, or with a scheme, as configured: `localhost:8500`.
    pub address: String,
    /// The ACL token, or empty for none.
    pub token: Credential,
    /// Where the default Terraform backend stores state: `consul-terraform-sync/`.
    pub kv_path: String,
    /// Basic authentication: user and password.
    pub auth: Option<(Credential, Credential)>,
    /// Replaces `token` and `auth`, if they come from Vault with a lease.
    pub leased_credentials: LeasedCredentials,
    /// Namespace of the agent's own service; also the default of `CONSUL_NAMESPACE`. Empty: none.
    pub namespace: String,
    /// The admin partition, or empty for none.
    pub partition: String,
    /// TLS, when enabled.
    pub tls: Option<Tls>,
    /// Connection settings.
    pub transport: Transport,
    /// Maximum number of services per datacenter and namespace that are watched with one connection each, so that
    /// changes arrive without a second request. Above this number, the services share a few connections. Then only a
    /// changed service check identifies the service to read, and any other change can cause all services to be reread.
    /// The default depends on where the watched services are.
    pub watch_connections: Option<usize>,
    /// Whether to accept no loss of entries while Consul rejects the permission check, regardless of other evidence.
    pub require_acl_check: bool,
    /// The agent's service registration, or `None` if disabled.
    pub registration: Option<Registration>,
    /// The name under which agents register. It is set even if this agent does not, because others may.
    pub own_service: String,
}

impl Settings {
    /// Returns the credentials from when the configuration was loaded.
    pub fn configured_credentials(&self) -> Credentials {
        let auth = self.auth.as_ref().map(|(user, password)| (user.expose().to_owned(), password.expose().into()));
        Credentials { token: self.token.expose().trim().into(), auth }
    }

    /// Returns the credentials to send now. Reads their files.
    pub(super) fn current_credentials(&self) -> Credentials {
        let Credentials { token, auth } =
            self.leased_credentials.get().unwrap_or_else(|| self.configured_credentials());
        let reread = |setting: &Credential, value| if setting.is_from_file() { setting.current() } else { value };
        let auth = self.auth.as_ref().zip(auth).map(|(settings, (user, password))| {
            (reread(&settings.0, user.into()).expose().to_owned(), reread(&settings.1, password))
        });
        Credentials { token: reread(&self.token, token).expose().trim().into(), auth }
    }

    /// Replaces the Vault templates among the credentials with their values.
    pub fn set_rendered(&mut self, rendered: Credentials) {
        let mut values = vec![(&mut self.token, rendered.token)];
        if let Some((settings, (user, password))) = self.auth.as_mut().zip(rendered.auth) {
            values.extend([(&mut settings.0, user.into()), (&mut settings.1, password)]);
        }
        for (setting, value) in values.into_iter().filter(|(setting, _)| !setting.is_from_file()) {
            *setting = value.into();
        }
    }
}

/// The credentials sent with Consul requests.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The ACL token, or empty for none.
    pub token: SecretString,
    /// Basic authentication: user and password.
    pub auth: Option<(String, SecretString)>,
}

/// The latest credentials from Vault, shared by all copies of the settings and their clients.
#[derive(Clone, Default)]
pub struct LeasedCredentials(Arc<Mutex<Option<Credentials>>>);

impl LeasedCredentials {
    /// Returns the leased credentials, or `None` if the configured credentials have no lease.
    pub fn get(&self) -> Option<Credentials> {
        self.0.lock().clone()
    }

    /// Sets the credentials for all subsequent requests.
    pub fn set(&self, credentials: Credentials) {
        *self.0.lock() = Some(credentials);
    }
}

impl PartialEq for LeasedCredentials {
    /// Always equal, because new credentials are not a configuration change.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LeasedCredentials {}

/// Client TLS settings (Consul, Vault).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// Whether the server's certificate is verified.
    pub verify: bool,
    /// PEM file with the trusted CA certificates.
    pub ca_cert: Option<PathBuf>,
    /// Directory of CA certificate files.
    pub ca_path: Option<PathBuf>,
    /// Client certificate, PEM.
    pub cert: Option<PathBuf>,
    /// Client private key, PEM.
    pub key: Option<PathBuf>,
    /// Server name for SNI and verification, instead of the hostname.
    pub server_name: Option<String>,
}

impl Default for Tls {
    fn default() -> Self {
        Self { verify: true, ca_cert: None, ca_path: None, cert: None, key: None, server_name: None }
    }
}

/// Client connection settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transport {
    /// TCP keep-alive.
    pub dial_keep_alive: Duration,
    /// Connect timeout.
    pub dial_timeout: Duration,
    /// Whether to open a new connection per request.
    pub disable_keep_alives: bool,
    /// Timeout after which an idle connection is closed.
    pub idle_conn_timeout: Duration,
    /// Maximum total number of idle connections, or 0 for no limit.
    pub max_idle_conns: usize,
    /// Maximum number of idle connections per host.
    pub max_idle_conns_per_host: usize,
    /// TLS handshake timeout.
    pub tls_handshake_timeout: Duration,
}

impl Default for Transport {
    fn default() -> Self {
        Self {
            dial_keep_alive: Duration::from_secs(30),
            dial_timeout: Duration::from_secs(30),
            disable_keep_alives: false,
            idle_conn_timeout: Duration::from_secs(5),
            max_idle_conns: 0,
            max_idle_conns_per_host: 100,
            tls_handshake_timeout: Duration::from_secs(10),
        }
    }
}

/// The `service_registration` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The service name. Defaults to `consul-terraform-sync`.
    pub service_name: String,
    /// The service address, or empty for the Consul agent's address.
    pub address: String,
    /// The service namespace, or empty for none.
    pub namespace: String,
    /// Whether to register a health check with the service.
    pub default_check: bool,
    /// The health check address, or empty for `<scheme>://localhost:<port>`.
    pub check_address: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            address: "localhost:8500".to_owned(),
            token: Credential::default(),
            kv_path: "consul-terraform-sync/".to_owned(),
            auth: None,
            leased_credentials: LeasedCredentials::default(),
            namespace: String::new(),
            partition: String::new(),
            tls: None,
            transport: Transport::default(),
            watch_connections: None,
            require_acl_check: false,
            registration: Some(Registration::default()),
            own_service: Registration::default().service_name,
        }
    }
}

impl Default for Registration {
    fn default() -> Self {
        Self {
            service_name: "consul-terraform-sync".to_owned(),
            address: String::new(),
            namespace: String::new(),
            default_check: true,
            check_address: String::new(),
        }
    }
}

impl std::fmt::Debug for Settings {
    /// Omits the token and password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let address = without_credentials(&self.address);
        let fields: BTreeMap<&str, &dyn std::fmt::Debug> = BTreeMap::from([
            ("address", &address as &dyn std::fmt::Debug),
            ("kv_path", &self.kv_path),
            ("namespace", &self.namespace),
            ("tls", &self.tls),
            ("registration", &self.registration),
        ]);
        f.debug_map().entries(fields).finish()
    }
}
