//! Checks that the token could get secrets, without getting one: Vault would create a dynamic secret for each request.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::json;

use super::client::{Client, VaultError, kv_v2_path};

const CAPABILITIES: &str = "sys/capabilities-self";

/// How a template gets a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// The template reads the path.
    Read,
    /// The template writes to the path.
    Write,
}

/// Caches each path's endpoint, so that a check usually takes one request.
#[derive(Debug, Default)]
pub struct Probe {
    endpoints: BTreeMap<String, String>,
}

impl Probe {
    /// Returns the secrets that the token may not access, each with the reason. Fails if Vault does not respond or the
    /// token is invalid.
    pub async fn denied(
        &mut self,
        client: &Client,
        secrets: &BTreeSet<(String, Access)>,
    ) -> Result<BTreeMap<(String, Access), VaultError>, VaultError> {
        let token = client.token().await?;
        let mut denied = BTreeMap::new();
        let mut requested = Vec::new();
        let mut requested_secrets = Vec::new();
        for secret @ (path, access) in secrets {
            let path = path.split('?').next().unwrap_or_default().trim_matches('/');
            if !self.endpoints.contains_key(path) {
                let mount = client.mount(&token, path).await?;
                let endpoint = kv_v2_path(&mount, path).unwrap_or_else(|| path.to_owned());
                // Vault hides a mount from a token with no capabilities on it, and the endpoint may then be wrong.
                if mount.is_null()
                    && let Some((_, why)) = denials(client, &[(endpoint.clone(), *access)]).await?.pop()
                {
                    denied.insert(secret.clone(), why);
                    continue;
                }
                self.endpoints.insert(path.to_owned(), endpoint);
            }
            requested.push((self.endpoints[path].clone(), *access));
            requested_secrets.push(secret);
        }
        for (index, why) in denials(client, &requested).await? {
            denied.insert(requested_secrets[index].clone(), why);
        }
        Ok(denied)
    }
}

/// Returns the index of each endpoint that the token may not use, with the reason.
async fn denials(client: &Client, requested: &[(String, Access)]) -> Result<Vec<(usize, VaultError)>, VaultError> {
    let token = client.token().await?;
    let mut refused = Vec::new();
    if requested.is_empty() {
        return client.request_as(&token, Method::GET, "auth/token/lookup-self", None).await.map(|_| refused);
    }
    let paths: Vec<&String> = requested.iter().map(|(path, _)| path).collect();
    let response = match client.request_as(&token, Method::POST, CAPABILITIES, Some(&json!({"paths": paths}))).await {
        // A token without Vault's default policy may not query its capabilities. If it sees the mount, it is at least
        // valid.
        Err(refusal @ VaultError::Refused { status: 403, .. }) => {
            for (path, access) in requested {
                if !client.mount(&token, path).await?.is_null() {
                    return Ok(refused);
                }
                if !needs_no_policy(client, path, *access).await? {
                    return Err(refusal);
                }
            }
            return Ok(refused);
        }
        // A gateway blocks this request.
        Err(VaultError::Absent(_)) => return Ok(refused),
        response => response?,
    };
    for (index, (path, access)) in requested.iter().enumerate() {
        let enough: &[&str] = if *access == Access::Read { &["read", "root"] } else { &["update", "create", "root"] };
        let granted = response["data"][path].as_array();
        if granted.is_some_and(|granted| !granted.iter().any(|it| enough.iter().any(|word| it == word)))
            && !needs_no_policy(client, path, *access).await?
        {
            refused.push((index, VaultError::Lacks { capability: enough[0], path: path.clone() }));
        }
    }
    Ok(refused)
}

/// Whether a path for which the token has no capability is public, like `pki/cert/ca`. Vault does not list such paths,
/// so this attempts the read. No secret is created, because Vault denies any other path.
async fn needs_no_policy(client: &Client, path: &str, access: Access) -> Result<bool, VaultError> {
    if access == Access::Write {
        // A failed login could lock its user out.
        return Ok(path.split('/').skip_while(|part| *part != "auth").any(|part| part == "login"));
    }
    match client.request_as(&client.token().await?, Method::GET, path, None).await {
        Err(error) if error.is_transient() => Err(error),
        response => Ok(!matches!(response, Err(VaultError::Refused { status: 403, .. }))),
    }
}
