//! Changes of the voters. Profile `calm`.

use test_support::bodies::Cluster;
use test_support::{Site, Task, eventually};

#[test]
fn joining_agents_become_voters_and_leaving_agents_are_removed_as_voters() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let (a4, a5) = (site.add(), site.add());
    site.start(a4);
    site.start(a5);
    let seen = site.wait_view(2, "five are alive and three vote", |view| alive(view) == 5 && voters(view).len() == 3);
    println!("two later agents are members everywhere after {seen:.2?}");
    let all: Vec<usize> = (0..5).collect();
    let voted = eventually("all five vote, for everybody", || {
        all.iter().all(|n| site.view(*n).is_some_and(|view| voters(&view).len() == 5))
    });
    println!("and voters after {voted:.2?} more (settle is 5.4 s)");

    let output = site.command(a4, &["leave", "-auto-approve"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(site[a4].wait_end().code(), Some(0));
    for number in [0, 1, 2, a5] {
        site.wait_view(number, "a4 has left", |view| {
            let left = view.members.iter().any(|m| m.id == "a4" && m.state == "left" && !m.voter);
            left && voters(view) == ["a1", "a2", "a3", "a5"]
        });
    }

    // The leader transfers leadership and leaves permanently.
    let output = site.command(0, &["leave", "-auto-approve"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(site[0].wait_end().code(), Some(0));
    site.wait_leader(1, &[1, 2, a5]);
    site.wait_view(1, "a1 is no voter", |view| voters(view) == ["a2", "a3", "a5"]);
    site.wait_all_ran(1);
    site.end();
}

#[test]
fn an_agent_that_lost_its_disk_comes_back_as_a_learner_and_votes_again() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    site[2].kill();
    std::fs::remove_dir_all(site[2].data()).unwrap();
    site.start(2);
    site.wait_view(2, "it follows", |view| view.leader.as_deref() == Some("a1"));
    site.wait_view(0, "a3 is back and does not vote", |view| alive(view) == 3 && !voters(view).contains(&"a3"));
    let again = eventually("it votes again, for everybody", || {
        (0..3).all(|n| site.view(n).is_some_and(|view| voters(&view) == ["a1", "a2", "a3"] && alive(&view) == 3))
    });
    println!("a lost disk: a voter again after {again:.2?}");
    // Without the vote of the new disk there would be no majority now.
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site.wait_all_ran(1);
    site.end();
}

#[test]
fn only_a_member_that_is_down_is_forced_to_leave() {
    let mut site = Site::new(3, "calm", "1h", vec![Task::once("web")]);
    site.bootstrap();
    let says = |site: &Site, number, words: &[&str], code, expected: &str| {
        let output = site.command(number, words);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{words:?}: {text}");
    };
    says(&site, 0, &["status"], 0, "survives 1 failure");
    says(&site, 1, &["force-leave", "-auto-approve", "a3"], 11, "a3 is alive");
    says(&site, 1, &["force-leave", "-auto-approve", "a9"], 11, "member a9 not found");
    site[2].kill();
    for number in [0, 1] {
        site.wait_view(number, "a3 is down", |view| view.members[2].state == "down");
    }
    says(&site, 1, &["leave", "-auto-approve"], 11, "too few voters are alive");
    says(&site, 1, &["force-leave", "a3"], 11, "no confirmation received");
    says(&site, 1, &["force-leave", "-auto-approve", "a3"], 0, "Warning: the cluster cannot tolerate a voter failure");
    site.wait_view(1, "a3 has left", |view| view.members[2].state == "left" && view.quorum.voters == 2);
    site[1].wait_log("voter set changed");
    site.end();
}

#[test]
fn replacement_agents_report_that_quorum_loss_requires_recovery() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.bootstrap();
    site[1].kill();
    site[2].kill();
    // A leader would begin to remove the vote of the lost disk.
    site.wait_view(0, "nobody leads", |view| view.leader.is_none());
    std::fs::remove_dir_all(site[1].data()).unwrap();
    let a4 = site.add();
    site.start(1);
    site.start(a4);
    for number in [0, 1, a4] {
        site.wait_view(number, "the replacements wait in vain", |view| {
            ["missing: a2, a3", "a2, a4 will never get a vote", "docs/recovery.md"]
                .iter()
                .all(|it| view.reason.contains(it))
        });
        site[number].wait_log("will never get a vote");
    }
    let error = String::from_utf8(site.command(1, &["ready"]).stderr).unwrap();
    assert!(error.contains("vote: this agent will never get a vote"), "{error}");
    site.end();
}

pub(crate) fn voters(view: &Cluster) -> Vec<&str> {
    view.members.iter().filter(|m| m.voter).map(|m| m.id.as_str()).collect()
}

fn alive(view: &Cluster) -> usize {
    view.members.iter().filter(|m| m.healthy).count()
}
