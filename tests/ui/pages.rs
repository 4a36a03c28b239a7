//! Every page shows the right content, violates no policy, sends no requests to others, and fits on a phone.

use test_support::until;

use crate::browser::{Browser, ENTER, TAB};
use crate::site::{assert_quiet, fits, open_gate, page, push_state, run_of, site, task};

#[test]
fn every_page_opens_without_an_error_and_fits_on_a_phone() {
    let site = site(3, "");
    push_state(&site, 1, "small", "swordfish-1");
    push_state(&site, 2, "large", "swordfish-2");
    let (talk, fails) = (run_of(&site, None, "talk"), run_of(&site, None, "fails"));
    let browser = Browser::start();
    let ours = [format!("http://{}/", site[1].addr)];

    // The root URL redirects to the UI.
    browser.go(&format!("http://{}/", site[1].addr));
    browser.wait("the overview", |page| page.contains("3 of 3 alive") && page.contains("Failure tolerance: 1"));
    assert!(browser.url().contains("/ui/"), "{}", browser.url());
    assert_quiet(&browser, &ours);
    println!("first paint of the page: {} ms after the request", first_paint(&browser, &page(&site, 1, "")));

    let routes = [
        ("overview", "Needs attention"),
        ("network", "Arrows show"),
        ("cluster", "lowest id alive"),
        ("tasks", "3 of 3 tasks, reported by a1"),
        ("tasks/talk", "Says what it does"),
        ("tasks/fails", "exit code 3"),
        ("runs", "reported by a1"),
        (&format!("runs/{talk}"), "first green line"),
        (&format!("runs/{fails}"), "<b id=bold>oops</b>"),
        ("state", "an operator, via a1"),
        ("state/idle", "wall.north"),
    ];
    // A pause keeps the last attempt from starting.
    until("the run of fails is over", || task(&site, "fails")["events"][0]["success"] == false);
    assert!(site.quorate(0, None, &["pause", "-reason", "<b id=bold>cables</b>", "-for", "1h"]).status.success());
    for (route, says) in routes {
        browser.go("about:blank");
        browser.go(&page(&site, 1, route));
        browser.wait_for(says);
        browser.wait_for("The cluster is paused: <b id=bold>cables</b>. Paused by ");
        fits(&browser, route);
        for dark in [true, false] {
            browser.set_dark_mode(dark);
            let shown = browser.run("return getComputedStyle(document.documentElement).backgroundColor");
            assert_eq!(shown == "rgb(255, 255, 255)", !dark, "{shown}");
        }
        assert_eq!(browser.run("return document.querySelectorAll('#bold, main i').length"), 0, "data is text");
        let nested = "return document.querySelectorAll('[role=img] a, [role=img] [tabindex], a button').length";
        assert_eq!(browser.run(nested), 0, "{route} hides a link in a picture");
        assert_quiet(&browser, &ours);
    }
    assert!(site.quorate(0, None, &["resume"]).status.success());
    browser.wait("the pause is over", |page| !page.contains("is paused"));
    open_gate(&site);
}

/// The best time of two fresh loads, because the machine may be busy.
fn first_paint(browser: &Browser, page: &str) -> u64 {
    let painted = "const [first] = performance.getEntriesByName('first-contentful-paint'); return first ? Math.round(first.startTime) : null";
    let loads = (0..2).map(|_| {
        browser.go("about:blank");
        browser.go(page);
        let mut shown = None;
        until("the page is painted", || {
            shown = browser.run(painted).as_u64();
            shown.is_some()
        });
        shown.unwrap()
    });
    loads.min().unwrap()
}

#[test]
fn a_page_whose_script_fails_to_load_reports_it_and_retries() {
    let site = site(1, "");
    open_gate(&site);
    let browser = Browser::start();
    browser.block(&["*/tasks.js*"]);
    browser.go(&page(&site, 0, "tasks"));
    browser.wait_for("The agent is not responding");
    browser.block(&[]);
    browser.wait_for("3 of 3 tasks");
    browser.wait("the warning goes", |page| !page.contains("not responding"));
}

#[test]
fn tasks_are_searched_disabled_and_run_manually() {
    let site = site(1, "");
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks"));
    browser.wait_for("3 of 3 tasks");
    browser.fill("#words", "fai");
    browser.wait_for("1 of 3 tasks");
    assert!(browser.url().ends_with("#/tasks?q=fai"), "a link to what was found: {}", browser.url());
    browser.click("tbody a");
    browser.wait_for("exit code 3");

    // By keyboard alone: the skip link bypasses the header.
    browser.keys(&[TAB]);
    assert_eq!(browser.run("return document.activeElement !== document.body"), true);
    browser.run("document.getElementById('skip').focus()");
    browser.keys(&[ENTER]);
    assert_eq!(browser.run("return document.activeElement.id"), "main");

    browser.press("Disable");
    browser.wait_for("Disable fails?");
    browser.press("Go back");
    browser.press("Disable");
    browser.press("Disable task");
    let flag = || site.call(0, "GET", "/v1/tasks/fails", None).1["task"]["enabled"].clone();
    until("it is disabled", || flag() == false && task(&site, "fails")["activity"]["state"] == "idle");
    assert_eq!(browser.errors(), Vec::<String>::new());
    browser.press("Enable");
    browser.press("Enable task");
    browser.wait_for_dialog_status("fails is enabled, but its changes were not applied");
    browser.press("Close");
    assert!(browser.errors().iter().all(|error| error.contains("run=now")));
    let runs = || site.call(0, "GET", "/v1/runs?task=fails", None).1["runs"].as_array().unwrap().len();
    let before = runs();
    browser.click(".tabs a[href$='/runs']");
    browser.press("Run now");
    browser.press("Start run");
    until("it has run once more", || runs() > before);
    until("the page shows all of its runs", || {
        browser.run("return document.querySelectorAll('main tbody tr').length").as_u64()
            >= u64::try_from(before + 1).ok()
    });
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
fn a_state_diff_shows_values_only_on_request_and_a_version_is_restored() {
    let site = site(1, "");
    open_gate(&site);
    push_state(&site, 1, "small", "swordfish-1");
    push_state(&site, 2, "large", "swordfish-2");
    let browser = Browser::start();
    browser.go(&page(&site, 0, "state/idle"));
    browser
        .wait("the outputs are listed", |page| page.contains("door\t(sensitive)") && page.contains("size\t\"large\""));
    browser.press("Show diff");
    browser.wait_for("From version 1 to version 2");
    let names = ["~ value", "~ value", "~ api_token", "~ login", "~ private_ip", "~ private_key", "~ size"];
    browser.wait_for_texts(".diff .line", &names);
    let has_secret = || browser.run("return document.documentElement.outerHTML.includes('swordfish')") == true;
    assert!(!has_secret());
    browser.press("Show values");
    browser.wait_for("- login = \"swordfish-1\"\n+ login = \"swordfish-2\"");
    browser.click("#until [value='1']");
    browser.wait_for("Both versions have the same");
    browser.click("#from [value='2']");
    browser.wait_for_texts(".diff .line", &names);
    assert!(!has_secret(), "values are revealed for one comparison");
    browser.press("Restore");
    browser.press("Restore version");
    browser.wait("version 3 is current", |page| page.contains("3 current"));
    let (_, state) = site.call(0, "GET", "/v1/cluster/state/idle", None);
    assert_eq!(state["resources"][0]["instances"][0]["attributes"]["size"], "small");
    assert_eq!(browser.errors(), Vec::<String>::new());
}
