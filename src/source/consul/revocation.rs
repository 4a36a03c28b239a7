//! Detects a revoked permission that the ACL cache of a Consul client agent still confirms.
//!
//! The client agent answers the permission check from its cache, while the servers filter by the latest policies. The
//! requests here are authorized by a server. They only add evidence: a gateway may not route them, so an unexpected
//! response or a timeout changes nothing.

use std::time::Duration;

use quorate_core::definition::Data;
use quorate_core::definition::consul_query::{ConsulQuery, KvQuery};
use reqwest::{RequestBuilder, StatusCode};

use super::acl::Permission;
use super::client::Client;
use super::permissions::{AclCheckOutcome, Baseline};
use super::plan;
use super::request::{Endpoint, Scope};
use super::response::{Content, parse};

/// The timeout of each request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the permissions that a server must confirm before `data` replaces the baseline: those of the services that
/// disappeared, or of one of the lost keys. Without a baseline, that is the service that the query names. Consul has no
/// request that it denies for a node.
pub(super) fn permissions_to_confirm(query: &ConsulQuery, baseline: &Baseline, data: &Data) -> Vec<Permission> {
    let mut permissions = baseline.permissions_for_lost_entries(data).unwrap_or_else(|| named_service(query));
    permissions.retain(|permission| !matches!(permission, Permission::Node(_)));
    if matches!(data, Data::Kv(_)) {
        permissions.truncate(1);
    }
    permissions
}

/// Returns the permission for the service that a query names, if any.
pub(super) fn named_service(query: &ConsulQuery) -> Vec<Permission> {
    match query {
        ConsulQuery::Service(query) => vec![Permission::Service(query.name.clone())],
        _ => Vec::new(),
    }
}

/// Returns the outcome that overrides a successful permission check, if the servers give a reason to distrust it.
pub(super) async fn detect(
    client: &Client,
    query: &ConsulQuery,
    unconfirmed: &[Permission],
) -> Option<AclCheckOutcome> {
    let scope = plan::catalog(query).scope();
    let mut are_all_granted = true;
    for permission in unconfirmed {
        let response = read(client, authorized_request(client, permission, &scope)).await;
        match response.as_ref().and_then(|(status, body)| is_granted(*status, body)) {
            Some(true) => {}
            Some(false) => {
                return Some(AclCheckOutcome::Revoked(client.missing_permissions_error(permission.to_string())));
            }
            None => are_all_granted = false,
        }
        // Each further request would probably time out too.
        if response.is_none() {
            break;
        }
    }
    // The remaining instances of a regexp prove no visible node, because their responses may predate the revocation.
    if unconfirmed.is_empty() || !query.lists_instances() {
        return None;
    }
    let [catalog, _, nodes] = plan::sentinels(&scope);
    if !read(client, client.get(&nodes, None))
        .await
        .is_some_and(|(status, body)| status.is_success() && body.trim_ascii() == b"[]")
    {
        return None;
    }
    // The catalog does not depend on node permissions, so a readable service that it omits has no hidden instance.
    let are_deregistered = are_all_granted && omits_all(client, &catalog, unconfirmed).await;
    (!are_deregistered).then_some(AclCheckOutcome::NoVisibleNode)
}

/// Returns a request that a server denies to a token without this service or key permission.
fn authorized_request(client: &Client, permission: &Permission, scope: &Scope) -> RequestBuilder {
    match permission {
        Permission::Key(path) => {
            let Scope { datacenter, namespace } = scope.clone();
            client.get(&Endpoint::Kv(KvQuery { path: path.clone(), recurse: false, datacenter, namespace }), None)
        }
        Permission::Service(name) | Permission::Node(name) => client.get_service_defaults(scope, name),
    }
}

/// Whether a server granted the request, or `None` if the response may be a gateway's or says nothing about that.
fn is_granted(status: StatusCode, body: &[u8]) -> Option<bool> {
    let says = |text| String::from_utf8_lossy(body).contains(text);
    match status {
        StatusCode::FORBIDDEN if says("Permission denied") => Some(false),
        StatusCode::NOT_FOUND if says("Config entry not found") => Some(true),
        StatusCode::OK if says("service-defaults") => Some(true),
        _ => None,
    }
}

/// Whether the catalog is readable and lists none of these services.
async fn omits_all(client: &Client, catalog: &Endpoint, services: &[Permission]) -> bool {
    let Some((StatusCode::OK, body)) = read(client, client.get(catalog, None)).await else { return false };
    let Ok(Content::Catalog(names)) = parse(catalog, StatusCode::OK.as_u16(), &body) else { return false };
    !names.keys().any(|name| services.contains(&Permission::Service(name.clone())))
}

async fn read(client: &Client, request: RequestBuilder) -> Option<(StatusCode, Vec<u8>)> {
    tokio::time::timeout(TIMEOUT, client.exchange(request, &Endpoint::LOCAL_LEADER)).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consul::Settings;

    #[test]
    fn only_consuls_own_responses_grant_or_deny() {
        for (status, body, expected) in [
            (403, "rpc error making call: Permission denied", Some(false)),
            (404, r#"Config entry not found for "service-defaults" / "web""#, Some(true)),
            (200, r#"{"Kind":"service-defaults","Name":"web"}"#, Some(true)),
            (403, "Forbidden", None),
            (403, "ACL not found", None),
            (404, "no route", None),
            (200, "<html>Sign in</html>", None),
            (502, "Permission denied", None),
        ] {
            assert_eq!(is_granted(StatusCode::from_u16(status).unwrap(), body.as_bytes()), expected, "{status} {body}");
        }
    }

    #[tokio::test]
    async fn a_service_is_confirmed_in_the_scope_of_its_query() {
        let settings = Settings { namespace: "other".into(), partition: "part".into(), ..Settings::default() };
        let client = Client::new(&settings).await.unwrap();
        let scope = Scope { datacenter: "dc2".into(), namespace: "team".into() };
        let request = authorized_request(&client, &Permission::Service("Web".into()), &scope).build().unwrap();
        let expected = "http://localhost:8500/v1/config/service-defaults/Web?dc=dc2&ns=team&partition=part";
        assert_eq!(request.url().as_str(), expected);
    }
}
