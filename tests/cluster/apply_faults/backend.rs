//! A configured backend refuses the state at the end of an apply.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use test_support::server::{Response, serve};
use test_support::{quorate, stderr, until};

use super::{Fixture, MODULE, agents};

/// An `http` backend without locks.
#[derive(Default)]
struct Backend {
    state: Option<Value>,
    is_denied: bool,
}

/// Starts an apply, which fails to save its state once the gate opens.
fn denied_apply(count: usize) -> (Fixture, Arc<Mutex<Backend>>) {
    let backend = Arc::new(Mutex::new(Backend::default()));
    let served = backend.clone();
    let address = serve(move |request| {
        let mut backend = served.lock().unwrap();
        if request.method == "GET" {
            return backend.state.as_ref().map_or(Response::new(404, ""), |it| Response::json(200, &it.to_string()));
        }
        if backend.is_denied {
            return Response::new(403, "");
        }
        backend.state = Some(serde_json::from_slice(&request.body).unwrap());
        Response::new(200, "")
    });
    let config =
        format!("driver \"terraform\" {{\n backend \"http\" {{ address = \"http://{address}/{{task}}\" }}\n}}");
    let mut net = Fixture::new(agents(count), MODULE, &config, "grace = \"5s\"");
    backend.lock().unwrap().is_denied = true;
    net.start_apply();
    (net, backend)
}

fn wait_held(net: &Fixture, agent: usize, text: &str) {
    net.wait_task(agent, &format!("the task is held, and says {text:?}"), |task| {
        let is_held = |hold: &Value| hold["reason"] == "unsaved-state" && hold["text"].as_str().unwrap().contains(text);
        task["holds"].as_array().is_some_and(|holds| holds.iter().any(is_held))
    });
}

#[test]
fn a_new_leader_fetches_the_file_and_pushes_it_when_the_backend_allows() {
    let (net, backend) = denied_apply(3);
    net.open_gate();
    wait_held(&net, 1, "errored.tfstate on a1");
    net.run(0, "step-down");
    net.0.wait_leader(1, &[0, 1, 2]);
    net.0[1].wait_log("pushing the unsaved state");
    // An operator's command waits for the push.
    let address = format!("-http-addr=http://{}", net.0[1].addr);
    let output = quorate(&["task", "terraform", &address, "net", "--", "version"]).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    net.0[1].wait_log("failed to push an unsaved state");
    backend.lock().unwrap().is_denied = false;
    net.wait_in_sync(1);
    assert!(!net.0[0].data().with_file_name("tasks").join("net/errored.tfstate").exists());
    net.assert_nothing_lost(1);
}

#[test]
fn a_file_that_terraform_wrote_after_its_agent_died_is_pushed_after_the_restart() {
    let (mut net, backend) = denied_apply(1);
    net.0[0].kill();
    let file = net.0[0].data().with_file_name("tasks").join("net/errored.tfstate");
    until("Terraform has written the file", || file.exists());
    net.open_gate();
    net.0.start(0);
    wait_held(&net, 0, "errored.tfstate on a1");
    backend.lock().unwrap().is_denied = false;
    net.assert_nothing_lost(0);
}

#[test]
fn a_state_that_someone_changed_is_not_overwritten() {
    let (net, backend) = denied_apply(1);
    net.open_gate();
    wait_held(&net, 0, "errored.tfstate on a1");
    // Terraform would push anything over an emptied state.
    let emptied = json!({"version": 4, "terraform_version": "1.0.0", "lineage": "l", "serial": 7, "outputs": {}, "resources": []});
    *backend.lock().unwrap() = Backend { state: Some(emptied.clone()), is_denied: false };
    wait_held(&net, 0, "The leader does not push it");
    assert_eq!(backend.lock().unwrap().state, Some(emptied));
    net.0.end();
}

#[test]
fn the_hold_says_that_its_file_is_gone() {
    let (net, _) = denied_apply(1);
    net.open_gate();
    wait_held(&net, 0, "errored.tfstate on a1");
    std::fs::remove_file(net.0[0].data().with_file_name("tasks").join("net/errored.tfstate")).unwrap();
    wait_held(&net, 0, "the file is gone");
    net.0.end();
}
