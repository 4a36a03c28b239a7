//! Name servers and addresses that drop all traffic. While the next one works, every request arrives, so no check may fail.

use std::fs;

use serde_json::{Value, json};
use test_support::net::{nft, run};
use test_support::{Consul, Site, until};

const SERVER: &str = "10.77.0.4";
const FIRST: &str = "10.77.0.5";
const TASK: &str = r#"
task {
  name    = "t"
  command = ["sh", "-c", "cat > ../device"]
  targets = ["fw"]
  buffer_period { enabled = false }
  condition "services" { names = ["web"] }
}
"#;

/// Three agents that reach Consul and their device by one name. Consul is also their name server.
struct Fixture {
    site: Site,
    consul: Consul,
}

impl Fixture {
    /// The agents see `content` in `file`. Consul listens on both addresses.
    fn start(file: &str, content: &str, has_check: bool, before_start: fn(&Self)) -> Self {
        let mut site = Site::with_extra_hosts(3, 1, "calm", "5400ms", Vec::new());
        let host = site.net.as_ref().unwrap().host(3);
        run("ip", &["-n", &host, "addr", "add", &format!("{FIRST}/24"), "dev", "eth0"]);
        let config = json!({"ports": {"dns": 53}, "client_addr": format!("{SERVER} {FIRST}")});
        let consul = Consul::on_host_with(SERVER, host, &config);

        let replacement = site.path().join("replacement");
        fs::write(&replacement, content).unwrap();
        let mount = format!("mount --bind {} {file} && exec \"$@\"", replacement.display());
        let address = format!("n1.node.consul:{}", consul.port());
        let check = if has_check { format!("check = {address:?}") } else { String::new() };
        // By default, a connection expires just as the next check is due, which then may or may not open a new one.
        let transport = "transport { idle_conn_timeout = \"4s\" }";
        site.shape.more = format!("consul {{ address = {address:?}\n{transport} }}\ntarget \"fw\" {{ {check} }}{TASK}");
        for number in 0..3 {
            site[number].launcher = ["unshare", "--mount", "sh", "-c", &mount, "sh"].map(str::to_owned).into();
        }
        let mut fixture = Self { site, consul };
        before_start(&fixture);
        fixture.site.start_all();
        fixture.apply("first");
        fixture
    }

    /// Drops the incoming packets that match, on all hosts.
    fn drop_packets(&self, matcher: &str) {
        for host in self.site.net.as_ref().unwrap().hosts() {
            nft(&host, &format!("add rule inet chaos in {matcher} drop"));
        }
    }

    fn silence_first_address(&self) {
        self.drop_packets(&format!("ip daddr {FIRST}"));
        self.drop_packets(&format!("ip saddr {FIRST}"));
    }

    /// Registers an instance, and waits until the device has it.
    fn apply(&self, instance: &str) {
        let service = json!({"Service": "web", "ID": instance});
        self.consul.put("catalog/register", &json!({"Node": "n", "Address": "10.0.0.1", "Service": service}));
        until("the device has the instance", || {
            fs::read_to_string(self.site.path().join("device")).is_ok_and(|it| it.contains(instance))
        });
    }

    fn assert_no_check_has_failed(&self) {
        for agent in (0..3).map(|number| &self.site[number]) {
            until("the checks of Consul and the device have finished", || {
                let checks = agent.get("/readyz?verbose").map(|it| it.json::<Value>()["checks"].to_string());
                checks.is_some_and(|it| it.contains(r#""consul""#) && it.contains(r#""target""#))
            });
            let (checks, log) = (agent.get("/readyz?verbose").unwrap().json::<Value>(), agent.log());
            assert!(!checks.to_string().contains("failed its check"), "{checks}");
            assert!(!log.contains("check failed") && !log.contains("cannot connect to target"), "{log}");
        }
    }
}

fn name_servers() -> String {
    format!("nameserver {FIRST}\nnameserver {SERVER}\n")
}

fn hosts() -> String {
    format!("{FIRST} n1.node.consul\n{SERVER} n1.node.consul\n")
}

#[test]
fn a_silent_first_name_server_fails_no_check() {
    Fixture::start("/etc/resolv.conf", &name_servers(), true, Fixture::silence_first_address)
        .assert_no_check_has_failed();
}

#[test]
fn a_silent_first_address_fails_no_check() {
    Fixture::start("/etc/hosts", &hosts(), true, Fixture::silence_first_address).assert_no_check_has_failed();
}

#[test]
fn a_watch_leaves_an_address_that_falls_silent_before_it_times_out() {
    let cluster = Fixture::start("/etc/hosts", &hosts(), false, |_| {});
    cluster.site.wait_leader(0, &[0, 1, 2]);
    let log_before = cluster.site[0].log();
    cluster.silence_first_address();
    cluster.apply("second");
    let log = cluster.site[0].log().split_off(log_before.len());
    assert!(!log.contains("cannot reach Consul") && !log.contains("marked ineligible"), "{log}");
}

#[test]
fn a_leader_that_reaches_no_name_server_gives_way() {
    let cluster = Fixture::start("/etc/resolv.conf", &name_servers(), false, |_| {});
    cluster.site.wait_leader(0, &[0, 1, 2]);
    cluster.drop_packets("ip saddr 10.77.0.1 th dport 53");
    until("a2 leads", || cluster.site.view(2).is_some_and(|view| view.leader.as_deref() == Some("a2")));
}
