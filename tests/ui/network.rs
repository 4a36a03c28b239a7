//! The graph of sources, tasks and targets, and the search for an instance. Requires `terraform` or `tofu` on the PATH.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use test_support::{ApiSite, until, wait_for};

use crate::browser::Browser;
use crate::site::{fits, page, task};

const MODULE: &str = r#"
variable "services" {}
resource "terraform_data" "pool" {
  for_each = { for one in var.services : one.id => one.address }
  input    = each.value
}
"#;

const CONFIG: &str = r#"
buffer_period { enabled = false }
inventory "site" { command = ["cat", "DIR/instances"]  every = "1s" }
target "fw-1" {}
target "lb-1" {}
target "ns-1" {}
task {
  name = "firewall"  command = ["true"]  targets = ["fw-1"]
  condition "services" { inventory = "site"  names = ["api", "web"] }
}
task {
  name = "balancer"  module = "../modules/balancer"  targets = ["lb-1"]  after = ["firewall"]  approval = "always"
  condition "services" { inventory = "site"  names = ["web"] }
}
task {
  name = "dns"  command = ["true"]  targets = ["ns-1"]  after = ["balancer"]
  condition "services" { inventory = "site"  names = ["web"] }
}
task {
  name = "monitoring"  command = ["sh", "-c", "echo connection refused >&2; exit 1"]  policy { retries = 0 }
  condition "services" { inventory = "site"  names = ["api"] }
}
"#;

#[test]
fn the_graph_shows_every_source_of_a_pool_and_marks_the_stale_one() {
    let dir = tempfile::tempdir().unwrap();
    list(dir.path(), 1);
    let config = r#"
        inventory "fra" { command = ["echo", "[]"] }
        inventory "ams" { command = ["cat", "DIR/instances"]  every = "1s" }
        task {
          name = "lb"  command = ["true"]
          condition "services" { inventory = "fra"  names = ["web"] }
          condition "services" { inventory = "ams"  names = ["web"] }
        }"#;
    let mut site = ApiSite::new(1, &config.replace("DIR", dir.path().to_str().unwrap()));
    site.bootstrap();
    until("the pool is applied", || task(&site, "lb")["sync"]["state"] == "in-sync");
    fs::remove_file(dir.path().join("instances")).unwrap();
    let browser = Browser::start();
    browser.go(&page(&site, 0, "network"));
    wait_for_box(&browser, "bad", "source web: inventory ams is stale");
    wait_for_box(&browser, "good", "source web: inventory fra");
    browser.resize(360, 740);
    let width = browser.run("return document.querySelector('g.source').getBoundingClientRect().width");
    assert!(width.as_f64().unwrap() > 0.0, "a phone hides the sources");
}

#[test]
fn a_new_instance_is_followed_through_the_graph() {
    let dir = tempfile::tempdir().unwrap();
    list(dir.path(), 6);
    let mut site = ApiSite::new(3, &CONFIG.replace("DIR", dir.path().to_str().unwrap()));
    let module = site.dir.path().join("modules/balancer");
    fs::create_dir_all(&module).unwrap();
    fs::write(module.join("main.tf"), MODULE).unwrap();
    site.bootstrap();
    let approve = || {
        until("the plan is approved", || {
            site.quorate(0, None, &["task", "approve", "-auto-approve", "balancer"]).status.success()
        });
    };
    approve();
    until("the chain is applied", || task(&site, "dns")["sync"]["state"] == "in-sync");
    let browser = Browser::start();
    browser.go(&page(&site, 0, "network"));
    wait_for_box(&browser, "good", "target lb-1: in sync");
    wait_for_box(&browser, "bad", "task monitoring: failing");
    browser.fill("#instance", "web-7");
    browser.press("Find");
    browser.wait_for("Instance not found");

    list(dir.path(), 7);
    wait_for_box(&browser, "review", "target lb-1: needs approval");
    for row in ["firewall\tapplied", "balancer\tpending add", "dns\tpending add", "quorate task approve balancer"] {
        browser.wait_for(row);
    }
    fits(&browser, "the network");
    browser.go(&page(&site, 0, "tasks/balancer"));
    browser.wait_for("after (dependency)");
    for (route, says, file, height) in [
        ("overview", "Review plan", "ui.png", 900),
        ("tasks/balancer", "Plan: 1 to add", "ui-task.png", 1500),
        ("network?instance=web-7", "Instance web-7", "ui-network.png", 920),
    ] {
        browser.go(&page(&site, 0, route));
        browser.wait_for(says);
        // The manual's screenshots.
        if let Some(dir) = std::env::var_os("SCREENSHOTS") {
            browser.resize(1200, height);
            fs::write(Path::new(&dir).join(file), screenshot_without(&browser, site.dir.path())).unwrap();
        }
    }
    approve();
    browser.wait_for("dns\tapplied");

    fs::remove_file(dir.path().join("instances")).unwrap();
    wait_for_box(&browser, "bad", "source web: inventory site is failing");
    browser.click("g[aria-label^='task dns']");
    browser.wait_for("Task dns");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

/// Takes a screenshot in which `/etc/quorate` replaces the test's directory. A refresh can bring the directory back.
fn screenshot_without(browser: &Browser, dir: &Path) -> Vec<u8> {
    let replace = format!(
        "const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT); \
         while (texts.nextNode()) texts.currentNode.data = texts.currentNode.data.replaceAll({}, '/etc/quorate')",
        json!(dir)
    );
    wait_for("a screenshot without the test's directory", || {
        browser.run(&replace);
        let image = browser.screenshot();
        (!browser.text().contains(dir.to_str().unwrap())).then_some(image)
    })
}

/// Waits until the graph has a box with this color and description.
#[track_caller]
pub(crate) fn wait_for_box(browser: &Browser, tone: &str, label: &str) {
    let exists = format!("return document.querySelector(\"g.{tone}[aria-label='{label}']\") !== null");
    browser.wait(label, |_| browser.run(&exists) == true);
}

/// Gives the inventory one instance of `api`, and `count` of `web`.
fn list(dir: &Path, count: u32) {
    let instance = |name: &str, number: u32| json!({"id": format!("{name}-{number}"), "name": name, "address": format!("10.0.0.{number}"), "port": 80});
    let instances: Value = (1..=count).map(|number| instance("web", number)).chain([instance("api", 20)]).collect();
    fs::write(dir.join("next"), instances.to_string()).unwrap();
    fs::rename(dir.join("next"), dir.join("instances")).unwrap();
}
