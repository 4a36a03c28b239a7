//! The agent selects a proxy as Go programs do: it uses `HTTP_PROXY`, and ignores `ALL_PROXY`.

use std::sync::mpsc;

use test_support::request::Request;
use test_support::server::{Response, accept};
use test_support::{Consul, free_port};

use crate::harness::CtsSandbox;

const TASK: &str = "task {\n name = \"t\"\n command = [\"true\"]\n condition \"services\" { names = [\"api\"] }\n}\n";

#[test]
fn loopback_bypasses_the_proxy_and_errors_identify_the_proxy() {
    let (proxy, seen) = refusing_proxy();
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.consul = consul.address().replace("127.0.0.1", "localhost");
    // Proxy selection depends on the host, not on the TLS server name.
    for more in ["", "tls {\n enabled = false\n server_name = \"consul.invalid\"\n }"] {
        sandbox.more = more.to_owned();
        let (is_done, log) = run_once(&sandbox, TASK, "HTTP_PROXY", &proxy);
        assert!(is_done, "{log}");
    }
    assert_eq!(seen.try_recv().ok(), None);

    sandbox.consul = "consul.invalid:8500".to_owned();
    sandbox.more.clear();
    let (is_done, log) = run_once(&sandbox, TASK, "HTTP_PROXY", &format!("me:hunter2@{proxy}"));
    assert!(!is_done && log.contains(&format!("the proxy http://{proxy} from HTTP_PROXY")), "{log}");
    assert!(!log.contains("hunter2"), "{log}");
    let request = seen.recv().unwrap();
    assert!(request.starts_with("GET http://consul.invalid:8500/v1/status/leader"), "{request}");
    assert!(request.contains("Basic bWU6aHVudGVyMg=="), "{request}");
}

#[test]
fn the_agent_ignores_all_proxy_but_its_runs_inherit_it() {
    let (proxy, seen) = refusing_proxy();
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let check = format!(r#""sh", "-c", "printenv ALL_PROXY | grep -x {proxy}""#);
    let (is_done, log) = run_once(&sandbox, &TASK.replace("\"true\"", &check), "ALL_PROXY", &proxy);
    assert!(is_done, "{log}");

    // This address reaches a closed port on the local machine, but the loopback exemption does not cover it.
    sandbox.consul = format!("0.0.0.0:{}", free_port());
    let (is_done, log) = run_once(&sandbox, TASK, "ALL_PROXY", &proxy);
    assert!(!is_done && log.contains("refused") && !log.contains("the proxy"), "{log}");
    assert_eq!(seen.try_recv().ok(), None);
}

/// Starts a proxy that reports every connection, even one without a request.
fn refusing_proxy() -> (String, mpsc::Receiver<String>) {
    let (sender, seen) = mpsc::channel();
    let proxy = accept(move |stream| {
        drop(sender.send(Request::read(&stream).map_or_default(|request| request.raw_head)));
        Response::new(403, "").write(&stream)
    });
    (proxy.to_string(), seen)
}

/// Runs `start -once` with only this proxy variable. Returns whether it succeeded, and its log.
fn run_once(sandbox: &CtsSandbox, tasks: &str, variable: &str, proxy: &str) -> (bool, String) {
    sandbox.configure(tasks);
    let mut command = sandbox.command(&["start", "-once", "-config-file=config.hcl"]);
    for name in ["HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy"] {
        command.env_remove(name);
    }
    let output = command.env(variable, proxy).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}
