//! `quorate instance show` and `quorate runs`, through a follower and against a real Consul with ACLs.

use std::fs;

use serde_json::{Value, json};
use test_support::api_site::text;
use test_support::{ApiSite, Consul, stdout, until, wait_for};

const ACL: &str = r#"acl { enabled = true default_policy = "deny" tokens { master = "root" agent = "root" } }"#;
const ALL_NODES: &str = r#"node_prefix "" { policy = "read" }"#;
const FOLLOWER: usize = 2;
const TASKS: &str = r#"
task {
  name = "lb"  command = ["sh", "-c", "test ! -e DIR/down || { echo the device is down >&2; exit 1; }"]
  condition "services" { names = ["web"]  filter = "canary not in Service.Tags" }
  policy { retries = 0  retry_later = false }
}
task {
  name = "guarded"  command = ["true"]  min_instances = 2
  condition "services" { regexp = "^(api|db)$" }
}"#;

/// Three agents on which anyone may read, and their Consul.
struct Setup {
    site: ApiSite,
    consul: Consul,
    policy: String,
    operator: String,
    dir: tempfile::TempDir,
}

impl Setup {
    /// `instances` are passing before the agents start.
    fn start(tasks: &str, instances: &[(&str, &str, u8)]) -> Self {
        let consul = Consul::start_with(ACL, Some("root"));
        let policy = text(&consul.put("acl/policy", &policy(ALL_NODES, ""))["ID"]);
        let token = text(&consul.put("acl/token", &json!({"Policies": [{"Name": "agents"}]}))["SecretID"]);
        for (service, id, host) in instances {
            register(&consul, service, id, *host, &json!({}));
        }
        let dir = tempfile::tempdir().unwrap();
        let config = format!(
            "access {{ default = \"read\" }}\nbuffer_period {{ enabled = false }}\n\
             consul {{ address = \"{}\" token = \"{token}\" service_registration {{ enabled = false }} }}\n{}",
            consul.address(),
            tasks.replace("DIR", dir.path().to_str().unwrap())
        );
        let mut site = ApiSite::new(3, &config);
        site.bootstrap();
        let mut setup = Self { site, consul, policy, operator: String::new(), dir };
        setup.operator = setup.token("*");
        setup.run(&["task", "wait"]);
        setup
    }

    /// Creates a token with the operate role for these tasks.
    fn token(&self, tasks: &str) -> String {
        let output = self.site.admin(0, &["token", "create", "-json", "-role", "operate", "-tasks", tasks]);
        assert!(output.status.success(), "{output:?}");
        text(&serde_json::from_slice::<Value>(&output.stdout).unwrap()["secret"])
    }

    /// Runs a command that must succeed, and returns its output with single spaces.
    #[track_caller]
    fn run_as(&self, token: Option<&str>, args: &[&str]) -> String {
        let output = self.site.quorate(FOLLOWER, token, args);
        assert!(output.status.success(), "{args:?}: {output:?}");
        stdout(&output).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    fn run(&self, args: &[&str]) -> String {
        self.run_as(Some(&self.operator), args)
    }

    #[track_caller]
    fn refusal(&self, token: Option<&str>, args: &[&str]) -> String {
        let output = self.site.quorate(FOLLOWER, token, args);
        assert!(!output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stderr).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    fn show(&self, instance: &str) -> String {
        self.run(&["instance", "show", instance])
    }

    /// Waits until the explanation has this text, and returns it.
    #[track_caller]
    fn wait_shown(&self, instance: &str, part: &str) -> String {
        wait_for(&format!("{instance}: {part}"), || Some(self.show(instance)).filter(|shown| shown.contains(part)))
    }

    fn runs(&self, args: &[&str]) -> Vec<Value> {
        let body: Value = serde_json::from_str(&self.run(&[&["runs", "-json"], args].concat())).unwrap();
        body["runs"].as_array().unwrap().clone()
    }

    fn deregister(&self, id: &str, host: u8) {
        self.consul.put("catalog/deregister", &json!({"Node": format!("h{host}"), "ServiceID": id}));
    }
}

fn policy(nodes: &str, service_prefix: &str) -> Value {
    json!({"Name": "agents", "Rules": format!("{nodes} service_prefix \"{service_prefix}\" {{ policy = \"read\" }}")})
}

/// Registers an instance on the node `hN` at `10.9.0.N:80`. `more` may have `Tags` and a `Check`.
fn register(consul: &Consul, service: &str, id: &str, host: u8, more: &Value) {
    let service = json!({"Service": service, "ID": id, "Port": 80, "Tags": more["Tags"]});
    let node = format!("h{host}");
    let entry = json!({"Node": node, "Address": format!("10.9.0.{host}"), "Service": service, "Check": more["Check"]});
    consul.put("catalog/register", &entry);
}

fn check(id: &str, status: &str, output: &str) -> Value {
    json!({"Check": {"CheckID": format!("check-{id}"), "Name": "http", "ServiceID": id, "Status": status, "Output": output}})
}

#[track_caller]
fn assert_has(output: &str, parts: &[&str], absent: &[&str]) {
    assert!(parts.iter().all(|part| output.contains(part)), "expected {parts:?} in: {output}");
    assert!(!absent.iter().any(|part| output.contains(part)), "expected none of {absent:?} in: {output}");
}

const INSTANCES: [(&str, &str, u8); 4] =
    [("web", "web-1", 1), ("web", "web-2", 2), ("api", "api", 1), ("api", "api", 2)];

#[test]
fn each_cause_of_a_missing_instance_is_named() {
    let setup = Setup::start(TASKS, &INSTANCES);
    let consul = &setup.consul;
    let noisy = format!("429 \u{1b}[2Jslow\r\ndown {}", "x".repeat(2000));
    register(consul, "web", "web-2", 2, &check("web-2", "critical", "500 database is gone"));
    register(consul, "web", "web-3", 3, &check("web-3", "warning", &noisy));
    register(consul, "web", "web-4", 4, &check("", "critical", "0 bytes free"));
    register(consul, "web", "web-5", 5, &json!({"Tags": ["canary"]}));
    register(consul, "db", "db-1", 6, &check("db-1", "critical", "starting"));
    register(consul, "unwatched", "other-1", 7, &json!({}));
    consul.register("web", "web-8", "10.9.0.8");
    consul.put("agent/service/maintenance/web-8?enable=true&reason=kernel-patch", &Value::Null);

    let removed = setup.wait_shown("web-2", "lb no removed at");
    let heading = "web-2 of web, 10.9.0.2:80, on h2 in dc1";
    assert_has(
        &removed,
        &[heading, r#"Source check "http" is critical: 500 database is gone"#],
        &["canary", "guarded"],
    );
    assert_has(
        &setup.show("10.9.0.1:80"),
        &["web-1 of web", "api of api", "registered and passing", "lb yes"],
        &["Searched"],
    );
    let warning = setup.run(&["instance", "show", "-json", "web-3"]);
    assert_has(&warning, &["is warning: 429 [2Jslow down xxx", "x…"], &["\\u001b", &"x".repeat(400)]);
    assert_has(&setup.show("web-4"), &[r#"node check "http" is critical: 0 bytes free"#, "lb no"], &["canary"]);
    assert_has(&setup.show("web-5"), &["passing", "lb no the filter `canary not in Service.Tags` excludes it"], &[]);
    assert_has(&setup.show("db-1"), &["is critical: starting", "guarded no"], &["lb no"]);
    setup.wait_shown("web-8", "the instance is in maintenance: kernel-patch");
    consul.put("agent/maintenance?enable=true&reason=new-disk", &Value::Null);
    setup.wait_shown("web-8", "the node is in maintenance: new-disk");
    assert_has(&setup.show("other-1"), &["Found no instance 'other-1'", "Consul: only api, db, web"], &["node:read"]);
    assert_has(&setup.run(&["instance", "show", "web-2", "guard*"]), &["Found no", "only api, db"], &["web of"]);
    assert_has(&setup.run_as(None, &["instance", "show", "h1"]), &["it is a node"], &[]);
    assert_has(&setup.refusal(None, &["instance", "show", "web-2", "nothing"]), &["no task matches 'nothing'"], &[]);

    // Both instances with Consul's default ID are shown.
    setup.deregister("api", 2);
    let guarded = setup.wait_shown("api", "guarded yes guard:");
    assert_has(&guarded, &["on h1", "on h2", "no longer registered", "min_instances"], &["quorate task run"]);

    fs::write(setup.dir.path().join("down"), "").unwrap();
    register(consul, "web", "web-9", 9, &json!({}));
    assert_has(&setup.wait_shown("web-9", "the device is down"), &["lb maybe", "quorate task retry lb"], &["task run"]);
    setup.run(&["task", "disable", "lb"]);
    register(consul, "web", "web-10", 10, &json!({}));
    assert_has(&setup.show("web-10"), &["passing", "disabled"], &[]);
}

#[test]
fn only_an_operator_of_the_task_sees_the_source_and_addresses() {
    let setup = Setup::start(TASKS, &INSTANCES);
    register(&setup.consul, "web", "web-2", 2, &check("web-2", "critical", "password=hunter2"));
    setup.wait_shown("web-2", "removed at");
    let other_operator = setup.token("guarded");
    for token in [None, Some(other_operator.as_str())] {
        for format in [&[][..], &["-json"]] {
            let shown = setup.run_as(token, &[&["instance", "show", "web-2"], format].concat());
            assert_has(&shown, &["web-2", "removed", "lb"], &["hunter2", "10.9.0.2", "h2", "canary"]);
        }
        assert_has(&setup.run_as(token, &["runs", "-instance", "web-2"]), &["-web-2"], &["10.9.0.2"]);
        for args in [&["instance", "show", "10.9.0.2"][..], &["runs", "-instance", "10.9.0.2:80", "lb"]] {
            assert_has(&setup.refusal(token, args), &["operate role for task lb"], &[]);
        }
    }
    // A request to a frozen Consul would end in an error.
    setup.consul.pause();
    let shown = setup.run_as(None, &["instance", "show", "web-1"]);
    assert_has(&shown, &["lb yes", "requires the operate role"], &["Consul"]);
}

#[test]
fn the_name_of_a_node_selects_its_instances_if_nothing_else_has_that_name() {
    let setup = Setup::start(TASKS, &[INSTANCES.as_slice(), &[("web", "h1", 1)]].concat());
    register(&setup.consul, "web", "web-3", 2, &check("web-3", "critical", "down"));
    assert_has(&setup.wait_shown("h2", "web-3 of web"), &["web-2 of web", "api of api, 10.9.0.2"], &["10.9.0.1"]);
    assert_has(&setup.show("h1"), &["h1 of web"], &["web-1", "api of api"]);
    let show_as = |token| setup.run_as(token, &["instance", "show", "h2"]);
    let other_operator = setup.token("guarded");
    assert_has(&show_as(Some(&other_operator)), &["api of api"], &["of web"]);
    assert_has(&show_as(None), &["Found no instance"], &["of api", "of web"]);
    assert_eq!(setup.site.call(FOLLOWER, "GET", "/v1/instances/h2", Some(&setup.operator)).1["seen"], false);
}

#[test]
fn a_source_that_hides_or_fails_is_not_taken_for_an_empty_one() {
    let setup = Setup::start(TASKS, &INSTANCES);
    let path = format!("acl/policy/{}", setup.policy);
    setup.consul.put(&path, &policy(&format!(r#"{ALL_NODES} node "h2" {{ policy = "deny" }}"#), ""));
    register(&setup.consul, "web", "web-4", 1, &json!({}));
    assert_has(&setup.wait_shown("web-2", r#"node:read for "h2""#), &["Source unknown"], &["no longer registered"]);
    setup.consul.put(&path, &policy(r#"node "h1" { policy = "read" } node "h2" { policy = "read" }"#, ""));
    register(&setup.consul, "web", "web-3", 3, &json!({}));
    assert_has(&setup.wait_shown("web-3", "is missing node:read for all nodes"), &["Found no"], &["service:read"]);
    setup.consul.put(&path, &policy(ALL_NODES, "api"));
    let hidden = setup.wait_shown("web-1", r#"is missing service:read for "web""#);
    assert_has(&hidden, &["Source unknown", "lb yes"], &["no longer registered", "node:read"]);

    // The follower waits longer for this than for other reads.
    setup.consul.pause();
    let frozen = setup.show("web-1");
    assert_has(
        &frozen,
        &["Source unknown", "Not read Consul: Consul did not respond within 10 seconds"],
        &["Searched"],
    );
    setup.consul.resume();
    setup.consul.stop();
    setup.wait_shown("web-3", "Not read Consul: cannot reach Consul");
}

#[test]
fn an_inventory_answers_from_its_last_response() {
    let tasks = r#"
        inventory "site" { command = ["sh", "-c", "test ! -e DIR/down && (cat DIR/instances || echo [])"]  every = "1s" }
        task { name = "lb"  command = ["true"]  condition "services" { inventory = "site"  regexp = "^web"  filter = "Service.Port == 80" } }"#;
    let setup = Setup::start(tasks, &[]);
    let instance = |id: &str, port: u16, status: &str| json!({"id": id, "name": "web", "address": "10.9.0.1", "port": port, "status": status});
    let instances = json!([instance("web-1", 80, "critical"), instance("web-2", 81, "passing")]);
    fs::write(setup.dir.path().join("next"), instances.to_string()).unwrap();
    fs::rename(setup.dir.path().join("next"), setup.dir.path().join("instances")).unwrap();
    assert_has(&setup.wait_shown("web-1", r#"inventory "site" lists it as critical"#), &["lb no"], &["filter"]);
    fs::write(setup.dir.path().join("down"), "").unwrap();
    assert_has(
        &setup.wait_shown("web-2", "its last response was searched"),
        &["`Service.Port == 80` excludes it"],
        &[],
    );
}

#[test]
fn runs_are_found_by_time_and_by_instance() {
    let setup = Setup::start(TASKS, &INSTANCES);
    let down = setup.dir.path().join("down");
    fs::write(&down, "").unwrap();
    setup.deregister("web-2", 2);
    until("the removal fails", || setup.runs(&["lb"])[0]["outcome"] == "failure");
    assert_has(&setup.show("web-2"), &["lb maybe"], &["removed at"]);
    fs::remove_file(down).unwrap();
    setup.run(&["task", "run", "-wait", "lb"]);
    register(&setup.consul, "web", "web-3", 3, &json!({}));
    setup.run(&["task", "wait"]);
    let [_, success, failure, _] = &setup.runs(&["lb"])[..] else { panic!("expected four runs") };

    for instance in ["web-2", "10.9.0.2:80", "10.9.0.2"] {
        assert_eq!(setup.runs(&["-instance", instance, "lb"]), [success.clone(), failure.clone()], "{instance}");
    }
    assert_has(&setup.show("web-2"), &["lb no removed at", &format!("by run {}", &text(&success["id"])[..8])], &[]);
    let [start, end] = ["start_time", "end_time"].map(|field| text(&failure[field]));
    let listed = setup.run(&["runs", "-since", &start, "-until", &end, "-limit", "1"]);
    assert_has(&listed, &["services failure -web-2", "the device is down"], &["success", "Note"]);
    assert_has(&setup.run(&["runs", "-limit", "1", "lb"]), &["+web-3", "3 more match"], &["-web-2"]);
    let empty = setup.run(&["runs", "-since", "3h", "-until", "2h", "lb"]);
    assert_has(&empty, &["No stored run matches", "The history starts at"], &[]);
    assert_has(&setup.run(&["runs", "-instance", "web-1"]), &["No stored run", "-instance can miss them"], &[]);

    assert_has(&setup.refusal(None, &["runs", "lbb"]), &["task 'lbb' does not exist"], &[]);
    assert_has(&setup.refusal(None, &["runs", "-since", "1h", "-until", "2h"]), &["must not be later than until"], &[]);
    assert_has(&setup.refusal(None, &["runs", "-since", "noon"]), &["03:12"], &[]);
    assert_has(&setup.refusal(None, &["task", "runs"]), &["Did you mean 'quorate runs'?"], &[]);
    assert_eq!(setup.site.call(FOLLOWER, "GET", "/v1/runs?since=03:12", None).0, 400);
}

#[test]
fn a_failover_loses_neither_the_name_of_a_removed_instance_nor_the_output_of_a_repeat() {
    let tasks = r#"
        task {
          name = "small"  command = ["sh", "-c", "test -e DIR/device || echo refilled $(cat DIR/reason); touch DIR/device"]
          condition "services" { names = ["web"] }
          min_instances = 1  guard_mode = "keep"  drift { every = "10s"  action = "correct" }
        }
        task { name = "plain"  command = ["true"]  condition "services" { names = ["web"] } }
        task { name = "large"  command = ["true"]  changes = true  condition "services" { names = ["web", "api"] } }"#;
    // A leader stores no hashes for more than 100 inputs.
    let ids: Vec<String> = (0..101).map(|number| format!("api-{number}")).collect();
    let instances: Vec<_> = ids.iter().map(|id| ("api", id.as_str(), 3)).chain(INSTANCES).collect();
    let setup = Setup::start(tasks, &instances);
    let last_output = || {
        let (_, body) = setup.site.call(FOLLOWER, "GET", "/v1/cluster/tasks?task=small", None);
        body["tasks"][0]["drift"]["last_output"]["run"].as_str().map(str::to_owned)
    };
    fs::write(setup.dir.path().join("reason"), "after a reload").unwrap();
    fs::remove_file(setup.dir.path().join("device")).unwrap();
    let repeat = wait_for("a repeat refills the device", last_output);
    assert_eq!(setup.runs(&["small"]).iter().filter(|run| run["state"] == "ended").count(), 1);

    setup.site[0].kill();
    setup.deregister("web-2", 2);
    setup.deregister("api", 2);
    setup.site.wait_leader(1);
    let shown = setup.wait_shown("web-2", "large no removed at");
    assert_has(&shown, &["10.9.0.2:80", "no longer registered"], &[]);
    setup.wait_shown("web-2", "small no removed at");
    for name in ["web-2", "10.9.0.2:80"] {
        assert_has(&setup.run(&["task", "wait", "-removed", name, "small"]), &["was removed"], &[]);
    }
    assert_has(&setup.run(&["task", "wait", "-removed", "web-22", "small"]), &["never seen"], &[]);
    assert_has(&setup.wait_shown("web-2", "of plain at"), &["Unnamed"], &["of small at"]);
    assert_has(&setup.wait_shown("api", "large no removed at"), &["10.9.0.2:80", "api of api, 10.9.0.1:80"], &[]);
    assert_has(&setup.run(&["task", "show", "small"]), &[&format!("quorate task logs -run {repeat} small")], &[]);
    assert_has(&setup.run(&["task", "logs", "-follow", "-run", &repeat, "small"]), &["refilled after a reload"], &[]);
    assert_has(&setup.run(&["task", "logs", "small"]), &[], &["after a reload"]);
}
