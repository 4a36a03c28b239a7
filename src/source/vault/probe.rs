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
    pub async fn denied_secrets(
        &mut self,
        client: &Client,
        secrets: &BTreeSet<(String, Access)>,
    ) -> Result<BTreeMap<(String, Access), VaultError>, VaultError> {
        let token = client.token().await?;
        let mut denied = BTreeMap::new();
        let mut endpoints = Vec::new();
        let mut requested_secrets = Vec::new();
        for secret @ (path, access) in secrets {
            let path = path.split('?').next().unwrap_or_default().trim_matches('/');
            if !self.endpoints.contains_key(path) {
                let mount = client.mount(&token, path).await?;
                let endpoint = kv_v2_path(&mount, path).unwrap_or_else(|| path.to_owned());
                // Vault hides a mount from a token with no capabilities on it, and the endpoint may then be wrong.
                if mount.is_null()
                    && let Some((_, error)) = denials(client, &[(endpoint.clone(), *access)]).await?.pop()
                {
                    denied.insert(secret.clone(), error);
                    continue;
                }
                self.endpoints.insert(path.to_owned(), endpoint);
            }
            endpoints.push((self.endpoints[path].clone(), *access));
            requested_secrets.push(secret);
        }
        for (index, error) in denials(client, &endpoints).await? {
            denied.insert(requested_secrets[index].clone(), error);
        }
        Ok(denied)
    }
}

/// Returns the index of each endpoint that the token may not use, with the reason.
async fn denials(client: &Client, endpoints: &[(String, Access)]) -> Result<Vec<(usize, VaultError)>, VaultError> {
    let token = client.token().await?;
    let mut denied = Vec::new();
    if endpoints.is_empty() {
        return client.request_with_token(&token, Method::GET, "auth/token/lookup-self", None).await.map(|_| denied);
    }
    let paths: Vec<&String> = endpoints.iter().map(|(path, _)| path).collect();
    let response =
        match client.request_with_token(&token, Method::POST, CAPABILITIES, Some(&json!({"paths": paths}))).await {
            // A token without Vault's default policy may not query its capabilities. If it sees the mount, it is at least
            // valid.
            Err(rejection @ VaultError::Rejected { status: 403, .. }) => {
                for (path, access) in endpoints {
                    if !client.mount(&token, path).await?.is_null() {
                        return Ok(denied);
                    }
                    if !is_public_path(client, path, *access).await? {
                        return Err(rejection);
                    }
                }
                return Ok(denied);
            }
            // A gateway blocks this request.
            Err(VaultError::NotFound(_)) => return Ok(denied),
            response => response?,
        };
    for (index, (path, access)) in endpoints.iter().enumerate() {
        let sufficient_capabilities: &[&str] =
            if *access == Access::Read { &["read", "root"] } else { &["update", "create", "root"] };
        let capabilities = response["data"][path].as_array();
        if capabilities.is_some_and(|capabilities| {
            !capabilities.iter().any(|it| sufficient_capabilities.iter().any(|capability| it == capability))
        }) && !is_public_path(client, path, *access).await?
        {
            denied.push((
                index,
                VaultError::MissingCapability { capability: sufficient_capabilities[0], path: path.clone() },
            ));
        }
    }
    Ok(denied)
}

/// Whether a path for which the token has no capability is public, like `pki/cert/ca`. Vault does not list such paths,
/// so this attempts the read. No secret is created, because Vault denies any other path.
async fn is_public_path(client: &Client, path: &str, access: Access) -> Result<bool, VaultError> {
    if access == Access::Write {
        // A failed login could lock its user out.
        return Ok(path.split('/').skip_while(|part| *part != "auth").any(|part| part == "login"));
    }
    match client.request_with_token(&client.token().await?, Method::GET, path, None).await {
        Err(error) if error.is_transient() => Err(error),
        response => Ok(!matches!(response, Err(VaultError::Rejected { status: 403, .. }))),
    }
}
