//! Devices that go down or lose their configuration while agents fail. No operator acts: nobody sends a request.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `catches up` | once the faults are gone, every device gets the current instances, and its task is in sync |
//! | `early removal` | instances that return one by one after a guard blocked their loss are never removed |
//! | `quiet repeats` | successful repeats keep the task in sync, add no event and trigger no other task |

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::{Buffer, Condition, Drift, RetryLater};
use quorate_core::task::{Outcome, StartAttempt, TaskName, TaskReport, Trigger};
use quorate_proto::Epoch;

use super::scenario::{self, CALM_FROM, MIN_INSTANCES, MS, SECOND, services_query};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// A command with the default retry policy.
const COMMAND: &str = "blocklist";
const MODULE: &str = "zone";
/// A command with repeats, whose device is empty after a restart.
const REPEATING: &str = "haproxy";
/// A command that runs after each success of [`REPEATING`].
const FOLLOWER: &str = "announce";
const DEVICES: [&str; 3] = [COMMAND, MODULE, REPEATING];
const ALL_INSTANCES: u16 = 6;
/// Covers a restart of all agents, the wait for a lost run, and several retries.
const CATCHES_UP_WITHIN: SimTime = 20 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Unattended {
    devices: BTreeMap<TaskName, Device>,
    /// The epoch in which every run must have all instances. A new leader does not wait for a buffer period.
    expects_all: Option<Epoch>,
}

#[derive(Debug, Default)]
struct Device {
    is_down: bool,
    /// The number of instances on the device, and their port.
    pool: Option<(usize, u16)>,
}

pub(super) fn tasks() -> Vec<TaskSpec> {
    let ms = Duration::from_millis;
    let mut tasks = vec![
        scenario::command(COMMAND, scenario::on_services()),
        scenario::module(MODULE, scenario::on_services()),
        scenario::command(REPEATING, scenario::on_services()),
    ];
    for task in &mut tasks {
        task.buffer = Some(Buffer { min: ms(300), max: ms(3_000) });
        task.guards.min_instances = Some(MIN_INSTANCES.into());
        // Only the backoff is set, so the default decides whether to retry.
        task.run.retry_later = RetryLater { enabled: None, ..scenario::RETRY_LATER };
    }
    tasks[2].run.drift = Some(Drift { every: ms(700), corrects: true });
    let mut follower = scenario::command(FOLLOWER, Condition::None);
    follower.run.rollout.after.insert(REPEATING.into());
    tasks.push(follower);
    tasks
}

pub(super) fn has_device(task: &str) -> bool {
    DEVICES.contains(&task)
}

impl World {
    pub(super) fn play_unattended(&mut self) -> Result<(), Violation> {
        self.guarded.set_instances(ALL_INSTANCES);
        self.after(2 * SECOND, Self::inject_fault);
        while !self.is_calm() {
            self.disturb_devices();
            let delay = self.rng.range(100 * MS, 1_500 * MS);
            self.run_until(self.now + delay)?;
        }
        self.set_instances(ALL_INSTANCES);
        // The devices return after the last change and the last failover, so that neither hides a missing retry.
        self.run_until(CALM_FROM + 8 * SECOND)?;
        self.unattended.devices.values_mut().for_each(|device| device.is_down = false);
        self.check_catches_up()?;
        self.restart_device();
        self.check_catches_up()?;
        self.check_repeats_are_quiet()?;

        self.set_instances(0);
        self.run_until(self.now + 4 * SECOND)?;
        let leader = self.leader().and_then(|leader| self.hosts[leader.host].process.as_ref());
        self.unattended.expects_all = leader.and_then(|leader| Some(leader.lease?.epoch()));
        for count in 1..=ALL_INSTANCES {
            self.set_instances(count);
            self.run_until(self.now + 200 * MS)?;
        }
        self.check_catches_up()
    }

    fn set_instances(&mut self, count: u16) {
        self.guarded.set_instances(count);
        self.notify_watches();
    }

    fn disturb_devices(&mut self) {
        match self.rng.index(4) {
            0 => self.restart_device(),
            1 => {
                let device = DEVICES[self.rng.index(DEVICES.len())];
                self.unattended.devices.entry(device.into()).or_default().is_down ^= true;
            }
            _ => {
                let count = [0, 1, 2, 5, 6, 6][self.rng.index(6)];
                self.set_instances(count);
            }
        }
    }

    fn restart_device(&mut self) {
        self.unattended.devices.entry(REPEATING.into()).or_default().pool = None;
    }

    /// Handles the exit of a process that changes a device, and returns its outcome.
    pub(super) fn finish_unattended(&mut self, start: &StartAttempt) -> Outcome {
        self.stats.add("later retries", u64::from(start.trigger == Trigger::Retry && start.task == COMMAND));
        self.stats.add("repeats", u64::from(start.trigger == Trigger::Drift));
        let instances = start.inputs.data[&services_query()].instances();
        if self.unattended.expects_all == Some(start.epoch) && instances.len() < usize::from(ALL_INSTANCES) {
            self.fail("early removal", format!("{} applies only {} instances", start.task, instances.len()));
        }
        let device = self.unattended.devices.entry(start.task.clone()).or_default();
        if device.is_down {
            return Outcome::Failure("the device does not answer".to_owned());
        }
        device.pool = instances.first().map(|instance| (instances.len(), instance.port));
        Outcome::Success
    }

    pub(super) fn task_report(&self, task: &str) -> Option<&TaskReport> {
        let snapshot = self.hosts[self.leader()?.host].process.as_ref()?.snapshot.as_ref()?;
        snapshot.tasks.get(task).map(AsRef::as_ref)
    }

    fn check_catches_up(&mut self) -> Result<(), Violation> {
        let (deadline, data) = (self.now + CATCHES_UP_WITHIN, self.guarded.data());
        let expected = Some((data.len(), data.instances()[0].port));
        loop {
            let pool = |task: &str| self.unattended.devices.get(task).and_then(|device| device.pool);
            let is_idle =
                |task: &str| self.task_report(task).is_some_and(|it| it.out_of_sync.is_none() && it.run.is_none());
            let is_right = |task: &&str| is_idle(task) && (*task == FOLLOWER || pool(task) == expected);
            let Some(task) = DEVICES.into_iter().chain([FOLLOWER]).find(|task| !is_right(task)) else { return Ok(()) };
            if self.now > deadline {
                let status = self.task_report(task).map(|it| &it.out_of_sync);
                let text =
                    format!("{task} has {:?} instead of {expected:?}, and the leader says {status:?}", pool(task));
                return Err(Violation { invariant: "catches up", text, at: self.now });
            }
            self.run_until(self.now + 100 * MS)?;
        }
    }

    /// Watches several repeats, unless the leader changes or an attempt fails by chance.
    fn check_repeats_are_quiet(&mut self) -> Result<(), Violation> {
        let observe = |world: &Self| {
            let status = |task| world.task_report(task).map(|it| (it.events.clone(), it.out_of_sync.clone()));
            [REPEATING, FOLLOWER].map(status)
        };
        let (leader, before, repeats) = (self.leader(), observe(self), self.stats.get("repeats"));
        for _ in 0..60 {
            self.run_until(self.now + 50 * MS)?;
            let run = self.task_report(REPEATING).and_then(|it| it.run.as_ref());
            if self.leader() != leader || run.is_some_and(|run| run.attempt_error.is_some()) {
                return Ok(());
            }
            if observe(self) != before {
                let text = format!("{before:?} became {:?}", observe(self));
                return Err(Violation { invariant: "quiet repeats", text, at: self.now });
            }
        }
        self.stats.add("quiet repeats", self.stats.get("repeats") - repeats);
        Ok(())
    }
}
