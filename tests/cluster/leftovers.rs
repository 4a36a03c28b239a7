//! The runs of an agent that is killed together with its guardian.

use rustix::process::Signal;
use test_support::processes::{self, Process};
use test_support::{Site, Task, eventually};

/// A single agent whose run has a grandchild in another session, which ignores all signals. Also returns its reaper.
fn running() -> (Site, Process) {
    let mut site = Site::new(1, "calm", "10s", vec![Task { slow_to_stop: true, ..Task::long("long") }]);
    site.bootstrap();
    eventually("the run has its grandchild", || site.resource.runs()[0].orphaned);
    let reaper = || {
        let record = |reaper: &Process| std::fs::read_link(format!("/proc/{}/fd/1", reaper.pid));
        let is_ours = |reaper: &Process| record(reaper).is_ok_and(|record| record.starts_with(site[0].data()));
        processes::marked("run-reaper").into_iter().find(is_ours)
    };
    eventually("the agent has a reaper", || reaper().is_some());
    let reaper = reaper().unwrap();
    (site, reaper)
}

fn of_runs(site: &Site) -> Vec<Process> {
    processes::marked(&format!("{} a1 ", site.resource.record.display()))
}

#[test]
fn orphaned_run_processes_are_terminated_without_an_agent_restart() {
    let (site, reaper) = running();
    site[0].kill_with_guardian();
    eventually("the run and the reaper have ended", || of_runs(&site).is_empty() && !reaper.is_alive());
    site.end();
}

#[test]
fn without_the_reaper_orphans_are_interrupted_by_the_kernel_or_killed_on_restart() {
    let (mut site, reaper) = running();
    reaper.signal(Signal::KILL);
    site[0].kill_with_guardian();
    eventually("the first process is interrupted", || site.resource.runs()[0].interrupted);
    let left = of_runs(&site);
    assert!(!left.is_empty(), "the grandchild lives");
    site.start(0);
    assert!(!left.iter().any(|process| process.is_alive()), "it is gone before the agent answers");
    site[0].wait_log("killed orphaned run processes left by the previous agent");
    site.end();
}
