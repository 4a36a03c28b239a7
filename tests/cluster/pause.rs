//! Pausing the cluster. Profile `calm`.

use std::process::Output;

use quorate::api::bodies::{ClusterTasksBody, PauseStatus};
use test_support::{Site, Task, eventually};

#[test]
fn a_pause_survives_failover_and_each_task_catches_up_once() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("web")]);
    // One initial voter is enough, even if it is not the leader.
    site[2].launcher = ["sh", "-c", r#"exec "$@" -paused"#, "sh"].map(str::to_owned).into();
    site.start_all();
    site.wait_leader(0, &[0, 1, 2]);
    wait_held(&site, 1, "web");
    assert_eq!(status(&site, 1).pause.unwrap().by, "start -paused");

    let reason = "move \"rack\"\n\u{1b}[2J";
    said(&site.command(2, &["pause", "-reason", reason, "-for", "1d"]));
    let refused = site.command(1, &["task", "run", "web"]);
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.status.code() == Some(11) && error.contains("move \"rack\"") && error.contains("-force"),
        "{error}"
    );
    let screen = said(&site.command(1, &["status"]));
    assert!(screen.contains("\nPAUSED") && screen.contains("left)") && !screen.contains('\u{1b}'), "{screen}");
    let metrics = site[0].get("/metrics").unwrap().body;
    assert!(metrics.contains("quorate_paused 1") && metrics.contains(r#"reason="move \"rack\"\\n"#), "{metrics}");

    site.shape.tasks.push(Task::once("new"));
    for number in 0..3 {
        site.configure(number);
        said(&site.command(number, &["reload"]));
    }
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    wait_held(&site, 2, "new");
    assert_eq!(status(&site, 2).pause.unwrap().reason, reason);
    assert!(site.resource.runs().is_empty());

    said(&site.command(2, &["task", "run", "-force", "web"]));
    eventually("the forced run is over", || tasks(&site, 1).is_some_and(|it| !it.tasks[0].events.is_empty()));
    assert!(site.resource.runs_of("new").is_empty());

    said(&site.command(2, &["pause", "-for", "300ms"]));
    site.wait_all_succeeded(1);
    assert!(!status(&site, 1).paused);
    assert_eq!(["web", "new"].map(|task| site.resource.runs_of(task).len()), [1, 1]);
    assert!(said(&site.command(2, &["resume"])).contains("not paused"));

    // The flag is still on the command line, and the cluster is not new.
    site[2].kill();
    site.start(2);
    site.wait_leader(1, &[1, 2]);
    site.wait_view(1, "a3 is alive", |view| view.members.iter().any(|m| m.id == "a3" && m.healthy));
    said(&site.command(1, &["step-down"]));
    site.wait_leader(2, &[1, 2]);
    assert!(!status(&site, 2).paused);
    site.end();
}

fn said(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn status(site: &Site, number: usize) -> PauseStatus {
    site[number].get("/v1/cluster/pause").unwrap().json()
}

fn tasks(site: &Site, number: usize) -> Option<ClusterTasksBody> {
    let answer = site[number].get("/v1/cluster/tasks")?;
    (answer.status == 200 && answer.stale_since.is_none()).then(|| answer.json())
}

fn wait_held(site: &Site, number: usize, task: &str) {
    eventually(&format!("{task} waits for the end of the pause"), || {
        let mut all = tasks(site, number).into_iter().flat_map(|it| it.tasks);
        all.any(|it| it.name == task && it.activity.why.is_some_and(|why| why.contains("pause")))
    });
}
