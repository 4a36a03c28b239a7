//! An agent whose event loop is busy for longer than its lease lasts.

use serde_json::json;
use test_support::{ApiSite, SiteConfig, until};

#[test]
fn a_reload_that_adds_thousands_of_tasks_does_not_interrupt_a_run() {
    let mut site = ApiSite::new(1, "");
    let dir = site.dir.path().to_owned();
    let script = format!("cd {}; echo >>starts; until [ -e finish ]; do sleep 0.05; done", dir.display());
    let long = format!("task {{\n name = \"long\"\n command = {}\n}}\n", json!(["sh", "-c", script]));
    // A standalone agent has a much longer lease.
    let gossip = site[0].gossip;
    let cluster = SiteConfig::new("busy", 1, "lan", "3200ms").high_availability(gossip, &[gossip.to_string()]);
    let config = std::fs::read_to_string(site[0].config()).unwrap() + &cluster + &long;
    std::fs::write(site[0].config(), &config).unwrap();
    site.bootstrap();
    until("the run has started", || dir.join("starts").exists());

    let disabled = |number| format!("task {{\n name = \"t{number}\"\n command = [\"true\"]\n enabled = false\n}}\n");
    std::fs::write(site[0].config(), config + &(0..2000).map(disabled).collect::<String>()).unwrap();
    site[0].signal(rustix::process::Signal::HUP);
    site[0].wait_log("configuration reloaded");
    std::fs::write(dir.join("finish"), "").unwrap();
    site[0].wait_log("task completed");
    assert_eq!(std::fs::read_to_string(dir.join("starts")).unwrap(), "\n", "the run was interrupted and repeated");
}
