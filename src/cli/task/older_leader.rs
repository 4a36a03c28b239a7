//! Sends a task definition to a leader whose API may be missing one of its keys.

use std::collections::BTreeSet;
use std::sync::Mutex;

use quorate_api::Endpoint;
use reqwest::StatusCode;
use serde_json::Value;

use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::color::clean;
use crate::cli::output::print_stderr;

/// Part of the error from a leader that runs 0.5.0 or earlier.
const REVOKE_SECRETS_UNSUPPORTED: &str = r#"property "revoke_secrets" is unsupported"#;

/// The tasks that the user was warned about. One command sends a task several times.
static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Sends a request that may contain a `task`. If the leader rejects `policy.revoke_secrets`, warns and sends the task
/// without that key, so that a pipeline keeps working during an upgrade.
pub(super) fn send_task(client: &Client, endpoint: Endpoint, body: &Value) -> Result<Value, ClientError> {
    match client.send(endpoint.clone(), body) {
        Err(ClientError::Api { status: StatusCode::BAD_REQUEST, message, .. })
            if message.contains(REVOKE_SECRETS_UNSUPPORTED) => {}
        response => return response,
    }
    let name = clean(body["task"]["name"].as_str().unwrap_or_default());
    if WARNED.lock().is_ok_and(|mut warned| warned.insert(name.clone())) {
        print_stderr(&format!(
            "==> Warning: the leader is too old to accept `policy.revoke_secrets`. This definition of '{name}' turns \
             it off, so secrets stay valid until they expire. Deploy the task again after you upgrade the agents"
        ));
    }
    let mut body = body.clone();
    if let Some(Value::Object(policy)) = body.pointer_mut("/task/policy") {
        policy.shift_remove("revoke_secrets");
    }
    client.send(endpoint, &body)
}
