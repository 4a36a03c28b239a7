//! Outages between agents in network namespaces.

use super::*;

fn on_hosts() -> Site {
    Site::on_hosts(3, "lan", "1h", Vec::new())
}

#[test]
fn a_run_that_exited_during_an_outage_is_repeated_without_waiting_for_its_grace_period() {
    let mut site = on_hosts();
    assert_eq!(start(&mut site, "grace = \"10m\""), 0);
    cut(&site, &[(0, 1), (0, 2)]);
    wait_interrupted(&site);
    write(&site, "gate", "");
    site[0].wait_log("run interrupted");
    eventually("the successor waits", || task(&site, 2).to_string().contains("former-run"));
    assert!(!wait_succeeds(&site, 2));
    site.net.as_ref().unwrap().heal();
    wait_device(&site, 2, "old\nnew\n");
    site.end();
}

#[test]
fn an_agent_that_leads_again_waits_only_until_its_own_run_has_exited() {
    let mut site = on_hosts();
    assert_eq!(start(&mut site, "grace = \"10m\""), 0);
    site[1].kill();
    cut(&site, &[(0, 2)]);
    wait_interrupted(&site);
    site.net.as_ref().unwrap().heal();
    eventually("the task waits", || task(&site, 2).to_string().contains("former-run"));
    write(&site, "gate", "");
    wait_device(&site, 2, "old\nnew\n");
    site.end();
}
