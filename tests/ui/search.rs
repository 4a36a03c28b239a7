//! The explanation of an instance, and the instance counts of a command's runs. Requires Consul.

use serde_json::json;
use test_support::{ApiSite, Consul, until};

use crate::browser::Browser;
use crate::site::{fits, page, task};

#[test]
fn a_search_explains_an_instance_without_polling() {
    let consul = Consul::start();
    let register = |id: &str, node: u8, status: &str, tags: &[&str]| {
        let check =
            json!({"Name": "http", "ServiceID": id, "Status": status, "Output": "<b id=bold>database is gone</b>"});
        let service = json!({"Service": "web", "ID": id, "Port": 80, "Tags": tags});
        let address = format!("10.9.0.{node}");
        consul.put(
            "catalog/register",
            &json!({"Node": format!("h{node}"), "Address": address, "Service": service, "Check": check}),
        );
    };
    register("web-1", 1, "passing", &[]);
    register("web", 2, "passing", &[]);
    register("web", 3, "passing", &[]);
    register("web", 4, "passing", &["canary"]);
    let config = r#"buffer_period { enabled = false }
        consul { address = "CONSUL" }
        task { name = "lb"  command = ["true"]  condition "services" { names = ["web"]  filter = "canary not in Service.Tags" } }"#;
    let mut site = ApiSite::new(1, &config.replace("CONSUL", &consul.address()));
    site.bootstrap();
    until("the pool is applied", || task(&site, "lb")["sync"]["state"] == "in-sync");
    register("web-1", 1, "critical", &[]);
    assert!(site.quorate(0, None, &["task", "wait", "-removed", "web-1"]).status.success());

    let browser = Browser::start();
    browser.go(&page(&site, 0, "network?instance=web-1"));
    for text in ["web-1 of web, 10.9.0.1:80, h1, dc1", "is critical: <b id=bold>database is gone</b>", "removed at"] {
        browser.wait_for(text);
    }
    fits(&browser, "an explanation");
    let count = |suffix: &str| {
        let names = "performance.getEntriesByType('resource').map(({ name }) => name)";
        browser.run(&format!("return {names}.filter((name) => name.endsWith('{suffix}')).length")).as_u64().unwrap()
    };
    until("the page has polled again", || count("instances/web-1") >= 3);
    assert_eq!(count("?explain=true"), 1);
    register("web-1", 1, "passing", &[]);
    browser.wait_for("lb\tapplied");
    browser.wait_for("registered and passing");
    assert_eq!(count("?explain=true"), 2, "the run repeats the search");
    browser.press("Find");
    until("Find repeats it too", || count("?explain=true") == 3);

    let find = |instance: &str| {
        browser.run("document.querySelector('#instance').value = ''");
        browser.fill("#instance", instance);
        browser.press("Find");
    };
    find("web");
    for text in ["10.9.0.2:80", "10.9.0.3:80", "canary not in Service.Tags excludes it"] {
        browser.wait_for(text);
    }
    find("api-1");
    browser.wait_for("Searched Consul: only web");
    browser.go(&page(&site, 0, "runs"));
    browser.wait_for("+0 ~0 -1\ninstances");
}

#[test]
fn a_search_shows_why_the_device_cannot_use_an_instance() {
    let consul = Consul::start();
    let service = json!({"Service": "web", "ID": "web-1", "Port": 80});
    consul.put("catalog/register", &json!({"Node": "h1", "Address": "10.9.0.1", "Service": service}));
    let config = r#"consul { address = "CONSUL" }
        task {
          name    = "lb"
          command = ["echo", "quorate-unready-instances: {\"web-1.h1.dc1\": \"no route to it\"}"]
          condition "services" { names = ["web"] }
        }"#;
    let mut site = ApiSite::new(1, &config.replace("CONSUL", &consul.address()));
    site.bootstrap();
    until("the instance is reported", || task(&site, "lb")["sync"]["reason"]["name"] == "unready-instances");

    let browser = Browser::start();
    browser.go(&page(&site, 0, "network?instance=web-1"));
    for text in ["lb\tunconfirmed", "not ready: no route to it"] {
        browser.wait_for(text);
    }
}
