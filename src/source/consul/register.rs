//! Uses one key of Consul's KV store as a register, with consistent reads and check-and-set writes.

use std::time::Duration;

use base64::Engine as _;
use quorate_core::definition::consul_query::KvQuery;
use reqwest::{Method, StatusCode};
use serde::Deserialize;

use super::client::Client;
use super::error::ConsulError;
use super::request::Endpoint;

/// The state of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvEntry {
    /// `ModifyIndex`, which increases with every change.
    pub index: u64,
    /// The bytes.
    pub value: Vec<u8>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pair {
    modify_index: u64,
    value: Option<String>,
}

impl Client {
    /// Reads the key with `?consistent`, so that Consul's leader first confirms its leadership with a quorum. Returns
    /// `None` if the key does not exist.
    pub async fn read_key(&self, path: &str, timeout: Duration) -> Result<Option<KvEntry>, ConsulError> {
        let endpoint = kv_endpoint(path);
        let mut url = self.url(&endpoint.path());
        url.query_pairs_mut().append_pair("consistent", "").extend_pairs(self.key_scope());
        let response = self.send(self.request(Method::GET, url).timeout(timeout)).await?;
        let status = response.status();
        let body = self.body(response, &endpoint).await?;
        if status == StatusCode::NOT_FOUND && body.is_empty() {
            return Ok(None);
        }
        if !status.is_success() {
            return Err(self.response_error(status, &body));
        }
        let entry = parse_entry(&body)
            .map_err(|error| ConsulError::InvalidResponse { path: format!("/v1/kv/{path}"), why: error })?;
        Ok(Some(entry))
    }

    /// Writes the key if its index is still this one (0: if the key does not exist). Returns whether it was written.
    pub async fn cas_key(
        &self,
        path: &str,
        index: u64,
        value: Vec<u8>,
        timeout: Duration,
    ) -> Result<bool, ConsulError> {
        let endpoint = kv_endpoint(path);
        let mut url = self.url(&endpoint.path());
        url.query_pairs_mut().append_pair("cas", &index.to_string()).extend_pairs(self.key_scope());
        let response = self.send(self.request(Method::PUT, url).timeout(timeout).body(value)).await?;
        let status = response.status();
        let body = self.body(response, &endpoint).await?;
        if !status.is_success() {
            return Err(self.response_error(status, &body));
        }
        match body.trim_ascii() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(ConsulError::InvalidResponse {
                path: format!("/v1/kv/{path}"),
                why: "neither true nor false".to_owned(),
            }),
        }
    }
}

fn kv_endpoint(path: &str) -> Endpoint {
    Endpoint::Kv(KvQuery { path: path.to_owned(), ..KvQuery::default() })
}

fn parse_entry(body: &[u8]) -> Result<KvEntry, String> {
    let pairs: Vec<Pair> = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let pair = pairs.into_iter().next().ok_or("the response has no key")?;
    let value = base64::engine::general_purpose::STANDARD.decode(pair.value.unwrap_or_default());
    Ok(KvEntry { index: pair.modify_index, value: value.map_err(|error| error.to_string())? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_and_the_bytes_are_read() {
        let body = br#"[{"LockIndex":0,"Key":"a","Flags":0,"Value":"aGk=","CreateIndex":5,"ModifyIndex":9}]"#;
        assert_eq!(parse_entry(body), Ok(KvEntry { index: 9, value: b"hi".to_vec() }));
        let empty = br#"[{"Key":"a","Value":null,"ModifyIndex":9}]"#;
        assert_eq!(parse_entry(empty), Ok(KvEntry { index: 9, value: Vec::new() }));
        assert!(parse_entry(b"[]").is_err() && parse_entry(b"{}").is_err());
    }
}
