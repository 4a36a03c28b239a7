//! Every page shows current data, or says how old its data is.

use rustix::process::Signal;
use test_support::{ApiSite, until};

use crate::balancer::Balancer;
use crate::browser::Browser;
use crate::nginx::Nginx;
use crate::site::{open_gate, page, push_state, run_of, site, task};

const BANNER_IS_IN_VIEW: &str = "const { top, height } = document.getElementById('stale').getBoundingClientRect();
                                 return height > 0 && top >= 0 && top < innerHeight";

/// Opens each page in its own browser, because background tabs do not refresh.
fn open_every_page(site: &ApiSite, nginx: &Nginx) -> Vec<Browser> {
    open_gate(site);
    push_state(site, 1, "small", "");
    until("the run of talk is over", || task(site, "talk")["events"][0]["success"] == true);
    let run = format!("runs/{}", run_of(site, None, "talk"));
    let routes = ["cluster", "overview", "network", "tasks", "tasks/idle", "runs", &run, "state", "state/idle"];
    let open = |route| {
        let browser = Browser::start();
        browser.resize(360, 200);
        browser.go(&nginx.page(route));
        browser.wait_for_texts("main[aria-busy]", &[]);
        browser.run("scrollTo(0, document.body.scrollHeight)");
        browser
    };
    routes.into_iter().map(open).collect()
}

#[track_caller]
fn expect_marked(browsers: &[Browser]) {
    for browser in browsers {
        browser.wait("the page is marked", |page| {
            page.contains("Showing data from")
                && browser.run("return document.getElementById('live').textContent") != "live"
                && browser.run(BANNER_IS_IN_VIEW) == true
        });
    }
}

#[track_caller]
fn expect_live(browsers: &[Browser]) {
    for browser in browsers {
        browser.wait_for_texts("#live, #stale:not([hidden])", &["live"]);
    }
}

#[test]
fn every_page_is_marked_while_its_agent_its_leader_or_the_proxy_is_unavailable() {
    let mut site = site(3, "");
    let mut nginx = Nginx::start(site[2].addr);
    let browsers = open_every_page(&site, &nginx);
    expect_live(&browsers);

    site[2].signal(Signal::STOP);
    expect_marked(&browsers);
    site[2].signal(Signal::CONT);
    expect_live(&browsers);

    nginx.stop();
    expect_marked(&browsers);
    nginx.restart();
    expect_live(&browsers);

    site[2].kill();
    for browser in &browsers {
        browser.wait_for("HTTP status 502. Showing data from");
    }
    site[2].start();
    expect_live(&browsers);

    // Without a quorum, no other agent replaces the hung leader. The Cluster page then has only this agent's current view.
    site[1].signal(Signal::STOP);
    site[0].signal(Signal::STOP);
    browsers[0].wait_for("a3 has lost quorum");
    browsers[0].wait_for_texts("#live", &["no leader"]);
    expect_marked(&browsers[1..]);
    site[0].signal(Signal::CONT);
    site[1].signal(Signal::CONT);
    expect_live(&browsers);
}

/// Makes the page's requests for URLs with `part` wait until `window.release()`. `stage` is `headers` or `body`.
fn hold_requests(browser: &Browser, part: &str, stage: &str) {
    browser.run(&format!(
        "const real = window.fetch;
         const released = new Promise((resolve) => {{ window.release = resolve; }});
         window.fetch = async (url, options) => {{
           if (!url.href.includes({part:?})) return real(url, options);
           window.heldSince ??= Date.now();
           if ({stage:?} === 'headers') return released.then(() => real(url, options));
           const response = await real(url, options);
           return new Response(response.body.pipeThrough(new TransformStream({{ flush: () => released }})), response);
         }}"
    ));
}

#[test]
fn a_slow_download_or_instance_search_is_not_staleness() {
    let lb = Balancer::start(1, 1, "");
    let browser = Browser::start();
    browser.go(&page(&lb.site, 0, "network"));
    browser.wait_for("Arrows show");
    hold_requests(&browser, "v1/cluster/tasks", "body");
    until("a download is slow", || browser.run("return window.heldSince > 0") == true);
    hold_requests(&browser, "v1/instances/", "headers");
    browser.fill("#instance", "web-1");
    browser.press("Find");
    browser.wait_for("Instance web-1\n\nLoading…");
    browser.run("window.heldSince = Date.now()");
    until("more than 8 s have passed", || browser.run("return Date.now() - window.heldSince > 9000") == true);
    expect_live(std::slice::from_ref(&browser));
    browser.run("window.release()");
    browser.wait_for("lb\tapplied");
}

#[test]
fn a_changed_filter_or_search_replaces_the_old_result_at_once() {
    let site = site(1, "");
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "runs?outcome=good"));
    browser.wait_for_texts("main form ~ .error, #outcome [selected]", &["good", &runs_error(&site)]);
    browser.click("#outcome [value=success]");
    browser.wait_for("reported by a1");
    hold_requests(&browser, "outcome=failure", "headers");
    browser.click("#outcome [value=failure]");
    assert_eq!(browser.run("return document.querySelector('main form + *').textContent"), "Loading…");
    browser.run("window.release()");
    let outcomes =
        "return [...new Set([...document.querySelectorAll('tbody .badge')].map((it) => it.textContent))].join()";
    browser.wait("only failures are listed", |_| browser.run(outcomes) == "failure");

    browser.go(&page(&site, 0, "network"));
    browser.wait_for("Arrows show");
    hold_requests(&browser, "service-tasks", "headers");
    browser.fill("#words", "idle");
    assert_eq!(browser.run("return document.querySelectorAll('.graph').length"), 0);
    browser.run("window.release()");
    browser.wait_for_texts("g.task rect + text", &["idle"]);
}

fn runs_error(site: &ApiSite) -> String {
    test_support::api_site::text(&site.call(0, "GET", "/v1/runs?outcome=good", None).1["error"]["message"])
}

#[test]
fn an_instance_search_is_repeated_after_a_run_and_shows_its_error() {
    let lb = Balancer::start(1, 1, "policy { retries = 0 }");
    let browser = Browser::start();
    browser.go(&page(&lb.site, 0, "network?instance=web-2"));
    browser.wait_for("Instance not found");
    lb.list(1..=2);
    browser.wait_for("added at");
    lb.break_device();
    lb.list([1]);
    browser.wait("the error is shown", |_| {
        browser.run("return document.getElementById('search').innerText.includes('device refused')") == true
    });
}
