//! Machines are replaced and join late, and the voters follow without an operator. Profile `calm`.

use test_support::{Site, Task, eventually};

use crate::voters::voters;

/// The output of a command that succeeds, without its line breaks.
pub(crate) fn output_of(site: &Site, number: usize, words: &[&str]) -> String {
    let output = site.command(number, words);
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

pub(crate) fn wait_status(site: &Site, number: usize, text: &str) {
    eventually(&format!("status says: {text}"), || output_of(site, number, &["status"]).contains(text));
}

/// Starts a new machine, and waits only until it is ready.
fn join(site: &mut Site, id: &str) -> usize {
    let number = site.add_as(id, id);
    site.join = (number - 3..number).map(|other| site[other].gossip.to_string()).collect();
    site.start(number);
    output_of(site, number, &["ready", "-wait", "2m"]);
    number
}

fn cluster(task: Task) -> Site {
    let mut site = Site::new(3, "calm", "5400ms", vec![task]);
    site.bootstrap();
    site
}

#[test]
fn a_rollout_that_stops_each_old_machine_first_keeps_quorum() {
    let mut site = cluster(Task::ticking("tick"));
    for (old, id) in ["b1", "a0", "b2"].into_iter().enumerate() {
        site[old].kill();
        let new = join(&mut site, id);
        assert!(voters(&site.view(new).unwrap()).contains(&id));
    }
    site.wait_leader(4, &[3, 5]);
    site.wait_all_ran(4);
    wait_status(&site, 5, "3 of 3 voters, survives 1 failure");
    // A runbook may still remove the old voter, which this leader has never met.
    output_of(&site, 5, &["force-leave", "-auto-approve", "a1"]);
    site.end();
}

#[test]
fn a_rollout_that_starts_each_new_machine_first_ends_with_three_voters() {
    let mut site = cluster(Task::ticking("tick"));
    for (old, id) in ["b1", "b2"].into_iter().enumerate() {
        join(&mut site, id);
        site[old].kill();
    }
    let last = join(&mut site, "b3");
    // The data directory remembers that it is new.
    site[last].kill();
    site.start(last);
    site[2].kill();
    site.wait_view(last, "the new machines vote", |view| voters(view) == ["b1", "b2", "b3"]);
    site.wait_leader(3, &[4, 5]);
    site.wait_all_ran(3);
    site.end();
}

#[test]
fn the_lowest_id_that_joins_later_interrupts_no_run_and_status_says_why_it_waits() {
    let mut site = cluster(Task::long("long"));
    let lowest = join(&mut site, "a0");
    for number in [0, 1, lowest] {
        wait_status(&site, number, "a0 has a lower ID, but is waiting for the leader's active runs");
        assert!(!output_of(&site, number, &["status"]).contains("lowest id alive"));
    }
    assert_eq!(voters(&site.view(0).unwrap()), ["a0", "a1", "a2", "a3"]);
    assert!(site.resource.runs_of("long").iter().all(|run| !run.interrupted));

    output_of(&site, 0, &["step-down"]);
    site.wait_leader(lowest, &[0, 1, 2]);
    site.wait_view(0, "the former leader is a learner", |view| voters(view) == ["a0", "a2", "a3"]);
    output_of(&site, 0, &["ready"]);

    site.wait_all_ran(lowest);
    output_of(&site, lowest, &["step-down"]);
    wait_status(&site, 2, "a0 has a lower ID, but was asked to step down");
    assert_eq!(voters(&site.view(1).unwrap()), ["a0", "a2", "a3"]);
    site.end();
}

#[test]
fn a_step_down_does_not_delay_another_lower_id() {
    let mut site = cluster(Task::once("web"));
    output_of(&site, 0, &["step-down"]);
    wait_status(&site, 1, "a1 has a lower ID, but was asked to step down");
    let lowest = join(&mut site, "a0");
    site.wait_leader(lowest, &[0, 1, 2]);
    site.end();
}

#[test]
fn status_gives_the_commands_that_restore_failure_tolerance_after_an_overlap() {
    let mut site = cluster(Task::once("web"));
    join(&mut site, "b1");
    let last = join(&mut site, "b2");
    site[1].kill();
    site[2].kill();
    wait_status(&site, 0, "quorate force-leave a2 && quorate force-leave a3");
    wait_status(&site, last, "survives no failure");
    for id in ["a2", "a3"] {
        output_of(&site, last, &["force-leave", "-auto-approve", id]);
    }
    wait_status(&site, last, "survives 1 failure");
    site.end();
}
