//! Agents on hosts with several networks, late names, translated addresses and IPv6. No host has a default route, unless
//! the test adds one.

use std::process::Command;

use serde_json::json;
use test_support::bodies::Cluster;
use test_support::{Site, binary, eventually, net};

const ALL: [usize; 3] = [0, 1, 2];
const V4: [&str; 3] = ["10.77.0.1:8559", "10.77.0.2:8559", "10.77.0.3:8559"];

fn site() -> Site {
    let mut site = Site::on_hosts(3, "calm", "10s", Vec::new());
    names(&site, "");
    std::fs::write(site.path().join("nsswitch.conf"), "hosts: files\n").unwrap();
    let mount = |file: &str| format!("mount --bind {} /etc/{file}", site.path().join(file).display());
    let script = format!("{} && {} && exec \"$@\"", mount("hosts"), mount("nsswitch.conf"));
    for number in ALL {
        site[number].launcher = ["unshare", "--mount", "sh", "-c", &script, "sh"].map(str::to_owned).to_vec();
    }
    site
}

/// A site whose seeds are the names `h1`, `h2` and `h3`.
fn site_with_names() -> Site {
    let mut site = site();
    site.join = ["h1", "h2", "h3"].map(str::to_owned).to_vec();
    site
}

/// Lets the name of each host resolve to its address in these networks, such as `10.77.0.`.
fn names(site: &Site, networks: &str) {
    let lines = networks.split_whitespace().flat_map(|network| (1..=3).map(move |n| format!("{network}{n} h{n}\n")));
    std::fs::write(site.path().join("hosts"), lines.collect::<String>()).unwrap();
}

fn on_host(site: &Site, number: usize, script: &str) {
    let host = site.net.as_ref().unwrap().host(number);
    let output = net::inside(&host, || Command::new("sh").args(["-ec", script]).output().unwrap());
    assert!(output.status.success(), "{script}: {output:?}");
}

fn add_ipv6(site: &Site) {
    for number in ALL {
        on_host(site, number, &format!("ip address add fd77::{}/64 dev eth0 nodad", number + 1));
    }
}

/// Starts an agent with these settings in the place of `bind`.
fn start(site: &mut Site, number: usize, settings: &str) {
    site.configure(number);
    let text = std::fs::read_to_string(site[number].config()).unwrap();
    let lines = text.lines().map(|line| if line.trim_start().starts_with("bind ") { settings } else { line });
    std::fs::write(site[number].config(), lines.collect::<Vec<_>>().join("\n")).unwrap();
    site[number].start();
    site[number].wait_up();
}

/// Waits until all agents know a leader, and see each other at these addresses.
fn wait_formed(site: &Site, addresses: [&str; 3]) {
    for number in ALL {
        site.wait_view(number, &format!("all are alive at {addresses:?}"), |view: &Cluster| {
            let alive = view.members.iter().filter(|member| member.state == "alive");
            view.leader.is_some() && alive.map(|member| &member.gossip_address).eq(addresses)
        });
    }
}

/// The output of `quorate status`, on one line.
fn status(site: &Site, number: usize) -> String {
    let host = site.net.as_ref().unwrap().host(number);
    let output = net::inside(&host, || Command::new(binary()).arg("status").output().unwrap());
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn agents_that_start_before_their_seeds_resolve_choose_their_address_again() {
    let mut site = site_with_names();
    // The others cannot reach this second network.
    on_host(&site, 2, "ip address add 172.30.0.3/32 dev lo; ip route add default dev lo src 172.30.0.3");
    // Then any address can be bound, also that of another seed.
    on_host(&site, 1, "echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind");
    for number in ALL {
        start(&mut site, number, "");
    }
    assert_eq!(site.view(2).unwrap().members[0].gossip_address, "172.30.0.3:8559");
    names(&site, "10.77.0.");
    wait_formed(&site, V4);
    // The machine of a running agent gets another address.
    on_host(&site, 2, "ip address flush dev eth0; ip address add 10.77.0.33/24 dev eth0");
    wait_formed(&site, [V4[0], V4[1], "10.77.0.33:8559"]);
    site.end();
}

#[test]
fn a_bootstrap_leader_may_send_from_an_outbound_only_address() {
    let mut site = site();
    let translate = "ip address add 10.77.0.101/24 dev eth0
        ip route replace 10.77.0.0/24 dev eth0 src 10.77.0.101
        nft add rule inet chaos in ip daddr 10.77.0.101 tcp dport 8559 drop";
    on_host(&site, 0, translate);
    for number in ALL {
        start(&mut site, number, "");
    }
    wait_formed(&site, V4);
    site.wait_leader(0, &ALL);
    // The others must fetch so large a value from the leader before the change is acknowledged.
    let description: String = (0..300).map(|_| uuid::Uuid::new_v4().to_string()).collect();
    let task = json!({"name": "large", "command": ["true"], "description": description, "condition": {"members": {}}});
    eventually("the leader accepts changes", || site[0].get("/readyz").is_some_and(|answer| answer.status == 200));
    let answer = site[0].send("POST", "/v1/tasks", Some(&json!({ "task": task }))).unwrap();
    assert_eq!(answer.status, 201, "{}", answer.body);
    site.end();
}

#[test]
fn seeds_with_only_ipv6_need_no_bind() {
    let mut site = site_with_names();
    add_ipv6(&site);
    names(&site, "fd77::");
    for number in ALL {
        start(&mut site, number, "");
    }
    wait_formed(&site, ["[fd77::1]:8559", "[fd77::2]:8559", "[fd77::3]:8559"]);
    site.end();
}

#[test]
fn dual_stack_host_names_converge_on_a_common_ip_version() {
    let mut site = site_with_names();
    add_ipv6(&site);
    names(&site, "fd77:: 10.77.0.");
    on_host(&site, 2, "echo 1 >/proc/sys/net/ipv6/bindv6only");
    for (number, settings) in ["", "", "bind = \"[::]:8559\""].into_iter().enumerate() {
        start(&mut site, number, settings);
    }
    wait_formed(&site, V4);
    site.end();
}

#[test]
fn status_reports_an_unreachable_advertise_address() {
    let mut site = site();
    start(&mut site, 0, "");
    let silent =
        "this agent (advertised as 10.77.0.1:8559, listening on 0.0.0.0:8559) gets no response from 10.77.0.2:8559";
    site.wait_view(0, "the other seeds are silent", |view| view.reason.contains(silent));
    start(&mut site, 1, "");
    start(&mut site, 2, "advertise = \"10.77.0.99\"");
    let has_alarm = |view: &Cluster, text: &str| view.alarms.iter().any(|alarm| alarm.contains(text));
    let own = "advertised as 10.77.0.99:8559, listening on 0.0.0.0:8559) receives traffic from other agents";
    site.wait_view(2, "nothing reaches it", |view| has_alarm(view, own));
    let other = "a3 sends from 10.77.0.3:8559, but does not respond at its advertised address 10.77.0.99:8559";
    eventually("status names both addresses of a3", || status(&site, 0).contains(other));
    site[2].kill();
    start(&mut site, 2, "");
    wait_formed(&site, V4);
    for number in ALL {
        site.wait_view(number, "no alarm is left", |view| view.alarms.is_empty());
    }
    site.end();
}
