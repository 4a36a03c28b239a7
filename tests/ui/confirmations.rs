//! The world changes between opening a dialog and confirming it.

use rustix::process::Signal;
use serde_json::json;
use test_support::{ApiSite, until};

use crate::balancer::Balancer;
use crate::browser::Browser;
use crate::nginx::Nginx;
use crate::site::{fits, open_gate, page, push_state, run_of, site, task};

fn quorate(site: &ApiSite, args: &[&str]) {
    let output = site.quorate(0, None, args);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn an_override_removes_only_what_its_dialog_showed_even_after_a_failover() {
    let lb = Balancer::start(3, 25, "min_instances = 24");
    lb.list(1..=23);
    let browser = Browser::start();
    browser.go(&page(&lb.site, 2, "tasks/lb"));
    browser.press("Override guard");
    browser.wait_for_texts("dialog li", &["web-24 10.0.0.24:80", "web-25 10.0.0.25:80"]);
    lb.list(1..=2);
    lb.wait_for_removal(0, 23);
    browser.press("Override and run");
    browser.wait_for_dialog_status("the removal has changed");
    browser.wait_for_texts("dialog li", &["web-24 10.0.0.24:80", "web-25 10.0.0.25:80"]);
    browser.press("Close");
    assert_eq!(lb.device().len(), 25);

    browser.press("Override guard");
    browser.wait("20 are listed", |page| page.contains("removes 23 entries") && page.contains("and 3 more"));
    fits(&browser, "the override's dialog");
    lb.site[0].kill();
    lb.site.wait_leader(1);
    lb.wait_for_removal(1, 23);
    browser.press("Override and run");
    lb.wait_for_device(1..=2);
    browser.wait_for_texts("dialog", &[]);
}

#[test]
fn cancel_does_not_hit_a_later_run() {
    let site = site(1, "");
    let browser = Browser::start();
    for route in ["tasks/talk", "runs/RUN"] {
        let first = run_of(&site, None, "talk");
        browser.go(&page(&site, 0, &route.replace("RUN", &first)));
        browser.reload();
        browser.press("Cancel run");
        browser.wait_for(&format!("Run {} will receive SIGINT", &first[..8]));
        quorate(&site, &["task", "cancel", "talk"]);
        quorate(&site, &["task", "run", "talk"]);
        until("another run starts", || task(&site, "talk")["activity"]["run"].as_str().is_some_and(|run| run != first));
        browser.press("Yes, cancel run");
        browser.wait_for_dialog_status("is no longer running, so nothing was canceled");
        let activity = &task(&site, "talk")["activity"];
        assert!(activity["state"] == "running" && activity["why"].is_null(), "{activity}");
    }
    open_gate(&site);
}

#[test]
fn enable_applies_the_latest_inputs_and_a_dialog_reports_what_delays_its_run() {
    let lb = Balancer::start(1, 2, "min_instances = 2");
    let browser = Browser::start();
    browser.go(&page(&lb.site, 0, "tasks/lb"));
    let enable_after = |numbers: &[u32], change: &dyn Fn()| {
        until("no run is active", || task(&lb.site, "lb")["activity"]["state"] == "idle");
        lb.quorate(&["task", "disable", "lb"]);
        browser.press("Enable");
        browser.wait_for("The run may differ from this plan");
        lb.list(numbers.iter().copied());
        until("the agent has the new list", || {
            let listed = lb.site.call(0, "GET", "/v1/inventories/site", None).1["instances"].to_string();
            (1..=4).all(|number| listed.contains(&format!("web-{number}")) == numbers.contains(&number))
        });
        change();
        browser.press("Enable task");
    };
    enable_after(&[2, 3], &|| ());
    lb.wait_for_device([2, 3]);
    browser.wait_for_texts("dialog", &[]);

    enable_after(&[3, 4], &|| lb.quorate(&["pause"]));
    browser.wait_for_dialog_status("will run when the cluster is resumed");
    browser.press("Close");
    assert_eq!(lb.device(), [2, 3]);
    lb.quorate(&["resume"]);
    lb.wait_for_device([3, 4]);

    enable_after(&[4], &|| ());
    browser.wait_for_dialog_status("lb is enabled, but its changes were not applied");
    browser.wait_for_dialog_status("min_instances is 2");
    assert_eq!(lb.device(), [3, 4]);
    browser.press("Close");

    browser.press("Override guard");
    browser.wait_for("web-3 10.0.0.3:80");
    lb.quorate(&["pause"]);
    browser.press("Override and run");
    browser.wait_for_dialog_status("The run is waiting (paused)");
}

#[test]
fn the_cluster_actions_apply_only_to_the_leader_and_the_pause_that_they_showed() {
    let site = site(3, "");
    open_gate(&site);
    let reason = || site.call(2, "GET", "/v1/cluster/pause", None).1["pause"]["reason"].clone();
    let browser = Browser::start();
    browser.go(&page(&site, 2, "cluster"));
    browser.press("Pause");
    quorate(&site, &["pause", "-reason", "cables"]);
    browser.press("Pause cluster");
    browser.wait_for_dialog_status("the pause has changed");
    browser.press("Close");

    browser.press("Resume");
    quorate(&site, &["resume"]);
    quorate(&site, &["pause", "-reason", "fire"]);
    browser.press("Resume cluster");
    browser.wait_for_dialog_status("the pause has changed");
    assert_eq!(reason(), "fire");
    browser.press("Close");
    browser.wait_for("The cluster is paused: fire");
    until("the page has the second pause", || {
        browser.press("Resume");
        let is_current = browser.run("return document.querySelector('dialog').innerText.includes('fire')") == true;
        browser.press(if is_current { "Resume cluster" } else { "Go back" });
        is_current
    });
    browser.press("Pause");
    browser.fill("#reason", "move");
    browser.fill("#duration", "2");
    browser.press("Pause cluster");
    browser.wait_for("has no unit");
    browser.fill("#duration", "h");
    fits(&browser, "the pause dialog");
    browser.press("Pause cluster");
    browser.wait("the pause has an end", |page| {
        page.contains("The cluster is paused: move") && page.contains("(in 1 h 59")
    });

    browser.press("Step down");
    browser.wait_for("Step down a1?");
    quorate(&site, &["step-down", "-to", "a2"]);
    site.wait_leader(1);
    browser.press("Transfer leadership");
    browser.wait_for_dialog_status("the leader has changed from a1 to a2");
    browser.press("Close");
    assert!(site[1].leads());
    browser.wait_for("a2 leader");
    browser.press("Step down");
    browser.press("Transfer leadership");
    until("a2 has stepped down", || site[0].leads() || site[2].leads());
}

#[test]
fn a_rollback_or_restore_is_refused_if_its_subject_has_changed() {
    let site = site(1, "");
    open_gate(&site);
    let deploy = |description: &str| {
        let task = json!({"task": {"name": "note", "description": description, "command": ["true"], "condition": {}}});
        assert_eq!(site[0].send("POST", "/v1/tasks/note/deploy", Some(&task)).unwrap().status, 200);
    };
    deploy("first");
    deploy("second");
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/note/revisions"));
    browser.press("Roll back to 1");
    browser.wait_for("description second → first");
    deploy("third");
    browser.press("Roll back");
    browser.wait_for_texts("dialog .error ~ .buttons button", &["Close"]);
    assert_eq!(site.call(0, "GET", "/v1/tasks/note", None).1["task"]["description"], "third");

    push_state(&site, 1, "small", "");
    push_state(&site, 2, "large", "");
    browser.go(&page(&site, 0, "state/idle"));
    browser.wait_for_texts("dialog", &[]);
    browser.press("Restore");
    quorate(&site, &["task", "delete", "-auto-approve", "idle"]);
    until("the state is deleted", || site.call(0, "DELETE", "/v1/cluster/state/idle?force=true", None).0 == 200);
    push_state(&site, 1, "other", "");
    push_state(&site, 2, "latest", "");
    browser.press("Restore version");
    browser.wait_for_dialog_status("The state has changed");
    browser.wait_for("size\t\"latest\"");
}

#[test]
fn a_refusal_is_shown_in_the_dialog() {
    let site = site(1, "");
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/idle"));
    browser.press("Run now");
    quorate(&site, &["pause"]);
    browser.press("Start run");
    browser.wait_for_dialog_status("quorate task run -force idle");
    browser.press("Close");

    browser.press("Disable");
    quorate(&site, &["task", "delete", "-auto-approve", "idle"]);
    browser.wait_for_texts("main button, h1 .status", &[]);
    browser.press("Disable task");
    browser.wait_for_dialog_status("does not exist");
}

#[test]
fn a_dialog_without_a_response_says_that_the_outcome_is_unknown() {
    let site = site(1, "");
    open_gate(&site);
    let nginx = Nginx::start(site[0].addr);
    let browser = Browser::start();
    browser.go(&nginx.page("tasks/idle"));
    browser.press("Run now");
    site[0].signal(Signal::STOP);
    browser.press("Start run");
    browser.wait_for_dialog_status("no response yet, so the outcome is unknown");
    browser.press("Close");
    browser.press("Disable");
    site[0].kill();
    browser.wait_for_texts("#notice:not([hidden]) button", &["Close"]);
    browser.wait_for("Run idle now? The outcome is unknown");
    browser.press("Disable task");
    browser.wait_for_dialog_status("The outcome is unknown");
    browser.wait_for_dialog_status("502");
}
