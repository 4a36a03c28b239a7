//! Network outages and paused machines, which must recover within time bounds and without an operator.
//!
//! Each round disrupts one machine, usually during an apply, and checks these invariants once the fault clears:
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `start bound` | a task that is out of sync and has no process starts within [`STARTS_WITHIN`] |
//! | `no operator` | no hold prevents that start |
//! | `wrong device` | a task whose device was changed by a stale run starts within the same time |
//! | `stale run` | a superseded run exits within [`KILLED_WITHIN`] |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::definition::TaskSpec;
use quorate_core::task::{ObstacleKind, RunId, TaskName};

use super::scenario::{self, MODULE, MS, SECOND};
use super::world::World;
use crate::leadership::clock::{ClockState, SimTime};
use crate::leadership::facts::Violation;

/// A command task that watches the Consul key, and writes to its device just before it exits.
const POOL: &str = "pool";
const GRACE: SimTime = 8 * SECOND;
const STARTS_WITHIN: SimTime = 2 * SECOND;
const KILLED_WITHIN: SimTime = SECOND;
/// The maximum wait for a run whose exit is never reported: the grace period, the time to kill it, and an executor's
/// leases.
const PRESUMED_EXITED_WITHIN: SimTime = GRACE + 4_500 * MS;
const ROUNDS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Blip {
    /// The network drops all traffic, including releases.
    Outage,
    /// The agent, its guardian and its runs stop together.
    Pause(ClockState),
    /// The agent is killed during an outage, so only its guardian sends a release, which is lost.
    Crash,
}

const BLIPS: [Blip; 7] = [
    Blip::Outage,
    Blip::Outage,
    Blip::Pause(ClockState::Running),
    Blip::Pause(ClockState::Suspended),
    Blip::Pause(ClockState::Frozen),
    Blip::Pause(ClockState::Frozen),
    Blip::Crash,
];

#[derive(Debug, Default)]
pub(super) struct Blips {
    pub(super) paused: Option<usize>,
    /// The runs on paused machines. Only these may overlap with other runs.
    pub(super) paused_runs: BTreeSet<RunId>,
    /// The runs on paused machines that were superseded, and when.
    pub(super) stale: BTreeMap<RunId, SimTime>,
}

pub(super) fn tasks() -> Vec<TaskSpec> {
    let mut tasks =
        vec![scenario::module(MODULE, scenario::on_consul()), scenario::command(POOL, scenario::on_consul())];
    for task in &mut tasks {
        (task.grace, task.run.retry_later) = (Duration::from_micros(GRACE), scenario::RETRY_LATER);
    }
    tasks
}

impl World {
    pub(super) fn play_blips(&mut self) -> Result<(), Violation> {
        self.check_recovery(10 * SECOND)?;
        for _ in 0..ROUNDS {
            if self.rng.percent(85) {
                self.change_key();
            }
            let delay = self.rng.range(0, 400 * MS);
            self.run_until(self.now + delay)?;
            let mut busy: Vec<usize> = self.children.values().map(|child| child.life.host).collect();
            busy.push(self.leader().map_or(0, |life| life.host));
            let (host, blip) = (busy[self.rng.index(busy.len())], BLIPS[self.rng.index(BLIPS.len())]);
            let length = [500 * MS, 2 * SECOND, 5 * SECOND, 11 * SECOND, 20 * SECOND][self.rng.index(5)];
            let length = self.rng.range(length * 3 / 4, length * 5 / 4);
            self.trace(|| format!("fault {blip:?} on n{} for {length}", host + 1));
            if self.rng.percent(70) {
                self.after_random(length, Self::change_key);
            }
            self.inject_blip(host, blip, length)?;
            self.trace(|| "the fault ends".to_owned());
            self.check_recovery(STARTS_WITHIN + if blip == Blip::Crash { PRESUMED_EXITED_WITHIN } else { 0 })?;
        }
        Ok(())
    }

    fn change_key(&mut self) {
        self.consul += 1;
        self.notify_watches();
    }

    fn inject_blip(&mut self, host: usize, blip: Blip, length: SimTime) -> Result<(), Violation> {
        self.stats.count("faults");
        self.isolate(host, length, false);
        match blip {
            Blip::Outage => {}
            Blip::Crash => self.kill(host, false),
            Blip::Pause(flow) => return self.pause_machine(host, flow, length),
        }
        self.run_until(self.now + length)
    }

    fn pause_machine(&mut self, host: usize, flow: ClockState, length: SimTime) -> Result<(), Violation> {
        let life = self.life_of(host).unwrap();
        let process = self.hosts[host].process.as_mut().unwrap();
        process.queued_while_stopped.get_or_insert_default();
        self.blips.paused_runs.extend(process.attempts.keys());
        self.blips.paused = Some(host);
        self.hosts[host].clock.set_state(flow, self.now);
        self.run_until(self.now + length)?;

        self.hosts[host].clock.set_state(ClockState::Running, self.now);
        self.blips.paused = None;
        for child in self.children.values_mut().filter(|child| child.life == life) {
            child.ends_at += length;
            child.kill_at = child.kill_at.map(|at| if flow == ClockState::Frozen { at + length } else { at });
        }
        for input in self.process(life).unwrap().queued_while_stopped.take().unwrap_or_default() {
            self.deliver(life, input);
        }
        Ok(())
    }

    /// Runs until all agents are up and every task has been in sync for a second.
    fn check_recovery(&mut self, starts_within: SimTime) -> Result<(), Violation> {
        let (healed_at, mut quiet_since) = (self.now, self.now);
        let mut waiting: BTreeMap<TaskName, SimTime> = BTreeMap::new();
        while self.now < quiet_since + SECOND {
            self.run_until(self.now + 10 * MS)?;
            let at = self.now;
            let violation = |invariant, text| Err(Violation { invariant, text, at });
            let is_overdue =
                |run| self.blips.stale.get(&run).is_some_and(|since| at > healed_at.max(*since) + KILLED_WITHIN);
            if let Some(child) = self.children.values().find(|child| is_overdue(child.start.run)) {
                return violation("stale run", format!("{} of {} is still alive", child.start.run, child.start.task));
            }
            for task in [MODULE, POOL] {
                match self.wait_reason(task) {
                    Some((invariant, reason)) if at > *waiting.entry(task.into()).or_insert(at) + starts_within => {
                        return violation(invariant, format!("{task} does not start: {reason}"));
                    }
                    Some(_) => {}
                    None => drop(waiting.remove(task)),
                }
            }
            if !waiting.is_empty() || !self.children.is_empty() || !self.all_agents_running() {
                quiet_since = at;
            }
            if at > healed_at + 60 * SECOND {
                return violation("healing", "the tasks keep running".to_owned());
            }
        }
        Ok(())
    }

    /// Returns the applicable invariant and the reason for waiting, if a task needs a run and has no process.
    fn wait_reason(&self, task: &str) -> Option<(&'static str, String)> {
        if self.children.values().any(|child| child.start.task == task) {
            return None;
        }
        let snapshot = self.leader().and_then(|life| self.hosts[life.host].process.as_ref()?.snapshot.as_ref());
        let Some(report) = snapshot.and_then(|snapshot| snapshot.tasks.iter().find(|it| it.name == task)) else {
            return Some(("start bound", "there is no leader".to_owned()));
        };
        let device = self.resources.value(task);
        match report.out_of_sync.as_ref().map(|behind| &behind.reason) {
            Some(reason) if reason.kind == ObstacleKind::Held => Some(("no operator", reason.to_string())),
            Some(reason) => Some(("start bound", reason.to_string())),
            None if device == Some(self.consul) => None,
            None => Some(("wrong device", format!("it is in sync with {device:?}, and Consul has {}", self.consul))),
        }
    }
}
