//! Targets, windows, order and outputs, as the scheduler applies them.

mod affected;
mod buffers;
mod busy;
mod early_runs;
mod extra_attempts;
mod incremental;
mod keep;
mod next;
mod order;
mod order_only;
mod outages;
mod outputs;
mod per_service;
mod pools;
mod queue;
mod repeats;
mod saved_progress;
mod skips;
mod slots;
mod stalls;
mod successors;
mod wait;

use super::data::{named, on_services, service};
use super::*;
use crate::rollout::{Outputs, RolloutBlocks, RolloutOrder, Target, Targets, Window};
use crate::rules::Rules;

#[test]
fn the_longest_waiting_task_acquires_all_its_targets() {
    let mut world = site(vec![at("a", &["x"]), at("b", &["y"]), at("both", &["x", "y"])], 0);
    for task in ["a", "b", "both", "a"] {
        world.pass(1.0);
        world.request(task).unwrap();
    }
    assert!(world.obstacle("both", ObstacleKind::Target).text.contains("in use by"));
    world.end("a", Outcome::Success);
    assert_eq!(world.active(), ["b"], "the second run of a does not overtake");
    world.end("b", Outcome::Success);
    assert_eq!(world.active(), ["both"]);
    world.end("both", Outcome::Planned("a plan that waits holds nothing".to_owned()));
    assert_eq!(world.active(), ["a"]);
}

#[test]
fn a_new_leader_gives_a_target_first_to_the_task_that_is_behind_longest() {
    let watching = |name: &str| TaskSpec { condition: on_services(name, &[name]).condition, ..at(name, &["x"]) };
    let mut world = site(vec![watching("a"), watching("b"), watching("c")], 0);
    for name in ["a", "b", "c"] {
        world.data(&service(name), listed(""));
    }
    world.apply_all();
    world.tasks.obstacles().begin_transfer();
    for name in ["c", "b"] {
        world.pass(1.0);
        world.data(&service(name), listed("new:1"));
    }
    world.lose();
    world.lead(2);
    assert_eq!(world.apply_all(), ["c new:1", "b new:1", "a"]);
}

#[test]
fn a_drift_check_gives_up_its_target_and_is_repeated() {
    let mut checked = at("checked", &["x"]);
    checked.run.drift = Some(Drift { every: Duration::from_hours(1), corrects: false });
    let mut world = site(vec![checked, at("same", &["x"]), at("other", &["y"])], 0);
    world.pass(3600.0);
    world.request("other").unwrap();
    world.end("other", Outcome::Success);
    assert_eq!(world.preempted, []);
    world.request("same").unwrap();
    assert_eq!(world.preempted.len(), 1);
    world.end("checked", crate::task::CancelReason::Preempted.into());
    world.end("same", Outcome::Success);
    world.pass(60.0);
    assert_eq!(world.active(), ["checked"]);
}

#[test]
fn a_blocked_task_does_not_reserve_its_target() {
    let mut world = site(vec![at("a", &["x"]), at("b", &["x"]), at("lost", &["x", "unknown"])], 0);
    world.tasks.obstacles().set_obstacle(&"a".into(), ObstacleKind::RenameCheck.self_clearing("not yet"));
    world.request("a").unwrap();
    world.request("b").unwrap();
    assert_eq!(world.active(), ["b"]);
    assert!(world.obstacle("lost", ObstacleKind::Undefined).text.contains("target \"unknown\""));
}

#[test]
fn min_interval_delays_later_runs_and_new_changes_do_not_extend_it() {
    let mut world = site(vec![TaskSpec { condition: on_members("", None).condition, ..at("a", &["x"]) }], 30);
    world.pass(30.0);
    world.members(&["b"]);
    let due = world.in_seconds(30.0);
    world.end("a", failure());
    for member in ["c", "d"] {
        world.pass(14.5);
        world.members(&[member]);
        assert_eq!(world.obstacle("a", ObstacleKind::Target).until(), Some(due), "the retry waits too");
    }
    world.pass(1.0);
    world.end("a", Outcome::Success);
    world.tasks.begin_one_off(at("a", &["x"]), RunKind::Inspect, None, world.now).unwrap();
    world.pass(29.0);
    assert_eq!(world.starts, [], "an inspection waits too");
    world.pass(1.0);
    assert_eq!(world.started().kind, RunKind::Inspect);
}

#[test]
fn a_reloaded_min_interval_applies_to_a_waiting_task() {
    let mut world = site(vec![at("a", &["x"])], 30);
    world.request("a").unwrap();
    let target = Target { max_parallel: 1, min_interval: Duration::from_secs(10) };
    world.tasks.set_rollout_blocks(RolloutBlocks { targets: [("x".to_owned(), target)].into(), ..Default::default() });
    world.pass(9.0);
    assert_eq!(world.starts, []);
    world.pass(1.0);
    assert_eq!(world.active(), ["a"]);
}

#[test]
fn no_retry_starts_after_the_window_and_the_task_catches_up_in_the_next() {
    let mut task = on_members("a", None);
    task.run.rollout.only_in.insert("hourly".to_owned());
    let mut world = site(vec![task], 0);
    world.members(&["b"]);
    world.pass(600.0);
    world.end("a", failure());
    assert_eq!(world.obstacle("a", ObstacleKind::Window).until(), Some(world.in_seconds(3_000.0)));
    world.pass(2_999.0);
    assert_eq!(world.starts, []);
    world.pass(1.0);
    assert_eq!(world.take_starts(), ["a members 1"]);
}

#[test]
fn additions_apply_in_chain_order_and_removals_in_reverse() {
    let mut world = chain(&["fw", "lb", "dns"]);
    world.register("a:1 b:1");
    assert_eq!(world.apply_all(), ["fw a:1 b:1", "lb a:1 b:1", "dns a:1 b:1"]);
    world.register("b:1");
    let text = world.obstacle("lb", ObstacleKind::Order).text;
    assert!(
        text.starts_with("task 'dns' must remove 1 instance first; to limit this wait, set `remove_within`"),
        "{text}"
    );
    assert_eq!(world.apply_all()[..3], ["dns b:1", "lb b:1", "fw b:1"]);
}

#[test]
fn an_instance_that_moves_is_removed_and_then_added() {
    let mut world = chain(&["fw", "lb"]);
    world.register("a:2");
    assert_eq!(world.apply_all(), ["lb", "fw a:2", "lb a:2"]);
}

#[test]
fn a_failing_upstream_task_delays_additions_but_not_removals() {
    let mut world = chain(&["fw", "lb"]);
    world.register("a:1 z:1");
    world.apply_all();
    world.register("b:1 z:1");
    world.end("fw", failure());
    assert_eq!(world.end("lb", Outcome::Success), "lb z:1");
    // The firewall is removing the instance that returns.
    world.register("a:1 z:1");
    assert_eq!(world.end("fw", failure()), "fw b:1 z:1");
    assert_eq!(world.obstacle("lb", ObstacleKind::Order).text, "task 'fw' must add 1 instance first");
    assert_eq!(world.apply_all(), ["fw a:1 z:1", "lb a:1 z:1"]);
}

#[test]
fn a_guard_in_a_chain_needs_attention_only_once_and_only_for_a_real_loss() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[1].guards.min_instances = Some(2);
    let mut world = site(tasks, 0);
    world.register("a:1 b:1");
    world.apply_all();
    world.register("c:1 d:1");
    assert_eq!(world.active(), ["fw"], "the new instances are on their way");
    assert_eq!(world.apply_all()[..2], ["fw a:1 b:1 c:1 d:1", "lb c:1 d:1"]);
    world.register("c:1");
    world.request("lb").unwrap();
    assert_eq!(world.apply_all(), ["lb c:1", "fw c:1", "lb c:1"]);
    assert_eq!(world.notifications, ["guard", "in-sync"]);
    world.register("c:2 d:1");
    assert_eq!(world.obstacle("lb", ObstacleKind::Guard).command(), None, "the source has enough");
    assert_eq!(world.apply_all(), ["fw c:2 d:1", "lb c:2 d:1"]);
}

#[test]
fn a_new_upstream_task_does_not_remove_existing_downstream_instances() {
    let mut world = chain(&["lb"]);
    world.replace(linked(&["fw", "lb"]));
    world.register("a:1 b:1");
    world.end("fw", failure());
    world.request("lb").unwrap();
    assert_eq!(world.end("lb", Outcome::Success), "lb a:1");
}

#[test]
fn chain_order_for_additions_and_removals_is_enforced_after_a_restore() {
    let mut world = chain(&["fw", "lb"]);
    let mut stored = BTreeMap::new();
    while let Some((task, progress)) = world.tasks.poll_unsaved_progress() {
        stored.insert(task, progress.unwrap().clone());
    }
    world.lose();
    world.register("b:1");
    world
        .tasks
        .failover()
        .restore_rollout(RolloutOrder::new(stored, Epoch(9), Epoch(9), Rules::default()), Targets::default());
    world.lead(9);
    assert_eq!(world.active(), ["fw"]);
    assert_eq!(world.apply_all()[..3], ["fw a:1 b:1", "lb b:1", "fw b:1"]);
}

#[test]
fn an_instance_waits_until_it_is_known_whether_the_upstream_query_matches_it() {
    let mut tasks = linked(&["fw", "lb"]);
    let Condition::Services { services: Services::Names(names), .. } = &mut tasks[0].condition else { panic!() };
    names[0].query.filter = "public in Service.Tags".to_owned();
    let filtered = tasks[0].queries().remove(0);
    let mut world = site(tasks, 0);
    world.data(&filtered, listed(""));
    world.register("");
    world.apply_all();
    world.register("private:1 public:1");
    world.pass(1.0);
    world.data(&filtered, listed("public:1"));
    assert_eq!(world.active(), ["fw"]);
    world.pass(9.0);
    assert_eq!(world.end("lb", Outcome::Success), "lb private:1");
    assert_eq!(world.apply_all(), ["fw public:1", "lb private:1 public:1"]);
}

#[test]
fn a_downstream_task_waits_for_outputs_and_runs_after_each_upstream_success() {
    let mut commit = TaskSpec { inputs: vec![ModuleInput::Outputs(["fw".into()].into())], ..command("commit") };
    commit.run.rollout.after.insert("fw".into());
    let mut world = World::new(vec![commit, without_retry(module(on_members("fw", None)))]);
    world.members(&["a"]);
    world.lead(1);
    assert!(world.obstacle("commit", ObstacleKind::NoOutputs).text.contains("'fw'"));
    for (member, succeeds) in [("b", false), ("c", true), ("d", false), ("e", true)] {
        let outputs = Outputs { values: [("last".to_owned(), member.into())].into(), ..Outputs::default() };
        assert!(world.active() == ["fw"] && world.starts[0].inputs.exports_outputs);
        world.tasks.run(world.starts[0].run).record_outputs(&world.starts[0].task, outputs.clone());
        world.members(&[member]);
        world.end("fw", if succeeds { Outcome::Success } else { failure() });
        if succeeds {
            let start = world.starts.iter().find(|start| start.task == "commit").unwrap();
            assert_eq!((&*start.inputs.outputs["fw"], start.skip_if_fingerprint), (&outputs, None));
            world.end("commit", Outcome::Success);
        }
    }
}

fn failure() -> Outcome {
    Outcome::Failure("the device does not answer".to_owned())
}

fn at(name: &str, targets: &[&str]) -> TaskSpec {
    let mut task = command(name);
    task.run.rollout.targets = targets.iter().map(|target| (*target).to_owned()).collect();
    task
}

/// Creates a leader with the targets `x` and `y`, and a window for the first minute of each hour that just opened.
fn site(tasks: Vec<TaskSpec>, min_interval: u64) -> World {
    let target = Target { max_parallel: 1, min_interval: Duration::from_secs(min_interval) };
    let window = Window { cron: Cron::in_zone("0 * * * *", Some("UTC")).unwrap(), duration: Duration::from_mins(1) };
    let targets = ["x", "y"].map(|name| (name.to_owned(), target)).into();
    let mut world = World::new(tasks);
    world.tasks.set_rollout_blocks(RolloutBlocks {
        targets,
        windows: [("hourly".to_owned(), window)].into(),
        ..Default::default()
    });
    world.members(&["a"]);
    world.lead(1);
    world.apply_all();
    world
}

/// Tasks that watch `web`, each after the one before.
fn linked(names: &[&str]) -> Vec<TaskSpec> {
    let mut tasks: Vec<TaskSpec> = names.iter().map(|name| without_retry(on_services(name, &["web"]))).collect();
    for (task, earlier) in tasks.iter_mut().skip(1).zip(names) {
        task.run.rollout.after.insert((*earlier).into());
    }
    tasks
}

/// Creates a chain of tasks that have applied the instance `a:1`.
fn chain(names: &[&str]) -> World {
    let mut world = site(linked(names), 0);
    world.register("a:1");
    assert_eq!(world.apply_all(), names.iter().map(|name| format!("{name} a:1")).collect::<Vec<_>>());
    world
}

/// Instances, each written as `id:port`.
fn listed(text: &str) -> Data {
    let instance = |(id, port): (&str, &str)| Instance {
        id: id.to_owned(),
        name: "web".to_owned(),
        port: port.parse().unwrap(),
        status: "passing".to_owned(),
        ..Instance::default()
    };
    Data::Services(text.split(' ').filter_map(|word| word.split_once(':')).map(instance).collect::<Vec<_>>().into())
}

impl World {
    fn register(&mut self, instances: &str) {
        self.data(&service("web"), listed(instances));
    }

    fn active(&self) -> Vec<&str> {
        self.starts.iter().map(|start| start.task.as_str()).collect()
    }

    /// Journals and finishes a task's attempt. Returns the task name and the instances that it received.
    fn end(&mut self, task: &str, outcome: Outcome) -> String {
        let start = self.starts.remove(self.active().iter().position(|name| *name == task).expect(task));
        self.tasks.run(start.run).record_started(self.now);
        self.record_end(&start, None);
        self.finish(&start, outcome);
        let instances = start.inputs.data.values().flat_map(|data| data.instances());
        instances.fold(task.to_owned(), |text, it| format!("{text} {}:{}", it.id, it.port))
    }

    /// Finishes runs successfully in start order until none are left.
    fn apply_all(&mut self) -> Vec<String> {
        let next = || self.starts.first().map(|start| start.task.clone()).map(|task| self.end(&task, Outcome::Success));
        std::iter::from_fn(next).collect()
    }

    fn obstacle(&self, task: &str, kind: ObstacleKind) -> Obstacle {
        self.report(task).obstacles.into_iter().find(|it| it.kind == kind).expect(task)
    }
}
