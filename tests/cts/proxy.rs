//! `HTTP_PROXY` is used as Go programs use it, and `ALL_PROXY` where a direct connection fails.

use std::sync::mpsc;

use test_support::Consul;
use test_support::request::Request;
use test_support::server::{Response, accept};

use crate::harness::CtsSandbox;

const TASK: &str = "task {\n name = \"t\"\n command = [\"true\"]\n condition \"services\" { names = [\"api\"] }\n}\n";

#[test]
fn loopback_bypasses_the_proxy_and_errors_identify_the_proxy() {
    check("HTTP_PROXY", "localhost");
}

#[test]
fn all_proxy_is_only_for_servers_without_a_direct_connection() {
    // This address reaches the local machine, but the loopback exemption does not cover it.
    check("ALL_PROXY", "0.0.0.0");
}

/// `direct`: a name for this machine that is reached without the proxy.
fn check(variable: &str, direct: &str) {
    let (sender, seen) = mpsc::channel();
    // Reports every connection, even one without a request.
    let proxy = accept(move |stream| {
        drop(sender.send(Request::read(&stream).map(|request| request.raw_head).unwrap_or_default()));
        Response::new(403, "").write(&stream)
    });
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let mut once = |address: &str, more: &str| {
        (sandbox.consul, sandbox.more) = (address.to_owned(), more.to_owned());
        sandbox.configure(TASK);
        let mut command = sandbox.command(&["start", "-once", "-config-file=config.hcl"]);
        command.env_remove("HTTP_PROXY").env_remove("http_proxy");
        command.env(variable, format!("me:hunter2@{proxy}")).env_remove("NO_PROXY").env_remove("no_proxy");
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    // Proxy selection depends on the host, not on the TLS server name.
    for more in ["", "tls {\n enabled = false\n server_name = \"consul.invalid\"\n }"] {
        let (is_done, log) = once(&consul.address().replace("127.0.0.1", direct), more);
        assert!(is_done, "{log}");
    }
    assert_eq!(seen.try_recv().ok(), None);

    let (is_done, log) = once("consul.invalid:8500", "");
    assert!(!is_done && log.contains(&format!("the proxy http://{proxy} from {variable}")), "{log}");
    assert!(!log.contains("hunter2"), "{log}");
    let request = seen.recv().unwrap();
    assert!(request.starts_with("GET http://consul.invalid:8500/v1/status/leader"), "{request}");
    assert!(request.contains("Basic bWU6aHVudGVyMg=="), "{request}");
}
