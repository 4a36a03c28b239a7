//! The UI shows each executor's runs, a drain button, and tasks without an executor.

use test_support::{ApiSite, until};

use crate::browser::Browser;
use crate::site::{assert_quiet, page};

const TASKS: &str = "capacity = 3\ntask {\n  name = \"lost\"\n  command = [\"true\"]\n  run_on { labels = { site = \"ams\" } }\n}\n\
                     task {\n  name = \"third\"\n  command = [\"true\"]\n  run_on { ids = [\"a3\"] }\n}\n";

fn shared(head: &str) -> ApiSite {
    let mut site = ApiSite::new(3, &format!("{head}{TASKS}"));
    for agent in 0..3 {
        let file = site[agent].config();
        let own = std::fs::read_to_string(&file).unwrap();
        let own = own.replace("name = \"access\"", "name = \"access\"\n    executors = \"members\"");
        std::fs::write(file, format!("labels = {{ site = \"s{}\" }}\n{own}", agent + 1)).unwrap();
    }
    site.bootstrap();
    site
}

#[test]
fn the_ui_shows_load_drains_and_tasks_without_an_executor() {
    let site = shared("");
    let third = || site.call(0, "GET", "/v1/cluster/tasks?task=third", None).1["tasks"][0].clone();
    until("one task has run", || third()["events"][0]["success"] == true);
    let browser = Browser::start();
    let ours = [format!("http://{}/", site[1].addr)];

    browser.go(&page(&site, 1, "tasks"));
    browser.wait_for("1 blocked");
    browser.wait_for("waiting for a matching member (labels site=ams): none is available");
    browser.go(&page(&site, 1, "tasks?show=unplaced"));
    browser.wait_for("1 of 2 tasks");
    browser.go(&page(&site, 1, "tasks/third"));
    browser.wait_for("a3 (last run)");
    browser.go(&page(&site, 1, "tasks/lost"));
    browser.wait("the page of lost", |page| page.contains("Task lost") && page.contains("no executor"));
    assert_quiet(&browser, &ours);

    browser.go(&page(&site, 1, "cluster"));
    browser.wait_for("site=s3");
    browser.wait_for("0/3");
    let drained = || site.call(2, "GET", "/v1/cluster/executors", None).1["executors"][0]["drained"].clone();
    browser.click("button[aria-label='Drain a1']");
    browser.wait_for("a1 stays the leader");
    browser.press("Drain member");
    browser.wait_for("drained");
    until("a1 is drained", || drained() == true);
    browser.press("Stop draining");
    browser.wait_for("Stop draining a1?");
    browser.press("Stop draining member");
    until("a1 takes runs again", || drained() == false);
    for width in [1280, 360] {
        browser.resize(width, 800);
        let wide = browser.run("return document.documentElement.scrollWidth - window.innerWidth");
        assert!(wide.as_i64().unwrap() <= 0, "{wide} pixels wider than a screen of {width}");
    }
    assert_quiet(&browser, &ours);
}

#[test]
fn drain_buttons_are_disabled_for_the_read_role() {
    let site = shared("access { default = \"read\" }\n");
    let browser = Browser::start();
    browser.go(&page(&site, 1, "cluster"));
    browser.wait_for("site=s3");
    browser.wait_for("requires the operate role");
    let open = "return [...document.querySelectorAll('main td button')].filter(one => !one.disabled).length";
    let all = "return document.querySelectorAll('main td button').length";
    until("every member has its button", || browser.run(all) == 3);
    assert_eq!(browser.run(open), 0);
}
