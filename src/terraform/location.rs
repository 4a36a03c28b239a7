//! Classifies backend arguments into those that identify a state and those that address its server. Other arguments,
//! such as credentials, do not affect the state's location.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_cluster::collections::Collect as _;
use quorate_core::revision::Digest;
use quorate_core::workspace::{BackendAccess, Location};

use super::{Backend, backend_http, last_backend};

/// Returns the arguments that identify a state in this backend type, and those that make up the address.
fn location_arguments(kind: &str) -> (&'static [&'static str], &'static [&'static str]) {
    match kind {
        "consul" => (&["path"], &["address", "datacenter"]),
        "s3" => (&["bucket", "key", "workspace_key_prefix"], &["region", "endpoint", "endpoints"]),
        "azurerm" => {
            (&["storage_account_name", "container_name", "key"], &["environment", "endpoint", "metadata_host"])
        }
        "gcs" => (&["bucket", "prefix"], &["storage_custom_endpoint"]),
        "pg" => (&["schema_name", "table_name"], &["conn_str"]),
        "kubernetes" => (&["namespace", "secret_suffix"], &["host", "config_path", "config_paths", "config_context"]),
        "cos" => (&["bucket", "prefix", "key"], &["region", "endpoint", "domain"]),
        "manta" => (&["path", "object_name"], &["account", "url"]),
        _ => (&[], &["address"]),
    }
}

/// Returns the environment variables that can redirect this backend type to another location.
fn location_variables(kind: &str) -> &'static [&'static str] {
    match kind {
        "pg" => &["PG_CONN_STR", "PG_SCHEMA_NAME", "PGHOST", "PGPORT", "PGDATABASE"],
        "s3" => &["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_S3_ENDPOINT"],
        "kubernetes" => &["KUBE_HOST", "KUBE_CONFIG_PATH", "KUBE_CTX", "KUBE_NAMESPACE"],
        _ => &[],
    }
}

/// The `http` backend's URL arguments, and the environment variables that Terraform falls back to.
const URLS: [(&str, &str); 3] = [
    ("address", "TF_HTTP_ADDRESS"),
    ("lock_address", "TF_HTTP_LOCK_ADDRESS"),
    ("unlock_address", "TF_HTTP_UNLOCK_ADDRESS"),
];

/// The placeholder for the task name in `http` backend URLs.
pub const TASK_PLACEHOLDER: &str = "{task}";

/// Substitutes the task name into the URLs of an `http` backend.
pub fn substitute_task_in_backend(backend: &mut Backend, task: &str) {
    if backend.kind != "http" {
        return;
    }
    for (argument, _) in URLS {
        if let Some(serde_json::Value::String(url)) = backend.body.get_mut(argument) {
            *url = url.replace(TASK_PLACEHOLDER, task);
        }
    }
}

/// Substitutes the task name into the environment variables that hold `http` backend URLs.
pub fn substitute_task_in_env(env: &mut [(String, String)], task: &str) {
    for (_, url) in env.iter_mut().filter(|(name, _)| URLS.iter().any(|(_, variable)| name == variable)) {
        *url = url.replace(TASK_PLACEHOLDER, task);
    }
}

/// Returns the state URL of an `http` backend, without credentials.
fn state_url(backend: &Backend, env: &[(String, String)]) -> Option<String> {
    if backend.kind != "http" {
        return None;
    }
    let (argument, variable) = URLS[0];
    let env_url = env.iter().find(|(name, _)| name == variable).map(|(_, url)| url.as_str());
    let text = backend.body.get(argument).and_then(|url| url.as_str()).or(env_url).unwrap_or_default();
    let Ok(url) = reqwest::Url::parse(text) else { return Some(text.to_owned()) };
    Some(format!("{}{}?{}", url.origin().ascii_serialization(), url.path(), url.query().unwrap_or_default()))
}

/// Returns where a backend stores a task's state, given the task's directory and environment.
pub fn resolve(backend: &Backend, dir: &Path, env: &[(String, String)]) -> BackendAccess {
    let url = state_url(backend, env).map(|url| Digest::of(&url).short().to_string());
    if last_backend::is_same(backend, &backend_http::backend()) {
        return BackendAccess { location: Location::Cluster, address: String::new(), url };
    }
    let ((key_names, address_names), arguments) = (location_arguments(&backend.kind), last_backend::arguments(backend));
    let select = |names: &[&str]| -> BTreeMap<String, String> {
        arguments.clone().into_iter().filter(|(name, _)| names.contains(&name.as_str())).collect_map()
    };
    let address = if backend.kind == "local" {
        Digest::of(&dir.join(arguments.get("workspace_dir").map_or("", String::as_str)))
    } else {
        let mut address = select(address_names);
        address
            .extend(env.iter().filter(|(name, _)| location_variables(&backend.kind).contains(&name.as_str())).cloned());
        Digest::of(&address)
    };
    let location = Location::Backend { kind: backend.kind.clone(), key: select(key_names) };
    BackendAccess { location, address: address.short().to_string(), url }
}

/// Returns a backend for this location, with the address and credentials of `template`, or `None` if the types differ.
pub fn backend_at(location: &Location, template: &Backend) -> Option<Backend> {
    let Location::Backend { kind, key } = location else { return None };
    (*kind == template.kind && !last_backend::is_same(template, &backend_http::backend())).then(|| {
        let mut backend = template.clone();
        backend.body.retain(|name, _| !location_arguments(kind).0.contains(&name.as_str()));
        backend.body.extend(key.iter().map(|(name, value)| (name.clone(), value.as_str().into())));
        backend
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn s3(body: &Value) -> Backend {
        Backend { kind: "s3".to_owned(), body: body.as_object().unwrap().clone() }
    }

    #[test]
    fn a_url_is_the_same_in_the_block_and_in_the_environment() {
        let body = json!({"address": "https://me:pw@Git.example:443/state/{task}"}).as_object().unwrap().clone();
        let mut block = Backend { kind: "http".to_owned(), body };
        substitute_task_in_backend(&mut block, "web");
        for (task, is_same) in [("web", true), ("db", false)] {
            let mut env = [("TF_HTTP_ADDRESS".to_owned(), "https://git.example/state/{task}".to_owned())];
            substitute_task_in_env(&mut env, task);
            assert_eq!(state_url(&block, &env) == state_url(&backend_http::backend(), &env), is_same, "{task}");
        }
    }

    #[test]
    fn environment_endpoints_affect_the_location_but_credentials_do_not() {
        let with =
            |name: &str| resolve(&s3(&json!({"bucket": "b"})), Path::new("/a"), &[(name.to_owned(), "x".to_owned())]);
        assert_eq!(with("AWS_SECRET_ACCESS_KEY"), with("HOME"));
        assert_ne!(with("AWS_ENDPOINT_URL_S3").address, with("HOME").address);
    }

    #[test]
    fn a_location_has_neither_address_nor_credentials() {
        let old = resolve(
            &s3(&json!({"bucket": "b", "key": "old", "region": "one", "secret_key": "x"})),
            Path::new("/a"),
            &[],
        );
        assert_eq!(old.location.to_string(), r#"backend "s3" (bucket = "b", key = "old")"#);
        assert_eq!(resolve(&s3(&json!({"bucket": "b", "key": "old", "region": "one"})), Path::new("/b"), &[]), old);
        let own =
            s3(&json!({"bucket": "b", "key": "new", "workspace_key_prefix": "p", "region": "two", "secret_key": "y"}));
        let reached = backend_at(&old.location, &own).unwrap();
        assert_eq!(reached, s3(&json!({"bucket": "b", "key": "old", "region": "two", "secret_key": "y"})));
        assert_ne!(resolve(&reached, Path::new("/a"), &[]).address, old.address);
    }
}
