//! Commands that are skipped, because a trigger left their inputs unchanged.

use std::sync::Arc;

use super::*;

impl World {
    /// Ends the oldest attempt as an agent does: it is skipped if its inputs have the fingerprint of the last success.
    pub(super) fn execute(&mut self) -> String {
        let start = self.starts.remove(0);
        let fingerprint = *blake3::hash(&start.inputs.document(&start.spec).to_bytes()).as_bytes();
        if start.skip_if_fingerprint == Some(fingerprint) {
            self.finish(&start, Outcome::Unchanged);
            return format!("{} skipped", start.task);
        }
        self.tasks.run(start.run).record_started(self.now);
        self.record_end(&start, Some(fingerprint));
        self.finish(&start, Outcome::Success);
        format!("{} {}", start.task, start.trigger.as_str())
    }

    pub(super) fn execute_all(&mut self) -> Vec<String> {
        std::iter::from_fn(|| (!self.starts.is_empty()).then(|| self.execute())).collect()
    }

    /// Lists the instance `a:1` of a service, whose health check has this output.
    pub(super) fn check_prints(&mut self, name: &str, output: u64) {
        let instance = Instance { name: name.to_owned(), revision: output, ..listed("a:1").instances()[0].clone() };
        self.data(&service(name), Data::Services(Arc::new(vec![instance])));
    }

    /// Makes the agent a new leader that has only the stored data.
    pub(super) fn restart(&mut self) {
        let mut histories = BTreeMap::new();
        for spec in self.tasks.view().all_specs() {
            let mut history = self.tasks.view().history(&spec.name).unwrap().clone();
            history.last_success.inputs_taken_at = None;
            history.last_success.results = None;
            histories.insert(spec.name.clone(), history);
        }
        self.lose();
        self.tasks.failover().restore(histories, &BTreeSet::new());
        self.fail_over(2);
    }
}

/// Creates a leader whose tasks have applied the instance `a:1` of `web`.
pub(super) fn in_sync(tasks: Vec<TaskSpec>, min_interval: u64) -> World {
    let mut world = site(tasks, min_interval);
    world.check_prints("web", 0);
    world.execute_all();
    world
}

#[test]
fn check_output_runs_neither_a_command_nor_the_task_after_it() {
    let mut commit = command("commit");
    commit.run.rollout.after.insert("fw".into());
    let mut world = in_sync(vec![on_services("fw", &["web"]), commit], 0);
    world.check_prints("web", 1);
    assert_eq!(world.execute_all(), ["fw skipped"]);
    assert!(world.events("fw")[0].is_skipped);
    world.register("a:1 b:1");
    assert_eq!(world.execute_all(), ["fw services", "commit after"]);
    world.request("fw").unwrap();
    assert_eq!(world.execute_all(), ["fw request", "commit after"]);
}

#[test]
fn a_skip_uses_no_min_interval() {
    let task = TaskSpec { run: at("lb", &["x"]).run, ..on_services("lb", &["web"]) };
    let mut world = in_sync(vec![task], 30);
    world.pass(30.0);
    world.check_prints("web", 1);
    assert_eq!(world.execute_all(), ["lb skipped"]);
    world.register("a:1 b:1");
    assert_eq!(world.execute_all(), ["lb services"]);
}

#[test]
fn check_output_that_arrives_before_a_failover_run_reaches_a_command_that_reads_it() {
    for is_tracked in [false, true] {
        let mut task = on_services("lb", &["web"]);
        task.run.applies_unchanged = true;
        task.run.keeps_instances = is_tracked;
        task.run.rollout.targets.insert("x".to_owned());
        let mut world = in_sync(vec![at("busy", &["x"]), task], 0);
        world.restart();
        world.check_prints("web", 0);
        world.check_prints("web", 1);
        world.execute();
        assert_eq!((world.starts[0].trigger, world.starts[0].skip_if_fingerprint), (Trigger::Services, None));
    }
}
