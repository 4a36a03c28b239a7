//! The revisions of a task on its page, and a rollback.

use serde_json::{Value, json};
use test_support::{stdout, until};

use crate::browser::{Browser, ENTER};
use crate::site::{fits, open_gate, page, site};

#[test]
fn a_revision_is_rolled_back_after_its_changes_were_shown() {
    let site = site(1, "");
    open_gate(&site);
    for description in ["first", "<b>second</b>"] {
        let task = json!({"task": {"name": "note", "description": description, "command": ["true"], "condition": {}}});
        let answer = site[0].send("POST", "/v1/tasks/note/deploy", Some(&task)).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.body);
    }
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/note"));
    browser.click(".tabs a[href$='/revisions']");
    browser.wait_for("description first → <b>second</b>");
    fits(&browser, "the history");
    browser.press("Roll back to 1");
    browser.wait_for("description <b>second</b> → first");
    browser.press("Roll back");
    browser.wait_for("Roll back to 2");
    assert_eq!(site[0].get("/v1/tasks/note").unwrap().json::<Value>()["task"]["description"], "first");
}

#[test]
fn the_timeline_shows_who_deployed_and_a_failing_revision_is_red() {
    let site = site(1, "access { default = \"read\" }");
    open_gate(&site);
    let token = stdout(&site.admin(0, &["token", "create", "-role", "admin", "-description", "pipeline (main)"]));
    for (program, status) in [("true", 200), ("false", 500)] {
        let task = json!({"task": {"name": "fw", "command": [program], "condition": {}, "policy": {"retries": 0}}});
        let answer = site.send(0, "POST", "/v1/tasks/fw/deploy", Some(token.trim()), Some(&task.to_string())).unwrap();
        assert_eq!(answer.0, status, "{}", answer.1);
    }
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/fw/runs"));
    browser.wait_for("Revision 2 deployed by pipeline (main) current failed");
    assert!(!browser.text().contains("127.0.0.1"), "{}", browser.text());
    let count = |selector: &str| browser.run(&format!("return document.querySelectorAll('{selector}').length"));
    assert_eq!(count(".timeline .bad"), 1);
    assert_ne!(count(".timeline .busy"), 0);
    browser.click(".tabs a[href$='/revisions']");
    browser.wait_for_texts(".history tbody tr:last-child .good", &["succeeded"]);
    assert_eq!(count(".history tbody tr:first-child .good"), 0);
}

#[test]
fn each_run_has_a_bar_that_shows_its_outcome_and_links_to_it() {
    let site = site(1, "");
    open_gate(&site);
    for (program, status) in [("true", 200), ("false", 500)] {
        let task = json!({"task": {"name": "fw", "command": [program], "condition": {}, "policy": {"retries": 0}}});
        let answer = site.send(0, "POST", "/v1/tasks/fw/deploy", None, Some(&task.to_string())).unwrap();
        assert_eq!(answer.0, status, "{}", answer.1);
    }
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/fw/runs"));
    browser.wait_for("runs, oldest first. Longest:");
    assert_eq!(browser.run("return document.querySelector('.plot rect').getAttribute('class')"), "good");
    browser.click(".plot rect.bad");
    assert_eq!(browser.run("return location.hash.startsWith('#/runs/')"), true);
}

#[test]
fn a_problem_that_suggests_a_rollback_offers_it_to_an_admin() {
    let site = site(1, "access { default = \"read\" }");
    open_gate(&site);
    let token = stdout(&site.admin(0, &["token", "create", "-role", "admin"]));
    for (program, status) in [("true", 200), ("false", 500)] {
        let task = json!({"task": {"name": "fw", "command": [program], "condition": {}, "policy": {"retries": 0}}});
        let answer = site.send(0, "POST", "/v1/tasks/fw/deploy", Some(token.trim()), Some(&task.to_string())).unwrap();
        assert_eq!(answer.0, status, "{}", answer.1);
        // A revision is only suspect if it is newer than the last success, in whole seconds.
        let second = jiff::Timestamp::now().as_second();
        until("the next second begins", || jiff::Timestamp::now().as_second() > second);
    }
    let browser = Browser::start();
    for (route, title) in [("tasks/fw", "Last runs"), ("tasks", "4 of 4 tasks"), ("overview", "Latest runs")] {
        browser.go(&page(&site, 0, route));
        browser.reload();
        browser.wait_for(title);
        // The task `fails` has no earlier revision, and gets no button.
        browser.wait_for_texts("button:disabled[title^='requires the admin role']", &["Roll back fw"]);
        fits(&browser, route);
    }
    browser.click("#token");
    browser.fill("#secret", &format!("{}{ENTER}", token.trim()));
    browser.press("Roll back fw");
    browser.wait_for(r#"command ["false"] → ["true"]"#);
    browser.press("Roll back");
    browser.wait("fw has recovered", |page| page.contains("3 of 4 in sync") && !page.contains("Roll back"));
}

#[test]
fn the_definition_is_shown_as_hcl_without_secrets() {
    let module = tempfile::tempdir().unwrap();
    let main = "variable \"services\" {}\nvariable \"zone\" {}\nvariable \"pass\" {}\n";
    std::fs::write(module.path().join("main.tf"), main).unwrap();
    let task = r#"task {
      name = "dns"  module = "MODULE"  enabled = false  sensitive_variables = ["pass"]
      variables = { zone = "<b>example.com", pass = "swordfish" }
    }"#;
    let site = site(1, &task.replace("MODULE", module.path().to_str().unwrap()));
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/dns/revisions"));
    browser.wait_for("  variables = {\n    pass = \"(sensitive value)\"\n    zone = \"<b>example.com\"\n  }");
    assert!(!browser.text().contains("swordfish"));
    assert_eq!(site.call(0, "GET", "/v1/tasks/dns", None).1.get("hcl"), None);
}
