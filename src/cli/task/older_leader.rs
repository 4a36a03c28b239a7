//! Sends a task definition to a leader whose API may be missing one of its keys.

use quorate_api::Endpoint;
use reqwest::StatusCode;
use serde_json::Value;

use super::warnings;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;

/// Part of the error from a leader that runs 0.5.0 or earlier.
const REVOKE_SECRETS_UNSUPPORTED: &str = r#"property "revoke_secrets" is unsupported"#;

/// Sends a request that may contain a `task`. If the leader rejects `policy.revoke_secrets`, warns and sends the task
/// without that key, so that a pipeline keeps working during an upgrade.
pub(super) fn send_task(client: &Client, endpoint: Endpoint, body: &Value) -> Result<Value, ClientError> {
    match client.send(endpoint.clone(), body) {
        Err(ClientError::Api { status: StatusCode::BAD_REQUEST, message, .. })
            if message.contains(REVOKE_SECRETS_UNSUPPORTED) => {}
        response => return response,
    }
    let name = body["task"]["name"].as_str().unwrap_or_default();
    warnings::print_once(&format!(
        "the leader is too old to accept `policy.revoke_secrets`. This definition of '{name}' turns it off, so secrets \
         stay valid until they expire. Deploy the task again after you upgrade the agents"
    ));
    let mut body = body.clone();
    if let Some(Value::Object(policy)) = body.pointer_mut("/task/policy") {
        policy.shift_remove("revoke_secrets");
    }
    client.send(endpoint, &body)
}
