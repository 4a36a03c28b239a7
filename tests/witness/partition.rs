//! The network between both agents is cut, and Consul is reached by both, one, or none of them. Each has a network
//! namespace.

use test_support::{Consul, Site, eventually};

use crate::{LONG, found, lines_after_runs, switch, tasks, wait_names, wait_switched};

/// Number of Consul's host.
const CONSUL: usize = 2;

fn site() -> (Site, Consul) {
    let mut site = Site::with_extra_hosts(2, 1, "lan", "3200ms", tasks());
    let consul = Consul::on_host("10.77.0.3", site.net.as_ref().unwrap().host(CONSUL));
    found(&mut site, &consul);
    (site, consul)
}

/// Partitions two hosts in both directions.
fn cut(site: &Site, one: usize, other: usize) {
    let net = site.net.as_ref().unwrap();
    net.drop_incoming(one, other);
    net.drop_incoming(other, one);
}

fn heal(site: &Site, wrote: usize, enabled: bool) {
    site.net.as_ref().unwrap().heal();
    site.wait_leader(0, &[0, 1]);
    wait_switched(site, 0, enabled);
    for number in [0, 1] {
        wait_names(site, number, &["a1", "a2"]);
    }
    println!("the write of a{} is there", wrote + 1);
}

#[test]
fn two_partitioned_agents_have_at_most_one_leader() {
    let (site, _consul) = site();
    let epoch = site.view(0).unwrap().epoch;
    // Both reach Consul. The leader gets there first.
    cut(&site, 0, 1);
    wait_names(&site, 0, &["a1"]);
    switch(&site, 0, false);
    std::thread::sleep(LONG);
    assert!(site[0].leads() && !site[1].leads());
    assert_eq!(site.view(0).unwrap().epoch, epoch, "it leads on");
    heal(&site, 0, false);

    // Only the follower reaches Consul. The leader steps down, then the other agent becomes the leader.
    cut(&site, 0, CONSUL);
    cut(&site, 0, 1);
    site.wait_leader(1, &[1]);
    assert!(!site[0].leads());
    switch(&site, 1, true);
    heal(&site, 1, true);

    // Only the leader reaches Consul.
    cut(&site, 1, CONSUL);
    cut(&site, 0, 1);
    wait_names(&site, 0, &["a1"]);
    switch(&site, 0, false);
    heal(&site, 0, false);

    // Neither reaches Consul, so there is no leader.
    cut(&site, 0, CONSUL);
    cut(&site, 1, CONSUL);
    cut(&site, 0, 1);
    eventually("nobody leads", || !site[0].leads() && !site[1].leads());
    let lines = lines_after_runs(&site);
    std::thread::sleep(LONG);
    assert!(!site[0].leads() && !site[1].leads());
    assert!(site.resource.lines().len() <= lines + 4, "started runs may still end");
    heal(&site, 0, false);
    site.end();
}
