//! A task that is renamed in the files creates nothing twice. Needs `terraform` or `tofu` on the PATH. Profile `lan`.

use test_support::eventually;

use crate::manual::Net;

/// Gives these agents files in which the only task has this name. `more` is added to them.
fn rename(net: &mut Net, name: &str, agents: &[usize], more: &str) {
    net.site.shape.more = net.task_block(name, "") + more;
    for agent in agents {
        net.site.configure(*agent);
        assert!(net.site.command(*agent, &["reload"]).status.success());
    }
}

fn wait_held(net: &Net, name: &str, former: &str) {
    let command = format!("quorate state move {former} {name}");
    eventually(&format!("{name} is held"), || net.task(name)["holds"][0]["command"] == command);
}

fn wait_applied(net: &Net, name: &str) {
    eventually(&format!("{name} has run"), || {
        let task = net.task(name);
        task["status"] == "successful" && task["activity"]["state"] == "idle"
    });
}

#[test]
fn a_renamed_task_is_held_until_its_state_is_moved_after_reload_or_failover() {
    let mut net = Net::found("");
    net.refused("state move net edge", "task 'net' is enabled");
    net.refused("state delete -auto-approve net", "task 'net' is enabled");

    rename(&mut net, "first", &[0], "");
    wait_held(&net, "first", "net");
    rename(&mut net, "edge", &[0, 2], "");
    wait_held(&net, "edge", "net");
    let status = net.ok("status").split_whitespace().collect::<Vec<_>>().join(" ");
    for words in ["quorate state move net edge", "quorate state delete net", "net has no task"] {
        assert!(status.contains(words), "{words}: {status}");
    }
    net.refused("task run edge", "is held");
    net.refused("state move nte edge", "no Terraform state for 'nte'");
    net.ok("state move net egde");
    wait_held(&net, "edge", "egde");
    net.ok("state move egde edge");
    wait_applied(&net, "edge");
    assert_eq!(net.record(), "made a\n");
    assert!(!net.ok("status").contains("has no task"));

    // The next leader's configuration still has the old name, which takes effect only if an operator reverts to it.
    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    eventually("it lacks the password of edge", || net.task("edge").to_string().contains("revision-unusable"));
    rename(&mut net, "edge", &[1], "");
    wait_applied(&net, "edge");
    rename(&mut net, "net", &[1], "");
    wait_held(&net, "net", "edge");
    net.refused("state delete edge", "no confirmation received");
    assert_eq!(net.record(), "made a\n");
    net.ok("state delete -auto-approve edge");
    wait_applied(&net, "net");
    assert_eq!(net.record(), "made a\nmade a\n", "a person has said that it is another task");
    net.site.end();
}

#[test]
fn a_state_move_blocked_by_a_former_leaders_run_leaves_no_copy() {
    let mut net = Net::found("");
    net.site.shape.more = net.task_block("net", "").replace("1s", "10m");
    net.site.configure(0);
    assert!(net.site.command(0, &["reload"]).status.success());
    net.write("slow", "");
    net.write("names", "b");
    net.ok("task run net");
    eventually("the run is under way", || net.record().contains("gone a"));
    assert_eq!(net.site[0].send("DELETE", "/v1/tasks/net", None).unwrap().status, 202);
    net.site[0].kill_with_guardian();
    net.site.wait_leader(1, &[1, 2]);
    net.refused("state move net edge", "is in flight");
    net.refused("state pull edge", "no such state");
    std::fs::remove_file(net.site.path().join("slow")).unwrap();
    net.site.end();
}

#[test]
fn a_state_moves_between_the_workspaces_of_another_backend() {
    let backend = "driver \"terraform\" {\n  backend \"local\" { workspace_dir = \"DIR/states\" }\n}\n";
    let mut net = Net::found_with("", backend);
    let backend = backend.replace("DIR", &net.site.path().display().to_string());
    // The task leaves with one reload, and comes back with a later one.
    net.site.shape.more.clone_from(&backend);
    net.site.configure(0);
    assert!(net.site.command(0, &["reload"]).status.success());
    rename(&mut net, "edge", &[0], &backend);
    wait_held(&net, "edge", "net");
    net.refused("state move nte edge", "no state for 'nte'");
    net.ok("state move net edge");
    wait_applied(&net, "edge");
    assert_eq!(net.record(), "made a\n");
    assert!(!net.site.path().join("states/net").exists());
    net.ok("task destroy -auto-approve -delete edge");
    rename(&mut net, "fresh", &[0], &backend);
    wait_applied(&net, "fresh");
    net.site.end();
}

#[test]
fn a_leader_with_an_outdated_module_input_keeps_the_newer_revision() {
    let mut net = Net::found("");
    net.ok("pause");
    net.site.shape.more = net.task_block("net", "module_input \"members\" {}");
    let reload = |agent: usize| {
        net.site.configure(agent);
        String::from_utf8(net.site.command(agent, &["reload"]).stdout).unwrap()
    };
    let (follower, leader) = (reload(2), reload(0));
    assert!(
        follower.contains(
            "waits: task net does not use this agent's configuration files, which are not yet loaded on a1, a2"
        ),
        "{follower}"
    );
    assert!(leader.contains("net has revision 2"), "{leader}");
    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    let shown = String::from_utf8(net.site.command(1, &["task", "show", "net"]).stdout).unwrap();
    assert!(shown.contains("validates revision 2") && net.task("net")["holds"][0].is_null(), "{shown}");
    net.site.end();
}

#[test]
fn a_rename_is_found_when_its_mistyped_module_is_corrected() {
    let mut net = Net::found("");
    net.site.shape.more = net.task_block("edge", "").replace("/module", "/mistyped");
    net.site.configure(0);
    assert!(net.site.command(0, &["reload"]).status.success());
    eventually("the run failed", || net.task("edge")["status"] == "errored");
    rename(&mut net, "edge", &[0], "");
    wait_held(&net, "edge", "net");
    assert_eq!(net.record(), "made a\n");
    net.site.end();
}

#[test]
fn restoring_a_snapshot_from_before_a_rename_holds_the_renamed_task() {
    let mut net = Net::found("");
    let file = net.site.path().join("before.snap").display().to_string();
    net.ok(&format!("snapshot save {file}"));
    rename(&mut net, "edge", &[0, 1, 2], "");
    wait_held(&net, "edge", "net");
    net.ok("state move net edge");
    wait_applied(&net, "edge");
    net.ok(&format!("snapshot restore -force -auto-approve {file}"));
    eventually("edge is held", || net.task("edge")["holds"][0]["reason"] == "outdated-files");
    net.ok("resume");
    net.ok("task delete -auto-approve net");
    net.ok("state move net edge");
    net.ok("task deploy -auto-approve edge");
    assert_eq!(net.record(), "made a\n");
    net.site.end();
}
