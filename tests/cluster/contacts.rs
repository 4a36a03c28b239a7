//! `contacts`: an agent joins through members that are not seeds, and bootstraps no second cluster. A removed agent
//! follows its edited seeds.

use std::time::Duration;

use test_support::Site;

/// Starts an agent that has another one as its contact.
fn start(site: &mut Site, number: usize, contact: usize, flags: &[&str]) {
    site.configure(number);
    let config = std::fs::read_to_string(site[number].config()).unwrap();
    let contacts = format!("gossip {{\n contacts = [\"{}\"]", site[contact].gossip);
    std::fs::write(site[number].config(), config.replace("gossip {", &contacts)).unwrap();
    let mut command = site[number].start_command();
    site[number].start_as(command.args(flags));
    site[number].wait_up();
}

#[test]
fn fresh_agents_at_the_addresses_of_all_seeds_wait_for_their_contact() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let contact = site.add_as("a0", "a0");
    for number in 0..3 {
        start(&mut site, number, contact, &[]);
    }
    site.wait_view(0, "the seeds have met", |view| view.members.len() == 3);
    // Without contacts they would bootstrap within this time.
    std::thread::sleep(Duration::from_secs(4));
    let view = site.view(0).unwrap();
    assert!(view.leader.is_none() && view.reason.contains("`contacts`"), "{view:?}");

    (site.join, site.shape.expect) = (Vec::new(), 1);
    site.start(contact);
    site.wait_leader(contact, &[0, 1, 2]);
    site.end();
}

#[test]
fn a_restore_bootstraps_although_the_contacts_are_gone() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let gone = site.add();
    for number in 0..3 {
        start(&mut site, number, gone, &["-paused"]);
    }
    site.wait_leader(0, &[0, 1, 2]);
    site.end();
}

#[test]
fn a_removed_agent_returns_only_if_its_edited_seeds_name_a_member() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.bootstrap();
    let stray = site.add_as("a0", "a0");
    site.start(stray);
    site.wait_leader(stray, &[0, 1, 2, stray]);
    assert!(site[stray].stop().success());
    site.wait_leader(0, &[0, 1, 2]);
    test_support::until("it is removed", || site.command(0, &["force-leave", "-auto-approve", "a0"]).status.success());

    (site.join, site.shape.expect) = (vec![site[stray].gossip.to_string()], 1);
    site.configure(stray);
    site[stray].start();
    assert!(!site[stray].wait_end().success());
    assert!(site[stray].log().contains("list no member of that cluster"));
    site.wait_leader(0, &[0, 1, 2]);

    site.join = vec![site[1].gossip.to_string()];
    site.start(stray);
    site.wait_leader(stray, &[0, 1, 2, stray]);
    site.end();
}
