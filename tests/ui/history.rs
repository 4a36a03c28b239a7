//! The revisions of a task on its page, and a roll-back.

use serde_json::{Value, json};

use crate::browser::Browser;
use crate::site::{fits, open_gate, page, screenshot, site};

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
    browser.wait_for("History of revisions");
    browser.click(".history summary");
    browser.wait_for("description first → <b>second</b>");
    screenshot(&browser, 1000, 1000);
    fits(&browser, "the history");
    browser.press("Roll back to 1");
    browser.wait_for("description <b>second</b> → first");
    browser.press("Roll it back");
    browser.wait_for("Roll back to 2");
    assert_eq!(site[0].get("/v1/tasks/note").unwrap().json::<Value>()["task"]["description"], "first");
}
