//! Changes at run time outlive the leader: flags, deleted tasks, events. Also reloads.

use serde_json::{Value, json};
use test_support::{Site, SiteConfig, Task, eventually};

fn enabled(site: &Site, number: usize, task: &str) -> Option<bool> {
    site[number].tasks()?.get(task).map(|task| task.enabled)
}

fn names(site: &Site, number: usize) -> Vec<String> {
    site[number].tasks().map_or_default(|tasks| tasks.into_keys().collect())
}

#[test]
fn task_disable_and_delete_through_a_follower_survive_failover() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick"), Task::once("flag"), Task::once("gone")]);
    site.bootstrap();
    site.wait_all_succeeded(0);
    assert_eq!(site[2].send("PATCH", "/v1/tasks/flag", Some(&json!({"enabled": false}))).unwrap().status, 200);
    assert_eq!(site[1].send("DELETE", "/v1/tasks/gone", None).unwrap().status, 202);
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    eventually("the next leader shows its tasks", || !names(&site, 2).is_empty());
    assert_eq!(enabled(&site, 2, "flag"), Some(false));
    assert_eq!(names(&site, 1), ["flag", "tick"]);
    // The leader after that has the changes too, although it was away when they were made.
    site.start(0);
    site.wait_leader(0, &[0, 1, 2]);
    eventually("the first leader shows its tasks", || !names(&site, 0).is_empty());
    assert_eq!((enabled(&site, 0, "flag"), names(&site, 0)), (Some(false), vec!["flag".to_owned(), "tick".to_owned()]));
    site.end();
}

#[test]
fn task_flags_and_events_survive_killing_all_agents() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick"), Task::once("flag")]);
    site.bootstrap();
    site.wait_all_succeeded(0);
    assert_eq!(site[0].send("PATCH", "/v1/tasks/flag", Some(&json!({"enabled": false}))).unwrap().status, 200);
    let before = events(&site, 0, "flag");
    assert!(!before.is_empty());
    for number in 0..3 {
        site[number].kill_with_guardian();
    }
    for number in 0..3 {
        site.start(number);
    }
    site.wait_leader(0, &[0, 1, 2]);
    eventually("the leader shows its tasks", || !names(&site, 0).is_empty());
    assert_eq!(enabled(&site, 1, "flag"), Some(false));
    assert_eq!(events(&site, 2, "flag"), before, "the same events, on any agent");
    site.end();
}

/// Returns a task's event IDs, latest first.
fn events(site: &Site, number: usize, task: &str) -> Vec<String> {
    let tasks = site[number].tasks().unwrap_or_default();
    let events = tasks.get(task).and_then(|task| task.events.clone()).unwrap_or_default();
    events.into_iter().map(|event| event.id).collect()
}

#[test]
fn a_reload_updates_the_leaders_tasks_and_reports_followers_with_different_files() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick"), Task::once("old")]);
    site.shape.more = String::new();
    site.bootstrap();
    let changed = SiteConfig { tasks: vec![Task::ticking("tick"), Task::once("new")], ..site.shape.clone() };
    site.configure_as(0, &changed);
    let output = site.command(0, &["reload"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("added: new") && text.contains("removed: old"), "{text}");
    // A run of `old` may still be active. The task disappears when the run has ended.
    eventually("a3 shows the tasks of the new files", || names(&site, 2) == ["new", "tick"]);
    let differences = |number: usize| -> Value {
        let answer = site[number].get("/v1/cluster/tasks").expect("an answer");
        serde_json::from_str::<Value>(&answer.body).unwrap()["differences"].clone()
    };
    eventually("a2's files are named", || differences(2)["a2"]["old"] == "only-here");
    let output = site.command(1, &["status"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("the configuration files of a2 differ from the active configuration"), "{text}");
    // A file that cannot be read changes nothing.
    std::fs::write(site[0].config(), "task {").unwrap();
    let output = site.command(0, &["reload"]);
    assert!(!output.status.success());
    assert_eq!(names(&site, 2), ["new", "tick"]);
    site.end();
}

#[test]
fn a_restarted_follower_does_not_report_the_changes_that_it_missed_as_differences() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("edited"), Task::once("omitted")]);
    site.shape.more = String::new();
    site.bootstrap();
    site.wait_all_succeeded(0);
    assert!(site[2].stop().success());
    site.shape.tasks = vec![Task::ticking("edited"), Task::once("added"), Task::once("omitted")];
    site.configure(0);
    assert!(site.command(0, &["reload"]).status.success());
    site.shape.tasks.pop();
    site.start(2);
    let is_warning = |line: &&str| line.contains("define tasks differently") && line.contains("a3");
    eventually("a3 reports its files", || site[0].log().lines().any(|line| is_warning(&line)));
    let log = site[0].log();
    let warning = log.lines().find(is_warning).unwrap();
    assert_eq!(["edited", "added", "omitted"].map(|task| warning.contains(task)), [false, false, true], "{warning}");
    site.end();
}
