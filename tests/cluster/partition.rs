//! A leader whose network is cut, both ways and one way, and a follower that only gossip reaches.
//! Each agent has a network namespace. Profile `lan`.

use test_support::net::nft;
use test_support::resource::{between, now};
use test_support::{Site, Task, eventually};

use crate::autopilot::{output_of, wait_status};

#[test]
fn a_fully_partitioned_leader_steps_down_and_is_replaced() {
    cut("both ways", |site| {
        for other in [1, 2] {
            site.net.as_ref().unwrap().drop_incoming(0, other);
            site.net.as_ref().unwrap().drop_incoming(other, 0);
        }
    });
}

#[test]
fn a_leader_that_can_send_but_not_receive_steps_down_and_is_replaced() {
    cut("the leader is deaf", |site| {
        for other in [1, 2] {
            site.net.as_ref().unwrap().drop_incoming(0, other);
        }
    });
}

#[test]
fn a_leader_that_can_receive_but_not_send_steps_down_and_is_replaced() {
    cut("the leader is mute", |site| {
        for other in [1, 2] {
            site.net.as_ref().unwrap().drop_incoming(other, 0);
        }
    });
}

#[test]
fn a_follower_behind_a_tcp_firewall_is_excluded_from_failure_tolerance() {
    cannot_replicate("tcp dport 8559");
}

#[test]
fn a_follower_behind_an_mtu_black_hole_is_excluded_from_failure_tolerance() {
    cannot_replicate("iifname eth0 meta length > 1400");
}

/// The second agent drops the packets that match.
fn cannot_replicate(packets: &str) {
    let mut site = Site::on_hosts(3, "lan", "3200ms", vec![Task::once("web")]);
    site.bootstrap();
    let host = site.net.as_ref().unwrap().host(1);
    nft(&host, &format!("add rule inet chaos in {packets} drop"));
    let text = "a2 (10.77.0.2:8559) cannot replicate with a1 (10.77.0.1:8559), a3 (10.77.0.3:8559) over TCP";
    let series = r#"quorate_replication_fault{member="a2",address="10.77.0.2:8559",peer="a1",protocol="tcp"} 1"#;
    let body = |number: usize, path| site[number].get(path).unwrap().body;
    eventually("the follower is not ready", || body(1, "/readyz").contains(text));
    for number in [0, 2] {
        wait_status(&site, number, text);
        wait_status(&site, number, "3 of 3 voters, survives no failure");
        assert!(body(number, "/metrics").contains(series));
        output_of(&site, number, &["ready", "-wait", "30s"]);
    }
    wait_status(&site, 1, text);

    nft(&host, "flush chain inet chaos in");
    output_of(&site, 1, &["ready", "-wait", "1m"]);
    wait_status(&site, 0, "survives 1 failure");
    assert!(!body(0, "/metrics").contains(series));
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site.wait_all_ran(1);
    site.end();
}

fn cut(what: &str, fault: impl Fn(&Site)) {
    let mut site = Site::on_hosts(3, "lan", "3200ms", vec![Task::long("long"), Task::ticking("tick")]);
    site.bootstrap();
    let begun = now();
    fault(&site);
    site.wait_leader(1, &[1, 2]);
    eventually("the old leader does not lead", || !site[0].leads());
    site.wait_all_ran(1);
    assert_ne!(site.view(0).unwrap().leader.as_deref(), Some("a1"));
    let runs = site.resource.runs_of("long");
    let [old, new] = &runs[..] else { panic!("not two runs: {runs:?}") };
    assert!(old.agent == "a1" && old.interrupted, "{runs:?}");
    assert!(new.agent == "a2" && new.epoch > old.epoch, "{runs:?}");
    println!(
        "{what}: the old leader's run ended {:.3?} after the cut, the new leader's began {:.3?}",
        between(begun, old.last),
        between(begun, new.first)
    );
    site.net.as_ref().unwrap().heal();
    // a2's run would take minutes.
    site[1].wait_log("with the lower ID until no local run is active");
    assert_eq!(site[1].send("POST", "/v1/cluster/step-down", None).unwrap().status, 200);
    site.wait_leader(0, &[0, 1, 2]);
    site.wait_all_ran(0);
    for number in 0..3 {
        site.wait_view(number, "all are alive again", |view| view.members.iter().all(|m| m.state == "alive"));
    }
    site.end();
}
