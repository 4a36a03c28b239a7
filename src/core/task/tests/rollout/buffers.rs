//! Buffer periods beside guards and changes that alter no input, for a task on its own and in a chain.

use super::*;

/// Returns a leader for each way to define `lb`, which has a buffer period of 5 to 20 s and has applied three
/// instances.
fn balancers(guards: Guards) -> [World; 2] {
    [&["lb"][..], &["lb", "dns"]].map(|names| {
        let mut tasks = linked(names);
        tasks[0].buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(20) });
        tasks[0].guards = guards;
        let mut world = site(tasks, 0);
        world.register("a:1 b:1 c:1");
        world.apply_all();
        world
    })
}

impl World {
    /// Changes only the output of the health checks, once per second, until `lb` starts. Returns how long that took.
    fn seconds_of_noise(&mut self, instances: &str) -> u64 {
        let has_started = |second: &u64| {
            let noisy =
                listed(instances).instances().iter().map(|it| Instance { revision: *second, ..it.clone() }).collect();
            self.data(&service("web"), Data::Services(std::sync::Arc::new(noisy)));
            self.pass(1.0);
            self.active().contains(&"lb")
        };
        (1..100).find(has_started).unwrap()
    }
}

#[test]
fn a_change_that_alters_no_input_extends_only_a_buffer_period_without_a_real_change() {
    for mut world in balancers(Guards::default()) {
        assert_eq!(world.seconds_of_noise("a:1 b:1 c:1"), 20);
        world.apply_all();
        world.register("a:1 b:1 c:1 d:1");
        assert_eq!(world.seconds_of_noise("a:1 b:1 c:1 d:1"), 5);
    }
}

#[test]
fn the_change_that_releases_a_guard_starts_a_buffer_period() {
    let guards = [
        Guards { min_instances: Some(2), max_change_percent: None },
        Guards { min_instances: None, max_change_percent: Some(50) },
    ];
    for (mut world, has_failover) in guards.into_iter().flat_map(balancers).zip([false, true, true, false]) {
        world.register("");
        world.pass(30.0);
        world.apply_all();
        if has_failover {
            world.lead(2);
        }
        for instances in ["a:1", "a:1 b:1", "a:1 b:1 c:1"] {
            world.pass(4.0);
            assert!(!world.active().contains(&"lb"));
            world.register(instances);
            assert_eq!(world.reason("lb") == Some("guard"), instances == "a:1");
        }
        world.pass(5.0);
        assert_eq!(world.end("lb", Outcome::Success), "lb a:1 b:1 c:1");
    }
}

#[test]
fn the_successes_of_an_upstream_task_do_not_end_the_buffer_period_after_a_guard() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[1].buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(20) });
    tasks[1].guards.min_instances = Some(2);
    let mut world = site(tasks, 0);
    world.register("a:1 b:1 c:1");
    assert_eq!(world.apply_all(), ["fw a:1 b:1 c:1", "lb a:1 b:1 c:1"]);
    world.register("");
    world.pass(30.0);
    let mut applies = world.apply_all();
    for instances in ["a:1", "a:1 b:1", "a:1 b:1 c:1"] {
        world.register(instances);
        applies.extend(world.apply_all());
        world.pass(4.0);
    }
    world.pass(1.0);
    applies.extend(world.apply_all());
    applies.retain(|apply| apply.starts_with("lb"));
    assert_eq!(applies, ["lb a:1 b:1 c:1"]);
}

#[test]
fn a_change_that_alters_no_input_delays_no_retry_or_repeat() {
    let mut lb = on_services("lb", &["web"]);
    lb.buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(90) });
    lb.retry.retries = 0;
    lb.run.retry_later.enabled = Some(true);
    lb.run.drift = Some(Drift { every: Duration::from_secs(70), corrects: true });
    let mut world = site(vec![lb], 0);
    world.register("a:1");
    world.end("lb", failure());
    assert_eq!(world.seconds_of_noise("a:1"), 60);
    world.apply_all();
    assert_eq!(world.seconds_of_noise("a:1"), 70);
}

#[test]
fn overriding_a_guard_needs_no_buffer_period() {
    let [mut world, _] = balancers(Guards { min_instances: Some(2), max_change_percent: None });
    world.register("a:1");
    world.pass(30.0);
    world.request("lb").unwrap();
    assert_eq!(world.apply_all(), ["lb a:1"]);
}
