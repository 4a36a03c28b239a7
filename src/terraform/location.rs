//! Which arguments of a backend name a state, and which say where its server is. All others, such as credentials, do not
//! change where the state is.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Backend, backend_http, last_backend};
use crate::revision::Digest;
use crate::workspace::{Access, Location};

/// The arguments that name a state in a backend of this kind, and those of the address.
fn arguments_of(kind: &str) -> (&'static [&'static str], &'static [&'static str]) {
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

/// The variables of the environment that can lead a backend of this kind to another place.
fn variables_of(kind: &str) -> &'static [&'static str] {
    match kind {
        "pg" => &["PG_CONN_STR", "PG_SCHEMA_NAME", "PGHOST", "PGPORT", "PGDATABASE"],
        "s3" => &["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_S3_ENDPOINT"],
        "kubernetes" => &["KUBE_HOST", "KUBE_CONFIG_PATH", "KUBE_CTX", "KUBE_NAMESPACE"],
        _ => &[],
    }
}

/// Where a backend has the state of the task with this directory and this environment.
pub fn of(backend: &Backend, dir: &Path, env: &[(String, String)]) -> Access {
    if last_backend::is_same(backend, &backend_http::backend()) {
        return Access { location: Location::Cluster, address: String::new() };
    }
    let ((key, address), all) = (arguments_of(&backend.kind), last_backend::arguments(backend));
    let select = |names: &[&str]| -> BTreeMap<String, String> {
        all.clone().into_iter().filter(|(name, _)| names.contains(&name.as_str())).collect()
    };
    let address = if backend.kind == "local" {
        Digest::of(&dir.join(all.get("workspace_dir").map_or("", String::as_str)))
    } else {
        let mut address = select(address);
        address.extend(env.iter().filter(|(name, _)| variables_of(&backend.kind).contains(&name.as_str())).cloned());
        Digest::of(&address)
    };
    let location = Location::Backend { kind: backend.kind.clone(), key: select(key) };
    Access { location, address: address.short().to_string() }
}

/// The backend at this location, with the address and the credentials of `known`. `None`: that is of another kind.
pub fn reached_like(location: &Location, known: &Backend) -> Option<Backend> {
    let Location::Backend { kind, key } = location else { return None };
    (*kind == known.kind && !last_backend::is_same(known, &backend_http::backend())).then(|| {
        let mut backend = known.clone();
        backend.body.retain(|name, _| !arguments_of(kind).0.contains(&name.as_str()));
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
    fn an_address_in_the_environment_counts_and_a_credential_does_not() {
        let with = |name: &str| of(&s3(&json!({"bucket": "b"})), Path::new("/a"), &[(name.to_owned(), "x".to_owned())]);
        assert_eq!(with("AWS_SECRET_ACCESS_KEY"), with("HOME"));
        assert_ne!(with("AWS_ENDPOINT_URL_S3").address, with("HOME").address);
    }

    #[test]
    fn a_location_has_neither_address_nor_credentials() {
        let old =
            of(&s3(&json!({"bucket": "b", "key": "old", "region": "one", "secret_key": "x"})), Path::new("/a"), &[]);
        assert_eq!(old.location.to_string(), r#"backend "s3" (bucket = "b", key = "old")"#);
        assert_eq!(of(&s3(&json!({"bucket": "b", "key": "old", "region": "one"})), Path::new("/b"), &[]), old);
        let own =
            s3(&json!({"bucket": "b", "key": "new", "workspace_key_prefix": "p", "region": "two", "secret_key": "y"}));
        let reached = reached_like(&old.location, &own).unwrap();
        assert_eq!(reached, s3(&json!({"bucket": "b", "key": "old", "region": "two", "secret_key": "y"})));
        assert_ne!(of(&reached, Path::new("/a"), &[]).address, old.address);
    }
}
