//! Instance changes that run before the default buffer period ends.

use super::*;
use crate::cluster::ClusterVersion;

fn quick(name: &str) -> TaskSpec {
    TaskSpec { buffer: Some(Buffer::DEFAULT), ..without_retry(on_services(name, &["web"])) }
}

fn quick_after(name: &str, earlier: &str) -> TaskSpec {
    let mut task = quick(name);
    task.run.rollout.after.insert(earlier.into());
    task
}

impl World {
    fn resize(&mut self, count: usize) {
        self.register(&(0..count).map(|number| format!("web{number}:1")).collect::<Vec<_>>().join(" "));
    }

    /// Returns the milliseconds until a run starts, in steps of 50.
    fn millis_until_start(&mut self) -> u32 {
        let mut millis = 0;
        while self.starts.is_empty() {
            assert!(millis < 60_000, "no run starts");
            self.pass(0.05);
            millis += 50;
        }
        millis
    }

    fn millis_to_apply(&mut self, count: usize) -> u32 {
        self.resize(count);
        self.millis_until_start()
    }
}

/// Creates a leader whose tasks applied ten instances a minute ago. Its targets have this `min_interval`.
fn pool_with(tasks: Vec<TaskSpec>, min_interval: u64) -> World {
    let mut world = site(tasks, min_interval);
    world.resize(10);
    world.apply_all();
    world.pass(60.0);
    world.apply_all();
    world
}

fn pool(tasks: Vec<TaskSpec>) -> World {
    pool_with(tasks, 0)
}

#[test]
fn an_addition_or_a_removal_runs_after_a_quarter_of_a_second() {
    for count in [11, 9, 5] {
        assert_eq!(pool(vec![quick("lb")]).millis_to_apply(count), 250);
    }
}

#[test]
fn further_changes_delay_an_early_run_until_a_second_after_the_first() {
    let mut world = pool(vec![quick("lb")]);
    for count in 11..15 {
        world.resize(count);
        world.pass(0.2);
    }
    assert_eq!(world.millis_to_apply(15), 200);
}

#[test]
fn an_early_run_is_five_seconds_after_the_previous_start() {
    let mut world = pool(vec![quick("lb")]);
    world.millis_to_apply(11);
    world.apply_all();
    world.pass(2.0);
    world.resize(12);
    assert_eq!(world.activity("lb"), Activity::Buffering(world.in_seconds(3.0)));
    assert_eq!(world.millis_until_start(), 3_000);
}

#[test]
fn a_new_leader_knows_the_previous_start_and_does_not_count_its_skip() {
    let mut world = pool(vec![quick("lb")]);
    world.millis_to_apply(11);
    world.apply_all();
    world.pass(4.0);
    world.lose();
    world.lead(2);
    let start = world.started();
    world.finish(&start, Outcome::Unchanged);
    assert_eq!(world.millis_to_apply(12), 1_000);
}

#[test]
fn check_output_waits_for_the_default_period_and_delays_no_real_change() {
    let noisy = |revision| {
        let instances = listed("a:1").instances().iter().map(|it| Instance { revision, ..it.clone() }).collect();
        Data::Services(std::sync::Arc::new(instances))
    };
    let mut world = site(vec![quick("lb")], 0);
    world.data(&service("web"), noisy(1));
    world.apply_all();
    world.pass(60.0);
    world.data(&service("web"), noisy(2));
    assert_eq!(world.millis_until_start(), 5_000);
    let start = world.started();
    world.finish(&start, Outcome::Unchanged);
    world.data(&service("web"), noisy(3));
    world.pass(1.0);
    world.register("a:1 b:1");
    assert_eq!(world.millis_until_start(), 250);
}

#[test]
fn a_task_that_needs_batching_keeps_its_whole_chain_from_running_early() {
    let edits: [fn(&mut TaskSpec); 6] = [
        |task| task.run.has_written_buffer = true,
        |task| task.inputs.push(ModuleInput::Members),
        |task| task.guards.max_change_percent = Some(50),
        |task| task.run.review.approval = Approval::Always,
        |task| task.run.rollout.targets.extend(["x".to_owned()]),
        |task| {
            let members = Condition::Members { use_as_module_input: true };
            task.condition = Condition::Multiple(vec![task.condition.clone(), members]);
        },
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        for position in 0..3 {
            let mut tasks = vec![quick("fw"), quick_after("lb1", "fw"), quick_after("lb2", "fw")];
            edit(&mut tasks[position]);
            assert_eq!(pool_with(tasks, 6).millis_to_apply(9), 5_000, "edit {number} of task {position}");
        }
    }
}

#[test]
fn a_chain_of_quick_tasks_runs_early_beside_a_task_that_does_not() {
    let mut lb = quick_after("lb", "fw");
    lb.run.rollout.targets.insert("x".to_owned());
    let mut written = quick("written");
    written.run.has_written_buffer = true;
    let mut world = pool_with(vec![quick("fw"), lb, written], 5);
    assert_eq!(world.millis_to_apply(11), 250);
    let applied = world.apply_all();
    assert!(applied.len() == 2 && applied[1].starts_with("lb") && applied[1].ends_with("web10:1"), "{applied:?}");
}

#[test]
fn a_top_level_buffer_period_or_an_older_cluster_version_has_no_early_runs() {
    let mut world = pool(vec![quick("lb")]);
    world.tasks.set_rollout_blocks(RolloutBlocks { has_buffer_period: true, ..RolloutBlocks::default() });
    assert_eq!(world.millis_to_apply(11), 5_000);

    let mut world = pool(vec![quick("lb")]);
    world.tasks.handle_version(&ClusterVersion { number: 13, older_agents: Vec::new() });
    assert_eq!(world.millis_to_apply(11), 5_000);
}

#[test]
fn a_change_during_a_run_is_early_only_if_that_run_is_quick_and_succeeds() {
    for (seconds, outcome, millis) in
        [(1.0, Outcome::Success, 4_000), (6.0, Outcome::Success, 5_000), (1.0, failure(), 5_000)]
    {
        let mut world = pool(vec![quick("lb")]);
        world.millis_to_apply(11);
        world.tasks.run(world.starts[0].run).record_started(world.now);
        world.pass(seconds);
        world.resize(12);
        let start = world.started();
        world.finish(&start, outcome);
        assert_eq!(world.millis_until_start(), millis);
    }
}

#[test]
fn a_failing_task_is_not_started_more_often_by_its_chain() {
    let mut world = pool(vec![quick("fw"), quick_after("lb", "fw")]);
    world.millis_to_apply(11);
    world.end("fw", Outcome::Success);
    world.end("lb", failure());
    world.pass(30.0);
    assert_eq!(world.millis_to_apply(12), 5_000);
}

#[test]
fn a_service_that_lost_more_than_half_within_twenty_seconds_waits() {
    for (seconds, millis) in [(19.0, 5_000), (20.0, 250)] {
        let mut world = pool(vec![quick("lb")]);
        assert_eq!(world.millis_to_apply(6), 250);
        world.apply_all();
        world.pass(seconds - 0.25);
        assert_eq!(world.millis_to_apply(4), millis);
    }
}

#[test]
fn a_check_that_breaks_on_one_instance_after_another_leaves_at_least_half() {
    let mut task = quick("lb");
    task.guards.min_instances = Some(2);
    let mut world = pool(vec![task]);
    for count in (0..10).rev() {
        world.resize(count);
        world.pass(1.0);
        world.apply_all();
    }
    world.pass(60.0);
    assert_eq!((world.report("lb").applied_instances, world.reason("lb")), (Some(9), Some("guard")));
}

#[test]
fn the_end_of_a_guard_waits_for_the_default_period() {
    let mut task = quick("lb");
    task.guards.min_instances = Some(8);
    let mut world = pool(vec![task]);
    world.resize(7);
    world.pass(60.0);
    world.resize(8);
    world.pass(0.1);
    assert_eq!(world.millis_to_apply(9), 5_000);
}

#[test]
fn no_early_run_starts_while_a_loss_is_being_confirmed() {
    let mut world = pool(vec![quick("lb")]);
    world.resize(9);
    world.tasks.inputs().handle_confirming(&service("web"), true);
    world.pass(2.0);
    assert_eq!(world.starts, []);
    world.tasks.inputs().handle_confirming(&service("web"), false);
    world.drain();
    assert_eq!(world.active(), ["lb"]);
}

#[test]
fn an_early_run_that_waits_for_its_target_is_withdrawn_when_its_service_collapses() {
    let mut task = quick("lb");
    task.run.rollout.targets.insert("x".to_owned());
    let mut world = pool(vec![task, at("other", &["x"])]);
    world.request("other").unwrap();
    world.resize(9);
    world.pass(1.0);
    world.resize(3);
    world.end("other", Outcome::Success);
    assert_eq!(world.millis_until_start(), 5_000);
}
