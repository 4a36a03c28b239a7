//! With `order_only`, a task follows the order of its chain, but only its own inputs trigger it.

use super::*;

#[test]
fn a_replaced_instance_runs_only_its_own_task_in_chain_order() {
    let mut world = fleet();
    world.register("a:1 b:1");
    assert_eq!(world.apply_all(), ["fw a:1 b:1", "web a:1 b:1"]);
    world.register("b:1");
    assert_eq!(world.apply_all(), ["web b:1", "fw b:1"]);
    world.register("b:2");
    assert_eq!(world.apply_all(), ["web", "fw b:2", "web b:2"]);
    assert!(["fw", "web", "api"].iter().all(|task| world.report(task).out_of_sync.is_none()));
}

#[test]
fn a_failing_upstream_task_still_delays_additions() {
    let mut world = fleet();
    world.register("a:1 b:1");
    world.end("fw", failure());
    assert_eq!(world.obstacle("web", ObstacleKind::Order).text, "task 'fw' must add 1 instance first");
    assert_eq!(world.report("api").out_of_sync, None);
    world.request("fw").unwrap();
    assert_eq!(world.apply_all(), ["fw a:1 b:1", "web a:1 b:1"]);
}

#[test]
fn an_upstream_success_triggers_only_the_tasks_without_the_key() {
    let mut tasks = fleet_tasks();
    tasks[2].run.rollout.order_only = false;
    let mut world = running(tasks);
    world.request("fw").unwrap();
    assert_eq!(world.apply_all(), ["fw a:1", "api"]);
}

#[test]
fn a_new_leader_does_not_catch_up_on_upstream_successes() {
    let mut world = fleet();
    world.request("fw").unwrap();
    world.apply_all();
    world.fail_over_with_stored_progress();
    for task in ["web", "api"] {
        assert_eq!(world.report(task).out_of_sync, None, "{task}");
    }
}

#[test]
fn only_changed_outputs_trigger_the_task_that_reads_them() {
    let mut world = reading_outputs(&["fw"]);
    for (value, expected) in [("first", vec![]), ("second", vec!["web a:1"]), ("second", vec![])] {
        world.request("fw").unwrap();
        world.export_value("fw", value, Outcome::Success);
        assert_eq!(world.apply_all(), expected, "{value}");
    }
    world.request("fw").unwrap();
    world.export_value("fw", "third", failure());
    assert_eq!(world.active(), Vec::<&str>::new(), "a failed run has no outputs");
}

#[test]
fn outputs_trigger_the_task_even_if_it_follows_their_producer_indirectly() {
    let mut world = reading_outputs(&["commit"]);
    world.request("fw").unwrap();
    world.export_value("fw", "second", Outcome::Success);
    let start = world.starts.iter().find(|start| start.task == "web").unwrap();
    assert_eq!(start.inputs.outputs["fw"].values["zone"], "second");
    assert_eq!(world.apply_all().len(), 2, "the commit's success causes no further run");
}

#[test]
fn changed_outputs_stay_pending_through_a_failover() {
    let mut world = reading_outputs(&["fw"]);
    world.tasks.obstacles().set_obstacle(&"web".into(), ObstacleKind::RenameCheck.self_clearing("not yet"));
    world.request("fw").unwrap();
    world.export_value("fw", "second", Outcome::Success);
    world.apply_all();
    world.fail_over_with_stored_progress();
    assert!(world.report("web").out_of_sync.is_some());
    let start = world.starts.iter().find(|start| start.task == "web").unwrap();
    assert_eq!((start.skip_if_fingerprint, &start.inputs.outputs["fw"].values["zone"]), (None, &"second".into()));
}

/// A firewall for the services `web` and `api`, and a task for each of them that is ordered after it.
fn fleet_tasks() -> Vec<TaskSpec> {
    let mut tasks =
        vec![on_services("fw", &["web", "api"]), on_services("web", &["web"]), on_services("api", &["api"])];
    for task in &mut tasks[1..] {
        task.run.rollout.after.insert("fw".into());
        task.run.rollout.order_only = true;
    }
    tasks.into_iter().map(without_retry).collect()
}

fn fleet() -> World {
    running(fleet_tasks())
}

/// Creates a leader whose tasks have applied the instance `a:1` of `web`.
fn running(tasks: Vec<TaskSpec>) -> World {
    let mut world = site(tasks, 0);
    world.data(&service("api"), listed(""));
    world.register("a:1");
    assert_eq!(world.apply_all(), ["fw a:1", "web a:1", "api"], "the first runs wait for the firewall");
    world
}

/// `web` reads the outputs of `fw`, and is ordered after these tasks. `commit` follows each success of `fw`.
fn reading_outputs(after: &[&str]) -> World {
    let mut tasks = fleet_tasks();
    tasks[0] = module(without_retry(on_services("fw", &["web"])));
    tasks[1].inputs.push(ModuleInput::Outputs(["fw".into()].into()));
    tasks[1].run.rollout.after = after.iter().map(|name| (*name).into()).collect();
    tasks.truncate(2);
    if after.contains(&"commit") {
        tasks.push(linked(&["fw", "commit"]).remove(1));
    }
    let mut world = site(tasks, 0);
    world.register("a:1");
    world.export_value("fw", "first", Outcome::Success);
    assert!(world.apply_all().contains(&"web a:1".to_owned()));
    world
}

impl World {
    fn export_value(&mut self, task: &str, value: &str, outcome: Outcome) {
        let run = self.starts.iter().find(|start| start.task == task).unwrap().run;
        let outputs = Outputs { values: [("zone".to_owned(), value.into())].into(), ..Outputs::default() };
        self.tasks.run(run).record_outputs(&task.into(), outputs);
        self.end(task, outcome);
    }

    /// Starts the next term with the progress records as another agent would decode them.
    fn fail_over_with_stored_progress(&mut self) {
        let mut stored = BTreeMap::new();
        while let Some((task, progress)) = self.tasks.poll_unsaved_progress() {
            let json = serde_json::to_string(progress.unwrap()).unwrap();
            stored.insert(task, serde_json::from_str(&json).unwrap());
        }
        self.lose();
        let order = RolloutOrder::new(stored, Epoch(2), Epoch(0), Rules::default());
        self.tasks.failover().restore_rollout(order, Targets::default());
        self.lead(2);
    }
}
