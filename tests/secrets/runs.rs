//! Runs on request.

use serde_json::Value;
use test_support::{Agent, Sandbox, poll};

/// Asks for a run and waits for its event.
#[track_caller]
pub(crate) fn run_now(agent: &Agent, sandbox: &Sandbox, name: &str) -> Value {
    let before = agent.event(name)["id"].clone();
    let asked = sandbox.run(&["task", "run", &format!("-http-addr=http://{}", agent.addr), name]);
    assert!(asked.status.success(), "{asked:?}");
    poll(|| Some(agent.event(name)).filter(|event| event["id"] != before))
}
