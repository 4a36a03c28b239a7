//! Tasks with `changes = true` or `refresh = false`.

use super::*;

const DRIFT: Option<Drift> = Some(Drift { every: Duration::from_mins(1), corrects: true });

fn ipam() -> TaskSpec {
    let mut task = without_retry(on_services("t", &["web"]));
    task.run.lists_changes = true;
    task
}

fn slow_device() -> TaskSpec {
    let mut task = module(on_services("t", &["web"]));
    task.run.skips_refresh = true;
    task
}

/// Creates a leader whose tasks have applied the instances `a:1` and `b:1`.
fn applied(tasks: Vec<TaskSpec>) -> World {
    let mut world = site(tasks, 0);
    world.register("a:1 b:1");
    world.apply_all();
    world
}

impl World {
    /// Finishes the attempt of `t`, and returns the lists in its input as `-REMOVED +ADDED`.
    fn end_with_lists(&mut self, outcome: Outcome) -> String {
        let input = self.starts[0].document().to_map();
        self.end("t", outcome);
        let list = |(sign, name): (char, &str)| {
            let entries = input[name].as_array().unwrap().iter();
            entries.map(move |it| format!("{sign}{}:{}", it["id"].as_str().unwrap(), it["port"]))
        };
        [('-', "removed"), ('+', "added")].into_iter().flat_map(list).collect::<Vec<_>>().join(" ")
    }

    /// Finishes the attempt of `t`, and returns whether it refreshed.
    fn end_with_refresh(&mut self, outcome: Outcome) -> bool {
        let refreshes = !self.starts.iter().find(|start| start.task == "t").unwrap().skips_refresh;
        self.end("t", outcome);
        refreshes
    }

    fn revise(&mut self, number: u64) {
        self.tasks.definitions().set_revision("t", RevisionKey { number, ..RevisionKey::default() });
    }
}

#[test]
fn the_lists_cover_every_attempt_since_the_last_success() {
    let mut world = applied(vec![ipam()]);
    for (instances, outcome, lists) in [
        ("a:1 b:1 c:1", Outcome::Success, "+c:1"),
        ("a:2 c:1", failure(), "-a:1 -b:1 +a:2"),
        ("a:3 b:1 c:1", Outcome::Success, "-a:2 -a:1 +a:3 +b:1"),
        ("", Outcome::Success, "-a:3 -b:1 -c:1"),
    ] {
        world.register(instances);
        assert_eq!(world.end_with_lists(outcome), lists);
    }
}

#[test]
fn a_new_status_is_in_neither_list_and_a_removal_is_listed_once() {
    let mut world = applied(vec![ipam()]);
    let mut instances = listed("a:1 b:1").instances().to_vec();
    instances[0].status = "warning".to_owned();
    world.data(&service("web"), Data::Services(instances.into()));
    assert_eq!(world.end_with_lists(failure()), "");
    world.register("b:1");
    assert_eq!(world.end_with_lists(Outcome::Success), "-a:1");
}

#[test]
fn a_request_or_a_new_revision_adds_everything_until_a_run_succeeds() {
    let mut world = applied(vec![ipam()]);
    world.request("t").unwrap();
    assert_eq!(world.end_with_lists(failure()), "+a:1 +b:1");
    world.register("a:1");
    assert_eq!(world.end_with_lists(Outcome::Success), "-b:1 +a:1");
    world.revise(2);
    world.register("a:1 c:1");
    assert_eq!(world.end_with_lists(Outcome::Success), "+a:1 +c:1");
    world.lose();
    world.lead(2);
    assert_eq!(world.end_with_lists(Outcome::Success), "", "a failover does not");
}

#[test]
fn turning_on_changes_runs_the_command_although_its_fingerprint_is_the_same() {
    let mut world = site(vec![without_retry(on_services("t", &["web"]))], 0);
    world.register("a:1");
    let start = world.started();
    world.record_end(&start, Some([1; 32]));
    world.finish(&start, Outcome::Success);
    assert!(!start.document().to_map().contains_key("added"));
    world.replace(vec![ipam()]);
    world.tasks.definitions().handle_reload([&start.task], world.now);
    world.drain();
    assert_eq!(world.starts[0].skip_if_fingerprint, None);
    assert_eq!(world.starts[0].inputs.data_hash(&ipam()), start.inputs.data_hash(&start.spec));
    assert_eq!(world.end_with_lists(Outcome::Success), "+a:1");
}

#[test]
fn turning_on_changes_removes_what_earlier_runs_applied() {
    let mut world = applied(vec![without_retry(on_services("t", &["web"]))]);
    world.register("a:1 c:1");
    world.end("t", failure());
    world.replace(vec![TaskSpec { condition: on_services("t", &["db"]).condition, ..ipam() }]);
    world.tasks.definitions().handle_reload([&"t".into()], world.now);
    world.data(&service("db"), listed("x:1"));
    assert_eq!(world.end_with_lists(Outcome::Success), "-a:1 -b:1 -c:1 +x:1");
}

#[test]
fn instances_that_only_trigger_the_task_are_in_neither_list() {
    let services = |name| Services::Names(vec![named(name)]);
    let condition = Condition::Services { services: services("db"), use_as_module_input: false };
    let mut world =
        site(vec![TaskSpec { condition, inputs: vec![ModuleInput::Services(services("web"))], ..ipam() }], 0);
    world.register("a:1");
    world.data(&service("db"), listed("x:1"));
    assert_eq!(world.end_with_lists(Outcome::Success), "+a:1");
    world.data(&service("db"), listed("y:1"));
    assert_eq!(world.end_with_lists(Outcome::Success), "");
}

#[test]
fn a_scheduled_command_with_changes_does_not_succeed_after_a_signal() {
    let mut world = applied(vec![ipam()]);
    world.request("t").unwrap();
    let start = world.started();
    for lists_changes in [false, true] {
        let mut spec = on_schedule("t", "* * * * *");
        spec.run.lists_changes = lists_changes;
        let start = StartAttempt { spec: spec.into(), ..start.clone() };
        assert_eq!(start.is_success_after_stop(0, Rules::default()), !lists_changes);
        assert_eq!(start.reports_late_success(Rules::default()), !lists_changes);
    }
}

#[test]
fn frequent_changes_do_not_postpone_a_repeat_or_a_drift_check() {
    for (mut task, trigger) in [(ipam(), Trigger::Drift), (slow_device(), Trigger::DriftCheck)] {
        task.run.drift = DRIFT;
        let mut world = applied(vec![task]);
        for instances in ["a:1", "a:2"] {
            world.pass(25.0);
            world.register(instances);
            world.end("t", Outcome::Success);
        }
        world.pass(10.0);
        assert_eq!((world.starts[0].trigger, world.starts[0].skips_refresh), (trigger, false));
        if trigger == Trigger::Drift {
            assert_eq!(world.end_with_lists(Outcome::Success), "+a:2");
        } else {
            world.end("t", Outcome::Success);
        }
        world.pass(59.0);
        assert_eq!(world.starts, []);
    }
}

#[test]
fn only_the_first_attempt_of_a_change_after_a_success_skips_the_refresh() {
    let mut world = applied(vec![slow_device()]);
    let mut port = 1;
    let mut change = |world: &mut World| {
        port += 1;
        world.register(&format!("a:{port}"));
    };
    change(&mut world);
    assert!(!world.end_with_refresh(failure()));
    world.pass(2.0);
    assert!(world.end_with_refresh(Outcome::TimedOut("late".to_owned())), "a retry");
    change(&mut world);
    assert!(world.end_with_refresh(Outcome::Success), "after a failed run");
    world.request("t").unwrap();
    assert!(world.end_with_refresh(Outcome::Success), "a request");
    world.revise(2);
    change(&mut world);
    assert!(world.end_with_refresh(Outcome::Success), "a new revision");
    world.lose();
    world.lead(2);
    assert!(world.end_with_refresh(Outcome::Unchanged), "a failover");
    change(&mut world);
    assert!(world.end_with_refresh(Outcome::Success), "the first apply of a new leader");
    change(&mut world);
    assert!(!world.end_with_refresh(Outcome::Success));
}

#[test]
fn a_change_refreshes_if_drift_is_known_or_cannot_be_checked() {
    for outcome in [Outcome::Drifted("1 to add".to_owned()), failure()] {
        let mut task = slow_device();
        task.run.drift = DRIFT.map(|drift| Drift { corrects: false, ..drift });
        let mut world = applied(vec![task]);
        world.pass(60.0);
        world.end("t", outcome);
        world.register("a:1");
        assert!(world.end_with_refresh(Outcome::Success));
    }
}

#[test]
fn a_chained_task_skips_the_refresh_only_for_a_change_of_its_instances() {
    let mut tasks = linked(&["fw", "t"]);
    tasks[1] = module(tasks[1].clone());
    tasks[1].run.skips_refresh = true;
    let mut world = applied(tasks);
    world.register("a:1 b:1 c:1");
    world.end("fw", Outcome::Success);
    assert!(!world.end_with_refresh(Outcome::Success));
    world.request("fw").unwrap();
    world.end("fw", Outcome::Success);
    assert!(world.end_with_refresh(Outcome::Success));
}
