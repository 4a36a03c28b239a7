//! A configured backend refuses the state at the end of an apply.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use test_support::server::{Response, serve};
use test_support::wait::LONG_LIMIT;
use test_support::{quorate, stderr, stdout, until, wait_for, within};

use super::{Fixture, MODULE, agents};

/// An `http` backend. Terraform locks it only if its block has [`LOCKS`].
#[derive(Default)]
struct Backend {
    state: Option<Value>,
    /// Whether writes are refused.
    is_denied: bool,
    /// Whether reads are refused too.
    is_down: bool,
    lock: Option<Value>,
}

const LOCKS: &str =
    r#"lock_address = "URL/lock"  unlock_address = "URL/lock"  lock_method = "PUT"  unlock_method = "DELETE""#;

/// Starts a backend, and returns it with its block.
fn serve_backend() -> (Arc<Mutex<Backend>>, String) {
    let backend = Arc::new(Mutex::new(Backend::default()));
    let served = backend.clone();
    let address = serve(move |request| {
        let mut backend = served.lock().unwrap();
        if backend.is_down {
            return Response::new(403, "");
        }
        if request.method == "DELETE" {
            backend.lock = None;
            return Response::new(200, "");
        }
        if request.method == "PUT" {
            if let Some(lock) = &backend.lock {
                return Response::json(409, &lock.to_string());
            }
            // Like GitLab, the server records an account as the owner.
            backend.lock.insert(serde_json::from_slice(&request.body).unwrap())["Who"] = json!("project_7_bot");
            return Response::new(200, "");
        }
        if request.method == "GET" {
            return backend.state.as_ref().map_or(Response::new(404, ""), |it| Response::json(200, &it.to_string()));
        }
        if backend.is_denied {
            return Response::new(403, "");
        }
        backend.state = Some(serde_json::from_slice(&request.body).unwrap());
        Response::new(200, "")
    });
    (backend, format!("backend \"http\" {{ address = \"http://{address}/{{task}}\" }}"))
}

/// Starts an apply, which fails to save its state once the gate opens.
fn denied_apply(count: usize) -> (Fixture, Arc<Mutex<Backend>>) {
    let (backend, block) = serve_backend();
    let config = format!("driver \"terraform\" {{\n {block}\n}}");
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
    *backend.lock().unwrap() = Backend { state: Some(emptied.clone()), ..Backend::default() };
    wait_held(&net, 0, "The leader does not push it");
    assert_eq!(backend.lock().unwrap().state, Some(emptied));
    net.0.end();
}

/// Starts an apply that can neither save its state nor release its lock, and waits until the leader tries to push it.
fn locked_apply(driver: &str) -> (Fixture, Arc<Mutex<Backend>>) {
    let (backend, block) = serve_backend();
    let url = block.split('"').nth(3).unwrap();
    let block = block.replace(" }", &format!(" {} }}", LOCKS.replace("URL", url)));
    let notify =
        r#"notify "ops" { command = ["sh", "-c", "cat >> DIR/notified; echo >> DIR/notified"]  on = ["hold"] }"#;
    let config = format!("{notify}\ndriver \"terraform\" {{\n {driver}\n {block}\n}}");
    let mut net = Fixture::new(agents(1), MODULE, &config, "grace = \"5s\"");
    net.start_apply();
    backend.lock().unwrap().is_down = true;
    net.open_gate();
    let task = net.wait_task(0, "the leader pushes the state", |task| task["next"]["action"] == "push-state");
    assert_eq!((&task["next"]["actor"], &task["next"]["command"]), (&json!("agent"), &Value::Null));
    let status = net.run(0, "status");
    assert!(!status.contains("to release") && !status.contains("state dismiss"), "{status}");
    (net, backend)
}

/// Waits for the second notification, and returns its text.
fn second_notification(net: &Fixture) -> String {
    wait_for("a second notification with its own ID", || {
        let sent: Vec<Value> =
            net.read("notified").lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        Some(sent.iter().find(|later| later["id"] != sent[0]["id"])?["text"].to_string())
    })
}

#[test]
fn the_advised_command_releases_a_lock_that_blocks_the_push() {
    let (net, backend) = locked_apply("");
    backend.lock().unwrap().is_down = false;
    let task = net.wait_task(0, "the push needs an operator", |task| task["next"]["actor"] == "operator");
    let command = task["next"]["command"].as_str().unwrap();
    assert!(net.run(0, "status").contains(command) && second_notification(&net).contains(command), "{task}");
    let words = command.replace('\'', "");
    let mut advised = quorate(&words.split(' ').skip(1).collect::<Vec<_>>());
    let output = advised.env("QUORATE_HTTP_ADDR", format!("http://{}", net.0[0].api_client().addr)).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    net.assert_nothing_lost(0);
}

#[test]
fn a_leader_that_gives_up_the_push_says_so_and_lists_the_choices() {
    let [_, opentofu] = drivers();
    let (net, backend) = locked_apply(&opentofu);
    let emptied = json!({"version": 4, "terraform_version": "1.0.0", "lineage": "l", "serial": 7, "outputs": {}, "resources": []});
    *backend.lock().unwrap() = Backend { state: Some(emptied), ..Backend::default() };
    assert!(second_notification(&net).contains("gave up"));
    net.wait_task(0, "the push needs an operator", |task| task["next"]["actor"] == "operator");
    for command in ["status", "task list", "task show net", "task retry net"] {
        let output = net.0.command(0, &command.split(' ').collect::<Vec<_>>());
        let shown = (stdout(&output) + &stderr(&output)).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            shown.contains("`tofu -chdir=") && shown.contains("gives up the file") && !shown.contains("to release"),
            "{shown}"
        );
    }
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

#[test]
fn only_force_gives_up_a_state_that_the_leader_still_pushes() {
    let (net, _) = denied_apply(3);
    net.open_gate();
    wait_held(&net, 1, "errored.tfstate on a1");
    assert_eq!(net.0[1].send("POST", "/v1/cluster/state/net/dismiss", None).unwrap().status, 409);
    wait_held(&net, 1, "errored.tfstate on a1");
    net.run(1, "task disable net");
    net.run(1, "state dismiss -force net");
    net.wait_task(1, "the hold is gone", |task| task["holds"].is_null());
    net.0.end();
}

#[test]
fn a_dismissal_succeeds_right_after_an_operator_has_pushed_the_file() {
    let (net, backend) = denied_apply(1);
    net.open_gate();
    net.0[0].wait_log("failed to push an unsaved state");
    let file = std::fs::read(net.0[0].data().with_file_name("tasks").join("net/errored.tfstate")).unwrap();
    *backend.lock().unwrap() = Backend { state: serde_json::from_slice(&file).ok(), ..Backend::default() };
    net.run(0, "state dismiss net");
    net.assert_nothing_lost(0);
}

/// The apply after the file `second` appears takes long enough to save an intermediate state. Once the gate opens, it
/// destroys one resource and creates another.
const LONG_MODULE: &str = r#"
variable "services" {}
locals { second = fileexists("DIR/second") }
resource "terraform_data" "untouched" {}
resource "terraform_data" "old" {
  for_each = toset(local.second ? [] : ["$${escaped}"])
  provisioner "local-exec" {
    when    = destroy
    command = "while [ ! -e DIR/gate ]; do sleep 0.05; done"
  }
}
# Terraform counts the 20 seconds from its first change.
resource "terraform_data" "first" {
  count = local.second ? 1 : 0
}
resource "terraform_data" "slow" {
  count      = local.second ? 1 : 0
  depends_on = [terraform_data.first]
  provisioner "local-exec" { command = "sleep 21" }
}
resource "terraform_data" "last" {
  count      = local.second ? 1 : 0
  depends_on = [terraform_data.slow]
  provisioner "local-exec" { command = "while [ ! -e DIR/gate ]; do sleep 0.05; done; echo made >> DIR/made" }
}
"#;

/// Lets a long apply end while its backend is down, and returns once the task is held.
fn long_apply_in_an_outage(driver: &str) -> (Fixture, Arc<Mutex<Backend>>) {
    let (backend, block) = serve_backend();
    let mut net =
        Fixture::new(agents(1), LONG_MODULE, &format!("driver \"terraform\" {{\n {driver}\n {block}\n}}"), "");
    net.0.bootstrap();
    net.wait_in_sync(0);
    std::fs::write(net.0.path().join("second"), "").unwrap();
    net.run(0, "task run net");
    within(LONG_LIMIT, "the apply has saved an intermediate state", || {
        backend.lock().unwrap().state.as_ref().is_some_and(|state| state.to_string().contains("slow"))
    });
    backend.lock().unwrap().is_down = true;
    net.open_gate();
    wait_held(&net, 0, "errored.tfstate on a1");
    (net, backend)
}

/// The `driver` settings for Terraform and for OpenTofu, which raise the serial of an unsaved state differently.
fn drivers() -> [String; 2] {
    [String::new(), format!("path = {}", json!(test_support::programs::fetch("conda", &["opentofu"]).join("bin/tofu")))]
}

#[test]
fn a_long_apply_is_pushed_over_its_own_intermediate_state() {
    for driver in drivers() {
        let (net, backend) = long_apply_in_an_outage(&driver);
        backend.lock().unwrap().is_down = false;
        net.assert_nothing_lost(0);
    }
}

#[test]
fn a_long_apply_is_not_pushed_over_an_edit_of_its_intermediate_state() {
    for driver in drivers() {
        let (net, backend) = long_apply_in_an_outage(&driver);
        // Like `state rm`, but with a serial that is still below the file's.
        let mut edited = backend.lock().unwrap().state.take().unwrap();
        edited["resources"].as_array_mut().unwrap().retain(|resource| resource["name"] != "untouched");
        *backend.lock().unwrap() = Backend { state: Some(edited.clone()), ..Backend::default() };
        wait_held(&net, 0, "The leader does not push it");
        assert_eq!(backend.lock().unwrap().state, Some(edited));
        net.0.end();
    }
}

#[test]
fn an_old_warning_offers_no_dismissal_while_the_state_is_pushed() {
    let (backend, block) = serve_backend();
    let mut net = Fixture::new(agents(1), MODULE, &format!("driver \"terraform\" {{\n {block}\n}}"), "");
    net.start_apply();
    net.kill_terraform();
    net.wait_task(0, "the apply is lost", |task| task["holds"][0]["reason"] == "lost-apply");
    let screens = || {
        let output = |command: &str| net.0.command(0, &command.split(' ').collect::<Vec<_>>());
        let shown =
            ["status", "task list", "task show net"].map(output).map(|output| stdout(&output) + &stderr(&output));
        shown.into_iter().chain([net.0[0].get("/v1/attention").unwrap().body])
    };
    backend.lock().unwrap().is_denied = true;
    net.run(0, "task retry net");
    net.open_gate();
    let task = net.wait_task(0, "the leader pushes the state", |task| task["next"]["action"] == "push-state");
    assert_eq!(task["holds"][0]["command"], "quorate state dismiss net");
    for shown in screens() {
        // The hold's own command pushes the file first.
        let shown = shown.replace("&& quorate state dismiss", "");
        assert!(shown.contains("killed") && !shown.contains("state dismiss"), "{shown}");
    }
    backend.lock().unwrap().is_denied = false;
    net.wait_in_sync(0);
    screens().for_each(|shown| assert!(shown.contains("quorate state dismiss net"), "{shown}"));
    net.0.end();
}

#[test]
fn the_next_step_names_the_agent_of_the_file_until_it_returns() {
    let (mut net, backend) = denied_apply(3);
    net.open_gate();
    wait_held(&net, 1, "errored.tfstate on a1");
    // The hold is stored once the leader acts on it.
    net.0[0].wait_log("failed to push an unsaved state");
    net.0[0].kill();
    backend.lock().unwrap().is_denied = false;
    let is_advised = |task: &Value| task["next"]["text"].as_str().is_some_and(|text| text.contains("Bring a1 back"));
    let next = net.wait_task(1, "the next leader names the agent", is_advised)["next"].take();
    assert_eq!((&next["actor"], &next["command"]), (&json!("agent"), &Value::Null));
    let status = net.run(1, "status").split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        status.contains("Only if a1 never returns") && status.contains("`quorate state dismiss -force net`"),
        "{status}"
    );
    assert!(stderr(&net.0.command(1, &["state", "dismiss", "net"])).contains("nothing was dismissed"));
    net.0.start(0);
    net.assert_nothing_lost(1);
}
