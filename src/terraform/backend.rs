//! Chooses the backend for a task's Terraform state: the configured one, or the default.
//!
//! As in CTS, Consul is the default, a configured `backend "consul"` is merged over it, and credentials are passed in
//! the environment and never written to a file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_base::secret::{SecretString, without_credentials};
use quorate_cluster::collections::Collect as _;
use serde_json::{Map, Value};

use super::Backend;
use super::version::Version;

/// Terraform's connection to Consul, with the agent's own settings.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ConsulAccess {
    /// `host:port`, with or without a scheme.
    pub address: String,
    /// The ACL token, or empty if there is none.
    pub token: SecretString,
    /// Whether `token` is the last good value of a file that is now unusable.
    pub is_token_stale: bool,
    /// The username and password for basic authentication.
    pub auth: Option<(String, SecretString)>,
    /// The configured KV prefix, such as `consul-terraform-sync/`. [`state_path`] derives the backend's `path` from it.
    pub kv_path: String,
    /// TLS settings, or `None` for plain HTTP.
    pub tls: Option<ConsulTls>,
}

/// TLS settings for connections to Consul.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsulTls {
    /// Whether to skip verification of Consul's certificate.
    pub insecure: bool,
    /// A PEM file of CA certificates.
    pub ca_cert: Option<PathBuf>,
    /// A directory of CA certificate files.
    pub ca_path: Option<PathBuf>,
    /// Client certificate.
    pub cert: Option<PathBuf>,
    /// The client certificate's private key.
    pub key: Option<PathBuf>,
    /// The server name to verify.
    pub server_name: Option<String>,
}

impl std::fmt::Debug for ConsulAccess {
    /// Omits the token and password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let address = without_credentials(&self.address);
        f.debug_struct("ConsulAccess").field("address", &address).field("tls", &self.tls).finish_non_exhaustive()
    }
}

/// Where Terraform state is stored when no backend is configured.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum DefaultBackend {
    /// Consul's KV store, as in CTS. Used by a standalone agent that has Consul configured.
    Consul(ConsulAccess),
    /// The cluster's built-in state storage. The caller builds this backend per task.
    Cluster(SelectedBackend),
    /// Files in the task's directory.
    #[default]
    Local,
}

/// The selected backend, and the environment variables that Terraform needs for it.
#[derive(Clone, PartialEq)]
pub struct SelectedBackend {
    /// The backend type and arguments.
    pub backend: Backend,
    /// Addresses and credentials.
    pub env: BTreeMap<String, String>,
}

impl std::fmt::Debug for SelectedBackend {
    /// Omits the values of environment variables.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<_> = self.env.keys().collect();
        f.debug_struct("SelectedBackend").field("kind", &self.backend.kind).field("env", &names).finish_non_exhaustive()
    }
}

impl Default for SelectedBackend {
    fn default() -> Self {
        Self { backend: Backend { kind: "local".to_owned(), body: Map::new() }, env: BTreeMap::new() }
    }
}

impl SelectedBackend {
    /// Whether the backend supports Terraform workspaces. `http` does not, because its address is specific to one task,
    /// so the steps that create and select a workspace are skipped.
    pub fn has_workspaces(&self) -> bool {
        self.backend.kind != "http"
    }

    /// Returns why this Terraform version cannot use the backend, or `None` if it can.
    pub(super) fn unsupported_reason(&self, version: &Version) -> Option<&'static str> {
        (self.backend.kind == "pg" && !version.at_least(0, 14))
            .then_some("backend \"pg\" needs Terraform 0.14 or newer")
    }
}

/// Selects a task's backend. `consul` holds the agent's connection settings, which a configured `backend "consul"`
/// overrides.
pub fn select(
    configured: Option<&Backend>,
    consul: Option<&ConsulAccess>,
    default: &DefaultBackend,
) -> SelectedBackend {
    match (configured, default) {
        (Some(overrides), _) if overrides.kind == "consul" => match consul {
            Some(access) => consul_backend(access, &overrides.body),
            None => SelectedBackend { backend: overrides.clone(), env: BTreeMap::new() },
        },
        (Some(overrides), _) => SelectedBackend { backend: overrides.clone(), env: BTreeMap::new() },
        (None, DefaultBackend::Consul(access)) => consul_backend(access, &Map::new()),
        (None, DefaultBackend::Cluster(selected)) => selected.clone(),
        (None, DefaultBackend::Local) => SelectedBackend::default(),
    }
}

fn consul_backend(access: &ConsulAccess, overrides: &Map<String, Value>) -> SelectedBackend {
    let mut body = Map::new();
    let mut set = |name: &str, value: Value| body.insert(name.to_owned(), value);
    set("address", access.address.as_str().into());
    set("path", state_path(&access.kv_path).into());
    set("gzip", true.into());
    if let Some(tls) = &access.tls {
        set("scheme", "https".into());
        for (name, file) in [("ca_file", &tls.ca_cert), ("cert_file", &tls.cert), ("key_file", &tls.key)] {
            if let Some(file) = file {
                set(name, path_string(file).into());
            }
        }
    }
    body.extend(overrides.clone());
    SelectedBackend { backend: Backend { kind: "consul".to_owned(), body }, env: environment(access) }
}

/// Returns the key of a task's state, if Terraform reaches it exactly as the agent's own Consul client does. Another
/// Consul may have an old copy under the same key.
///
/// `env` is Terraform's environment, and `scope` the client's namespace and partition.
pub fn key_in_own_consul(
    selected: &SelectedBackend,
    env: &[(String, String)],
    access: &ConsulAccess,
    scope: [&str; 2],
    task: &str,
) -> Option<String> {
    let Backend { kind, body } = &selected.backend;
    let own_body = consul_backend(access, &Map::new()).backend.body;
    let is_own_argument = |(name, value): (&String, &Value)| {
        matches!(name.as_str(), "path" | "gzip" | "lock") || own_body.get(name) == Some(value)
    };
    let variable = |name: &str| env.iter().rfind(|(key, _)| key == name).map_or("", |(_, value)| value.as_str());
    // A token implies a namespace.
    let is_own_consul = kind == "consul"
        && body.iter().all(is_own_argument)
        && selected.env.iter().all(|(name, value)| variable(name) == value)
        && variable("CONSUL_HTTP_TOKEN").is_empty() == access.token.expose().is_empty()
        && ["CONSUL_NAMESPACE", "CONSUL_PARTITION"].map(variable) == scope;
    let path = body.get("path")?.as_str()?;
    is_own_consul.then(|| format!("{path}-env:{task}"))
}

/// Derives the backend's `path` from `kv_path` exactly as CTS does. With any other path, Terraform would find no state
/// and recreate every resource.
pub fn state_path(kv_path: &str) -> String {
    if kv_path.is_empty() {
        return "consul-terraform-sync/terraform".to_owned();
    }
    if kv_path.ends_with("/terraform") {
        return kv_path.to_owned();
    }
    // Equivalent to Go's `path.Join`.
    let mut parts: Vec<&str> = Vec::new();
    let root = if kv_path.starts_with('/') { "/" } else { "" };
    for part in kv_path.split('/').chain(["terraform"]) {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            ".." if !root.is_empty() => {}
            part => parts.push(part),
        }
    }
    format!("{root}{}", parts.join("/"))
}

/// Returns the Consul backend at the legacy path, which the first release built from `kv_path` without a separating
/// slash. Returns `None` if both paths are equal, or the backend's path is not derived from `kv_path`.
pub fn at_legacy_path(selected: &SelectedBackend, access: &ConsulAccess) -> Option<SelectedBackend> {
    let (path, legacy_path) = (state_path(&access.kv_path), format!("{}terraform", access.kv_path));
    let has_moved =
        selected.backend.kind == "consul" && selected.backend.body.get("path")? == &path && legacy_path != path;
    has_moved.then(|| {
        let mut selected = selected.clone();
        selected.backend.body.insert("path".to_owned(), legacy_path.into());
        selected
    })
}

fn path_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Returns the Consul environment variables, omitting empty ones, which would override Terraform's defaults.
fn environment(access: &ConsulAccess) -> BTreeMap<String, String> {
    let auth = access.auth.as_ref().map(|(user, password)| format!("{user}:{}", password.expose()));
    let tls = access.tls.clone().unwrap_or_default();
    let file = |path: &Option<PathBuf>| path.as_deref().map(path_string);
    [
        ("CONSUL_HTTP_ADDR", Some(access.address.clone())),
        ("CONSUL_HTTP_TOKEN", Some(access.token.expose().to_owned())),
        ("CONSUL_HTTP_AUTH", auth),
        ("CONSUL_HTTP_SSL_VERIFY", tls.insecure.then(|| "false".to_owned())),
        ("CONSUL_CACERT", file(&tls.ca_cert)),
        ("CONSUL_CAPATH", file(&tls.ca_path)),
        ("CONSUL_CLIENT_CERT", file(&tls.cert)),
        ("CONSUL_CLIENT_KEY", file(&tls.key)),
        ("CONSUL_TLS_SERVER_NAME", tls.server_name),
    ]
    .into_iter()
    .filter_map(|(name, value)| Some((name.to_owned(), value.filter(|value| !value.is_empty())?)))
    // Terraform prefers the file to the token, and fails if it cannot use it.
    .chain(access.is_token_stale.then(|| ("CONSUL_HTTP_TOKEN_FILE".to_owned(), String::new())))
    .collect_map()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_agent_reads_a_state_itself_only_from_its_own_consul() {
        let key = |body: Value, variable: Option<(&str, &str)>, namespace: &str| {
            let backend = Backend { kind: "consul".to_owned(), body: body.as_object().unwrap().clone() };
            let selected = select(Some(&backend), Some(&access()), &DefaultBackend::Local);
            let mut env = selected.env.clone();
            env.extend(variable.map(|(name, value)| (name.to_owned(), value.to_owned())));
            key_in_own_consul(&selected, &Vec::from_iter(env), &access(), [namespace, ""], "lb")
        };
        let own = json!({"address": "consul:8501", "gzip": false, "lock": false, "path": "states"});
        assert_eq!(key(own, None, "").unwrap(), "states-env:lb");
        assert_eq!(key(json!({}), Some(("CONSUL_NAMESPACE", "net")), "net").unwrap(), "cts/terraform-env:lb");
        for body in [json!({"address": "other:8501"}), json!({"datacenter": "dc2"}), json!({"access_token": "t"})] {
            assert_eq!(key(body.clone(), None, ""), None, "{body}");
        }
        for name in ["CONSUL_NAMESPACE", "CONSUL_PARTITION", "CONSUL_HTTP_TOKEN"] {
            assert_eq!(key(json!({}), Some((name, "other")), ""), None, "{name}");
        }
        assert_eq!(key(json!({}), None, "net"), None);
        assert_eq!(key_in_own_consul(&SelectedBackend::default(), &[], &access(), ["", ""], "lb"), None);
    }

    #[test]
    fn consul_is_the_default_with_its_credentials_in_the_environment_only() {
        let selected = select(None, Some(&access()), &DefaultBackend::Consul(access()));
        assert_eq!(selected.backend.kind, "consul");
        let body = json!({"address": "consul:8501", "path": "cts/terraform", "gzip": true, "scheme": "https",
                          "ca_file": "/ca.pem", "key_file": "/key.pem"});
        assert_eq!(Value::Object(selected.backend.body.clone()), body);
        let expected = [
            ("CONSUL_CACERT", "/ca.pem"),
            ("CONSUL_CLIENT_KEY", "/key.pem"),
            ("CONSUL_HTTP_ADDR", "consul:8501"),
            ("CONSUL_HTTP_AUTH", "me:pass"),
            ("CONSUL_HTTP_TOKEN", "secret"),
        ];
        let env: Vec<_> = selected.env.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(env, expected);
        assert!(!format!("{selected:?} {:?}", access()).contains("secret"));
    }

    #[test]
    fn a_configured_consul_backend_is_merged_over_the_defaults() {
        let overrides = backend("consul", &json!({"path": "mine", "gzip": false, "lock": false}));
        let selected = select(Some(&overrides), Some(&ConsulAccess { tls: None, ..access() }), &DefaultBackend::Local);
        let body = json!({"address": "consul:8501", "path": "mine", "gzip": false, "lock": false});
        assert_eq!(Value::Object(selected.backend.body), body);
        assert_eq!(selected.env["CONSUL_HTTP_TOKEN"], "secret");
    }

    #[test]
    fn the_state_path_matches_cts() {
        for (kv_path, expected) in [
            ("consul-terraform-sync/", "consul-terraform-sync/terraform"),
            ("", "consul-terraform-sync/terraform"),
            ("mine", "mine/terraform"),
            ("mine/", "mine/terraform"),
            ("mine/terraform", "mine/terraform"),
            ("mine/terraform/", "mine/terraform/terraform"),
            ("terraform", "terraform/terraform"),
            ("a//b/./c/../", "a/b/terraform"),
            ("/a/../../b", "/b/terraform"),
            ("../a", "../a/terraform"),
        ] {
            assert_eq!(state_path(kv_path), expected, "{kv_path:?}");
            let access = ConsulAccess { kv_path: kv_path.to_owned(), ..access() };
            let selected = select(None, Some(&access), &DefaultBackend::Consul(access.clone()));
            assert_eq!(selected.backend.body["path"], expected, "{kv_path:?}");
        }
    }

    #[test]
    fn only_a_path_derived_from_kv_path_has_a_legacy_path() {
        for (kv_path, overrides, legacy_path) in [
            ("team", json!({}), Some("teamterraform")),
            ("", json!({"gzip": false}), Some("terraform")),
            ("team/terraform", json!({}), Some("team/terraformterraform")),
            ("team/", json!({}), None),
            ("team", json!({"path": "mine"}), None),
        ] {
            let access = ConsulAccess { kv_path: kv_path.to_owned(), ..access() };
            let selected = select(Some(&backend("consul", &overrides)), Some(&access), &DefaultBackend::Local);
            let found = at_legacy_path(&selected, &access).map(|it| it.backend.body["path"].clone());
            assert_eq!(found, legacy_path.map(Value::from), "{kv_path:?} {overrides}");
        }
    }

    #[test]
    fn other_configured_backends_are_used_unchanged() {
        let overrides = backend("s3", &json!({"bucket": "b"}));
        let selected = select(Some(&overrides), Some(&access()), &DefaultBackend::Consul(access()));
        assert_eq!((selected.backend, selected.env.len()), (overrides, 0));
    }

    #[test]
    fn the_cluster_backend_is_used_unchanged() {
        let cluster =
            SelectedBackend { backend: backend("http", &json!({"address": "http://a"})), env: BTreeMap::new() };
        let selected = select(None, Some(&access()), &DefaultBackend::Cluster(cluster.clone()));
        assert_eq!(selected, cluster);
        assert!(!selected.has_workspaces() && SelectedBackend::default().has_workspaces());
    }

    #[test]
    fn pg_is_refused_where_terraform_is_too_old_for_it() {
        let selected = SelectedBackend { backend: backend("pg", &json!({})), env: BTreeMap::new() };
        assert!(selected.unsupported_reason(&Version::new(0, 13, 7)).is_some());
        assert!(selected.unsupported_reason(&Version::new(0, 14, 0)).is_none());
    }

    fn backend(kind: &str, body: &Value) -> Backend {
        Backend { kind: kind.to_owned(), body: body.as_object().unwrap().clone() }
    }

    fn access() -> ConsulAccess {
        ConsulAccess {
            address: "consul:8501".to_owned(),
            token: "secret".into(),
            is_token_stale: false,
            auth: Some(("me".to_owned(), "pass".into())),
            kv_path: "cts/".to_owned(),
            tls: Some(ConsulTls {
                ca_cert: Some("/ca.pem".into()),
                key: Some("/key.pem".into()),
                ..ConsulTls::default()
            }),
        }
    }
}
