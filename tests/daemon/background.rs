//! Processes that a run leaves in the background.

use std::net::TcpStream;

use serde_json::Value;
use test_support::programs::{binary, isolated};
use test_support::{Agent, ApiClient, Sandbox, eventually, free_port};

/// Opens the socket that the file `socket` describes, and leaves it to a daemon.
const DAEMON: &str = r#"
use IO::Socket::INET;
$0 = "balancer";
my $socket = IO::Socket::INET->new(ReuseAddr => 1, split(" ", `cat socket`)) or die $@;
sleep 600 unless fork;
"#;
const COMMAND: &str = r#"task { name = "lb" command = ["perl", "daemon"] }"#;

fn sandbox_with_listener() -> (Sandbox, u16) {
    let (sandbox, port) = (Sandbox::new(), free_port());
    sandbox.file("daemon", DAEMON);
    sandbox.file("socket", format!("Listen 1 LocalAddr 127.0.0.1:{port}"));
    (sandbox, port)
}

fn output_of(sandbox: &Sandbox, agent: &Agent, command: &str) -> String {
    let address = format!("-http-addr={}", agent.addr);
    let output = sandbox.run(&command.split(' ').chain([address.as_str()]).collect::<Vec<_>>());
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until the task is in sync, with a warning that has this text, or without a warning.
#[track_caller]
fn wait_for_warning(agent: &Agent, text: Option<&str>) {
    eventually(&format!("the task is in sync with the warning {text:?}"), || {
        let Some(response) = agent.get("/v1/cluster/tasks") else { return false };
        let task = &response.json::<Value>()["tasks"][0];
        let warning = task["killed_listener_warning"].as_str();
        task["summary"]["status"] == "in-sync"
            && text.map_or(warning.is_none(), |text| warning.is_some_and(|warning| warning.contains(text)))
    });
}

#[test]
fn a_killed_listener_is_a_warning_until_a_run_leaves_none() {
    let (sandbox, port) = sandbox_with_listener();
    let listener = format!("balancer (tcp/{port})");
    let agent = sandbox.start(COMMAND);
    wait_for_warning(&agent, Some(&listener));
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
    assert!(output_of(&sandbox, &agent, "task show lb").contains(&listener));
    assert!(output_of(&sandbox, &agent, "status -json").contains("\"killed-listener\""));

    assert!(agent.stop().success());
    let agent = sandbox.start(COMMAND);
    agent.wait_log("skipping run");
    wait_for_warning(&agent, Some(&listener));

    sandbox.file("socket", format!("Proto udp LocalAddr 127.0.0.1:{port}"));
    output_of(&sandbox, &agent, "task run -wait lb");
    wait_for_warning(&agent, Some(&format!("balancer (udp/{port})")));

    sandbox.file("socket", format!("Proto udp PeerAddr 127.0.0.1:{port}"));
    let log = output_of(&sandbox, &agent, "task run -wait lb");
    assert!(log.contains("left behind: balancer, PID "), "{log}");
    wait_for_warning(&agent, None);
}

#[test]
fn a_listener_that_a_provisioner_started_is_reported() {
    let (sandbox, port) = sandbox_with_listener();
    let command = format!("cd {} && perl daemon >/dev/null 2>&1", sandbox.path("").display());
    let resource = format!("provisioner \"local-exec\" {{ command = {command:?} }}");
    sandbox.file(
        "module/main.tf",
        format!("variable \"services\" {{}}\nresource \"terraform_data\" \"reload\" {{\n{resource}\n}}\n"),
    );
    let agent = sandbox
        .start(r#"task { name = "lb" module = "./module" condition "members" { use_as_module_input = false } }"#);
    wait_for_warning(&agent, Some(&format!("balancer (tcp/{port})")));
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
}

#[test]
fn a_listener_is_reported_without_access_to_its_descriptors() {
    let (sandbox, port) = (Sandbox::new(), 8080);
    sandbox.file("daemon", DAEMON.replace("sleep 600", "$< = $> = 65534;\nsleep 600"));
    sandbox.file("socket", format!("Listen 1 LocalPort {port}"));
    sandbox.file("agent.hcl", COMMAND);
    // As in a container, the agent has its own network, and cannot trace the processes of other users.
    let mut command = isolated("unshare");
    command.args(["--net", "sh", "-c", r#"ip link set lo up && exec setpriv --bounding-set -sys_ptrace "$@""#, "sh"]);
    command.arg(binary()).args(["start", "-config-file", "agent.hcl"]).current_dir(sandbox.path(""));
    let mut agent = Agent::single("a1", sandbox.path(""), ApiClient::local(0));
    agent.start_as(&mut command);
    agent.wait_log(&format!("balancer (tcp/{port})"));
}
