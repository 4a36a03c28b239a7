//! What other users of an agent's host can do without an `access` block or a gossip encryption key. Needs root.

use std::process::Command;

use serde_json::{Value, json};
use test_support::files::files_with;
use test_support::{Agent, ApiSite, Site, stdout, until};

const AGENT_USER: u32 = 64_101;
const OTHER_USER: u32 = 64_102;
const TASK: &str = r#"task { name = "t" command = ["sh", "-c", "printf run-%s output >&2; exit 1", "planted"] policy { retries = 0 } }"#;

/// Runs a program as this user, who may still reach the binary and the test's files.
fn launcher(uid: u32) -> Vec<String> {
    let line = format!(
        "setpriv --reuid {uid} --regid {uid} --clear-groups --inh-caps +dac_override --ambient-caps +dac_override"
    );
    line.split(' ').map(str::to_owned).collect()
}

fn run_as(uid: u32, agent: &mut Agent) {
    std::os::unix::fs::chown(&agent.dir, Some(uid), Some(uid)).unwrap();
    agent.launcher = launcher(uid);
}

/// Sends a request as this user. Returns the status and the body.
fn call(uid: u32, agent: &Agent, method: &str, path: &str) -> (u16, String) {
    let mut curl = Command::new("env");
    curl.args(launcher(uid)).args(["curl", "-qs", "--noproxy", "*", "-w", "%{http_code}", "-X", method]);
    let mut body = stdout(&curl.arg(format!("http://{}{path}", agent.addr)).output().unwrap());
    (body.split_off(body.len() - 3).parse().unwrap(), body)
}

#[test]
fn other_local_users_may_only_read_through_any_agent() {
    let mut site = ApiSite::new(2, TASK);
    (0..2).for_each(|number| run_as(AGENT_USER, &mut site[number]));
    site.bootstrap();
    let status = "/v1/status/tasks/t?include=events";
    until("the task failed", || call(0, &site[0], "GET", status).1.contains("run-output"));
    for agent in [&site[0], &site[1]] {
        for uid in [0, AGENT_USER] {
            assert!(call(uid, agent, "GET", status).1.contains("run-output"), "{uid} through {}", agent.id);
            assert_eq!(call(uid, agent, "POST", "/v1/tasks/t/run").0, 202, "{uid} through {}", agent.id);
        }
        for path in [status, "/v1/runs", "/v1/tasks/t", "/v1/attention", "/status/cluster", "/metrics", "/livez"] {
            let (code, body) = call(OTHER_USER, agent, "GET", path);
            assert!(
                code == 200 && !body.contains("run-output") && !body.contains("planted"),
                "{path} through {}: {code} {body}",
                agent.id
            );
        }
        for (method, path) in
            [("POST", "/v1/tasks/t/run"), ("POST", "/v1/cluster/reload"), ("GET", "/v1/cluster/state/t")]
        {
            let (code, body) = call(OTHER_USER, agent, method, path);
            assert!(code == 403 && body.contains("sudo") && body.contains("`access`"), "{path}: {code} {body}");
        }
        let caller: Value = serde_json::from_str(&call(OTHER_USER, agent, "GET", "/v1/tokens/self").1).unwrap();
        assert_eq!((&caller["anonymous"], &caller["roles"][0]["role"]), (&json!("read"), &json!("read")), "{caller}");
    }
}

#[test]
fn a_follower_limits_its_own_clients_and_the_leaders_access_block_still_applies() {
    let mut site = ApiSite::new(3, TASK);
    for (number, more) in [(0, "access { default = \"read\" }"), (2, "insecure = true")] {
        let config = std::fs::read_to_string(site[number].config()).unwrap();
        std::fs::write(site[number].config(), format!("{config}\n{more}\n")).unwrap();
    }
    site.bootstrap();
    assert_eq!(call(0, &site[1], "POST", "/v1/tasks/t/run").0, 401, "root is anonymous to the leader");
    assert_eq!(call(OTHER_USER, &site[1], "POST", "/v1/cluster/reload").0, 403);
    assert_eq!(call(OTHER_USER, &site[2], "POST", "/v1/cluster/reload").0, 200);
}

#[test]
fn an_agent_that_is_nobody_in_a_user_namespace_trusts_only_its_admin_socket() {
    let mut site = ApiSite::new(1, TASK);
    site[0].launcher = ["unshare", "--map-user=65534", "--map-group=65534"].map(str::to_owned).into();
    site.bootstrap();
    let socket = format!("unix://{}", site[0].data().join("admin.sock").display());
    let (code, body) = call(OTHER_USER, &site[0], "POST", "/v1/tasks/t/run");
    assert!(code == 403 && body.contains(&socket) && !body.contains("sudo"), "{code} {body}");
    let run = || Command::new(env!("CARGO_BIN_EXE_quorate")).args(["task", "run", "-http-addr", &socket, "t"]).output();
    until("the socket accepts the request", || run().unwrap().status.success());
}

#[test]
fn another_users_agent_gets_no_data_from_a_cluster_without_a_key() {
    let mut site = Site::new(1, "calm", "1h", Vec::new());
    site.shape.key = None;
    site.bootstrap();
    let stranger = site.add();
    run_as(OTHER_USER, &mut site[stranger]);
    site.start(stranger);
    site.wait_view(0, "the stranger is listed", |cluster| cluster.members.len() == 2);
    let task = json!({"task": {"name": "t", "description": "private-text", "command": ["true"], "condition": {}}});
    assert_eq!(site[0].post("/v1/tasks", &task.to_string()).0, 201);
    let own = site.add();
    site.start(own);
    until("the same user's agent has the task", || !files_with(&site[own].data(), "private-text").is_empty());
    assert_eq!(files_with(&site[stranger].data(), "private-text"), Vec::<std::path::PathBuf>::new());
    let (_, body) = call(OTHER_USER, &site[stranger], "GET", "/v1/tasks");
    assert!(!body.contains("private-text"), "{body}");
    let refusal = format!("refused a control connection: the other end belongs to uid {OTHER_USER}");
    assert_eq!(site[0].log().matches(&refusal).count(), 1);
}
