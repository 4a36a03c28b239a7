//! The first agent in `QUORATE_HTTP_ADDRS` responds, but is cut off from the others.

use std::process::Output;

use serde_json::Value;
use test_support::net::{Net, inside};
use test_support::{Site, Task, eventually, quorate, stderr, stdout};

fn url(number: usize) -> String {
    format!("http://{}:8558", Net::gossip(number).ip())
}

/// Runs a command on the fourth host.
fn run(site: &Site, token: &str, line: &str) -> Output {
    let mut command = quorate(&line.split(' ').collect::<Vec<_>>());
    command.env("QUORATE_HTTP_ADDR", url(0)).env("QUORATE_HTTP_ADDRS", [0, 1, 2].map(url).join(","));
    command.env("QUORATE_TOKEN", token).current_dir(site.path());
    inside(&site.net.as_ref().unwrap().host(3), || command.output().unwrap())
}

#[track_caller]
fn json(site: &Site, token: &str, line: &str) -> Value {
    let output = run(site, token, &format!("{line} -json"));
    assert!(output.status.success(), "{line}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns a cluster that `a2` leads without `a1`, and a token that all agents know.
fn partitioned_site() -> (Site, String) {
    let mut site = Site::with_extra_hosts(3, 1, "calm", "5400ms", vec![Task::once("old")]);
    "insecure = true\naccess { default = \"read\" }\n".clone_into(&mut site.shape.more);
    for number in 0..3 {
        site.configure(number);
        let mut command = site[number].start_command();
        site[number].start_as(command.args(["-http-addr", "0.0.0.0:8558"]));
    }
    site.wait_leader(0, &[0, 1, 2]);
    site.wait_all_succeeded(0);
    let socket = format!("-http-addr=unix://{}", site[0].data().join("admin.sock").display());
    let token = stdout(&quorate(&["token", "bootstrap", &socket]).output().unwrap()).trim().to_owned();
    for (host, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
        site.net.as_ref().unwrap().drop_incoming(host, from);
    }
    site.wait_leader(1, &[1, 2]);
    site.wait_view(0, "there is no leader", |view| view.leader.is_none());
    (site, token)
}

#[test]
fn reads_come_from_an_agent_with_a_leader_while_there_is_one() {
    let (site, token) = partitioned_site();
    let read = |line: &str| json(&site, &token, line);

    let status = read("status");
    assert!(status["cluster"]["leader"] == "a2" && status["tasks"]["answered_by"] == "a2", "{status}");
    assert!(!status["problems"].to_string().contains("no-leader"), "{status}");
    assert_eq!(read("members")["leader"], "a2");
    assert_eq!(read("leaders")["leaderships"][0]["leader"], "a2");
    assert_ne!(read("keyring list")["observed_by"], "a1");
    assert_eq!(read("task list")["answered_by"], "a2");
    assert!(read("token list -leader-wait=0s")["tokens"].is_array());
    assert_eq!(read(&format!("members -http-addr={}", url(0)))["leader"], Value::Null);
    assert!(stderr(&run(&site, &token, "ready")).contains("not ready"));

    // The first agent knows neither this task nor this token.
    std::fs::write(site.path().join("new.hcl"), r#"task { name = "new" command = ["echo", "hello"] }"#).unwrap();
    read("task deploy -auto-approve -task-file new.hcl");
    assert_eq!(read("task history new")["task"], "new");
    assert!(stdout(&run(&site, &token, "task logs new")).contains("hello"));
    let new_token = read("token create -role admin")["secret"].as_str().unwrap().to_owned();
    assert_eq!(json(&site, &new_token, "members")["leader"], "a2");
    assert!(run(&site, &new_token, "pause -reason partition").status.success());

    site[2].kill();
    eventually("a2 loses its lease", || !site[1].leads());
    let status = read("status");
    assert!(status["cluster"]["observed_by"] == "a1" && status["tasks"]["stale_since"].is_string(), "{status}");
    site.end();
}
