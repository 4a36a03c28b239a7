//! Changes appear on the page without a reload.

use crate::browser::Browser;
use crate::site::{open_gate, page, run_of, site};

/// This variable is gone after a reload of the page.
const MARK: &str = "window.mark = 1";

#[test]
fn the_ui_on_a_follower_updates_when_the_leader_is_killed() {
    let site = site(3, "");
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 2, "cluster"));
    browser.wait("a1 leads", |page| page.contains("lowest id alive"));
    // These details come from the leader and the other members.
    browser.wait("the remaining lease time", |page| page.contains("auto-renewed\nreported by a1 "));
    browser.wait("every member reports its health", |page| {
        ["\tgood", "\tslow, "].iter().map(|words| page.matches(words).count()).sum::<usize>() == 3
    });
    browser.run(MARK);
    let lead =
        "const row = document.querySelector('main tr.lead'); return row ? row.querySelector('th').innerText : ''";
    assert!(browser.run(lead).as_str().unwrap().contains("a1 leader"));
    site[0].kill();
    browser.wait("a2 leads, and why", |page| page.contains("a1 is down"));
    test_support::until("a2 is marked", || browser.run(lead).as_str().unwrap().contains("a2 leader"));
    browser.wait("the leadership event is listed", |page| page.contains("a2 became the leader in epoch"));
    let ended = "return [...document.querySelectorAll('main tbody')].at(-1).rows.length";
    assert!(browser.run(ended).as_u64().unwrap() >= 2, "previous leaders are listed too");
    assert!(browser.run("return document.querySelectorAll('svg.strip rect').length").as_u64() >= Some(2));
    // The cluster loses quorum.
    site[1].kill();
    browser.wait("a3 says that it is cut off", |page| page.contains("a3 has lost quorum"));
    browser.run("location.hash = '#/tasks'");
    browser.wait("a3 says how old its copy is", |page| {
        page.contains("only its local data. Showing data from") && page.contains("3 of 3 tasks, reported by a3")
    });
    for (route, says) in [
        ("", "a3 has lost quorum"),
        ("runs", "reported by a3"),
        ("state", "This page requires a leader"),
        ("state/idle", "This page requires a leader"),
        ("runs/00000000-0000-0000-0000-000000000001", "This page requires a leader"),
        ("tasks/idle", "Run now"),
    ] {
        browser.run(&format!("location.hash = '#/{route}'"));
        browser.wait(route, |page| page.contains(says) && !page.contains("Loading"));
    }
    site[2].kill();
    browser.wait("the UI reports the lost connection", |page| page.contains("The agent is not responding."));
    assert_eq!(browser.run("return window.mark"), 1, "the page was not loaded again");
}

#[test]
fn a_newly_started_agent_lists_past_leaders() {
    let mut site = site(3, "");
    open_gate(&site);
    site[0].kill();
    site.wait_leader(1);
    test_support::until("both terms are recorded", || leadership_terms(&site, 2).iter().any(|(epoch, ..)| *epoch == 2));
    assert!(site[2].stop().success());
    site[2].start();
    // On a slow machine a2's lease expires before a3 is back.
    test_support::until("a3 knows who led before it started", || {
        let led = leadership_terms(&site, 2);
        let has = |epoch: u64, leader: &str| led.iter().find(|of| of.0 == epoch && of.1 == leader);
        has(1, "a1").is_some_and(|first| !first.2.is_empty()) && has(2, "a2").is_some()
    });
    site.wait_leader(1);
    let browser = Browser::start();
    browser.go(&page(&site, 2, "cluster"));
    browser.wait("the table has the leader before", |page| {
        page.contains("The cluster retains the last 64 epochs") && page.contains("lowest id alive")
    });
    assert_eq!(browser.errors(), Vec::<String>::new());
}

/// Returns the epoch, leader and end reason of each leadership term that an agent reports.
fn leadership_terms(site: &test_support::ApiSite, agent: usize) -> Vec<(u64, String, String)> {
    // An agent that has just started does not respond immediately.
    let answer = site.send(agent, "GET", "/v1/cluster?full=true", None, None);
    let body = answer.map_or_default(|(_, body)| body);
    let all = body["details"]["leaderships"].as_array().cloned().unwrap_or_default();
    let text = test_support::api_site::text;
    all.iter().map(|of| (of["epoch"].as_u64().unwrap_or_default(), text(&of["leader"]), text(&of["end"]))).collect()
}

#[test]
fn task_inputs_and_the_changes_of_a_run_are_shown() {
    let fed =
        "task {\n  name = \"fed\"\n  command = [\"true\"]\n  condition \"members\" { use_as_module_input = true }\n}";
    let site = site(3, fed);
    open_gate(&site);
    let first = run_of(&site, None, "fed");
    let browser = Browser::start();
    browser.go(&page(&site, 1, "tasks/fed/inputs"));
    browser.wait("every member is there", |page| {
        page.contains("members (3)") && ["a1", "a2", "a3"].iter().all(|id| page.contains(id))
    });
    site[2].kill();
    browser.wait("the inputs follow", |page| page.contains("members (2)"));
    let mut run = String::new();
    test_support::until("it has run because of that", || {
        run = run_of(&site, None, "fed");
        run != first
    });
    browser.go(&page(&site, 1, &format!("runs/{run}")));
    browser.wait("the member that is gone is named", |page| {
        page.contains("Input changes since the previous run") && page.contains("member a3 removed")
    });
    browser.go(&page(&site, 1, &format!("runs/{first}")));
    browser.wait_for("Unknown: this was the first run");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
fn a_run_log_stays_visible_after_a_leader_crash() {
    let site = site(3, "");
    let run = run_of(&site, None, "talk");
    let browser = Browser::start();
    browser.go(&page(&site, 1, &format!("runs/{run}")));
    browser.wait_for("first green line");
    browser.run(MARK);
    site[0].kill();
    browser
        .wait("the run is shown as interrupted", |page| page.contains("its leader was lost before the run finished"));
    browser.wait("with what is known of it", |page| {
        page.contains("first green line") && page.contains("The log is complete.")
    });
    open_gate(&site);
    let outcome = "return document.querySelector('main dl .badge').textContent";
    test_support::until("the outcome is shown", || browser.run(outcome) == "interrupted");
    assert_eq!(browser.run("return window.mark"), 1, "the page was not loaded again");
}

#[test]
fn a_log_that_begins_after_its_run_is_shown() {
    let site = site(1, "");
    let run = run_of(&site, None, "talk");
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks"));
    browser.wait_for("talk");
    // The agent responds like this only briefly, so mock the responses.
    browser.run(&format!(
        "const real = window.fetch; window.early = true;
         window.fetch = async (url, options) => {{
           const [isEarly, path] = [window.early, url.pathname];
           if (isEarly && path.endsWith('/log')) return new Response('', {{ status: 404 }});
           const response = await real(url, options);
           if (!isEarly || !path.endsWith('{run}')) return response;
           return Response.json({{ run: {{ ...(await response.json()).run, log: null }} }});
         }};
         location.hash = '#/runs/{run}'"
    ));
    browser.wait_for("Waiting for log output");
    browser.run("window.early = false");
    browser.wait_for("first green line");
}

#[test]
fn a_log_appears_line_by_line_with_its_colors() {
    let site = site(3, "");
    let run = run_of(&site, None, "talk");
    let browser = Browser::start();
    browser.go(&page(&site, 1, &format!("runs/{run}")));
    browser.wait("the beginning is there", |page| page.contains("first green line") && page.contains("run "));
    browser.run(MARK);
    assert_eq!(browser.run("return document.querySelector('#log .f-green.bold').textContent"), "green");
    browser.wait("the summary shows the plan", |page| page.contains("+3 ~1 -0"));
    let page_now = browser.text();
    assert!(page_now.contains("Cancel run") && !page_now.contains("last line"), "{page_now}");
    open_gate(&site);
    browser.wait("the end follows", |page| page.contains("last line") && page.contains("The log is complete."));
    browser.wait("the run has ended", |page| page.contains("success") && !page.contains("Cancel run"));
    assert!(browser.text().contains("a1"), "the agent that ran it");
    assert_eq!(browser.run("return window.mark"), 1, "the page was not loaded again");
    assert_eq!(browser.errors(), Vec::<String>::new());
}
