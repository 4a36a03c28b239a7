//! A name server or an address that drops all traffic, while the next one works. Every request arrives, so no check may fail.

use std::fs;

use serde_json::{Value, json};
use test_support::net::{nft, run};
use test_support::{Consul, Site, until};

const SERVER: &str = "10.77.0.4";
const SILENT: &str = "10.77.0.5";
const TASK: &str = r#"
task {
  name    = "t"
  command = ["sh", "-c", "cat > ../device"]
  targets = ["fw"]
  buffer_period { enabled = false }
  condition "services" { names = ["web"] }
}
"#;

/// Starts three agents that see `content` in `file`, and that reach Consul and their device by one name.
fn assert_checks_pass(file: &str, content: &str) {
    let mut site = Site::with_extra_hosts(3, 1, "calm", "5400ms", Vec::new());
    let host = site.net.as_ref().unwrap().host(3);
    run("ip", &["-n", &host, "addr", "add", &format!("{SILENT}/24"), "dev", "eth0"]);
    nft(&host, &format!("add rule inet chaos in ip daddr {SILENT} drop"));
    let consul = Consul::on_host_with(SERVER, host, &json!({"ports": {"dns": 53}}));
    let service = json!({"Service": "web", "ID": "web-1"});
    consul.put("catalog/register", &json!({"Node": "n", "Address": "10.0.0.1", "Service": service}));

    let replacement = site.path().join("replacement");
    fs::write(&replacement, content).unwrap();
    let mount = format!("mount --bind {} {file} && exec \"$@\"", replacement.display());
    let address = format!("n1.node.consul:{}", consul.port());
    site.shape.more = format!("consul {{ address = {address:?} }}\ntarget \"fw\" {{ check = {address:?} }}{TASK}");
    for number in 0..3 {
        site[number].launcher = ["unshare", "--mount", "sh", "-c", &mount, "sh"].map(str::to_owned).into();
    }
    site.start_all();
    until("the device has the instance", || {
        fs::read_to_string(site.path().join("device")).is_ok_and(|it| it.contains("web-1"))
    });
    for number in 0..3 {
        until("the checks of Consul and the device have finished", || {
            let checks = site[number].get("/readyz?verbose").map(|it| it.json::<Value>()["checks"].to_string());
            checks.is_some_and(|it| it.contains(r#""consul""#) && it.contains(r#""target""#))
        });
        let (checks, log) = (site[number].get("/readyz?verbose").unwrap().json::<Value>(), site[number].log());
        assert!(!checks.to_string().contains("failed its check"), "{checks}");
        assert!(!log.contains("check failed") && !log.contains("cannot connect to target"), "{log}");
    }
}

#[test]
fn a_silent_first_name_server_fails_no_check() {
    assert_checks_pass("/etc/resolv.conf", &format!("nameserver {SILENT}\nnameserver {SERVER}\n"));
}

#[test]
fn a_silent_first_address_fails_no_check() {
    assert_checks_pass("/etc/hosts", &format!("{SILENT} n1.node.consul\n{SERVER} n1.node.consul\n"));
}
