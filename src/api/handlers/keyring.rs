//! Lists and changes the gossip encryption keys. Responses and errors never contain a key.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, Handle};
use quorate_agent::keyring::{KeyReference, KeyringError, KeyringOutcome, KeyringRequest, KeyringService, MemberKeys};
use quorate_cluster::collections::Sort as _;
use quorate_core::keyring::{KeyringChangeError, MemberKeyState, parse_key};
use quorate_proto::seal::Key;

use super::call::{AgentContext, Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use crate::bodies::{Keyring, KeyringChanged, KeyringKey, KeyringMember, NamedKey};
use crate::limits;

/// `GET /v1/keyring`.
pub(crate) async fn list(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResult {
    let member_keys = service(&context.api.handle)?.list().await?;
    Ok(json(StatusCode::OK, &keyring_body(&context.api.handle, &member_keys, call.request_id)))
}

fn service(handle: &Handle) -> ApiResult<&KeyringService> {
    let message = "this agent has no keyring: cluster traffic is not encrypted";
    handle.keyring.as_deref().ok_or_else(|| ApiError::new(StatusCode::NOT_IMPLEMENTED, message))
}

fn keyring_body(handle: &Handle, member_keys: &[MemberKeys], request_id: &str) -> Keyring {
    let view = &handle.cluster().view;
    let mut keys: BTreeMap<String, KeyringKey> = BTreeMap::new();
    let mut members = Vec::new();
    for MemberKeys { member, key_state } in member_keys {
        let id = member.id.to_string();
        let (report, unknown_reason) = match key_state {
            MemberKeyState::Reported(report) => (Some(report), None),
            MemberKeyState::Unreported(reason) => (None, Some(reason.clone())),
            MemberKeyState::Unavailable => (None, Some(format!("it is {}", member.state.as_str()))),
        };
        for (index, fingerprint) in report.iter().flat_map(|report| report.keys.iter().enumerate()) {
            let key = keys.entry(fingerprint.clone()).or_insert_with(|| KeyringKey::new(fingerprint));
            key.installed_on.push(id.clone());
            if index == 0 {
                key.primary_on.push(id.clone());
            }
        }
        members.push(KeyringMember {
            id,
            state: member.state.into(),
            voter: member.voter,
            revision: report.map(|report| report.revision),
            keys: report.map_or_else(Vec::new, |report| report.keys.clone()),
            unknown: unknown_reason,
        });
    }
    let mut keys: Vec<KeyringKey> = keys.into_values().collect();
    keys.stable_sort_by_key(|key| (std::cmp::Reverse(key.primary_on.len()), key.fingerprint.clone()));
    Keyring {
        cluster_name: view.name.clone(),
        keys,
        members,
        observed_by: view.observer.to_string(),
        request_id: request_id.to_owned(),
    }
}

/// `POST /v1/keyring/install`.
pub(crate) async fn install(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    change(context.handle, call, KeyringRequest::Install(parse_new_key(call.body)?)).await
}

/// `POST /v1/keyring/use`.
pub(crate) async fn make_primary(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    change(context.handle, call, KeyringRequest::Use(parse_key_reference(call.body)?)).await
}

/// `POST /v1/keyring/remove`.
pub(crate) async fn remove(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    change(context.handle, call, KeyringRequest::Remove(parse_key_reference(call.body)?)).await
}

async fn change(handle: &Handle, call: &Call<'_>, request: KeyringRequest) -> ApiResult {
    let force = call.flag("force")?;
    let outcome = tokio::time::timeout(limits::COMMAND_TIMEOUT, service(handle)?.change(request, force)).await;
    let outcome = outcome.map_err(|_| AgentRequestError::NoResponse)??;
    Ok(json(StatusCode::OK, &changed_body(&outcome, call.request_id)))
}

/// Parses the key and fingerprint from a request body. Errors do not repeat the input, because it may be a key.
fn parse_body(body: &[u8]) -> ApiResult<(Option<Key>, Option<String>)> {
    let NamedKey { key, fingerprint } = serde_json::from_slice(body)
        .map_err(|_| ApiError::invalid("a JSON object with \"key\" or \"fingerprint\" is expected"))?;
    let invalid_key_message = "\"key\" must be 32 bytes in base64, as `quorate keygen` prints them";
    Ok((
        key.map(|text| parse_key(&text).ok_or_else(|| ApiError::invalid(invalid_key_message))).transpose()?,
        fingerprint,
    ))
}

fn parse_new_key(body: &[u8]) -> ApiResult<Key> {
    parse_body(body)?.0.ok_or_else(|| ApiError::invalid("\"key\" is missing: the new key"))
}

fn parse_key_reference(body: &[u8]) -> ApiResult<KeyReference> {
    match parse_body(body)? {
        (Some(key), None) => Ok(KeyReference::Key(key)),
        (None, Some(fingerprint)) => Ok(KeyReference::Fingerprint(fingerprint)),
        _ => Err(ApiError::invalid("exactly one of \"key\" and \"fingerprint\" is expected")),
    }
}

impl From<KeyringError> for ApiError {
    fn from(error: KeyringError) -> Self {
        let status = match error {
            KeyringError::Rejected(KeyringChangeError::Unknown(_)) => StatusCode::NOT_FOUND,
            KeyringError::EncryptionDisabled
            | KeyringError::RequiresQuorumMode
            | KeyringError::Rejected(_)
            | KeyringError::KeyInUse { .. } => StatusCode::CONFLICT,
            KeyringError::NotLeader => return Self::NotLeader,
            KeyringError::Failed(_) | KeyringError::LeadershipLost => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

fn changed_body(outcome: &KeyringOutcome, request_id: &str) -> KeyringChanged {
    KeyringChanged {
        fingerprint: outcome.key.to_string(),
        changed: outcome.changed,
        waiting_for: outcome.pending_members.iter().map(ToString::to_string).collect(),
        warnings: outcome.warnings.clone(),
        request_id: request_id.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_bodies_are_parsed_and_errors_do_not_echo_them() {
        const KEY: &[u8] = br#"{"key": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="}"#;
        assert!(parse_new_key(KEY).is_ok());
        assert!(matches!(parse_key_reference(KEY), Ok(KeyReference::Key(_))));
        let named = parse_key_reference(br#"{"fingerprint": "ab12"}"#);
        assert!(matches!(named, Ok(KeyReference::Fingerprint(_))));
        for body in ["", "[]", r#"{"key": "c2VjcmV0"}"#, r#"{"key": 7}"#, r#"{"fingerprint": "c2VjcmV0"}"#, "c2VjcmV0"]
        {
            let reason = parse_new_key(body.as_bytes()).unwrap_err().to_string();
            assert!(!reason.contains("c2VjcmV0"), "{reason}");
        }
        assert!(parse_key_reference(b"{}").is_err());
    }
}
