//! A task that reads outputs without `after` waits only for a run that has started or can start now.

use super::*;

#[test]
fn a_runnable_upstream_task_starts_first() {
    for period in [None, Some(buffer(5))] {
        let mut world = pair(0, |firewall, balancer| (firewall.buffer, balancer.buffer) = (period, period));
        world.register("a:1 b:1");
        world.pass(5.0);
        assert_eq!(world.active(), ["firewall"]);
        world.export("firewall", Outcome::Success);
        assert_eq!(world.active(), ["balancer"]);
    }
}

#[test]
fn an_output_consumer_does_not_wait_for_the_upstream_buffer_period() {
    let mut world = pair(0, |firewall, _| firewall.buffer = Some(buffer(300)));
    world.register("a:1 b:1");
    assert_eq!(world.active(), ["balancer"]);
}

#[test]
fn an_output_consumer_does_not_wait_for_the_upstream_min_interval() {
    let mut world = pair(900, |firewall, _| firewall.run.rollout.targets = ["y".to_owned()].into());
    world.register("a:1 b:1");
    assert_eq!(world.active(), ["balancer"]);
}

#[test]
fn a_busy_target_delays_only_the_tasks_that_use_it() {
    for is_shared in [false, true] {
        let mut world = pair(0, |firewall, balancer| {
            firewall.run.rollout.targets = ["x".to_owned()].into();
            balancer.run.rollout.targets.extend(is_shared.then(|| "x".to_owned()));
        });
        world.request("other").unwrap();
        world.register("a:1 b:1");
        assert_eq!(world.active().contains(&"balancer"), !is_shared);
        world.end("other", Outcome::Success);
        assert!(world.active().contains(&"firewall"));
    }
}

#[test]
fn a_change_does_not_wait_for_an_upstream_run_that_changes_nothing() {
    let mut world = pair(0, |firewall, balancer| {
        firewall.run.rollout.targets = ["x".to_owned()].into();
        balancer.condition = on_services("balancer", &["web", "api"]).condition;
        balancer.run.rollout.after = ["firewall".into()].into();
    });
    world.request("other").unwrap();
    world.check_prints("web", 1);
    assert_eq!(world.active(), ["other"], "the check output may change the firewall's outputs");
    world.check_prints("api", 0);
    assert_eq!(world.active(), ["other", "balancer"]);
}

#[test]
fn an_after_dependency_also_waits_for_the_upstream_buffer_period() {
    let mut world = pair(0, |firewall, balancer| {
        firewall.buffer = Some(buffer(300));
        balancer.run.rollout.after = ["firewall".into()].into();
    });
    world.register("a:1 b:1");
    assert!(world.active().is_empty());
}

fn buffer(seconds: u64) -> Buffer {
    Buffer { min: Duration::from_secs(seconds), max: Duration::from_secs(4 * seconds) }
}

/// `balancer` reads the outputs of `firewall`, and both have applied `a:1`. `other` uses the target `x`.
fn pair(min_interval: u64, adjust: impl Fn(&mut TaskSpec, &mut TaskSpec)) -> World {
    let mut firewall = module(on_services("firewall", &["web"]));
    let mut balancer = on_services("balancer", &["web"]);
    balancer.inputs.push(ModuleInput::Outputs(["firewall".into()].into()));
    adjust(&mut firewall, &mut balancer);
    let mut world = site(vec![balancer, firewall, at("other", &["x"])], min_interval);
    world.data(&service("api"), listed(""));
    world.register("a:1");
    assert_eq!(world.active(), ["firewall"], "the balancer waits for the first outputs");
    world.export("firewall", Outcome::Success);
    assert_eq!(world.apply_all(), ["balancer a:1"]);
    world.pass(1.0);
    world
}
