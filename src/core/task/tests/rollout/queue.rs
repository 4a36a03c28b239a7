//! The run of a task that is in sync yields to others, wherever runs queue.

use quorate_proto::MemberId;

use super::*;
use crate::resource_changes::{Action, ResourceChange, ResourceChanges};

/// What lets only one task run at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Limit {
    Target,
    Slot,
    Executor,
}

const LIMITS: [Limit; 3] = [Limit::Target, Limit::Slot, Limit::Executor];

/// Returns a command that watches the service of its own name, and also runs for check output.
fn watching(name: &str) -> TaskSpec {
    let mut task = on_services(name, &[name]);
    task.run.applies_unchanged = true;
    task
}

/// Creates a leader whose tasks are in sync. The task `busy` has the only place to run.
fn busy_site(limit: Limit, mut tasks: Vec<TaskSpec>) -> World {
    tasks.push(command("busy"));
    if limit == Limit::Target {
        for task in &mut tasks {
            task.run.rollout.targets = ["x".to_owned()].into();
        }
    }
    let max_parallel = if limit == Limit::Slot { 1 } else { 8 };
    let mut world =
        World::with(tasks, SchedulerSettings { max_parallel: Some(max_parallel), run_all_on_failover: false });
    if limit == Limit::Executor {
        let executor = Executor { labels: BTreeMap::new(), capacity: 1 };
        world.tasks.enable_delegation(Assigner::new(MemberId::new("a").unwrap(), executor));
    }
    let targets = [("x".to_owned(), Target { max_parallel: 1, min_interval: Duration::ZERO })].into();
    world.tasks.set_rollout_blocks(RolloutBlocks { targets, ..Default::default() });
    world.lead(1);
    world.respond_for_all();
    world.apply_all();
    world.request("busy").unwrap();
    world
}

impl World {
    fn respond_for_all(&mut self) {
        let names: Vec<_> = self.tasks.view().all_specs().map(|spec| spec.name.clone()).collect();
        for name in names {
            self.check_prints(&name, 0);
        }
    }

    /// Lets a second pass, and adds an instance to a service.
    fn grow(&mut self, name: &str) {
        self.pass(1.0);
        self.data(&service(name), listed("a:1 b:1"));
    }

    /// Finishes all runs, and returns their tasks.
    fn order(&mut self) -> String {
        let runs = self.apply_all();
        runs.iter().map(|run| run.split(' ').next().unwrap()).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn a_change_overtakes_check_output_for_five_minutes() {
    for limit in LIMITS {
        let mut world = busy_site(limit, ["noisy", "early", "late"].map(watching).into());
        world.check_prints("noisy", 1);
        world.pass(298.0);
        world.grow("early");
        world.pass(1.0);
        world.grow("late");
        assert_eq!(world.order(), "busy early noisy late", "{limit:?}");

        world.check_prints("noisy", 2);
        assert_eq!(world.active(), ["noisy"], "{limit:?} has free capacity");
    }
}

#[test]
fn a_task_that_falls_out_of_sync_moves_ahead_of_the_reruns_of_a_new_leader() {
    let names: Vec<String> = (0..40).map(|number| format!("t{number:02}")).collect();
    for limit in LIMITS {
        let mut world = busy_site(limit, names.iter().map(|name| watching(name)).collect());
        world.apply_all();
        world.restart();
        world.respond_for_all();
        world.grow("t39");
        // Without a condition, the failover is a change.
        assert!(world.order().starts_with("busy t39 t00 t01"), "{limit:?}");
    }
}

#[test]
fn requests_and_runs_for_after_keep_their_place() {
    for limit in LIMITS {
        let mut commit = watching("commit");
        commit.run.rollout.after.insert("busy".into());
        let mut world = busy_site(limit, vec![watching("changed"), watching("asked"), commit]);
        world.request("asked").unwrap();
        world.pass(1.0);
        world.end("busy", Outcome::Success);
        world.request("busy").unwrap();
        world.grow("changed");
        assert_eq!(world.order(), "asked commit busy changed commit", "{limit:?}");
    }
}

#[test]
fn the_check_of_a_shared_address_keeps_its_place_and_is_not_interrupted() {
    for limit in LIMITS {
        let mut world = busy_site(limit, vec![module(watching("fw")), watching("noisy"), watching("changed")]);
        world.grow("fw");
        world.apply_all();
        world.data(&service("fw"), listed("a:1"));
        world.request("busy").unwrap();
        world.check_prints("noisy", 1);
        let deleted = ResourceChanges::from_changes(vec![ResourceChange::new(Action::Delete, "a.b")]);
        world.tasks.run(world.starts[0].run).add_resources(deleted);
        world.end("fw", Outcome::Success);
        world.grow("changed");
        world.end("busy", Outcome::Success);
        assert_eq!((world.starts[0].trigger, &world.preempted), (Trigger::DriftCheck, &vec![]), "{limit:?}");
        assert_eq!(world.order(), "fw changed noisy", "{limit:?}");
    }
}

#[test]
fn check_output_interrupts_a_drift_check_only_if_it_causes_a_run() {
    for limit in LIMITS {
        let mut checked = module(watching("checked"));
        checked.run.drift = Some(Drift { every: Duration::from_mins(1), corrects: false });
        let mut world = busy_site(limit, vec![checked, on_services("skipped", &["skipped"]), watching("reader")]);
        world.apply_all();
        world.pass(60.0);
        assert_eq!(world.starts[0].trigger, Trigger::DriftCheck, "{limit:?}");
        world.check_prints("skipped", 1);
        assert_eq!(world.preempted, [], "{limit:?}");
        world.check_prints("reader", 1);
        assert_eq!(world.preempted, [world.starts[0].run], "{limit:?}");
    }
}

#[test]
fn a_spread_task_is_skipped_on_the_member_that_ran_it_last() {
    let mut task = on_services("lb", &["web"]);
    task.run.run_on.spread = true;
    let mut world = World::with(vec![task, command("busy")], SchedulerSettings::default());
    let executor = Executor { labels: BTreeMap::new(), capacity: 2 };
    let mut assigner = Assigner::new(MemberId::new("a").unwrap(), executor.clone());
    assigner.handle_members([(MemberId::new("b").unwrap(), executor)].into());
    world.tasks.enable_delegation(assigner);
    world.lead(1);
    let busy_member = world.starts[0].executor.clone();
    world.check_prints("web", 0);
    let last_member = world.starts[1].executor.clone();
    assert_ne!(last_member, busy_member);
    world.execute_all();
    world.check_prints("web", 1);
    assert_eq!(world.starts[0].executor, last_member);
    assert_eq!(world.execute(), "lb skipped");
    world.register("a:1 b:1");
    assert_eq!(world.starts[0].executor, busy_member);
}
