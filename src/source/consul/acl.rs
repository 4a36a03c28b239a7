//! Determines the permissions of the agent's token.
//!
//! Consul reports permissions only through a `POST` to an internal endpoint. If a gateway or `block_endpoints` blocks
//! that request, the documented API provides [`evidence`] for some permissions, and the rest remain unknown.

mod evidence;
mod rules;

use std::fmt;

use quorate_cluster::text;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Client, READ_TIMEOUT};
use super::error::ConsulError;
use super::request::{Endpoint, Scope};

/// The endpoint that Consul's UI uses to query its permissions. Requires no permissions itself.
const AUTHORIZE_PATH: [&str; 4] = ["v1", "internal", "acl", "authorize"];
/// Maximum number of permissions that Consul checks per request.
pub(super) const BATCH_MAX: usize = 64;
/// Maximum number of missing permissions listed in an error.
const LISTED_MAX: usize = 3;

/// A read permission. An empty name stands for everything that has no specific rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Permission {
    Service(String),
    Node(String),
    Key(String),
}

impl Permission {
    fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Service(name) => ("service", name),
            Self::Node(name) => ("node", name),
            Self::Key(name) => ("key", name),
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (resource, name) = self.parts();
        write!(f, "{resource}:read for {name:?}")
    }
}

/// The permissions that are not known to be granted.
#[derive(Debug, Default)]
pub(super) struct MissingPermissions {
    pub(super) denied: Vec<Permission>,
    pub(super) unknown: Vec<Permission>,
    /// The error from the permission check, if the request was rejected.
    pub(super) rejection: Option<ConsulError>,
}

impl MissingPermissions {
    pub(super) fn contains(&self, permission: &Permission) -> bool {
        self.denied.contains(permission) || self.unknown.contains(permission)
    }

    pub(super) fn require_none_denied(&self, client: &Client) -> Result<(), ConsulError> {
        if self.denied.is_empty() {
            Ok(())
        } else {
            Err(client.missing_permissions_error(format_permissions(&self.denied)))
        }
    }

    pub(super) fn require_all_known(&self) -> Result<(), ConsulError> {
        match self.rejection.as_ref().filter(|_| !self.unknown.is_empty()) {
            Some(rejection) => Err(ConsulError::UnverifiedPermissions {
                rights: format_permissions(&self.unknown),
                refusal: Box::new(rejection.clone()),
            }),
            None => Ok(()),
        }
    }
}

/// Returns which of these permissions the token may be missing, or `None` if ACLs are disabled. If the authorization
/// endpoint is blocked, infers them from other requests, reading at most `keys_max` KV keys.
pub(super) async fn check_permissions(
    client: &Client,
    scope: &Scope,
    permissions: &[Permission],
    keys_max: usize,
) -> Result<Option<MissingPermissions>, ConsulError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Decision {
        allow: bool,
    }
    if client.acls_disabled() {
        return Ok(None);
    }
    let mut url = client.url(&AUTHORIZE_PATH);
    if !scope.datacenter.is_empty() {
        url.query_pairs_mut().append_pair("dc", &scope.datacenter);
    }
    let mut denied = Vec::new();
    for batch in permissions.chunks(BATCH_MAX) {
        let checks: Vec<Value> = batch.iter().map(|permission| authorize_request(client, scope, permission)).collect();
        let request = client.request(Method::POST, url.clone()).timeout(READ_TIMEOUT).json(&checks);
        let (status, body) = client.exchange(request, &Endpoint::LOCAL_LEADER).await?;
        if !status.is_success() {
            if reports_acls_disabled(status, &body) || are_acls_disabled(client).await {
                client.record_acls_disabled();
                return Ok(None);
            }
            let rejection = client.response_error(status, &body);
            if !is_rejection(status) || String::from_utf8_lossy(&body).contains("ACL not found") {
                return Err(ConsulError::PermissionCheck(Box::new(rejection)));
            }
            if client.requires_acl_check {
                return Err(ConsulError::UnverifiedPermissions {
                    rights: format_permissions(permissions),
                    refusal: Box::new(rejection),
                });
            }
            let missing = evidence::infer_permissions(client, scope, permissions, keys_max).await?;
            return Ok(Some(MissingPermissions { rejection: Some(rejection), ..missing }));
        }
        let decisions =
            serde_json::from_slice::<Vec<Decision>>(&body).ok().filter(|parsed| parsed.len() == batch.len());
        let decisions = decisions.ok_or_else(|| ConsulError::InvalidResponse {
            path: format!("/{}", AUTHORIZE_PATH.join("/")),
            why: "expected one decision per permission".to_owned(),
        })?;
        denied
            .extend(batch.iter().zip(decisions).filter(|(_, it)| !it.allow).map(|(permission, _)| permission.clone()));
    }
    Ok(Some(MissingPermissions { denied, ..MissingPermissions::default() }))
}

/// Whether the request is not allowed, as opposed to an overload or timeout, where a retry may succeed.
fn is_rejection(status: StatusCode) -> bool {
    let is_temporary = matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
    status.is_client_error() && !is_temporary || status == StatusCode::NOT_IMPLEMENTED
}

fn authorize_request(client: &Client, scope: &Scope, permission: &Permission) -> Value {
    let (resource, name) = permission.parts();
    let mut check = json!({"Resource": resource, "Segment": name, "Access": "read"});
    for (parameter, value) in client.key_scope() {
        check[if parameter == "ns" { "Namespace" } else { "Partition" }] = value.into();
    }
    if !scope.namespace.is_empty() {
        check["Namespace"] = scope.namespace.as_str().into();
    }
    check
}

/// Whether ACLs are disabled. Works behind a gateway that allows only documented endpoints, or only `GET`.
async fn are_acls_disabled(client: &Client) -> bool {
    let request = client.request(Method::GET, client.url(&["v1", "acl", "token", "self"])).timeout(READ_TIMEOUT);
    client
        .exchange(request, &Endpoint::LOCAL_LEADER)
        .await
        .is_ok_and(|(status, body)| reports_acls_disabled(status, &body))
}

fn reports_acls_disabled(status: StatusCode, body: &[u8]) -> bool {
    status == StatusCode::UNAUTHORIZED && String::from_utf8_lossy(body).contains("ACL support disabled")
}

pub(super) fn format_permissions(permissions: &[Permission]) -> String {
    text::list(permissions, LISTED_MAX)
}
