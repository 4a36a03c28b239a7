//! Not in CTS: `quorate task wait`, and the shell blocks of `docs/waiting.md` as written.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};
use test_support::files::text_of;
use test_support::{Consul, Running, Site, binary, consul, stderr, stdout, until};

/// Removing `web-3` from the balancer blocks while the file `balancer.busy` exists.
const TASKS: &str = r#"
consul { address = "CONSUL" }
buffer_period { enabled = false }
task {
  name    = "balancer"
  command = ["sh", "-c", "cd SITE; cat > next; while [ -e balancer.busy ] && ! grep -q web-3 next; do sleep 0.1; done; mv next pool"]
  grace   = "1s"
  remove_within = "1s"
  condition "services" { names = ["web"] }
}
task { name = "dns"  command = ["true"]  after = ["balancer"]  condition "services" { regexp = "^web" } }
"#;

const PRELUDE: &str = r#"
quorate() { "$PROGRAM" "$@"; }
consul() { "$CONSUL" "$@"; }
start_server() { :; }
stop_server() { cp pool pool-at-stop; }
"#;

#[test]
fn the_documented_server_removal_script_survives_failover_and_a_disabled_dns_task() {
    let consul = Consul::start();
    let site = found(3, &consul);
    assert!(quorate(&site, 2, "task disable dns").status.success());
    let busy = site.path().join("balancer.busy");
    fs::write(&busy, "").unwrap();

    let page = text_of("docs/waiting.md");
    let blocks: String = page.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap()).collect();
    let mut shell = Command::new("bash");
    shell.args(["-c", &(PRELUDE.to_owned() + &blocks)]).current_dir(site.path());
    shell.env("PROGRAM", binary()).env("CONSUL", consul::binary()).env("CONSUL_HTTP_ADDR", consul.address());
    shell.env("QUORATE_HTTP_ADDR", format!("http://{}", site[2].addr)).env("no_proxy", "*");
    let script = Running::logging(&mut shell, None, &site.path().join("printed"));
    let read = |file: &str| fs::read_to_string(site.path().join(file)).unwrap();
    until("it waits for the balancer", || {
        read("printed").contains("may still have the instance (the task is running)")
    });
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert_eq!(script.ended(), None, "{}", read("printed"));
    fs::remove_file(busy).unwrap();
    until("the script ends", || script.ended().is_some());
    assert!(
        script.ended().unwrap().success() && read("printed").contains("'web-3' was removed"),
        "{}",
        read("printed")
    );
    let pool = read("pool-at-stop");
    assert!(pool.contains("web-7") && !pool.contains("web-3"), "{pool}");

    let all = quorate(&site, 2, "task wait -timeout 1s -removed 10.0.0.3:8080");
    assert!(all.status.code() == Some(11) && stderr(&all).contains("quorate task enable dns"), "{all:?}");
    let located = site[2].json("/v1/instances/web-3");
    let has: Vec<_> = located["tasks"].as_array().unwrap().iter().map(|it| [&it["name"], &it["has"]]).collect();
    assert_eq!(json!(has), json!([["balancer", "no"], ["dns", "yes"]]));
}

#[test]
fn task_wait_requires_fresh_source_data_and_an_unambiguous_query() {
    let consul = Consul::start();
    let site = found(1, &consul);
    consul.pause();
    let (status, body) = site[0].call("GET", "/v1/wait?timeout=1s", None);
    consul.resume();
    assert!(status == 503 && body.contains("its source has not responded"), "{body}");

    let unknown = quorate(&site, 0, "task wait -json -removed wbe-3");
    let body: Value = serde_json::from_slice(&unknown.stdout).unwrap();
    assert_eq!([&body["done"], &body["seen"]], [true, false]);
    assert!(stdout(&quorate(&site, 0, "task wait -removed wbe-3")).contains("Did you mean 'web-3'?"));
    for wrong in ["web-3,web-4", "10.0.0.3/32", "web"] {
        let refused = quorate(&site, 0, &format!("task wait -removed {wrong}"));
        assert!(refused.status.code() == Some(11) && stderr(&refused).contains("does not identify"), "{refused:?}");
        assert_eq!(site[0].call("GET", &format!("/v1/wait?removed={wrong}"), None).0, 400);
    }

    // The loss of the last instance takes effect only after a second query confirms it.
    consul.deregister("web-3");
    assert!(quorate(&site, 0, "task wait balancer").status.success());
    assert!(!fs::read_to_string(site.path().join("pool")).unwrap().contains("web-3"));
    assert!(stdout(&quorate(&site, 0, "task wait -removed web-3")).contains("was removed"));

    for node in ["n1", "n2"] {
        consul.put("catalog/register", &json!({"Node": node, "Address": "10.0.1.1", "Service": {"Service": "web"}}));
    }
    for (words, reason) in [
        ("-added web", "ambiguous"),
        ("blancer", "no task matches"),
        ("-removed a -removed b", "one instance"),
        ("-removed=", "does not identify an instance"),
    ] {
        let refused = quorate(&site, 0, &format!("task wait {words}"));
        assert!(!refused.status.success() && stderr(&refused).contains(reason), "{refused:?}");
    }
    assert!(quorate(&site, 0, "task wait -added web.n2.dc1 balancer").status.success());
    assert_eq!(site[0].call("GET", "/v1/wait?remove=web", None).0, 400);
}

#[test]
fn an_id_that_equals_its_service_name_stays_valid_across_a_failover() {
    let consul = Consul::start();
    consul.register("web", "web", "10.0.0.4");
    let site = found(3, &consul);
    let (_, first) = site[2].call("GET", "/v1/wait?removed=web&timeout=1s", None);
    let first: Value = serde_json::from_str(&first).unwrap();
    assert_eq!([&first["done"], &first["seen"]], [false, true]);
    consul.deregister("web");
    assert!(quorate(&site, 2, "task wait -removed web").status.success());

    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert!(quorate(&site, 2, "task wait").status.success());
    let resumed = format!("/v1/wait?removed=web&resume={}", first["id"].as_str().unwrap());
    for (path, is_seen) in [(resumed.as_str(), true), ("/v1/wait?removed=web", true), ("/v1/wait?removed=wep", false)] {
        let status: Value = serde_json::from_str(&site[2].call("GET", path, None).1).unwrap();
        assert_eq!([&status["done"], &status["seen"]], [true, is_seen], "{status}");
    }
    let node = consul.get("catalog/nodes")[0]["Node"].take();
    assert_eq!(site[2].call("GET", &format!("/v1/wait?removed={}", node.as_str().unwrap()), None).0, 400);
}

fn found(agents: usize, consul: &Consul) -> Site {
    consul.register("web", "web-3", "10.0.0.3");
    let mut site = Site::new(agents, "calm", "1h", Vec::new());
    site.shape.more = TASKS.replace("CONSUL", &consul.address()).replace("SITE", site.path().to_str().unwrap());
    site.bootstrap();
    assert_eq!(stdout(&quorate(&site, agents - 1, "task wait")), "Applied: balancer, dns\n");
    site
}

fn quorate(site: &Site, agent: usize, words: &str) -> Output {
    let address = format!("http://{}", site[agent].addr);
    Command::new(binary()).args(words.split(' ')).env("CTS_ADDRESS", address).output().unwrap()
}
