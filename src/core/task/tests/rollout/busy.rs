//! Drift checks, repeats and corrections of tasks that are never idle.

use super::*;

fn drifting(mut task: TaskSpec, corrects: bool) -> World {
    task.run.drift = Some(Drift { every: Duration::from_mins(1), corrects });
    let mut world = site(vec![task], 0);
    world.register("stable:1");
    world.apply_all();
    world
}

fn incremental(is_module: bool) -> TaskSpec {
    let mut task = on_services("t", &["web"]);
    (task.run.skips_refresh, task.run.lists_changes) = (is_module, !is_module);
    if is_module { module(task) } else { task }
}

impl World {
    /// Keeps `t` busy for 200 s with runs of ten seconds, which end as `outcome` says. Returns when the full ones began.
    fn full_runs_while_busy(&mut self, outcome: fn(u64) -> Outcome) -> Vec<u64> {
        let mut full_runs = Vec::new();
        self.register("stable:1 restless:1");
        for second in (0..200).step_by(10) {
            let start = &self.starts[0];
            let adds_all = start.instance_changes.as_ref().is_some_and(|changes| changes.added.len() == 2);
            full_runs.extend((adds_all || start.spec.module().is_some() && !start.skips_refresh).then_some(second));
            self.pass(10.0);
            self.register(&format!("stable:1 restless:{}", second + 2));
            self.end("t", outcome(second));
        }
        full_runs
    }

    /// Changes only the output of the health checks.
    fn make_noise(&mut self, revision: u64) {
        let noisy = listed("stable:1").instances().iter().map(|it| Instance { revision, ..it.clone() }).collect();
        self.data(&service("web"), Data::Services(std::sync::Arc::new(noisy)));
    }
}

#[test]
fn a_busy_task_makes_one_full_run_per_interval_only_if_it_corrects_drift() {
    for is_module in [true, false] {
        assert_eq!(drifting(incremental(is_module), true).full_runs_while_busy(|_| Outcome::Success), [60, 130]);
    }
    assert_eq!(drifting(incremental(true), false).full_runs_while_busy(|_| Outcome::Success), [0_u64; 0]);
}

#[test]
fn a_correction_that_is_interrupted_does_not_restart_the_interval() {
    let outcome = |second| if second == 60 { Outcome::Interrupted("lost".to_owned()) } else { Outcome::Success };
    assert_eq!(drifting(incremental(false), true).full_runs_while_busy(outcome), [60, 70, 140]);
}

#[test]
fn retries_of_a_command_with_changes_do_not_restart_the_interval() {
    let mut task = without_retry(incremental(false));
    task.run.retry_later =
        RetryLater { enabled: Some(true), base: Duration::from_secs(20), cap: Duration::from_secs(20) };
    let mut world = drifting(task, true);
    for port in [1, 2] {
        world.register(&format!("stable:1 restless:{port}"));
        world.end("t", failure());
        world.pass(20.0);
        world.end("t", Outcome::Success);
    }
    world.pass(20.0);
    assert_eq!(world.take_starts(), ["t drift 0"]);
}

#[test]
fn a_run_that_replaces_an_overdue_check_is_not_skipped() {
    for corrects in [true, false] {
        let mut world = drifting(module(on_services("t", &["web"])), corrects);
        world.request("t").unwrap();
        let start = world.started();
        world.record_end(&start, Some([1; 32]));
        world.finish(&start, Outcome::Success);
        world.pass(60.0);
        world.register("stable:2");
        world.register("stable:1");
        world.end("t", crate::task::CancelReason::Preempted.into());
        assert_eq!(world.started().skip_if_fingerprint.is_none(), corrects);
    }
}

#[test]
fn changes_that_alter_no_input_displace_no_check_and_run_after_it() {
    for buffer in [None, Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(90) })] {
        let mut world = drifting(module(TaskSpec { buffer, ..on_services("t", &["web"]) }), false);
        let mut second = 0;
        while world.starts.first().is_none_or(|start| start.trigger != Trigger::DriftCheck) {
            second += 1;
            world.make_noise(second);
            world.pass(1.0);
            if world.starts.first().is_some_and(|start| start.trigger == Trigger::Services) {
                world.make_noise(second + 1_000);
                world.end("t", Outcome::Unchanged);
            }
            assert!(second <= 60, "{buffer:?}");
        }
        world.pass(25.0);
        assert_eq!(world.preempted, []);
        world.end("t", Outcome::Success);
        assert_eq!(world.take_starts(), ["t services 0"]);
    }
}

#[test]
fn a_change_that_alters_no_input_during_a_failing_run_does_not_delay_its_retry() {
    let buffer = Some(Buffer { min: Duration::from_mins(5), max: Duration::from_mins(20) });
    let mut world = drifting(without_retry(module(TaskSpec { buffer, ..on_services("t", &["web"]) })), false);
    world.request("t").unwrap();
    world.make_noise(1);
    world.end("t", failure());
    world.pass(10.0);
    assert_eq!(world.take_starts(), ["t retry 0"]);
}

#[test]
fn a_request_interrupts_a_check_that_noise_waits_for() {
    let mut world = drifting(module(on_services("t", &["web"])), false);
    world.pass(60.0);
    world.make_noise(1);
    assert_eq!(world.preempted, []);
    world.request("t").unwrap();
    assert_eq!(world.preempted.len(), 1);
}

#[test]
fn a_change_that_alters_no_input_does_not_replace_a_waiting_repeat() {
    let mut world = drifting(incremental(false), true);
    world.tasks.obstacles().set_pause(Some(pause()));
    world.pass(60.0);
    world.make_noise(1);
    world.tasks.obstacles().set_pause(None);
    world.pass(0.0);
    assert_eq!(world.starts[0].trigger, Trigger::Drift);
    assert_eq!(world.apply_all().len(), 1);
}
