//! Task statuses and the cluster summary. Requires `terraform` or `tofu` on the PATH.

use serde_json::json;
use test_support::ApiSite;

use crate::browser::Browser;
use crate::network::wait_for_box;
use crate::site::{fits, open_gate, page, site};

/// One task per status. The names sort in reverse order of urgency.
const TASKS: &str = r#"
window "new-year" { cron = "0 3 1 1 *"  duration = "1m"  timezone = "UTC" }
task { name = "archive"  command = ["true"]  enabled = false }
task { name = "bgp"  command = ["true"] }
task { name = "copy"  command = ["sleep", "600"]  grace = "1s" }
task { name = "dns"  command = ["true"]  only_in = ["new-year"] }
task { name = "edge"  module = "MODULE"  approval = "always" }
task { name = "firewall"  module = "MODULE"  approval = "always" }
task {
  name = "gateway"  command = ["sh", "-c", "echo HTTP $((400 + 3)) >&2; exit 1"]
  policy { retries = 0 }
}
"#;

/// The task, status label and color class of each status, most urgent first.
const STATUSES: [(&str, &str, &str); 7] = [
    ("gateway", "failing", "bad"),
    ("firewall", "blocked", "blocked"),
    ("edge", "needs approval", "review"),
    ("dns", "waiting", "busy"),
    ("copy", "running", "active"),
    ("bgp", "in sync", "good"),
    ("archive", "disabled", "neutral"),
];

#[test]
fn every_status_has_a_distinct_badge_on_every_page() {
    let module = tempfile::tempdir().unwrap();
    let main = "variable \"services\" {}\nresource \"terraform_data\" \"pool\" {}\n";
    std::fs::write(module.path().join("main.tf"), main).unwrap();
    let mut site = ApiSite::new(1, &TASKS.replace("MODULE", module.path().to_str().unwrap()));
    site.bootstrap();
    test_support::until("the plan is rejected", || {
        site.quorate(0, None, &["task", "reject", "-auto-approve", "firewall"]).status.success()
    });
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks"));
    browser.wait_for_texts("tbody .status", &STATUSES.map(|(_, label, _)| label));
    browser.wait_for("HTTP 403");
    fits(&browser, "the task list");
    let distinct =
        "const icons = [...document.querySelectorAll('tbody .status')].map(it => getComputedStyle(it, '::before'));
         return ['content', 'color'].map(property => new Set(icons.map(icon => icon[property])).size)";
    for dark in [true, false] {
        browser.set_dark_mode(dark);
        assert_eq!(browser.run(distinct), json!([7, 7]));
    }

    browser.go(&page(&site, 0, "overview"));
    // Problems keep the order that the server gives them.
    browser.wait_for_texts(".problems .status", &["failing", "needs approval", "blocked"]);
    for (name, label, tone) in STATUSES {
        browser.go(&page(&site, 0, "network"));
        wait_for_box(&browser, tone, &format!("task {name}: {label}"));
        browser.go(&page(&site, 0, "overview"));
        let count = format!("#summary-tasks .status.{tone}");
        browser.wait_for_texts(&count, &[&format!("1 {label}")]);
        browser.click(&count);
        browser.wait_for_texts(".task-row th a", &[name]);
        browser.click(".task-row th a");
        browser.wait_for_texts("h1 .status", &[label]);
    }
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
fn running_a_guarded_task_asks_whether_to_override_the_guard() {
    let guarded = r#"
        inventory "empty" { command = ["echo", "[]"] }
        task {
          name = "lb"  command = ["true"]  min_instances = 1
          condition "services" { inventory = "empty"  names = ["web"] }
        }"#;
    let site = site(1, guarded);
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/lb"));
    browser.wait_for("quorate task inspect lb");
    browser.wait_for("quorate task run -override-guard lb");
    browser.press("Override guard");
    browser.wait_for("Override the guard of lb?");
    browser.press("Override and run");
    browser.wait_for_texts("h1 .status", &["in sync"]);
}

#[test]
fn a_failed_task_shows_its_next_step_and_can_be_retried() {
    let dir = tempfile::tempdir().unwrap();
    let device = dir.path().join("up");
    let site = site(
        1,
        &format!("task {{ name = \"lb\"  command = [\"test\", \"-e\", {}]  policy {{ retries = 0 }} }}", json!(device)),
    );
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/lb"));
    browser.wait_for_texts(".problems .command", &["quorate task retry lb"]);
    std::fs::write(device, "").unwrap();
    browser.press("Run now");
    browser.press("Start run");
    browser.wait_for_texts("h1 .status", &["in sync"]);
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
fn a_phone_shows_tasks_that_need_attention_first() {
    let site = site(1, "task { name = \"alpha\"  command = [\"true\"] }");
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "overview"));
    browser.wait_for_texts(".problems .status", &["failing"]);
    let top = |selector: &str| {
        browser
            .run(&format!("return document.querySelector('{selector}').getBoundingClientRect().top"))
            .as_f64()
            .unwrap()
    };
    assert!(top(".tiles") < top(".problems"));
    browser.resize(360, 640);
    assert!(top(".problems") < top(".tiles"));
    browser.go(&page(&site, 0, "tasks"));
    browser.wait_for_texts(".task-row:first-child th a", &["fails"]);
    assert!(top(".task-row") < 500.0, "the failing task is visible without scrolling");
}

#[test]
fn the_cluster_summary_tracks_member_failures() {
    let site = site(3, "");
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 2, "overview"));
    browser.wait_for_texts(".figure", &["a1", "Healthy", "3 of 3 alive", "2 of 3 in sync"]);
    site[0].kill();
    browser.wait_for_texts(".figure", &["a2", "Degraded", "2 of 3 alive", "2 of 3 in sync"]);
    browser.wait_for_texts("#summary-members .badge", &["a1 down", "a2", "a3"]);
    site[1].kill();
    browser.wait_for_texts(".figure", &["None", "Unavailable", "1 of 3 alive", "0 of 3 in sync"]);
}
