//! Tasks with `guard_mode = "keep"`.

use super::pools::{on_key, on_web, pool};
use super::wait::{name, question};
use super::*;
use crate::rollout::wait::Goal;

const BASELINE: &str = "a:1 b:2 c:3";

#[test]
fn a_replacement_reaches_the_device_while_the_guard_keeps_its_status() {
    let mut world = applied(vec![balancer()]);
    world.register("");
    assert_eq!((world.active(), world.reason("lb")), (vec![], Some("guard")), "a loss alone starts no run");
    let since = world.report("lb").out_of_sync.unwrap().since;
    for (listed, expected) in [("d:4", "d:4"), ("d:4 e:5 f:6", "d:4 e:5 f:6"), ("g:7", "g:7")] {
        world.pass(10.0);
        world.register(listed);
        assert_eq!(world.reason("lb"), Some("guard"));
        assert_eq!(world.apply_all(), [format!("lb {BASELINE} {expected}")], "only the baseline is kept");
    }
    let obstacles = world.report("lb").obstacles;
    assert_eq!(
        obstacles.iter().map(Obstacle::command).collect::<Vec<_>>(),
        [Some("quorate task run -override-guard lb")]
    );
    assert_eq!((world.report("lb").out_of_sync.unwrap().since, &world.notifications), (since, &vec!["guard"]));
    assert_eq!((world.report("lb").applied_instances, world.report("lb").discovered_instances), (Some(4), Some(1)));
    assert!(world.logged("task is out of sync: guard: 3 of 3"));

    world.request("lb").unwrap();
    assert_eq!((world.apply_all(), world.reason("lb")), (vec!["lb g:7".to_owned()], None));
    assert_eq!(world.notifications, ["guard", "in-sync"]);
}

#[test]
fn a_blocking_guard_counts_the_new_instances_and_stores_no_progress() {
    let mut task = balancer();
    task.run.keeps_instances = false;
    let mut world = applied(vec![task]);
    world.register("a:1 d:4 e:5");
    assert!(world.guard().contains("is 50. 2 new instances are waiting. The task resumes"), "{}", world.guard());
    assert!(world.starts.is_empty() && world.tasks.poll_unsaved_progress().is_none());
}

#[test]
fn a_task_that_is_in_sync_below_min_instances_is_offered_no_override() {
    const ADVICE: &str = "the task is below min_instances: only 1 instance is available and min_instances is 3. If that \
                          is intended, lower min_instances";
    for keeps_instances in [true, false] {
        let mut task = with_drift(balancer());
        task.guards.min_instances = Some(3);
        task.run.keeps_instances = keeps_instances;
        let mut world = applied(vec![task]);
        let offers_override = |world: &World| world.obstacle("lb", ObstacleKind::Guard).command().is_some();
        world.register("a:1");
        assert!(offers_override(&world));
        world.request("lb").unwrap();
        assert_eq!((world.apply_all(), world.reason("lb")), (vec!["lb a:1".to_owned()], None));
        assert_eq!((world.guard().as_str(), offers_override(&world)), (ADVICE, false));

        // The guard still decides what runs.
        assert_eq!(
            world.tasks.view().blocking_guard("lb").map(|it| it.text),
            (!keeps_instances).then(|| ADVICE.into())
        );
        world.pass(60.0);
        assert_eq!(world.apply_all().len(), usize::from(keeps_instances), "the repeat");
        assert_eq!(world.report("lb").next.and_then(|next| next.command), None);

        // The same instances with other data, another loss, and their return.
        for listed in ["a:9", ""] {
            world.register(listed);
            assert!(offers_override(&world), "{listed}");
            world.register("a:1");
            world.apply_all();
            assert_eq!((world.reason("lb"), offers_override(&world)), (None, false), "{listed}");
        }
    }
}

#[test]
fn additions_and_the_release_wait_for_the_buffer_period() {
    let buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(20) });
    let mut world = applied(vec![TaskSpec { buffer, ..balancer() }]);
    world.register("");
    assert_eq!(world.reason("lb"), Some("buffer-period"), "the instances may return");
    world.pass(5.0);
    for (listed, expected) in [("d:4", "lb a:1 b:2 c:3 d:4"), ("a:1 b:2", "lb a:1 b:2")] {
        world.register(listed);
        world.pass(4.0);
        assert_eq!((world.active(), world.reason("lb") == Some("guard")), (vec![], listed == "d:4"));
        world.pass(1.0);
        assert_eq!(world.apply_all(), [expected]);
    }
    assert_eq!(world.notifications, ["guard", "in-sync"]);
}

#[test]
fn a_kept_instance_has_its_last_applied_data() {
    let mut world = applied(vec![balancer()]);
    world.register("a:9");
    assert_eq!(world.apply_all(), ["lb a:9 b:2 c:3"]);
    world.register("d:4");
    assert_eq!(world.apply_all(), ["lb a:9 b:2 c:3 d:4"]);
}

#[test]
fn a_new_instance_displaces_a_kept_one_only_if_their_shared_value_was_unique() {
    for (baseline, listed, expected) in [
        ("a@1:1 b@1:2", "a@2:3", "b@1:2 a@2:3"),
        ("a@1:1 b@1:2", "c@2:1", "b@1:2 c@2:1"),
        ("a@1:1 b@1:2", "a@2:3 b@2:4", "a@2:3 b@2:4"),
        ("web@1:1 web@2:2", "web@3:3", "web@1:1 web@2:2 web@3:3"),
        ("a@1:1 b@1:1", "c@1:1", "a@1:1 b@1:1 c@1:1"),
    ] {
        let mut world = site(vec![balancer()], 0);
        for (listed, expected) in [(baseline, baseline), (listed, expected), ("", baseline)] {
            world.data(&service("web"), on_nodes(listed));
            assert_eq!(*world.starts[0].inputs.data[&service("web")], on_nodes(expected), "{baseline}: {listed}");
            world.apply_all();
        }
        assert_eq!(world.notifications, ["guard"]);
    }
}

#[test]
fn a_repeat_restores_the_kept_instances_without_an_event() {
    let mut world = applied(vec![with_drift(balancer())]);
    for (listed, expected) in [("", "lb a:1 b:2 c:3"), ("d:4", "lb a:1 b:2 c:3 d:4")] {
        world.register(listed);
        world.apply_all();
        let events = world.events("lb");
        world.pass(60.0);
        assert_eq!((world.apply_all(), world.events("lb")), (vec![expected.to_owned()], events));
    }
    assert_eq!(world.notifications, ["guard"]);
}

#[test]
fn a_module_checks_and_corrects_drift_with_the_kept_instances() {
    let mut world = applied(vec![with_drift(module(balancer()))]);
    world.register("");
    world.pass(60.0);
    assert_eq!(world.end("lb", Outcome::Drifted("3 to add".to_owned())), "lb a:1 b:2 c:3");
    assert_eq!(world.apply_all(), ["lb a:1 b:2 c:3"]);
    assert_eq!(world.notifications, ["guard"]);
}

#[test]
fn a_task_whose_small_pool_was_accepted_stays_in_sync_and_corrects_drift() {
    let mut task = with_drift(balancer());
    task.guards = Guards { min_instances: Some(3), max_change_percent: None };
    let mut world = applied(vec![task]);
    world.register("a:1");
    world.request("lb").unwrap();
    world.apply_all();
    world.pass(60.0);
    assert_eq!((world.apply_all(), world.reason("lb")), (vec!["lb a:1".to_owned()], None));
}

#[test]
fn a_failed_run_is_retried_with_the_kept_instances() {
    let mut task = TaskSpec { retry: Retry { retries: 1, ..Retry::default() }, ..balancer() };
    task.run.retry_later.enabled = Some(true);
    let mut world = applied(vec![task]);
    world.register("d:4");
    for _ in 0..2 {
        assert_eq!(world.end("lb", failure()), "lb a:1 b:2 c:3 d:4");
        let commands = world.report("lb").obstacles.into_iter().filter(|it| it.command().is_some());
        assert_eq!(commands.map(|it| it.kind).collect::<Vec<_>>(), [ObstacleKind::Guard]);
        world.pass(600.0);
    }
    world.register("");
    assert_eq!(world.apply_all(), ["lb a:1 b:2 c:3 d:4", "lb a:1 b:2 c:3"]);
}

#[test]
fn the_guard_blocks_a_new_revision_but_not_a_rotated_secret() {
    let mut world = site(vec![balancer()], 0);
    world.tasks.definitions().set_revision("lb", RevisionKey { number: 1, ..RevisionKey::default() });
    world.register(BASELINE);
    world.apply_all();
    let rotated = RevisionKey { number: 1, local_values_hash: "010101010101".parse().unwrap() };
    world.tasks.definitions().set_revision("lb", rotated);
    world.register("d:4");
    assert_eq!(world.apply_all(), ["lb a:1 b:2 c:3 d:4"]);
    world.tasks.definitions().set_revision("lb", RevisionKey { number: 2, ..rotated });
    world.register("d:4 e:5");
    assert_eq!(world.starts, []);
    assert!(
        world
            .guard()
            .contains("1 new instance is waiting. `guard_mode = \"keep\"` does not apply, because its revision")
    );
}

#[test]
fn a_revision_that_writes_the_same_as_the_applied_one_keeps_the_instances() {
    let mut world = site(vec![balancer()], 0);
    let deploy = |world: &mut World, number, same_effect: &[u64]| {
        world.tasks.definitions().set_revision("lb", RevisionKey { number, ..RevisionKey::default() });
        world.tasks.definitions().set_revisions_with_same_effect("lb", same_effect.to_vec());
        world.tasks.requests().apply_plan("lb", None, world.now).unwrap();
        world.pass(0.0);
        world.apply_all()
    };
    world.register(BASELINE);
    deploy(&mut world, 1, &[1]);
    world.register("d:4");
    world.apply_all();
    assert_eq!(deploy(&mut world, 2, &[1, 2]), ["lb a:1 b:2 c:3 d:4"], "a harmless edit");
    assert_eq!(deploy(&mut world, 3, &[3]), [""; 0], "another command");
    assert_eq!(deploy(&mut world, 4, &[1, 2, 4]), ["lb a:1 b:2 c:3 d:4"], "its rollback");
    assert_eq!(world.reason("lb"), Some("guard"));
    assert_eq!(deploy(&mut world, 20, &[19, 20]), [""; 0], "the applied revision is no longer stored");
}

#[test]
fn the_guard_blocks_while_a_key_differs() {
    let mut world = site(vec![keeping(pool("lb", vec![on_web("fra"), on_key("fra")]))], 0);
    world.set_key("fra", "blue");
    world.list("fra", BASELINE);
    world.apply_all();
    world.list("fra", "");
    world.set_key("fra", "green");
    world.list("fra", "d:4");
    assert!(world.starts.is_empty() && world.guard().contains("a KV or catalog input changed"));
    world.set_key("fra", "blue");
    assert_eq!(world.apply_all(), ["lb a:1 b:2 c:3 d:4"]);
}

#[test]
fn the_guard_blocks_while_the_baseline_is_unknown() {
    let mut task = balancer();
    task.guards.min_instances = Some(2);
    let mut world = site(vec![task.clone()], 0);
    world.register("a:1");
    assert!(world.starts.is_empty() && world.guard().contains("are unknown"), "before the first success");

    let mut world = applied(vec![task.clone()]);
    world.start_term(9, Epoch(9));
    world.register("d:4");
    assert!(world.starts.is_empty() && world.guard().contains("are unknown"), "after a restore");

    let mut world = applied(vec![task]);
    world.tasks.histories().set_inherited_baseline(&"lb".into(), Some([1, 2, 3].into()));
    world.register("d:4");
    assert!(world.starts.is_empty() && world.guard().contains("are unknown"), "with another task's state");
}

#[test]
fn a_plan_that_needs_approval_blocks_the_task_until_its_inputs_change() {
    let mut world = applied(vec![module(balancer())]);
    world.register("d:4");
    assert!(world.tasks.view().has_kept_instances(world.starts[0].run));
    world.end("lb", Outcome::Planned("1 to destroy".to_owned()));
    world.pass(600.0);
    assert!(world.starts.is_empty() && world.guard().contains("its plan needs approval"));
    assert!(world.events("lb")[0].is_interrupted());
    world.register("e:5");
    assert_eq!(world.apply_all(), ["lb a:1 b:2 c:3 e:5"]);
    assert_eq!(world.notifications, ["guard"]);
}

#[test]
fn the_plan_of_an_override_outlives_a_failover() {
    let mut world = applied(vec![module(balancer())]);
    world.register("");
    world.request("lb").unwrap();
    world.end("lb", Outcome::Planned("3 to destroy".to_owned()));
    world.fail_over(2);
    world.tasks.obstacles().set_obstacle(&"lb".into(), ObstacleKind::Approval.cleared_by("approve", "a plan"));
    world.register("");
    assert_eq!(world.starts, []);
}

#[test]
fn a_new_leader_keeps_the_same_instances() {
    let mut world = applied(vec![balancer()]);
    world.register("d:1");
    assert_eq!(world.apply_all(), ["lb b:2 c:3 d:1"]);
    world.fail_over(2);
    world.register("d:1");
    assert_eq!((world.active(), world.reason("lb")), (vec![], Some("guard")));
    world.register("e:5");
    assert_eq!(world.apply_all(), ["lb a:1 b:2 c:3 e:5"]);
    world.fail_over(3);
    world.register(BASELINE);
    assert_eq!((world.apply_all(), world.reason("lb")), (vec!["lb a:1 b:2 c:3".to_owned()], None));
}

#[test]
fn changes_remove_a_kept_instance_only_when_it_is_displaced_or_released() {
    let mut task = balancer();
    task.run.lists_changes = true;
    let mut world = applied(vec![task]);
    for (listed, added, removed) in [("d:4", "d", ""), ("d:4 e:1", "e", "a"), ("b:2 c:3", "", "de")] {
        world.register(listed);
        let changes = world.starts[0].instance_changes.clone().unwrap();
        let ids = |list: &[crate::rollout::ChangedInstance]| list.iter().map(|it| &*it.instance.id).collect::<String>();
        assert_eq!((&*ids(&changes.added), &*ids(&changes.removed)), (added, removed));
        world.apply_all();
    }
}

#[test]
fn an_earlier_task_has_what_a_later_one_keeps_until_remove_within() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[0].run.rollout.remove_within = Some(Duration::from_mins(1));
    tasks[1] = keeping(tasks[1].clone());
    let mut world = applied(tasks);
    world.register("d:4");
    assert_eq!(world.apply_all(), ["fw a:1 b:2 c:3 d:4", "lb a:1 b:2 c:3 d:4"]);
    world.pass(60.0);
    assert_eq!(world.apply_all(), ["fw d:4", "lb a:1 b:2 c:3 d:4"]);
}

#[test]
fn a_displaced_instance_returns_through_its_chain() {
    let mut tasks = linked(&["fw", "nat", "lb"]);
    tasks[2] = keeping(tasks[2].clone());
    let mut world = applied(tasks);
    world.register("d:1");
    assert_eq!(world.apply_all().iter().rfind(|run| run.starts_with("lb")).unwrap(), "lb b:2 c:3 d:1");
    world.register("");
    let mut restored = world.apply_all();
    restored.retain(|run| run.ends_with(BASELINE));
    restored.dedup();
    assert_eq!(restored[..3], ["fw", "nat", "lb"].map(|task| format!("{task} {BASELINE}")));
    assert_eq!(world.reason("lb"), Some("guard"));
}

#[test]
fn a_kept_instance_makes_way_for_a_duplicate_that_an_earlier_task_rejects() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[1] = keeping(tasks[1].clone());
    let mut world = applied(tasks);
    world.register("d:1");
    assert_eq!(world.end("lb", Outcome::Success), "lb b:2 c:3");
    assert!(world.guard().contains("removes 2 missing instances"), "{}", world.guard());
    let runs = world.apply_all();
    assert!(runs.contains(&"fw b:2 c:3 d:1".to_owned()) && runs.last().unwrap() == "lb b:2 c:3 d:1", "{runs:?}");
}

#[test]
fn a_chain_never_empties_a_task_whose_kept_instances_are_all_displaced() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[1] = keeping(tasks[1].clone());
    let mut world = applied(tasks);
    world.register("d:1 e:2 f:3");
    let first = world.apply_all().into_iter().find(|run| run.starts_with("lb"));
    assert_eq!(first.unwrap(), "lb d:1 e:2 f:3");
    assert!(world.guard().contains("accepts the current instances"), "{}", world.guard());
    world.register("");
    assert!(!world.apply_all().contains(&"lb".to_owned()));
    world.register("g:7");
    assert_eq!(world.apply_all().last().unwrap(), &format!("lb {BASELINE} g:7"));
}

#[test]
fn a_crash_loop_does_not_grow_the_pool_of_a_task_in_a_chain() {
    for guarded in ["fw", "lb"] {
        let mut tasks = linked(&["fw", "lb"]);
        let task = tasks.iter_mut().find(|it| it.name == guarded).unwrap();
        (task.guards.min_instances, task.run.keeps_instances) = (Some(3), true);
        let mut world = applied(tasks);
        world.register("");
        world.apply_all();
        for port in 4..9 {
            world.register(&format!("d:99 e{port}:{port}"));
            world.end("fw", Outcome::Success);
            world.register(&format!("d:99 f{port}:1{port}"));
            let last_run = world.apply_all().into_iter().rfind(|run| run.starts_with(guarded));
            assert_eq!(last_run, Some(format!("{guarded} {BASELINE} d:99 f{port}:1{port}")));
            assert_eq!(world.reason(guarded), Some("guard"));
        }
        assert_eq!(world.notifications, ["guard"], "{guarded}");
    }
}

#[test]
fn instances_that_a_later_task_still_has_do_not_release_the_guard() {
    let mut tasks = linked(&["fw", "dns"]);
    (tasks[0].guards.min_instances, tasks[0].run.keeps_instances) = (Some(3), true);
    let mut world = applied(tasks);
    for listed in ["d:4 e:5", "e:5 f:6"] {
        world.register(listed);
        let last_run = world.apply_all().into_iter().rfind(|run| run.starts_with("fw"));
        assert_eq!(last_run, Some(format!("fw {BASELINE} {listed}")));
    }
    assert_eq!(world.notifications, ["guard"]);
}

#[test]
fn a_kept_instance_that_returns_at_another_address_passes_through_its_chain() {
    let mut tasks = linked(&["fw", "lb"]);
    tasks[1] = keeping(tasks[1].clone());
    let mut world = applied(tasks);
    world.register("");
    world.register("a:9");
    assert_eq!(world.apply_all(), ["lb b:2 c:3", "fw a:9 b:2 c:3", "lb a:9 b:2 c:3"]);
}

#[test]
fn only_a_wait_for_an_added_instance_succeeds() {
    let mut world = applied(vec![balancer()]);
    world.register("");
    let plain = question(Goal::Applied, &[]);
    assert_eq!(world.open(&plain), ["lb Applying"]);
    world.register("d:4");
    world.apply_all();
    assert_eq!(world.open(&plain), ["lb Applying"]);
    assert_eq!(world.open(&question(Goal::Removed(name("a")), &[])), ["lb Applying"]);
    assert_eq!(world.open(&question(Goal::Added(name("d")), &[])), [""; 0]);
    let list = world.tasks.waits().instances("lb", 10).instances;
    let states: Vec<_> = list.iter().map(|(state, it)| format!("{} {}", it.id, state.as_str())).collect();
    assert_eq!(states, ["a pending-removal", "b pending-removal", "c pending-removal", "d applied"]);
}

#[test]
fn a_scheduled_task_adds_and_removes_only_at_its_scheduled_times() {
    let inputs = vec![ModuleInput::Services(Services::Names(vec![named("web")]))];
    let mut world = site(vec![keeping(TaskSpec { inputs, ..on_schedule("lb", "0 * * * *") })], 0);
    for (listed, expected, is_in_sync) in
        [(BASELINE, BASELINE, true), ("d:4", "a:1 b:2 c:3 d:4", false), ("a:1 b:2", "a:1 b:2", true)]
    {
        world.register(listed);
        assert_eq!(world.starts, []);
        world.pass(3_600.0);
        assert_eq!((world.apply_all(), world.reason("lb").is_none()), (vec![format!("lb {expected}")], is_in_sync));
    }
}

#[test]
fn the_task_runs_when_a_site_releases_its_guard_without_a_change() {
    let mut task = keeping(pool("lb", vec![on_web("fra"), on_web("ams")]));
    task.guards = Guards { min_instances: Some(2), max_change_percent: None };
    let mut world = site(vec![task], 0);
    world.list("fra", "a:1 b:2");
    world.list("ams", "c:3");
    world.apply_all();
    world.cut_off(&["ams"]);
    world.list("fra", "a:1");
    assert_eq!(world.starts, []);
    world.cut_off(&[]);
    assert_eq!(world.apply_all(), ["lb c:3 a:1"]);
}

fn keeping(mut task: TaskSpec) -> TaskSpec {
    task.guards.max_change_percent = Some(50);
    task.run.keeps_instances = true;
    task
}

fn balancer() -> TaskSpec {
    keeping(without_retry(on_services("lb", &["web"])))
}

fn with_drift(mut task: TaskSpec) -> TaskSpec {
    task.run.drift = Some(Drift { every: Duration::from_mins(1), corrects: true });
    task
}

/// Creates a leader whose tasks have applied [`BASELINE`].
fn applied(tasks: Vec<TaskSpec>) -> World {
    let mut world = site(tasks, 0);
    world.register(BASELINE);
    world.apply_all();
    world
}

/// Instances, each written as `id@node:port`.
fn on_nodes(text: &str) -> Data {
    let split = |it: &Instance| {
        let (id, node) = it.id.split_once('@').unwrap();
        Instance { id: id.to_owned(), node: node.to_owned(), ..it.clone() }
    };
    Data::Services(listed(text).instances().iter().map(split).collect::<Vec<_>>().into())
}

impl World {
    pub(super) fn guard(&self) -> String {
        self.obstacle("lb", ObstacleKind::Guard).text
    }
}
