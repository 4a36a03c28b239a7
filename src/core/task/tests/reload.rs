//! Reloads that coincide with a trigger, a run or its failures.

use super::*;

const YEARLY: &str = "0 3 1 1 *";

fn repaired(spec: &TaskSpec) -> TaskSpec {
    TaskSpec { work: Work::Command { argv: vec!["./repaired".to_owned()] }, ..spec.clone() }
}

impl World {
    /// Reloads a configuration that contains only this new or changed task.
    pub(super) fn reload(&mut self, spec: TaskSpec) {
        let name = spec.name.clone();
        self.tasks.definitions().replace(vec![spec], self.now);
        self.tasks.definitions().handle_reload([&name], self.now);
        self.drain();
    }

    fn set_pause(&mut self, is_paused: bool) {
        self.tasks.obstacles().set_pause(is_paused.then(pause));
        self.drain();
    }
}

#[test]
fn a_trigger_from_a_replaced_condition_does_not_run_a_scheduled_command() {
    for (former, is_requested) in [on_schedule("a", "* * * * *"), on_members("a", None)]
        .into_iter()
        .flat_map(|it| [(it.clone(), false), (it, true)])
    {
        let mut world = World::idle_leader(vec![former]);
        world.set_pause(true);
        world.members(&["a", "b"]);
        world.pass(61.0);
        if is_requested {
            world.request("a").unwrap();
        }
        world.reload(on_schedule("a", YEARLY));
        world.set_pause(false);
        assert_eq!(world.take_starts(), Vec::from_iter(is_requested.then_some("a request 0")));
    }
}

#[test]
fn a_request_between_attempts_survives_a_condition_change() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let first = world.started();
    world.fail(&first, "no");
    world.set_pause(true);
    world.request("a").unwrap();
    world.reload(on_schedule("a", YEARLY));
    world.set_pause(false);
    assert_eq!(world.take_starts(), ["a request 0"]);
}

#[test]
fn a_pending_tick_survives_a_reload_that_keeps_the_schedule() {
    let spec = on_schedule("a", "* * * * *");
    let mut world = World::idle_leader(vec![spec.clone()]);
    world.set_pause(true);
    world.pass(61.0);
    world.reload(repaired(&spec));
    world.set_pause(false);
    assert_eq!(world.take_starts(), ["a schedule 0"]);
}

#[test]
fn a_tick_of_the_former_schedule_is_neither_retried_nor_repeated() {
    let failure = Outcome::Failure("no".to_owned());
    for (outcome, ends_first) in
        [(failure.clone(), true), (failure, false), (Outcome::Interrupted("gone".to_owned()), false)]
    {
        let mut world = World::idle_leader(vec![on_schedule("a", "* * * * *")]);
        world.pass(60.0);
        let tick = world.started();
        world.record_end(&tick, None);
        if !ends_first {
            world.reload(on_schedule("a", YEARLY));
        }
        world.finish(&tick, outcome);
        world.reload(on_schedule("a", YEARLY));
        world.pass(600.0);
        assert_eq!((world.take_starts(), world.events("a").len()), (vec![], 1));
    }
}

#[test]
fn a_run_of_a_deleted_task_is_not_attributed_to_a_recreated_task() {
    for outcome in [Outcome::Success, Outcome::Failure("no".to_owned()), Outcome::Interrupted("gone".to_owned())] {
        let spec = on_schedule("a", YEARLY);
        let mut world = World::idle_leader(vec![spec.clone()]);
        let ticket = world.request("a").unwrap();
        let run = world.started();
        world.replace(Vec::new());
        world.reload(repaired(&spec));
        world.record_end(&run, None);
        world.finish(&run, outcome.clone());
        world.pass(600.0);
        assert_eq!((world.take_starts(), world.events("a")), (vec![], vec![]));
        let served: Vec<_> = world.served.iter().map(|(ticket, error)| (*ticket, error.is_none())).collect();
        assert_eq!(served, [(ticket, outcome == Outcome::Success)]);
    }
}

#[test]
fn changing_a_task_definition_clears_its_backoff_and_parking() {
    let hour = Duration::from_hours(1);
    let backs_off = TaskSpec { retry: Retry { retries: 1, base: hour, cap: hour }, ..command("a") };
    let parks = without_retry(TaskSpec { park: Some(Park { after: 1, base: hour, cap: hour }), ..command("a") });
    for spec in [backs_off, parks] {
        let mut world = World::new(vec![spec.clone()]);
        world.lead(1);
        let first = world.started();
        world.fail(&first, "no");
        world.reload(repaired(&spec));
        let next = world.started();
        assert_eq!(*next.spec, repaired(&spec));
        world.finish(&next, Outcome::Success);
        assert_eq!(world.take_starts(), [""; 0]);
    }
}
