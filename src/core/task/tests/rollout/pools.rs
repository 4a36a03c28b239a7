//! Tasks with several conditions: merged inputs, dead sites and waits.

use std::sync::Arc;

use serde_json::{Value, json};

use super::wait::{name, question};
use super::*;
use crate::definition::consul_query::{KvQuery, ServiceQuery};
use crate::rollout::RolloutOrder;
use crate::rollout::wait::{Goal, WaitError, WaitStage};
use crate::rules::Rules;

#[test]
fn every_block_triggers_the_task_and_blocks_of_one_kind_share_a_variable() {
    let members = Condition::Members { use_as_module_input: false };
    let blocks = vec![on_key("fra"), on_web("fra"), members, on_web("ams")];
    let mut world = site(vec![pool("lb", blocks)], 0);
    world.list("fra", "a:1");
    world.list("ams", "a:2");
    world.set_key("fra", "blue");
    let inputs = document(&world.succeed());
    assert_eq!(inputs["services"].as_object().unwrap().keys().collect::<Vec<_>>(), ["a.fra", "a.ams"]);
    assert_eq!((&inputs["consul_kv"], inputs.get("members")), (&json!({"color": "blue"}), None));

    world.list("ams", "");
    assert_eq!(world.succeed().trigger, Trigger::Services);
    world.set_key("fra", "green");
    assert_eq!(world.succeed().trigger, Trigger::ConsulKv);
    world.members(&["a", "b"]);
    assert_eq!(world.succeed().trigger, Trigger::Members);
    assert_eq!(world.reason("lb"), None);
}

#[test]
fn the_first_block_wins_a_key_conflict_with_a_warning() {
    let mut world = site(vec![pool("lb", vec![on_key("fra"), on_key("ams")])], 0);
    world.set_key("fra", "blue");
    world.set_key("ams", "green");
    assert_eq!(document(&world.succeed())["consul_kv"], json!({"color": "blue"}));
    assert!(world.logged("blocks 1 and 2 conflict") && world.report("lb").conflicts.len() == 1);

    world.enable("lb", false).unwrap();
    world.set_key("fra", "green");
    world.set_key("ams", "blue");
    assert_eq!(world.reason("lb"), Some("disabled"), "swapped values are a change");
    world.enable("lb", true).unwrap();
    world.set_key("ams", "green");
    assert_eq!(world.report("lb").conflicts, []);
}

#[test]
fn a_new_leader_keeps_the_last_applied_instances_of_a_dead_site() {
    for (applied, kept) in [("x:1", " x:1"), ("", "")] {
        let mut world = two_sites(applied);
        world.list("ams", "y:1");
        world.end("lb", failure());
        for epoch in [2, 3] {
            world.fail_over(epoch);
            world.list("fra", "b:1");
            assert_eq!(world.reason("lb"), Some("no-inputs"));
            if epoch == 2 {
                world.cut_off(&["ams"]);
            } else {
                world.pass(5.0);
            }
            assert_eq!(world.apply_all(), [format!("lb{kept} b:1")]);
            assert!(world.obstacle("lb", ObstacleKind::SourceFailing).text.contains("\"ams\" is stale"));
        }
        world.list("ams", "y:1");
        assert_eq!(world.apply_all(), ["lb y:1 b:1"]);
        assert_eq!((world.reason("lb"), world.report("lb").stale_sites), (None, Vec::new()));
    }
}

#[test]
fn an_unavailable_kv_query_or_never_applied_source_blocks_the_task() {
    let mut world = two_sites("x:1");
    world.replace(vec![pool("lb", vec![on_web("fra"), on_web("lon")])]);
    world.request("lb").unwrap();
    world.cut_off(&["lon"]);
    world.pass(60.0);
    assert_eq!(world.reason("lb"), Some("no-inputs"));

    world.replace(vec![pool("lb", vec![on_web("fra"), on_key("ams")])]);
    world.set_key("ams", "blue");
    assert_eq!(world.apply_all(), ["lb a:1"]);
    world.fail_over(2);
    world.list("fra", "b:1");
    world.pass(60.0);
    assert!(world.starts.is_empty() && world.obstacle("lb", ObstacleKind::NoInputs).text.contains("color"));
}

#[test]
fn guards_count_stale_site_instances_and_treat_block_removal_as_a_loss() {
    let guarded =
        |blocks| TaskSpec { guards: Guards { min_instances: Some(2), max_change_percent: None }, ..pool("lb", blocks) };
    let mut world = two_sites("x:1");
    world.replace(vec![guarded(vec![on_web("fra"), on_web("ams")])]);
    world.fail_over(2);
    world.list("fra", "b:1");
    world.cut_off(&["ams"]);
    assert_eq!(world.apply_all(), ["lb x:1 b:1"]);
    world.replace(vec![guarded(vec![on_web("fra")])]);
    world.list("fra", "c:1");
    assert_eq!((world.starts.len(), world.reason("lb")), (0, Some("guard")));
}

#[test]
fn stale_instances_do_not_count_when_a_run_lowers_the_number_of_live_ones() {
    let mut world = site(vec![with_min(3, pool("lb", vec![on_web("fra"), on_web("ams")]))], 0);
    world.list("fra", "a:1");
    world.list("ams", "x:1 y:1 z:1");
    world.apply_all();
    world.cut_off(&["ams"]);
    for live in ["b:1", "b:1 c:1", "b:1 c:1 d:1 e:1", "b:1 c:1 d:1"] {
        world.list("fra", live);
        assert_eq!(world.apply_all(), [format!("lb x:1 y:1 z:1 {live}")]);
    }
    world.list("fra", "b:1");
    let text = world.obstacle("lb", ObstacleKind::Guard).text;
    assert!(text.contains("not counting 3 from stale sources") && text.contains("removes 2 missing"), "{text}");
    world.cut_off(&["ams", "fra"]);
    assert_eq!((world.starts.len(), world.reason("lb")), (0, Some("guard")));
    world.cut_off(&[]);
    assert_eq!(world.apply_all(), ["lb x:1 y:1 z:1 b:1"]);
}

#[test]
fn a_guarded_chain_replaces_and_moves_instances_while_a_site_is_down() {
    let mut world = site(chain_on(&["fra", "ams"], &["fra", "ams"]).map(|it| with_min(3, it)).into(), 0);
    world.list("fra", "a:1 b:1");
    world.list("ams", "x:1 y:1");
    world.apply_all();
    world.cut_off(&["ams"]);
    for live in ["a:1 c:1", "a:1 c:2"] {
        world.list("fra", live);
        let runs = world.apply_all();
        assert!(["fw", "lb"].iter().all(|task| runs.contains(&format!("{task} x:1 y:1 {live}"))), "{runs:?}");
    }
    world.list("fra", "a:1");
    assert_eq!((world.starts.len(), world.reason("lb")), (0, Some("guard")));
}

#[test]
fn an_edited_block_keeps_the_instances_of_its_dead_site() {
    let filtered = ServiceQuery { filter: "Service.Port == 1".into(), ..web("ams") };
    let other = ServiceQuery { name: "api".into(), ..web("ams") };
    for queries in [vec![filtered], vec![web("ams"), other.clone()], vec![other]] {
        let mut world = two_sites("x:1");
        world.cut_off(&["ams"]);
        let services =
            Services::Names(queries.into_iter().map(|query| NamedService { query, meta: BTreeMap::new() }).collect());
        world.replace(vec![pool(
            "lb",
            vec![on_web("fra"), Condition::Services { services, use_as_module_input: true }],
        )]);
        world.drain();
        for (epoch, live) in [(2, "b"), (3, "c")] {
            world.list("fra", &format!("{live}:1"));
            world.pass(5.0);
            assert_eq!(world.apply_all(), [format!("lb x:1 {live}:1")]);
            assert_eq!(world.reason("lb"), Some("source-failing"));
            world.fail_over(epoch);
        }
    }
}

#[test]
fn after_a_restore_a_pool_does_not_wait_for_the_task_of_a_dead_site() {
    for (tasks, pool) in [(chain_on(&["ams"], &["fra", "ams"]), "lb"), (chain_on(&["fra", "ams"], &["ams"]), "fw")] {
        let mut world = site(tasks.into(), 0);
        world.list("fra", "a:1");
        world.list("ams", "x:1");
        world.apply_all();
        world.start_term(9, Epoch(9));
        world.list("fra", "b:1");
        world.pass(5.0);
        assert_eq!(world.apply_all(), [format!("{pool} x:1 b:1")]);
        world.list("ams", "x:1 y:1");
        let runs = world.apply_all();
        assert!(runs.iter().find(|it| it.contains("y:1")).unwrap().starts_with("fw"), "{runs:?}");
        assert_eq!([world.reason("fw"), world.reason("lb")], [None, None]);
    }
}

#[test]
fn an_upstream_task_on_an_unreachable_site_does_not_block_other_sites() {
    let mut balancer = pool("lb", vec![on_web("fra"), on_web("ams")]);
    balancer.run.rollout.after.insert("fw".into());
    let mut world = site(vec![pool("fw", vec![on_web("ams")]), balancer], 0);
    world.list("fra", "a:1");
    world.list("ams", "x:1");
    world.apply_all();
    world.fail_over(2);
    world.list("fra", "a:1 b:1");
    world.cut_off(&["ams"]);
    assert_eq!(world.apply_all(), ["lb x:1 a:1 b:1"]);
}

#[test]
fn a_site_keeps_its_last_instances_until_replacements_are_added() {
    let [firewall, mut balancer] = ["fw", "lb"].map(|task| pool(task, vec![on_web("fra"), on_web("ams")]));
    balancer.run.rollout.after.insert("fw".into());
    let mut world = site(vec![firewall, balancer], 0);
    world.list("fra", "a:1");
    world.list("ams", "x:1");
    world.apply_all();
    world.cut_off(&["ams"]);
    world.list("fra", "b:1");
    assert_eq!(world.apply_all()[..3], ["fw x:1 a:1 b:1", "lb x:1 b:1", "fw x:1 b:1"]);
}

#[test]
fn a_wait_depends_on_a_stale_site_only_if_that_listed_the_instance() {
    for fails_over in [false, true] {
        let mut world = two_sites("x:1 twin:2");
        if fails_over {
            world.fail_over(2);
        }
        world.list("fra", "b:1 twin:1");
        world.cut_off(&["ams"]);
        assert_eq!(world.stage(Goal::Added(name("b"))), Ok(WaitStage::Applying));
        assert_eq!(world.stage(Goal::Removed(name("a"))), Ok(WaitStage::Applying));
        world.apply_all();
        for goal in [Goal::Added(name("b")), Goal::Removed(name("a")), Goal::Added(name("twin.fra"))] {
            assert_eq!(world.stage(goal), Ok(WaitStage::Done));
        }
        for goal in [Goal::Applied, Goal::Added(name("x")), Goal::Removed(name("x"))] {
            assert_eq!(world.stage(goal), Ok(WaitStage::Stale));
        }
        assert!(matches!(world.stage(Goal::Removed(name("twin"))), Err(WaitError::Ambiguous(..))));
        world.cut_off(&["ams", "fra"]);
        assert_eq!(world.stage(Goal::Removed(name("a"))), Ok(WaitStage::Stale));
    }
}

#[test]
fn a_wait_gives_up_on_a_site_that_hangs_without_an_error() {
    let mut world = two_sites("x:1");
    let stages: Vec<_> = (0..6).map(|_| world.stage(Goal::Added(name("a"))).unwrap()).collect();
    assert_eq!(stages[4..], [WaitStage::Reading, WaitStage::Done]);
}

#[test]
fn an_instance_shadowed_by_an_earlier_block_is_not_reported_as_added() {
    let mut world = site(vec![pool("lb", vec![on_web("ams"), on_web("fra")])], 0);
    for (datacenter, address) in [("ams", "10.0.0.1"), ("fra", "10.0.0.2")] {
        let instance = Instance { address: address.to_owned(), ..listed("a:1").instances()[0].clone() };
        world.data(&web(datacenter).into(), Data::Services(vec![instance].into()));
    }
    world.apply_all();
    world.cut_off(&["ams"]);
    assert_eq!(world.stage(Goal::Added(name("10.0.0.2"))), Ok(WaitStage::Applying));
}

fn web(datacenter: &str) -> ServiceQuery {
    ServiceQuery { name: "web".to_owned(), datacenter: datacenter.to_owned(), ..ServiceQuery::default() }
}

fn key(datacenter: &str) -> KvQuery {
    KvQuery { path: "color".to_owned(), datacenter: datacenter.to_owned(), ..KvQuery::default() }
}

pub(super) fn on_web(datacenter: &str) -> Condition {
    let services = Services::Names(vec![NamedService { query: web(datacenter), meta: BTreeMap::new() }]);
    Condition::Services { services, use_as_module_input: true }
}

pub(super) fn on_key(datacenter: &str) -> Condition {
    Condition::ConsulKv { kv: key(datacenter), use_as_module_input: true }
}

pub(super) fn pool(name: &str, blocks: Vec<Condition>) -> TaskSpec {
    without_retry(TaskSpec { condition: Condition::from_blocks(blocks), ..command(name) })
}

fn with_min(min: u8, mut task: TaskSpec) -> TaskSpec {
    task.guards.min_instances = Some(min.into());
    task
}

/// The task `lb` after the task `fw`, each on these datacenters.
fn chain_on(firewall: &[&str], balancer: &[&str]) -> [TaskSpec; 2] {
    let mut tasks = [("fw", firewall), ("lb", balancer)]
        .map(|(task, sites)| pool(task, sites.iter().copied().map(on_web).collect()));
    tasks[1].run.rollout.after.insert("fw".into());
    tasks
}

fn document(start: &StartAttempt) -> Value {
    start.inputs.document(&start.spec).to_map().into()
}

/// A pool that has applied `a:1` from `fra`, and these instances from `ams`.
fn two_sites(in_ams: &str) -> World {
    let mut world = site(vec![pool("lb", vec![on_web("fra"), on_web("ams")])], 0);
    world.list("fra", "a:1");
    world.list("ams", in_ams);
    world.apply_all();
    world
}

impl World {
    pub(super) fn list(&mut self, datacenter: &str, instances: &str) {
        let index = |it: &Instance| Instance { node_datacenter: datacenter.to_owned(), ..it.clone() };
        let instances = listed(instances).instances().iter().map(index).collect();
        self.data(&web(datacenter).into(), Data::Services(Arc::new(instances)));
    }

    pub(super) fn set_key(&mut self, datacenter: &str, value: &str) {
        self.data(&key(datacenter).into(), Data::Kv([("color".to_owned(), value.to_owned())].into()));
    }

    pub(super) fn cut_off(&mut self, datacenters: &[&str]) {
        self.tasks
            .inputs()
            .handle_faults(datacenters.iter().map(|it| (web(it).into(), QueryFault::new("no path"))).collect());
        self.drain();
    }

    /// Starts a leadership term with no source responses, and only the stored form of the progress records.
    pub(super) fn fail_over(&mut self, epoch: u64) {
        self.start_term(epoch, Epoch(0));
    }

    pub(super) fn start_term(&mut self, epoch: u64, restore_epoch: Epoch) {
        while let Some((task, progress)) = self.tasks.poll_unsaved_progress() {
            self.stored_progress.insert(task, json!(progress).to_string());
        }
        let records = self.stored_progress.iter();
        let stored = records.map(|(task, json)| (task.clone(), serde_json::from_str(json).unwrap())).collect();
        self.lose();
        self.tasks.inputs().clear_results();
        let order = RolloutOrder::new(stored, Epoch(epoch), restore_epoch, Rules::default());
        self.tasks.failover().restore_rollout(order, crate::rollout::Targets::default());
        self.lead(epoch);
    }

    /// Polls one second later. Only `fra` responds to the refresh.
    fn stage(&mut self, goal: Goal) -> Result<WaitStage, WaitError> {
        self.pass(1.0);
        let request = question(goal, &[]);
        let first = self.tasks.waits().poll(&request, self.now)?;
        self.tasks.waits().record_fresh(&web("fra").into(), self.now.mono);
        let status = if first.is_done() { first } else { self.tasks.waits().poll(&request, self.now)? };
        Ok(status.tasks[0].1)
    }
}
