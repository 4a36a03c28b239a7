//! A balancer with the default guard loses all its instances, and its leader dies at each step of that.
//!
//! The device is emptied without an operator only if a leader saw the deregistration. Otherwise the advised command does it.

use quorate_core::definition::spec::Guards;
use quorate_core::definition::{ResponseInfo, hashed_name};
use quorate_core::rules::Rules;
use quorate_core::task::ObstacleKind;

use super::scenario::{GUARDED, Scenario};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

const ALL_INSTANCES: u16 = 4;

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
    for steps in stories {
        let failovers = (0..steps.len()).flat_map(|index| [Failover::During(index), Failover::After(index)]);
        for failover in failovers.chain([Failover::Never]) {
            seed += 1;
            let last_change = steps.iter().rposition(|step| *step != Resume).unwrap();
            let is_seen = steps[last_change] == Deregistered && failover != Failover::During(last_change);
            let was_emptied = play(steps, failover, seed).unwrap_or_else(|it| panic!("{steps:?} {failover:?}: {it}"));
            assert_eq!(was_emptied, is_seen, "{steps:?} {failover:?}");
        }
    }
}

/// Returns whether the device was emptied before any override.
fn play(steps: &[Step], failover: Failover, seed: u64) -> Result<bool, Violation> {
    let scenario = Scenario { mutate_task: |task| task.guards = Guards::default(), ..Scenario::ADVICE };
    let mut world = World::new(scenario, Rules::default(), seed, false);
    world.guarded.has_default_guard = true;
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
    assert_eq!(next.cause, Some(ObstacleKind::Guard), "{steps:?} {failover:?}");
    world.run_cli_command(next.command.unwrap().strip_prefix("quorate ").unwrap())?;
    world.wait_until_stable()?;
    assert_eq!(world.guarded.applied_count, 0, "{steps:?} {failover:?}: the override");
    Ok(false)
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
            Step::ChecksFail => {
                let failing = self.guarded.data().instances().iter().map(hashed_name).collect();
                ResponseInfo { failing, ..ResponseInfo::default() }
            }
            Step::LostInOutage => ResponseInfo { follows_gap: true, ..ResponseInfo::default() },
            Step::Deregistered | Step::Registered => ResponseInfo::default(),
        };
        self.guarded.set_instances(if step == Step::Registered { ALL_INSTANCES } else { 0 });
        self.notify_watches();
        Ok(())
    }
}
