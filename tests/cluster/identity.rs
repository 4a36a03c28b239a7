//! Two agents with the same identity. Profile `calm`.

use test_support::{Site, Task, eventually};

#[test]
fn a_second_agent_with_a_taken_id_is_notified_and_exits() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let twin = site.add_as("a2", "twin");
    site.configure(twin);
    site[twin].start();
    let status = site[twin].wait_end();
    assert!(!status.success(), "{status}");
    let log = site[twin].log();
    assert!(log.contains("a2") && log.contains("ID"), "{log}");
    println!("the newcomer says: {}", log.lines().rfind(|line| line.contains("ERROR")).unwrap_or_default());
    let alarmed = |n: usize| site.view(n).is_some_and(|view| view.alarms.iter().any(|alarm| alarm.contains("a2")));
    eventually("somebody shows the alarm in its status", || (0..3).any(alarmed));
    undisturbed(site);
}

/// After its first start, the second agent has a data directory for this cluster, so it no longer queries the initial
/// voters.
#[test]
fn a_second_agent_is_refused_again_although_the_first_has_just_restarted() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let twin = site.add_as("a1", "twin");
    site.configure(twin);
    site[twin].start();
    assert!(!site[twin].wait_end().success());
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site.start(0);
    for _ in 0..2 {
        site[twin].start();
        assert!(!site[twin].wait_end().success());
        for number in 0..3 {
            assert!(site[number].is_running());
            site.wait_view(number, "the first a1 votes and leads", |view| {
                let first = view.members.iter().find(|m| m.id == "a1");
                first.is_some_and(|m| m.leader && m.voter && m.gossip_address == site[0].gossip.to_string())
            });
        }
    }
    site.end();
}

#[test]
fn a_second_agent_on_one_data_directory_is_refused_at_start() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let twin = site.add_as("a2", "twin");
    site.configure(twin);
    let text = std::fs::read_to_string(site[twin].config()).unwrap();
    let (own, taken) = (site[twin].data(), site[1].data());
    std::fs::write(site[twin].config(), text.replace(own.to_str().unwrap(), taken.to_str().unwrap())).unwrap();
    site[twin].start();
    let status = site[twin].wait_end();
    assert!(!status.success(), "{status}");
    let log = site[twin].log();
    assert!(log.contains(taken.to_str().unwrap()), "{log}");
    println!("the second says: {}", log.lines().rfind(|line| line.contains("ERROR")).unwrap_or_default());
    undisturbed(site);
}

fn undisturbed(site: Site) {
    for number in 0..3 {
        site.wait_view(number, "a1 still leads three healthy members", |view| {
            view.leader.as_deref() == Some("a1")
                && view.epoch == 1
                && view.members.len() == 3
                && view.members.iter().all(|m| m.healthy && m.voter)
        });
    }
    assert_eq!(site.view(0).unwrap().members[1].gossip_address, site[1].gossip.to_string());
    site.end();
}

/// Copies a directory with its subdirectories, and without the admin socket.
fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in from.read_dir().unwrap() {
        let (entry, target) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if entry.is_dir() {
            copy(&entry, &target);
        } else if entry.is_file() {
            std::fs::copy(&entry, &target).unwrap();
        }
    }
}

#[test]
fn an_old_copy_of_a_data_directory_is_refused_without_harm() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let (data, backup) = (site[1].data(), site.path().join("backup"));
    site[1].kill();
    copy(&data, &backup);
    site.start(1);
    site.wait_view(0, "a2 is back", |view| view.members.len() == 3 && view.members.iter().all(|m| m.healthy));
    // The others must hear that a2 has stored more since then: it acknowledges the journal of every run.
    let runs = site.resource.runs_of("tick").len();
    eventually("two more runs", || site.resource.runs_of("tick").len() >= runs + 2);
    site[1].kill();
    std::fs::remove_dir_all(&data).unwrap();
    copy(&backup, &data);
    site[1].start();
    let status = site[1].wait_end();
    assert!(!status.success(), "{status}");
    let log = site[1].log();
    assert!(log.contains("is an old copy") && log.contains("move the whole data directory away"), "{log}");
    println!("it says: {}", log.lines().rfind(|line| line.contains("old copy")).unwrap_or_default());
    site.wait_view(0, "a1 still leads", |view| view.leader.as_deref() == Some("a1") && view.epoch == 1);
    // Follow the advice in the log.
    std::fs::remove_dir_all(&data).unwrap();
    site.start(1);
    undisturbed(site);
}
