//! A balancer with the default guard loses all its instances, keys or catalog services, and its leader dies at each step of
//! that.
//!
//! The device is emptied without an operator only if a leader saw the deregistration. Otherwise the advised command does it.

use quorate_core::definition::consul_query::{CatalogQuery, KvQuery};
use quorate_core::definition::spec::{Condition, Guards};
use quorate_core::definition::{ResponseInfo, TaskSpec};
use quorate_core::rules::Rules;
use quorate_core::task::ObstacleKind;

use super::scenario::{GUARDED, Scenario};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

const ALL_INSTANCES: u16 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    Instances,
    Keys,
    Catalog,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Pause,
    Resume,
    ChecksFail,
    Deregistered,
    /// Consul comes back without the instances.
    LostInOutage,
    Registered,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failover {
    Never,
    /// The step with this index happens while there is no leader.
    During(usize),
    After(usize),
}

#[test]
fn only_a_deregistration_that_a_leader_saw_empties_a_device() {
    use Step::{ChecksFail, Deregistered, LostInOutage, Pause, Registered, Resume};
    let stories: [&[Step]; 9] = [
        &[Deregistered],
        &[ChecksFail],
        &[LostInOutage],
        &[ChecksFail, Deregistered],
        &[ChecksFail, LostInOutage],
        &[Pause, Deregistered, Resume],
        &[Pause, ChecksFail, Deregistered, Resume],
        &[Pause, Deregistered, Registered, ChecksFail, Resume],
        &[Pause, Deregistered, Registered, LostInOutage, Resume],
    ];
    let mut seed = 0;
    let stories = [Input::Instances, Input::Keys, Input::Catalog]
        .into_iter()
        .flat_map(|input| stories.map(|steps| (input, steps)));
    for (input, steps) in stories.filter(|(input, steps)| *input == Input::Instances || !steps.contains(&ChecksFail)) {
        let failovers = (0..steps.len()).flat_map(|index| [Failover::During(index), Failover::After(index)]);
        for failover in failovers.chain([Failover::Never]) {
            seed += 1;
            let last_change = steps.iter().rposition(|step| *step != Resume).unwrap();
            let is_seen = steps[last_change] == Deregistered && failover != Failover::During(last_change);
            let was_emptied = play(input, steps, failover, seed)
                .unwrap_or_else(|it| panic!("{input:?} {steps:?} {failover:?}: {it}"));
            assert_eq!(was_emptied, is_seen, "{input:?} {steps:?} {failover:?}");
        }
    }
}

/// Returns whether the device was emptied before any override.
fn play(input: Input, steps: &[Step], failover: Failover, seed: u64) -> Result<bool, Violation> {
    let mutate_task: fn(&mut TaskSpec) = match input {
        Input::Instances => |task| task.guards = Guards::default(),
        Input::Keys => |task| watch(task, Condition::ConsulKv { kv: prefix(), use_as_module_input: true }),
        Input::Catalog => |task| {
            watch(task, Condition::CatalogServices { catalog: CatalogQuery::default(), use_as_module_input: true });
        },
    };
    let scenario = Scenario { mutate_task, ..Scenario::ADVICE };
    let mut world = World::new(scenario, Rules::default(), seed, false);
    world.guarded.has_default_guard = true;
    world.guarded.other_query = match input {
        Input::Instances => None,
        Input::Keys => Some(prefix().into()),
        Input::Catalog => Some(CatalogQuery::default().into()),
    };
    world.guarded.set_instances(ALL_INSTANCES);
    (0..world.hosts.len()).for_each(|host| world.start(host));
    world.wait_until_stable()?;
    for (index, step) in steps.iter().enumerate() {
        if failover == Failover::During(index) {
            world.lose_leader();
        }
        world.take_step(*step)?;
        world.wait_until_stable()?;
        if failover == Failover::After(index) {
            world.lose_leader();
            world.wait_until_stable()?;
        }
    }
    if world.guarded.applied_count == 0 {
        return Ok(true);
    }
    assert_eq!(world.guarded.applied_count, usize::from(ALL_INSTANCES));
    let next = world.leader_snapshot().tasks.get(GUARDED).unwrap().next.clone().unwrap();
    assert!(next.cause.is_some_and(ObstacleKind::is_guard), "{steps:?} {failover:?}");
    world.run_cli_command(next.command.unwrap().strip_prefix("quorate ").unwrap())?;
    world.wait_until_stable()?;
    assert_eq!(world.guarded.applied_count, 0, "{steps:?} {failover:?}: the override");
    Ok(false)
}

fn prefix() -> KvQuery {
    KvQuery { recurse: true, ..KvQuery::default() }
}

fn watch(task: &mut TaskSpec, condition: Condition) {
    if task.name == GUARDED {
        task.guards = Guards::default();
        task.condition = condition;
    }
}

impl World {
    pub(super) fn lose_leader(&mut self) {
        let host = self.leader().unwrap().host;
        self.hosts[host].down_until = SimTime::MAX / 2;
        self.kill(host, false);
    }

    fn take_step(&mut self, step: Step) -> Result<(), Violation> {
        self.guarded.info = match step {
            Step::Pause | Step::Resume => {
                self.wait_until_stable()?;
                return self.run_cli_command(if step == Step::Pause { "pause" } else { "resume" });
            }
            Step::LostInOutage => ResponseInfo { follows_gap: true, ..ResponseInfo::default() },
            Step::ChecksFail | Step::Deregistered | Step::Registered => ResponseInfo::default(),
        };
        self.guarded.are_failing = step == Step::ChecksFail;
        self.guarded.set_instances(if matches!(step, Step::Registered | Step::ChecksFail) { ALL_INSTANCES } else { 0 });
        self.notify_watches();
        Ok(())
    }
}
