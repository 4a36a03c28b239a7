//! Devices that only the agent's own waiting could keep wrong: a backoff, a hung repeat, a task that is never idle. The
//! timers are the default ones, and no operator acts.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `catches up` | every device is right within the time that docs/retries-and-drift.md states for its fault |
//! | `few full runs` | a busy task corrects drift about once per interval |
//! | `ssh lockout` | nothing connects to an SSH server on which no run fails |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::definition::spec::Drift;
use quorate_core::definition::{Data, Instance, TaskSpec};
use quorate_core::task::{Outcome, RunKind, StartAttempt, TaskName, Trigger};

use super::devices::SWITCH;
use super::scenario::{self, MS, SECOND, services_query};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// A module and a command on a target with a `check`, which correct drift every hour.
const CHECKED: [&str; 2] = ["ports", "vlan"];
/// A module and a command with only default settings.
const UNCHECKED: [&str; 2] = ["zone", "blocklist"];
/// A module with `refresh = false` and a command with `changes`, which correct drift every [`INTERVAL`].
const INCREMENTAL: [&str; 2] = ["group", "haproxy"];
const INTERVAL: SimTime = 10 * SECOND;
/// Covers a few runs that wait for each other.
const RUNS: SimTime = 10 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The port of the one instance that changes.
    port: u16,
    devices: BTreeMap<TaskName, Device>,
    pub(super) is_ssh: bool,
    is_busy: bool,
    /// The task whose next repeat or drift check hangs, and finds or leaves its device empty.
    hangs_next: Option<&'static str>,
    /// The tasks with a refused assignment since their last apply. That is an interruption, after which a module refreshes.
    pub(super) refused: BTreeSet<TaskName>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Device {
    port: u16,
    /// Whether the device has the instance that never changes. Only a full run restores it.
    is_complete: bool,
}

pub(super) fn tasks() -> Vec<TaskSpec> {
    let pair = |[module, command]: [&str; 2]| {
        [scenario::module(module, scenario::on_services()), scenario::command(command, scenario::on_services())]
    };
    let [mut checked, unchecked, mut incremental] = [CHECKED, UNCHECKED, INCREMENTAL].map(pair);
    for task in &mut checked {
        task.run.rollout.targets.insert(SWITCH.to_owned());
        task.run.drift = Some(Drift { every: Duration::from_hours(1), corrects: true });
    }
    for task in &mut incremental {
        (task.run.skips_refresh, task.run.lists_changes) = (task.module().is_some(), task.module().is_none());
        task.run.drift = Some(Drift { every: Duration::from_micros(INTERVAL), corrects: true });
    }
    [checked, unchecked, incremental].concat()
}

impl Waits {
    pub(super) fn for_seed(seed: u64) -> Self {
        Self { is_ssh: seed.is_multiple_of(2), ..Self::default() }
    }

    pub(super) fn data(&self) -> Data {
        let instance = |(id, port): (&str, u16)| Instance { id: id.to_owned(), port, ..Instance::default() };
        Data::Services(Vec::from([("restless", self.port), ("stable", 80)].map(instance)).into())
    }

    /// Returns how long a process takes, if that is not random.
    pub(super) fn duration(&mut self, start: &StartAttempt) -> Option<SimTime> {
        let is_drift = matches!(start.trigger, Trigger::Drift | Trigger::DriftCheck);
        if self.hangs_next.take_if(|task| is_drift && start.task == **task).is_some() {
            self.devices.remove(&start.task);
            return Some(3_600 * SECOND);
        }
        (self.is_busy && INCREMENTAL.contains(&start.task.as_str())).then_some(2 * SECOND)
    }

    fn reset(&mut self, tasks: [&str; 2]) {
        for task in tasks {
            self.devices.entry(task.into()).or_default().is_complete = false;
        }
    }
}

impl World {
    pub(super) fn play_waits(&mut self) -> Result<(), Violation> {
        self.check_right(&[CHECKED, UNCHECKED, INCREMENTAL].concat(), 20 * SECOND)?;
        self.run_until(self.now + 10 * SECOND)?;
        let connections = self.stats.get("connections");
        if self.rng.percent(50) { self.play_hung_repeat() } else { self.play_busy_tasks() }?;
        let is_quiet = !self.waits.is_ssh || self.stats.get("connections") == connections;
        self.expect("ssh lockout", is_quiet, || "a check has connected without a reason".to_owned())?;
        self.play_outage()
    }

    fn change_instance(&mut self) {
        self.waits.port += 1;
        self.notify_watches();
    }

    fn maybe_lose_leader(&mut self) {
        if let Some(leader) = self.leader()
            && self.rng.percent(30)
        {
            let with_machine = self.rng.percent(50);
            self.kill(leader.host, with_machine);
        }
    }

    fn play_outage(&mut self) -> Result<(), Violation> {
        let (began_at, length) = (self.now, self.rng.range(10 * SECOND, 90 * SECOND));
        self.machines.is_device_down = true;
        self.waits.reset(CHECKED);
        // The reboot of an SSH server goes unnoticed unless a run fails.
        for _ in 0..self.rng.index(3) + usize::from(self.waits.is_ssh) {
            self.change_instance();
            self.run_until(self.now + SECOND)?;
        }
        self.maybe_lose_leader();
        self.run_until(began_at + length)?;
        self.machines.is_device_down = false;
        let returned_at = self.now;
        self.check_right(&CHECKED, 30 * SECOND)?;
        self.stats.count(if self.waits.is_ssh { "ssh outages" } else { "device outages" });
        self.check_right(&UNCHECKED, (returned_at + length + 15 * SECOND + RUNS).saturating_sub(self.now))
    }

    fn play_hung_repeat(&mut self) -> Result<(), Violation> {
        let (task, stat) =
            if self.rng.percent(30) { (INCREMENTAL[0], "hung checks") } else { (INCREMENTAL[1], "hung repeats") };
        self.waits.hangs_next = Some(task);
        self.run_until(self.now + INTERVAL + RUNS)?;
        self.stats.add(stat, u64::from(self.waits.hangs_next.is_none()));
        if self.rng.percent(50) {
            self.change_instance();
        }
        if !self.waits.is_ssh {
            self.maybe_lose_leader();
        }
        self.check_right(&INCREMENTAL, 30 * SECOND + RUNS)
    }

    /// Changes arrive faster than the tasks apply them, and never touch the instance that the devices have lost.
    fn play_busy_tasks(&mut self) -> Result<(), Violation> {
        self.waits.is_busy = true;
        let full_runs = self.stats.get("full runs");
        for _ in 0..3 {
            self.waits.reset(INCREMENTAL);
            let deadline = self.now + INTERVAL + RUNS;
            while let Some(task) = INCREMENTAL.into_iter().find(|task| !self.waits.devices[*task].is_complete) {
                self.expect("catches up", self.now < deadline, || format!("the busy task {task} corrects no drift"))?;
                self.change_instance();
                self.run_until(self.now + 700 * MS)?;
            }
        }
        let full_runs = self.stats.get("full runs") - full_runs;
        self.expect("few full runs", full_runs <= 8, || format!("{full_runs} full runs in three intervals"))?;
        self.stats.count("busy tasks");
        self.waits.is_busy = false;
        self.check_right(&[CHECKED, UNCHECKED, INCREMENTAL].concat(), RUNS)
    }

    /// Handles the exit of a process, and returns its outcome.
    pub(super) fn finish_waiting_task(&mut self, start: &StartAttempt) -> Outcome {
        let is_incremental = INCREMENTAL.contains(&start.task.as_str());
        if self.machines.is_device_down && !is_incremental {
            return Outcome::Failure("the device does not answer".to_owned());
        }
        let device = self.waits.devices.entry(start.task.clone()).or_default();
        if start.kind == RunKind::DriftCheck {
            return if device.is_complete { Outcome::Success } else { Outcome::Drifted("1 to add".to_owned()) };
        }
        let is_full = !start.skips_refresh && start.instance_changes.as_ref().is_none_or(|it| it.added.len() == 2);
        let port = start.inputs.data[&services_query()].instances()[0].port;
        *device = Device { port, is_complete: device.is_complete || is_full };
        let must_refresh = self.waits.refused.remove(&start.task) && start.spec.module().is_some();
        self.stats.add("full runs", u64::from(is_incremental && is_full && !must_refresh));
        Outcome::Success
    }

    fn check_right(&mut self, tasks: &[&str], limit: SimTime) -> Result<(), Violation> {
        let (deadline, expected) = (self.now + limit, Device { port: self.waits.port, is_complete: true });
        let is_right = |world: &Self, task: &str| {
            world.waits.devices.get(task) == Some(&expected)
                && world.task_report(task).is_some_and(|report| report.out_of_sync.is_none())
        };
        while let Some(&task) = tasks.iter().find(|task| !is_right(self, task)) {
            self.expect("catches up", self.now < deadline, || {
                let (device, status) = (self.waits.devices.get(task), self.task_report(task).map(|it| &it.out_of_sync));
                format!("{task} has {device:?} instead of {expected:?}, and the leader says {status:?}")
            })?;
            self.run_until(self.now + 100 * MS)?;
        }
        Ok(())
    }
}
