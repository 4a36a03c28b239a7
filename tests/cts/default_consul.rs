//! Agents with no Consul configuration, and API-created tasks that need Consul.

use std::fs;
use std::net::TcpListener;

use serde_json::json;
use test_support::{Agent, Consul, Sandbox, Site, Task, until};

fn module_task(sandbox: &Sandbox) -> String {
    let text =
        "variable \"services\" { type = any }\nresource \"terraform_data\" \"ids\" { input = keys(var.services) }\n";
    sandbox.file("module/main.tf", text);
    let condition = json!({"services": {"names": ["web"]}});
    json!({"task": {"name": "t", "module": sandbox.path("module"), "condition": condition}}).to_string()
}

fn single_agent(sandbox: &Sandbox, env: &[(&str, &str)]) -> Agent {
    let agent = sandbox.start_with_env(&["start", "-id", "a1", "-http-addr", "127.0.0.1:0"], env);
    agent.wait_leading();
    agent
}

#[test]
fn a_task_follows_consul_after_a_failover_and_a_restart() {
    let consul = Consul::start();
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.shape.more = "buffer_period { enabled = false }\n".to_owned();
    for number in 0..3 {
        site[number].env.push(("CONSUL_HTTP_ADDR".to_owned(), consul.address()));
    }
    site.bootstrap();
    let file = site.path().join("inputs");
    let task = json!({"task": {
        "name": "t", "command": ["sh", "-c", "cat > $0", file], "condition": {"services": {"names": ["web"]}}
    }});
    let (status, answer) = site[2].post("/v1/tasks", &task.to_string());
    assert_eq!(status, 201, "{answer}");
    // The first response triggers no run, so the change must come after it.
    until("Consul has responded", || {
        site[0].json("/v1/cluster/tasks")["tasks"][0]["sync"]["reason"]["name"] == "not-run"
    });
    let follows = |id: &str| {
        consul.register("web", id, "10.0.0.1");
        until(id, || fs::read_to_string(&file).unwrap_or_default().contains(id));
    };
    follows("web-1");
    site[0].kill();
    follows("web-2");
    site.start(0);
    site.wait_leader(0, &[0, 1, 2]);
    follows("web-3");
    assert_eq!(consul.get("catalog/service/consul-terraform-sync"), json!([]));
    site.end();
}

#[test]
fn a_single_agent_keeps_its_state_in_files_and_does_not_register() {
    let (consul, sandbox) = (Consul::start(), Sandbox::new());
    consul.register("web", "web-1", "10.0.0.1");
    let agent = single_agent(&sandbox, &[("CONSUL_HTTP_ADDR", &consul.address())]);
    let (status, answer) = agent.post("/v1/tasks?run=now", &module_task(&sandbox));
    assert_eq!(status, 201, "{answer}");
    let state = sandbox.path("sync-tasks/t/terraform.tfstate.d/t/terraform.tfstate");
    until("the state is a file", || fs::read_to_string(&state).unwrap_or_default().contains("web-1"));
    assert_eq!(consul.keys("consul-terraform-sync"), [""; 0]);
    assert_eq!(consul.get("catalog/service/consul-terraform-sync"), json!([]));
}

#[test]
fn a_cluster_that_needs_no_consul_is_ready_and_never_connects() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("t")]);
    for number in 0..3 {
        site[number].env.push(("CONSUL_HTTP_ADDR".to_owned(), silent.local_addr().unwrap().to_string()));
    }
    site.bootstrap();
    for number in 0..3 {
        until("it is ready", || site.command(number, &["ready"]).status.success());
    }
    site.end();
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[test]
fn invalid_variables_stop_only_the_tasks_that_need_consul() {
    let (sandbox, silent) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = format!("https://{}", silent.local_addr().unwrap());
    let agent = single_agent(&sandbox, &[("CONSUL_HTTP_ADDR", &address), ("CONSUL_CACERT", "gone.pem")]);
    let task = json!({"task": {"name": "t", "command": ["true"], "condition": {"services": {"names": ["web"]}}}});
    let (status, answer) = agent.post("/v1/tasks", &task.to_string());
    assert_eq!(status, 201, "{answer}");
    until("the status says what to correct", || {
        let faults = agent.json("/v1/cluster/tasks")["consul"]["faults"].to_string();
        faults.contains("gone.pem") && faults.contains("CONSUL_*")
    });
    assert_eq!(agent.get("/readyz").unwrap().status, 200);
}
