//! Finds out whether a key exists without putting its name in the URL, where Consul 1.21.5 rejects a colon.

use quorate_core::definition::consul_query::KvQuery;
use reqwest::{Method, StatusCode};

use super::acl::{self, Permission};
use super::client::{Client, READ_TIMEOUT};
use super::error::ConsulError;
use super::request::Endpoint;

impl Client {
    /// Whether a listing of its parent prefix contains the key. Fails if ACLs may be hiding it.
    pub async fn has_key(&self, key: &str) -> Result<bool, ConsulError> {
        let key = key.trim_start_matches('/');
        let name = key.split(':').next().unwrap_or_default();
        let prefix = name.rfind('/').map_or(name, |slash| &name[..=slash]);
        let endpoint = Endpoint::Kv(KvQuery { path: prefix.to_owned(), ..KvQuery::default() });
        let mut client = self.clone();
        client.pin_credentials();
        let mut url = client.url(&endpoint.path());
        url.query_pairs_mut().extend_pairs([("keys", ""), ("consistent", "")]).extend_pairs(client.key_scope());
        let response = client.send(client.request(Method::GET, url).timeout(READ_TIMEOUT)).await?;
        // Consul reports no filtering to the anonymous token.
        let may_be_filtered = client.credentials().token.is_empty()
            || response.headers().get("X-Consul-Results-Filtered-By-ACLs").is_some_and(|value| value == "true");
        let (status, has_index) = (response.status(), response.headers().contains_key("X-Consul-Index"));
        let body = client.body(response, &endpoint).await?;
        let keys: Vec<String> = match status {
            // A gateway's own 404 has no index.
            StatusCode::NOT_FOUND if has_index => Vec::new(),
            StatusCode::OK => serde_json::from_slice(&body).map_err(|error| ConsulError::InvalidResponse {
                path: format!("/v1/kv/{prefix}"),
                why: error.to_string(),
            })?,
            _ => return Err(client.response_error(status, &body)),
        };
        let is_listed = keys.iter().any(|listed| listed == key);
        let permission = [Permission::Key(key.to_owned())];
        if !is_listed
            && may_be_filtered
            && let Some(missing) = acl::check_permissions(&client, &endpoint.scope(), &permission, 0).await?
            && missing.contains(&permission[0])
        {
            return Err(ConsulError::Settings(format!("the token needs {}", permission[0])));
        }
        Ok(is_listed)
    }
}
