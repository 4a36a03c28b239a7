//! Not in CTS: connection and open-file limits that only the leader hits.

use std::fmt::Write as _;

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;
use test_support::wait::{LONG_LIMIT, within};
use test_support::{Consul, Site, until, wait_for};

/// The index of the Consul host.
const CONSUL: usize = 3;

#[test]
fn leadership_stops_rotating_at_the_connection_limit_but_still_leaves_a_faulty_agent() {
    let mut site = Site::with_extra_hosts(3, 1, "calm", "7s", Vec::new());
    let limits = json!({"limits": {"http_max_conns_per_client": 6}});
    let consul = Consul::on_host_with("10.77.0.4", site.net.as_ref().unwrap().host(CONSUL), &limits);
    let done = site.path().join("done");
    let slow = json!(["sh", "-c", "sleep 25 && touch $0", done]);
    site.shape.more = format!(
        "consul {{ address = \"{}\" }}\ntask {{ name = \"slow\" command = {slow} grace = \"1s\" }}\n",
        consul.address()
    );
    site.shape.more += &key_watchers(10);
    site.bootstrap();

    let leader = || site.view(0)?.leader;
    let stays = |number: &usize| {
        leader() == Some(format!("a{}", number + 1))
            && site[*number].log().contains("stays the leader despite its fault")
    };
    within(2 * LONG_LIMIT, "the rotation stops", || (0..3).any(|number| stays(&number)));
    until("the slow command finishes", || done.exists());
    until("`status` names the limit", || status(&site).contains("http_max_conns_per_client"));

    let last = wait_for("the last leader", || (0..3).find(stays));
    site.net.as_ref().unwrap().drop_incoming(last, CONSUL);
    until("another agent leads", || leader().is_some_and(|id| id != format!("a{}", last + 1)));
    site.end();
}

#[test]
fn watches_leave_file_descriptors_for_other_work() {
    let consul = Consul::start();
    let mut site = Site::new(1, "calm", "7s", Vec::new());
    site.shape.more = format!("consul {{ address = \"{}\" }}\nmax_parallel = 1\n", consul.address());
    site.shape.more += "task { name = \"other\" command = [\"true\"] }\n";
    site.bootstrap();
    until("the agent runs tasks", || site.command(0, &["task", "run", "-wait", "other"]).status.success());
    let pid = Pid::from_raw(site[0].pid().try_into().unwrap());
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(128), maximum: Some(128) }).unwrap();
    site.shape.more += &key_watchers(128);
    site.configure(0);
    assert!(site.command(0, &["reload"]).status.success());

    until("`status` names the limit", || status(&site).contains("LimitNOFILE"));
    let run = site.command(0, &["task", "run", "-wait", "other"]);
    assert!(run.status.success(), "{run:?}");
    site.end();
}

/// Tasks that need one connection each.
fn key_watchers(count: usize) -> String {
    let mut tasks = String::new();
    for key in 0..count {
        let condition = format!("condition \"consul-kv\" {{ path = \"k{key}\" }}");
        writeln!(tasks, "task {{ name = \"k{key}\" command = [\"true\"] {condition} }}").unwrap();
    }
    tasks
}

fn status(site: &Site) -> String {
    String::from_utf8_lossy(&site.command(0, &["status"]).stdout).into_owned()
}
