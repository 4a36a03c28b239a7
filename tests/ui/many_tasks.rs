//! CLI and UI output for 200 tasks, 40 of which fail with one of two errors.

use serde_json::Value;
use test_support::{ApiSite, stderr, stdout, until};

use crate::browser::Browser;
use crate::network::wait_for_box;
use crate::site::{fits, page, task};

fn site() -> ApiSite {
    let task = |number: u32| {
        let (name, script) = match number {
            1..=30 => (format!("fw-{number}"), format!("echo fw-{number}: the firewall is away >&2; exit 1")),
            31..=40 => (format!("lb-{number}"), "echo wrong password >&2; exit 1".to_owned()),
            _ => (format!("web-{number}"), "true".to_owned()),
        };
        format!("task {{\n name = \"{name}\"\n command = [\"sh\", \"-c\", \"{script}\"]\n}}\n")
    };
    let mut site = ApiSite::new(1, &(1..=200).map(task).collect::<String>());
    site.bootstrap();
    until("all have run", || site.call(0, "GET", "/v1/status", None).1["task_summary"]["status"]["unknown"] == 0);
    site
}

#[test]
fn identical_failures_are_grouped_and_long_lists_are_searched_sorted_and_paged() {
    let site = site();
    let said = |line: &str| stdout(&site.quorate(0, None, &line.split(' ').collect::<Vec<_>>()));
    let reason = task(&site, "lb-31")["sync"]["reason"].clone();
    let command = reason["command"].as_str().unwrap();
    let explains = |shown: &str| ["failed", "wrong password", command].iter().all(|part| shown.contains(part));

    let status = said("status");
    let count = |text| status.matches(text).count();
    assert_eq!(
        (count(" in sync "), count(" failing "), count("exit code 1: wrong password")),
        (160, 40, 10),
        "{status}"
    );
    assert!(stderr(&site.quorate(0, None, &["task", "list", "lb-31"])).contains("Last error: sh failed"));
    assert!(
        explains(&stderr(&site.quorate(0, None, &["task", "list", "lb-31"]))) && explains(&said("task show lb-31"))
    );
    assert!(said("task show web-41").contains("in sync"));
    let listed = |line| serde_json::from_str::<Value>(&said(line)).unwrap()["tasks"].as_array().unwrap().len();
    assert_eq!((listed("task list -json -behind"), listed("task list -json -behind lb-* web-*")), (40, 10));
    assert_eq!(said("task list -behind web-*"), "no task is behind\n");

    let browser = Browser::start();
    browser.go(&page(&site, 0, ""));
    browser.wait("two problems", |page| {
        page.contains("29 more with this problem") && page.contains("\n9 more with this problem")
    });
    assert_eq!(browser.run("return document.querySelectorAll('.problems > li').length"), 2);
    assert!(!browser.text().contains("retry attempt"));
    browser.go(&page(&site, 0, "tasks/lb-31"));
    browser.wait("the reason", |page| page.contains("Task lb-31") && explains(page));

    browser.go(&page(&site, 0, "network"));
    wait_for_box(&browser, "good", "task 160 tasks: in sync");
    wait_for_box(&browser, "bad", "task 40 tasks: failing");
    browser.click("g.bad");
    browser.click(".members a[href$='=lb-31']");
    wait_for_box(&browser, "bad", "task lb-31: failing");

    let first = || browser.run("return document.querySelector('tbody a').textContent");
    browser.go(&page(&site, 0, "tasks?sort=Task"));
    browser.wait_for("Page 1 of 4");
    fits(&browser, "the list");
    browser.press("Next page");
    assert_eq!(first(), "web-51");
    browser.press("Task");
    assert_eq!(first(), "web-200");
    browser.fill("#words", "password");
    browser.wait("the search", |page| page.contains("10 of 200 tasks") && explains(page));
    browser.go(&page(&site, 0, "runs?q=firewall"));
    browser.wait_for("30 runs");
    assert_eq!(browser.errors(), Vec::<String>::new());
}
