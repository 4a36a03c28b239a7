//! The revisions of a task on its page, and a rollback.

use serde_json::{Value, json};
use test_support::stdout;

use crate::browser::Browser;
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
