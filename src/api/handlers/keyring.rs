//! Lists and changes the gossip encryption keys. Responses and errors never contain a key.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, Handle};
use quorate_agent::keyring::{Changed, KeyReference, KeyringError, KeyringRequest, KeyringService, MemberKeys};
use quorate_cluster::collections::Sort as _;
use quorate_core::keyring::{KeyringChangeError, MemberKeyState, parse_key};
use quorate_proto::seal::Key;

use super::call::{AtAgent, AtLeader, Call};
use super::error::{ApiError, ApiResult, json};
use crate::bodies::{Keyring, KeyringChanged, KeyringKey, KeyringMember, NamedKey};
use crate::limits;

/// `GET /v1/keyring`.
pub(crate) async fn list(at: &AtAgent<'_>, call: &Call<'_>) -> ApiResult {
    let listed = service(&at.api.handle)?.list().await?;
    Ok(json(StatusCode::OK, &keyring_body(&at.api.handle, &listed, call.request_id)))
}

fn service(handle: &Handle) -> ApiResult<&KeyringService> {
    let missing = "this agent has no keyring: cluster traffic is not encrypted";
    handle.keyring.as_deref().ok_or_else(|| ApiError::new(StatusCode::NOT_IMPLEMENTED, missing))
}

fn keyring_body(handle: &Handle, listed: &[MemberKeys], request_id: &str) -> Keyring {
    let view = &handle.cluster().view;
    let mut keys: BTreeMap<String, KeyringKey> = BTreeMap::new();
    let mut members = Vec::new();
    for MemberKeys { member, key_state: standing } in listed {
        let id = member.id.to_string();
        let (report, why) = match standing {
            MemberKeyState::Reported(report) => (Some(report), None),
            MemberKeyState::Silent(why) => (None, Some(why.clone())),
            MemberKeyState::Away => (None, Some(format!("it is {}", member.state.as_str()))),
        };
        for (number, print) in report.iter().flat_map(|report| report.keys.iter().enumerate()) {
            let key = keys.entry(print.clone()).or_insert_with(|| KeyringKey::new(print));
            key.installed_on.push(id.clone());
            if number == 0 {
                key.primary_on.push(id.clone());
            }
        }
        members.push(KeyringMember {
            id,
            state: member.state.as_str().to_owned(),
            voter: member.voter,
            revision: report.map(|report| report.revision),
            keys: report.map_or_else(Vec::new, |report| report.keys.clone()),
            unknown: why,
        });
    }
    let mut keys: Vec<KeyringKey> = keys.into_values().collect();
    keys.order_by_key(|key| (std::cmp::Reverse(key.primary_on.len()), key.fingerprint.clone()));
    Keyring {
        cluster_name: view.name.clone(),
        keys,
        members,
        observed_by: view.observer.to_string(),
        request_id: request_id.to_owned(),
    }
}

/// `POST /v1/keyring/install`.
pub(crate) async fn install(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    change(at.handle, call, KeyringRequest::Install(new_key(call.body)?)).await
}

/// `POST /v1/keyring/use`.
pub(crate) async fn make_primary(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    change(at.handle, call, KeyringRequest::Use(named_key(call.body)?)).await
}

/// `POST /v1/keyring/remove`.
pub(crate) async fn remove(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    change(at.handle, call, KeyringRequest::Remove(named_key(call.body)?)).await
}

async fn change(handle: &Handle, call: &Call<'_>, requested: KeyringRequest) -> ApiResult {
    let force = call.flag("force")?;
    let changed = tokio::time::timeout(limits::COMMAND_TIMEOUT, service(handle)?.change(requested, force)).await;
    let changed = changed.map_err(|_| AgentRequestError::NoAnswer)??;
    Ok(json(StatusCode::OK, &changed_body(&changed, call.request_id)))
}

/// Parses the key and fingerprint from a request body. Errors do not repeat the input, because it may be a key.
fn read(body: &[u8]) -> ApiResult<(Option<Key>, Option<String>)> {
    let NamedKey { key, fingerprint } = serde_json::from_slice(body)
        .map_err(|_| ApiError::invalid("a JSON object with \"key\" or \"fingerprint\" is expected"))?;
    let wrong = "\"key\" must be 32 bytes in base64, as `quorate keygen` prints them";
    Ok((key.map(|text| parse_key(&text).ok_or_else(|| ApiError::invalid(wrong))).transpose()?, fingerprint))
}

fn new_key(body: &[u8]) -> ApiResult<Key> {
    read(body)?.0.ok_or_else(|| ApiError::invalid("\"key\" is missing: the new key"))
}

fn named_key(body: &[u8]) -> ApiResult<KeyReference> {
    match read(body)? {
        (Some(key), None) => Ok(KeyReference::Key(key)),
        (None, Some(print)) => Ok(KeyReference::Fingerprint(print)),
        _ => Err(ApiError::invalid("exactly one of \"key\" and \"fingerprint\" is expected")),
    }
}

impl From<KeyringError> for ApiError {
    fn from(error: KeyringError) -> Self {
        let status = match error {
            KeyringError::Refused(KeyringChangeError::Unknown(_)) => StatusCode::NOT_FOUND,
            KeyringError::Plain
            | KeyringError::NoMajority
            | KeyringError::Refused(_)
            | KeyringError::KeyInUse { .. } => StatusCode::CONFLICT,
            KeyringError::NotLeader => return Self::NotLeader,
            KeyringError::Failed(_) | KeyringError::Lost => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

fn changed_body(changed: &Changed, request_id: &str) -> KeyringChanged {
    KeyringChanged {
        fingerprint: changed.key.to_string(),
        changed: changed.changed,
        waiting_for: changed.waiting.iter().map(ToString::to_string).collect(),
        warnings: changed.warnings.clone(),
        request_id: request_id.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_read_and_errors_repeat_nothing_of_them() {
        const KEY: &[u8] = br#"{"key": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="}"#;
        assert!(new_key(KEY).is_ok());
        assert!(matches!(named_key(KEY), Ok(KeyReference::Key(_))));
        let named = named_key(br#"{"fingerprint": "ab12"}"#);
        assert!(matches!(named, Ok(KeyReference::Fingerprint(_))));
        for body in ["", "[]", r#"{"key": "c2VjcmV0"}"#, r#"{"key": 7}"#, r#"{"fingerprint": "c2VjcmV0"}"#, "c2VjcmV0"]
        {
            let why = new_key(body.as_bytes()).unwrap_err().to_string();
            assert!(!why.contains("c2VjcmV0"), "{why}");
        }
        assert!(named_key(b"{}").is_err());
    }
}
