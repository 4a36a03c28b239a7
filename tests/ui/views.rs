//! Views agree with the runs, and cut nothing without a way to read the rest.

use serde_json::json;
use test_support::{ApiSite, Consul, until};

use crate::balancer::Balancer;
use crate::browser::Browser;
use crate::network::wait_for_box;
use crate::site::{fits, open_gate, page, run_of, site, task};

const LONG_NAME: &str = "balancer-of-the-payment-service-in-amsterdam";

#[test]
fn the_graph_draws_the_tasks_of_a_service_and_fails_only_the_failing_datacenter() {
    let consul = Consul::start();
    for service in ["pay", "shop"] {
        consul.register(service, &format!("{service}-1"), "10.0.0.1");
    }
    let tasks = [
        ("edge", "", r#"names = ["pay", "shop"]"#),
        (LONG_NAME, r#"after = ["edge"]"#, r#"names = ["pay"]"#),
        ("lb-shop", r#"after = ["edge"]"#, r#"names = ["shop"]"#),
        ("dns", "", r#"regexp = "(?i)^PA""#),
        ("other", "", r#"regexp = "^sh""#),
        ("far", r#"module_input "consul-kv" { path = "k"  datacenter = "dc2" }"#, r#"names = ["mail"]"#),
    ];
    let block = |(name, more, services)| {
        format!("task {{ name = {name:?}  command = [\"true\"]  {more}  condition \"services\" {{ {services} }} }}\n")
    };
    let mut site =
        ApiSite::new(1, &format!("consul {{ address = {:?} }}\n{}", consul.address(), tasks.map(block).concat()));
    site.bootstrap();
    let browser = Browser::start();
    browser.go(&page(&site, 0, "overview"));
    browser.wait("the error is stated once", |page| {
        page.contains("(see the source's error)") && page.matches("No path to datacenter").count() == 1
    });
    browser.go(&page(&site, 0, "network"));
    wait_for_box(&browser, "bad", "source k: Consul dc2 is failing");
    wait_for_box(&browser, "neutral", "source mail: Consul");

    browser.fill("#words", "pay");
    let drawn = "return [...document.querySelectorAll('g.task rect + text')].map((it) => it.textContent).sort()";
    browser.wait("the tasks of pay", |_| browser.run(drawn) == json!([LONG_NAME, "dns", "edge"]));
    let is_inside = "return [...document.querySelectorAll('g.task')].every(
        (box) => box.getBBox().width <= box.querySelector('rect').getBBox().width)";
    assert_eq!(browser.run(is_inside), true);
    fits(&browser, "a long name");

    browser.fill("#instance", "pay-1");
    browser.press("Find");
    browser.wait_for_texts("#search tbody th", &["edge", LONG_NAME, "dns"]);
    browser.go(&page(&site, 0, "runs"));
    browser.wait_for("reported by a1");
    fits(&browser, "a long name in a filter");
}

#[test]
fn the_inputs_have_the_instances_that_a_guard_withholds() {
    let lb = Balancer::start(1, 120, "min_instances = 120  guard_mode = \"keep\"");
    lb.list([1, 121]);
    lb.wait_for_device(1..=121);
    let browser = Browser::start();
    browser.go(&page(&lb.site, 0, "tasks/lb/inputs"));
    browser.wait_for("services (121)");
    browser.press("Show all");
    browser.wait_for("10.0.0.99:80");
}

#[test]
fn the_start_of_a_long_log_can_be_read() {
    let site = site(1, "task { name = \"long\"  command = [\"seq\", \"-f\", \"line %g.\", \"21000\"] }");
    open_gate(&site);
    until("the run is over", || task(&site, "long")["events"][0]["success"] == true);
    let browser = Browser::start();
    browser.go(&page(&site, 0, &format!("runs/{}", &run_of(&site, None, "long")[..8])));
    browser.wait_for_texts("#log-state", &["The log is complete."]);
    let has_start = "return document.getElementById('log').textContent.includes('line 1.\\nline 2.')";
    assert_eq!(browser.run(has_start), false);
    browser.press("Show earlier lines");
    assert_eq!(browser.run(has_start), true);
}

#[test]
fn a_page_opens_at_its_top_and_back_restores_the_position() {
    let site = site(1, "");
    open_gate(&site);
    let browser = Browser::start();
    browser.resize(360, 300);
    browser.go(&page(&site, 0, "tasks"));
    browser.wait_for("3 of 3 tasks");
    browser.run("scrollTo(0, 200)");
    until("the position is stored", || browser.run("return history.state?.scrollY") == 200);
    browser.run("location.hash = '#/tasks/idle'");
    browser.wait_for("Last runs");
    assert_eq!(browser.run("return scrollY"), 0);
    browser.back();
    until("the position is restored", || browser.run("return scrollY") == 200);
}
