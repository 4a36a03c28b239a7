//! Chain ordering never produces a worse result than no ordering.

use super::*;

#[test]
fn every_transition_of_three_instances_converges_unattended_without_an_empty_pool() {
    let forms = |id| [String::new(), format!("{id}:1"), format!("{id}:2")];
    let mut sources = vec![String::new()];
    for id in ["a", "b", "c"] {
        sources =
            sources.iter().flat_map(|it| forms(id).map(|form| format!("{it} {form}").trim().to_owned())).collect();
    }
    for (min, is_dns_broken) in [(None, false), (Some(2), false), (None, true), (Some(2), true)] {
        let enough = || sources.iter().filter(|it| it.matches(':').count() > usize::from(min.is_some()));
        // The other starts differ from these only in names.
        let starts = enough().filter(|it| "a:1 b:1 c:1".starts_with(it.as_str()));
        for (from, to) in starts.flat_map(|from| enough().map(move |to| (from, to))).filter(|(a, b)| a != b) {
            let mut tasks = linked(&["fw", "lb", "dns"]);
            tasks[1].guards.min_instances = min;
            tasks[1].run.rollout.remove_within = Some(Duration::from_secs(5));
            let mut world = site(tasks, 0);
            world.register(from);
            world.apply_all();
            world.tasks.definitions().set_enabled("dns", !is_dns_broken, world.now).unwrap();
            world.register(to);
            let mut applied = world.apply_all();
            world.pass(5.0);
            applied.extend(world.apply_all());
            let story = format!("{from} to {to}, {min:?}, {is_dns_broken}: {applied:?}");
            for task in ["fw", "lb"] {
                assert_eq!(applied.iter().rfind(|it| it.starts_with(task)), Some(&format!("{task} {to}")), "{story}");
            }
            let have_all_moved = from.split(' ').all(|it| to.contains(&it[..2]) && !to.contains(it));
            assert!(have_all_moved && min.is_none() || !applied.contains(&"lb".to_owned()), "{story}");
            assert!(world.notifications.is_empty(), "{story}");
        }
    }
}

#[test]
fn each_service_keeps_its_last_instances_until_replacements_are_added() {
    let mut tasks = linked(&["fw", "lb"]);
    for task in &mut tasks {
        task.condition = on_services("", &["db", "web"]).condition;
    }
    let mut world = site(tasks, 0);
    let db = Instance { id: "db".to_owned(), name: "db".to_owned(), ..Instance::default() };
    world.data(&service("db"), Data::Services(vec![db].into()));
    world.register("blue:1");
    world.apply_all();
    world.register("green:1");
    assert_eq!(world.apply_all()[..3], ["fw db:0 blue:1 green:1", "lb db:0 green:1", "fw db:0 green:1"]);
}

#[test]
fn a_failing_instance_does_not_replace_the_last_healthy_one() {
    for status in ["critical", "maintenance"] {
        let mut world = chain(&["fw", "lb"]);
        world.register("a:1 blue:1");
        world.apply_all();
        let mut next = listed("a:1 green:1").instances().to_vec();
        status.clone_into(&mut next[0].status);
        world.data(&service("web"), Data::Services(next.into()));
        assert_eq!(world.end("lb", Outcome::Success), "lb a:1 blue:1");
        assert_eq!(world.apply_all().last().unwrap(), "lb a:1 green:1");
    }
}

#[test]
fn remove_within_applies_per_instance_and_preserves_upstream_removal_order() {
    let mut tasks = linked(&["fw", "lb", "dns"]);
    tasks[1].run.rollout.remove_within = Some(Duration::from_secs(5));
    let mut world = site(tasks, 0);
    world.register("a:1 b:1 c:1");
    world.apply_all();
    world.register("b:1 c:1");
    world.pass(4.0);
    world.register("c:1");
    assert_eq!(world.active(), ["dns"], "its run hangs");
    assert!(world.obstacle("lb", ObstacleKind::Order).text.ends_with("`remove_within` limits this wait to 5s"));
    let firewall = world.obstacle("fw", ObstacleKind::Order).text;
    assert!(!firewall.contains("remove_within"), "the balancer already has it: {firewall}");
    world.pass(1.0);
    assert_eq!(world.active(), ["dns", "lb"]);
    assert_eq!(world.end("lb", Outcome::Success), "lb b:1 c:1");
    assert_eq!(world.end("fw", Outcome::Success), "fw b:1 c:1");
}

#[test]
fn a_moved_instance_is_not_a_loss_for_max_change_percent() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[1].guards.max_change_percent = Some(30);
    let mut world = site(tasks, 0);
    world.register("a:1 b:1");
    world.apply_all();
    world.register("a:1 b:2");
    assert_eq!(world.apply_all(), ["lb a:1", "fw a:1 b:2", "lb a:1 b:2"]);
    world.register("a:1");
    assert!(world.obstacle("lb", ObstacleKind::Guard).command().is_some());
}

/// Creates a firewall and a guarded balancer that have applied four instances of `db` and two of `web`.
fn guarded_chain(guards: Guards) -> World {
    let mut tasks = linked(&["fw", "lb"]);
    for task in &mut tasks {
        task.condition = on_services("", &["db", "web"]).condition;
    }
    tasks[1].guards = guards;
    let mut world = site(tasks, 0);
    world.data(&service("db"), databases(4));
    world.register("a:1 b:1");
    world.apply_all();
    world
}

fn databases(count: u16) -> Data {
    let instance = |port| Instance { id: format!("db{port}"), name: "db".to_owned(), port, ..Instance::default() };
    Data::Services((1..=count).map(instance).collect::<Vec<_>>().into())
}

#[test]
fn an_instance_that_waits_for_the_firewall_does_not_release_a_blocking_guard() {
    for guards in [
        Guards { max_change_percent: Some(50), min_instances: None },
        Guards { max_change_percent: None, min_instances: Some(4) },
    ] {
        let mut world = guarded_chain(guards);
        world.tasks.obstacles().set_obstacle(&"lb".into(), ObstacleKind::RenameCheck.self_clearing("one loss"));
        world.register("");
        world.data(&service("db"), databases(2));
        world.tasks.obstacles().clear_obstacle("lb", ObstacleKind::RenameCheck);
        world.register("c:1");
        assert_eq!(
            world.obstacle("lb", ObstacleKind::Guard).command(),
            Some("quorate task run -override-guard lb"),
            "{guards:?}"
        );
        assert_eq!(world.apply_all(), ["fw db1:1 db2:2 db3:3 db4:4 a:1 b:1 c:1"], "{guards:?}");
        assert_eq!(world.notifications, ["guard"]);
        assert_eq!(world.tasks.view().guarded_removals("lb", world.now), Some(4));

        world.request("lb").unwrap();
        assert_eq!(world.apply_all()[0], "lb db1:1 db2:2 c:1");
    }
}

#[test]
fn an_override_does_not_cover_a_later_loss_that_placeholders_hide() {
    let mut world = guarded_chain(Guards { max_change_percent: Some(30), min_instances: None });
    world.data(&service("db"), databases(2));
    world.tasks.obstacles().set_obstacle(&"lb".into(), ObstacleKind::RenameCheck.self_clearing("not yet"));
    world.request("lb").unwrap();
    world.register("c:1");
    world.tasks.obstacles().clear_obstacle("lb", ObstacleKind::RenameCheck);
    world.pass(0.0);
    assert_eq!((world.active(), world.reason("lb")), (vec!["fw"], Some("guard")));
}

#[test]
fn a_guarded_firewall_admits_replacements() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[0].guards.max_change_percent = Some(50);
    let mut world = site(tasks, 0);
    world.register("a:1 b:1");
    world.apply_all();
    world.register("c:1 d:1");
    assert_eq!(world.apply_all()[..3], ["fw a:1 b:1 c:1 d:1", "lb c:1 d:1", "fw c:1 d:1"]);
    assert_eq!(world.notifications, [""; 0]);
}

#[test]
fn a_skipped_run_does_not_apply_a_waiting_plan() {
    let mut world = chain(&["fw", "lb"]);
    world.register("a:1 b:1");
    world.end("fw", Outcome::Planned("it waits".to_owned()));
    world.lose();
    world.lead(2);
    world.end("fw", Outcome::Unchanged);
    assert_eq!(world.apply_all(), ["lb a:1"]);
}

#[test]
fn a_task_waits_for_one_attempt_of_its_upstream_task() {
    for outcome in [Outcome::Success, failure()] {
        let mut world = diamond();
        world.request("net").unwrap();
        world.end("net", Outcome::Success);
        assert_eq!(world.active(), ["rules"]);
        world.export("rules", outcome);
        assert!(world.active().contains(&"pool"), "although `rules` is due again");
    }
}

#[test]
fn a_task_stops_waiting_for_upstream_outputs_on_a_removal_or_a_hung_run() {
    let mut world = diamond();
    world.register("a:1");
    assert_eq!(world.active(), ["rules", "pool"]);
    let mut world = diamond();
    world.pass(601.0);
    assert_eq!(world.active(), ["rules", "pool"]);
}

/// `pool` comes after `net` and `rules`, and takes the outputs of `rules`. `net` has just succeeded again.
fn diamond() -> World {
    let mut rules = without_retry(module(command("rules")));
    rules.run.rollout.after = ["net".into()].into();
    let mut pool = on_services("pool", &["web"]);
    pool.run.rollout.after = ["net".into(), "rules".into()].into();
    pool.inputs.push(ModuleInput::Outputs(["rules".into()].into()));
    let mut world = World::new(vec![pool, rules, command("net")]);
    world.lead(1);
    world.register("a:1 b:1");
    world.end("net", Outcome::Success);
    world.export("rules", Outcome::Success);
    world.apply_all();
    world.pass(1.0);
    world.request("net").unwrap();
    world.end("net", Outcome::Success);
    assert_eq!(world.active(), ["rules"]);
    world
}

impl World {
    pub(super) fn export(&mut self, task: &str, outcome: Outcome) {
        let run = self.starts.iter().find(|start| start.task == task).unwrap().run;
        self.tasks.run(run).record_outputs(&task.into(), Outputs::default());
        self.end(task, outcome);
    }
}

#[test]
fn a_task_that_leaves_its_chain_applies_the_changes_that_were_deferred() {
    for (disabled, is_deleted, listed, expected) in [
        ("lb", true, "a:1", vec!["fw a:1"]),
        ("lb", false, "a:1", vec!["fw a:1"]),
        ("fw", false, "a:1 b:1 c:1", vec!["lb a:1 b:1 c:1"]),
        ("lb", true, "a:1 b:1", vec![]),
    ] {
        let mut world = site(linked(&["fw", "lb"]), 0);
        world.register("a:1 b:1");
        world.apply_all();
        world.enable(disabled, false).unwrap();
        world.register(listed);
        assert_eq!(world.apply_all(), [""; 0]);
        if is_deleted {
            world.tasks.definitions().remove("lb", world.now);
        } else {
            let unchained = TaskSpec { enabled: disabled != "lb", ..linked(&["lb"]).remove(0) };
            world.tasks.definitions().update([unchained], world.now);
        }
        world.drain();
        assert_eq!(world.apply_all(), expected, "{disabled} is disabled, and the source lists {listed}");
    }
}
