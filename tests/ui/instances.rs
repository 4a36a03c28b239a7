//! The instances and last runs on a task's overview.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{ApiSite, stdout, until};

use crate::browser::{Browser, ENTER};
use crate::site::{fits, page};

const CONFIG: &str = r#"
buffer_period { enabled = false }
inventory "ams" { command = ["cat", "DIR/ams"]  every = "1s" }
inventory "fra" { command = ["cat", "DIR/fra"]  every = "1s" }
task {
  name = "lb"  min_instances = 2  policy { retries = 0 }
  command = ["sh", "-c", "if [ -e DIR/broken ]; then echo HTTP $((400 + 3)) >&2; exit 1; fi"]
  condition "services" { inventory = "ams"  names = ["web"] }
}
task {
  name = "pool"  command = ["true"]
  condition "services" { inventory = "ams"  names = ["web"] }
  condition "services" { inventory = "fra"  names = ["web"] }
}
task { name = "backup"  command = ["true"] }
"#;
const COUNTS: &str = "#instances h2 .badge";

#[test]
fn an_instance_is_applied_only_when_a_wait_for_it_succeeds() {
    let (site, dir) = start(1, "");
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/lb"));
    browser.wait_for_texts(COUNTS, &["3 applied"]);

    fs::write(dir.path().join("broken"), "").unwrap();
    list(&dir, "ams", [(1, 80), (2, 81), (4, 80)]);
    browser.wait_for_texts("#last-runs .badge", &["failure", "success"]);
    let expected = [
        "web-2:80 pending-removal",
        "web-3:80 pending-removal",
        "web-2:81 pending",
        "web-4:80 pending",
        "web-1:80 applied",
    ];
    expect_instances(&site, 0, "lb", &expected);
    browser.wait_for("web-3\tpending removal\t10.0.0.3:80");
    browser.wait("the error is shown once", |page| page.matches("HTTP 403").count() == 1);
    assert!(!browser.text().contains("Roll back"), "the revision has worked");
    fits(&browser, "the instances");

    // The failed run may have removed web-3 and added web-4.
    list(&dir, "ams", [(3, 80)]);
    browser.wait_for("min_instances is 2");
    browser.wait_for_texts(COUNTS, &["1 pending", "4 pending removal"]);
    fs::remove_file(dir.path().join("broken")).unwrap();
    browser.press("Override guard");
    browser.press("Override and run");
    browser.wait_for_texts(COUNTS, &["1 applied"]);

    browser.go(&page(&site, 0, "tasks/backup"));
    browser
        .wait("the task has runs but no instances", |page| page.contains("Last runs") && !page.contains("Instances"));
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
fn a_new_leader_names_the_removals_of_a_pool_and_counts_the_others() {
    let (site, dir) = start(3, "");
    expect_instances(&site, 2, "lb", &["web-1:80 applied", "web-2:80 applied", "web-3:80 applied"]);
    list(&dir, "fra", [(1, 81), (2, 80)]);
    expect_instances(
        &site,
        2,
        "pool",
        &["web-1:81 overridden", "web-1:80 applied", "web-2:80 applied", "web-3:80 applied"],
    );
    let paused = site.quorate(0, None, &["pause", "-reason", "maintenance"]);
    assert!(paused.status.success(), "{paused:?}");
    list(&dir, "ams", [(1, 80), (2, 80), (4, 80)]);
    site[0].kill();

    expect_instances(&site, 2, "lb", &["web-4:80 pending", "web-1:80 unconfirmed", "web-2:80 unconfirmed"]);
    let browser = Browser::start();
    browser.go(&page(&site, 2, "tasks/pool"));
    browser.wait_for_texts(COUNTS, &["2 applied", "1 overridden", "1 pending", "1 pending removal"]);
    browser.wait_for("web-3\tpending removal");
    browser.go(&page(&site, 2, "tasks/lb"));
    browser.wait_for("1 pending removal cannot be named");
    assert!(site.quorate(2, None, &["resume"]).status.success());
    browser.wait_for_texts(COUNTS, &["3 applied"]);
}

#[test]
fn a_pending_instance_comes_first_among_thousands() {
    let (site, dir) = start(1, "");
    list(&dir, "ams", (1..=3000).map(|number| (number, 80)));
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/lb"));
    browser.wait_for_texts(COUNTS, &["3000 applied"]);
    fs::write(dir.path().join("broken"), "").unwrap();
    list(&dir, "ams", (1..=3001).map(|number| (number, 80)));
    browser.wait_for_texts("#instances tbody tr:first-child th", &["web-3001"]);
    browser.wait_for("2901 more not shown");
}

#[test]
fn instances_require_the_operate_role_for_the_task() {
    let (site, _dir) = start(1, "access { default = \"deny\" }");
    let token = |args: &[&str]| stdout(&site.admin(0, &[&["token", "create"], args].concat())).trim().to_owned();
    let (reader, operator) = (token(&["-role=read"]), token(&["-role=operate", "-tasks=l*"]));
    let get = |path: &str, token: &str| site.call(0, "GET", &format!("/v1/tasks/{path}"), Some(token));
    until("lb is applied", || get("lb/instances", &operator).1["counts"] == json!({"applied": 3}));
    assert_eq!(get("lb/instances", &reader).0, 403);
    assert_eq!(
        ["pool/instances", "lost/instances", "lb/instances?limit=x"].map(|it| get(it, &operator).0),
        [403, 404, 400]
    );

    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/lb"));
    browser.wait_for("Sign in with a token");
    browser.fill("#secret", &format!("{reader}{ENTER}"));
    browser.wait_for("Viewing instances requires the operate role");
    browser.wait_for_texts("#last-runs .badge, .error, #notice p", &["success"]);
    let html = browser.run("return document.body.outerHTML").to_string();
    assert!(!html.contains("web-1") && !html.contains("10.0.0."), "{html}");
    assert!(!browser.requests().iter().any(|url| url.contains("/lb/instances")));
}

fn start(agents: usize, head: &str) -> (ApiSite, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    list(&dir, "ams", [(1, 80), (2, 80), (3, 80)]);
    list(&dir, "fra", []);
    let mut site = ApiSite::new(agents, &format!("{head}{}", CONFIG.replace("DIR", dir.path().to_str().unwrap())));
    site.bootstrap();
    (site, dir)
}

/// Gives an inventory the instances with these numbers and ports.
fn list(dir: &TempDir, inventory: &str, instances: impl IntoIterator<Item = (u32, u16)>) {
    let instance = |(number, port): (u32, u16)| {
        let address = format!("10.0.{}.{}", number / 256, number % 256);
        json!({"id": format!("web-{number}"), "name": "web", "address": address, "port": port, "node_datacenter": "eu"})
    };
    fs::write(dir.path().join("next"), instances.into_iter().map(instance).collect::<Value>().to_string()).unwrap();
    fs::rename(dir.path().join("next"), dir.path().join(inventory)).unwrap();
}

/// Waits until the API lists these instances, and checks that a wait agrees about each.
#[track_caller]
fn expect_instances(site: &ApiSite, agent: usize, task: &str, expected: &[&str]) {
    let mut instances = Vec::new();
    until(&format!("{task} has {expected:?}"), || {
        let (_, body) = site.call(agent, "GET", &format!("/v1/tasks/{task}/instances"), None);
        instances = body["instances"].as_array().cloned().unwrap_or_default();
        let rows = instances.iter().map(|it| format!("{}:{} {}", it["id"], it["port"], it["state"]).replace('"', ""));
        rows.eq(expected.iter().copied())
    });
    for instance in instances {
        let goal = if instance["state"] == "pending-removal" { "removed" } else { "added" };
        let (timeout, status) = if instance["state"] == "applied" { ("20s", 200) } else { ("1s", 503) };
        let address = format!("{}:{}", instance["address"].as_str().unwrap(), instance["port"]);
        let response =
            site.call(agent, "GET", &format!("/v1/wait?task={task}&{goal}={address}&timeout={timeout}"), None);
        assert_eq!(response.0, status, "{instance}: {}", response.1);
    }
}
