//! Infers a token's permissions from `GET` requests to Consul's documented API.
//!
//! - Consul denies access to a single key with 403, whether or not the key exists.
//! - A service or node that the catalog lists is readable.
//! - Every token can list its own policies. Reading their rules needs `acl:read`, but two policies are built in.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::KvQuery;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::rules::Rules;
use super::{MissingPermissions, Permission, is_rejection};
use crate::consul::client::{Client, READ_TIMEOUT};
use crate::consul::error::ConsulError;
use crate::consul::plan;
use crate::consul::request::{Endpoint, Scope};

/// `global-management` and `builtin/global-read-only`.
const READ_ALL_POLICY_IDS: [&str; 2] = ["00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"];

pub(super) async fn infer_permissions(
    client: &Client,
    scope: &Scope,
    permissions: &[Permission],
    mut keys_max: usize,
) -> Result<MissingPermissions, ConsulError> {
    let (catalog_grants, rules) = if permissions.iter().all(|permission| matches!(permission, Permission::Key(_))) {
        (BTreeSet::new(), None)
    } else {
        (catalog_permissions(client, scope).await?, token_rules(client).await?)
    };
    // If Consul lists something for which the token has no rule, its default policy is "allow".
    let default_allows =
        rules.as_ref().is_some_and(|rules| catalog_grants.iter().any(|permission| rules.allows(permission).is_none()));
    let mut missing = MissingPermissions::default();
    for permission in permissions {
        let is_allowed = match permission {
            Permission::Key(_) if keys_max == 0 => None,
            Permission::Key(path) => {
                keys_max -= 1;
                may_read_key(client, scope, path).await?
            }
            _ if catalog_grants.contains(permission) => Some(true),
            _ => rules.as_ref().map(|rules| rules.allows(permission).unwrap_or(default_allows)),
        };
        match is_allowed {
            Some(true) => {}
            Some(false) => missing.denied.push(permission.clone()),
            None => missing.unknown.push(permission.clone()),
        }
    }
    Ok(missing)
}

async fn may_read_key(client: &Client, scope: &Scope, path: &str) -> Result<Option<bool>, ConsulError> {
    let Scope { datacenter, namespace } = scope.clone();
    let key = Endpoint::Kv(KvQuery { path: path.to_owned(), recurse: false, datacenter, namespace });
    match client.query(&key).await {
        Ok(_) => Ok(Some(true)),
        Err(ConsulError::Response { status: 403, body }) if body.contains("Permission denied") => Ok(Some(false)),
        Err(ConsulError::Response { status, .. }) if StatusCode::from_u16(status).is_ok_and(is_rejection) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the permissions implied by the services and nodes that the catalog lists.
async fn catalog_permissions(client: &Client, scope: &Scope) -> Result<BTreeSet<Permission>, ConsulError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Node {
        node: String,
    }
    let [services, _, nodes] = plan::sentinels(scope);
    let services: BTreeMap<String, serde_json::Value> =
        read(client, client.get(&services, None)).await?.unwrap_or_default();
    let nodes: Vec<Node> = read(client, client.get(&nodes, None)).await?.unwrap_or_default();
    Ok(services
        .into_keys()
        .map(Permission::Service)
        .chain(nodes.into_iter().map(|it| Permission::Node(it.node)))
        .collect_set())
}

/// Returns all rules of the token and its roles, or `None` if one cannot be read or parsed, because it might deny
/// anything.
async fn token_rules(client: &Client) -> Result<Option<Rules>, ConsulError> {
    let read_object = |kind: &str, id: &str| {
        read::<Value>(client, client.request(Method::GET, client.url(&["v1", "acl", kind, id])).timeout(READ_TIMEOUT))
    };
    let Some(token) = read_object("token", "self").await? else { return Ok(None) };
    let (mut rules, mut principals) = (Rules::default(), vec![token]);
    while let Some(principal) = principals.pop() {
        let identities = array_field(&principal, "ServiceIdentities");
        let has_unsupported_grants =
            ["NodeIdentities", "TemplatedPolicies"].iter().any(|field| !array_field(&principal, field).is_empty());
        if has_unsupported_grants || principal["Rules"].is_string() || identities.iter().any(is_datacenter_scoped) {
            return Ok(None);
        }
        if !identities.is_empty() {
            rules.allow_all();
        }
        for id in ids(&principal, "Roles") {
            let Some(role) = read_object("role", id).await? else { return Ok(None) };
            principals.push(role);
        }
        for id in ids(&principal, "Policies") {
            if READ_ALL_POLICY_IDS.contains(&id) {
                rules.allow_all();
                continue;
            }
            let policy = read_object("policy", id).await?.filter(|policy| !is_datacenter_scoped(policy));
            if policy.and_then(|policy| rules.add(policy["Rules"].as_str()?)).is_none() {
                return Ok(None);
            }
        }
    }
    Ok(Some(rules))
}

fn array_field<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map_or(&[], Vec::as_slice)
}

fn ids<'a>(object: &'a Value, field: &str) -> Vec<&'a str> {
    array_field(object, field).iter().filter_map(|link| link["ID"].as_str()).collect()
}

fn is_datacenter_scoped(object: &Value) -> bool {
    !array_field(object, "Datacenters").is_empty()
}

/// Sends a request. Returns `None` if it is rejected, or if the response is not from Consul.
async fn read<T: DeserializeOwned>(client: &Client, request: RequestBuilder) -> Result<Option<T>, ConsulError> {
    match client.exchange(request, &Endpoint::LOCAL_LEADER).await? {
        (status, body) if status.is_success() => Ok(serde_json::from_slice(&body).ok()),
        (status, _) if is_rejection(status) => Ok(None),
        (status, body) => Err(client.response_error(status, &body)),
    }
}
