//! Finds the API server and credentials in the inventory block, a kubeconfig, or the pod. Performs blocking file I/O.

use std::path::{Path, PathBuf};

use quorate_base::text_file;
use quorate_base::tls::{self, Pem};

use super::credential::ExecPlugin;
use super::{kubeconfig, last_good};
use crate::inventory::client::Connection;
use crate::inventory::lister::{Failure, PollEnvironment};
use crate::inventory::settings::{Kubernetes, TOKEN_VARIABLE, Tls};

/// The directory of a pod's service account files.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The connection settings and credentials for an API server.
#[derive(Clone, Default)]
pub(super) struct ClientConfig {
    pub(super) connection: Connection,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<String>,
    /// The credential plugin.
    pub(super) plugin: Option<ExecPlugin>,
    pub(super) namespace: Option<String>,
    /// Why the files are unusable now, if this is their last good content.
    pub(super) file_error: Option<String>,
}

impl ClientConfig {
    /// Searches in the same order as `kubectl`. Settings in the inventory block take precedence.
    pub(super) fn discover(settings: &Kubernetes, environment: &dyn PollEnvironment) -> Result<Self, Failure> {
        let token = environment.variable(TOKEN_VARIABLE);
        let files = kubeconfigs(settings, environment);
        let requires_kubeconfig = settings.kubeconfig.is_some() || settings.context.is_some();
        let mut config = if settings.address.is_some() && !requires_kubeconfig {
            // The local credentials may belong to another cluster.
            Self::default()
        } else {
            let result = if requires_kubeconfig || !files.is_empty() {
                kubeconfig::read(&files, settings.context.as_deref())
            } else {
                Self::in_cluster(environment)
            };
            last_good::update(settings, environment, result)?
        };
        if let Some(address) = &settings.address {
            address.expose().clone_into(&mut config.connection.address);
        }
        if let Some(token) = token {
            config.authorization = Some(bearer(&token));
            config.plugin = None;
        }
        let discovered_tls = config.connection.tls;
        let configured_tls = settings.tls.clone();
        config.connection.tls = Tls {
            verify: configured_tls.verify.or(discovered_tls.verify),
            server_name: configured_tls.server_name.or(discovered_tls.server_name),
            ..configured_tls
        };
        config.namespace = settings.namespace.clone().or(config.namespace);
        Ok(config)
    }

    fn in_cluster(environment: &dyn PollEnvironment) -> Result<Self, Failure> {
        let Some(host) = environment.variable("KUBERNETES_SERVICE_HOST") else {
            let failure = Failure::new("there is no kubeconfig, and the agent is not running in a pod");
            return Err(failure.with_advice("set `kubeconfig` or `address`"));
        };
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let port = environment.variable("KUBERNETES_SERVICE_PORT").unwrap_or_else(|| "443".to_owned());
        let account_dir = Path::new(SERVICE_ACCOUNT_DIR);
        let token = read(&account_dir.join("token"))
            .map_err(|failure| failure.with_advice("the pod needs a token; with the chart, set rbac.create=true"))?;
        let inline = tls::Inline { ca_pem: Some(read_pem(&account_dir.join("ca.crt"))?), identity: None };
        Ok(Self {
            connection: Connection { address: format!("https://{host}:{port}"), inline, ..Connection::default() },
            authorization: Some(bearer(&token)),
            namespace: read(&account_dir.join("namespace")).ok().map(|name| name.trim().to_owned()),
            ..Self::default()
        })
    }
}

/// Returns the configured kubeconfig, or else the default ones that exist.
fn kubeconfigs(settings: &Kubernetes, environment: &dyn PollEnvironment) -> Vec<PathBuf> {
    if let Some(file) = &settings.kubeconfig {
        return vec![file.clone()];
    }
    let Some(path_list) = environment.variable("KUBECONFIG") else {
        let default_path = environment.variable("HOME").map(|home| Path::new(&home).join(".kube/config"));
        return default_path.into_iter().filter(|file| file.exists()).collect();
    };
    let (existing, missing): (Vec<_>, Vec<_>) = std::env::split_paths(&path_list).partition(|file| file.exists());
    // If none exists, let the read fail. Falling back to the pod's cluster would query the wrong cluster.
    if existing.is_empty() { missing } else { existing }
}

pub(super) fn bearer(token: &str) -> String {
    format!("Bearer {}", token.trim())
}

pub(super) fn read(file: &Path) -> Result<String, Failure> {
    text_file::read(file, tls::FILE_MAX)
        .map_err(|error| Failure::new(format_args!("{} {error}", text_file::name(file))))
}

pub(super) fn read_pem(file: &Path) -> Result<Pem, Failure> {
    Ok(Pem { origin: file.to_owned(), text: read(file)?.into() })
}
