//! Faults that keep an agent from running only some tasks. The expectations follow docs/health.md and docs/cluster.md,
//! and are computed from the faults, not from any agent's report.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `best leader` | no voter could run more tasks than the leader, which then stays; without faults, the lowest ID leads |
//! | `problems` | every agent names exactly the members that cannot run a task |
//! | `tolerance` | every agent reports the tolerance that the faults leave, and losing that many agents stops no task |
//! | `readiness` | a running agent stays ready, and a restarted one is ready unless it has a new shortfall |
//! | `runs` | every task that the cluster can run applies a change |

use std::collections::BTreeSet;

use quorate_core::definition::TaskSpec;
use quorate_core::health::{HealthStatus, ProblemKind};

use super::scenario::{self, MODULE, SECOND};
use super::stories::NEVER;
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// A command whose program an agent may be missing.
pub(super) const SCRIPT: &str = "script";
/// A command whose target has a `check`.
pub(super) const PUSH: &str = "push";
const TASKS: [&str; 3] = [MODULE, SCRIPT, PUSH];
/// Covers three failed connections, two leadership transfers and a report.
pub(super) const SETTLES_WITHIN: SimTime = 70 * SECOND;
/// Covers the recovery delay, and the backoff of an agent that has resigned before.
pub(super) const RECOVERS_WITHIN: SimTime = 200 * SECOND;

/// Something that one machine is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Missing {
    Consul,
    Terraform,
    Program,
    Route,
    /// The SSH key of [`PUSH`], which works without it. Only `transfers` has this and the next fault.
    Key,
    /// The host key that [`PUSH`] needs. No check finds this.
    HostKey,
}

const ALL_MISSING: [Missing; 4] = [Missing::Consul, Missing::Terraform, Missing::Program, Missing::Route];

/// A task's part that an agent may be unable to do. With delegation, the leader only reads the task's source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Lead(&'static str),
    Execute(&'static str),
}

#[derive(Debug, Default)]
pub(super) struct Machines {
    /// What each host is missing, other than Consul.
    missing: BTreeSet<(usize, Missing)>,
    pub(super) is_device_down: bool,
    /// How long a run of [`PUSH`] takes, if that is not random.
    pub(super) push_duration: Option<SimTime>,
}

pub(super) fn tasks() -> Vec<TaskSpec> {
    let mut push = scenario::command(PUSH, scenario::on_consul());
    push.run.rollout.targets.insert(super::devices::SWITCH.to_owned());
    vec![scenario::module(MODULE, scenario::on_consul()), scenario::command(SCRIPT, scenario::on_consul()), push]
}

impl World {
    pub(super) fn play_eligibility(&mut self) -> Result<(), Violation> {
        self.check_whole()?;
        let shared = self.rng.percent(30).then(|| ALL_MISSING[self.rng.index(4)]);
        for host in 0..self.scenario.agents {
            for missing in ALL_MISSING {
                if self.rng.percent(if missing == Missing::Consul { 12 } else { 30 }) || shared == Some(missing) {
                    self.set_missing(host, missing, true);
                }
            }
        }
        self.change_source();
        self.check_settles()?;
        self.check_tasks_run("runs", &self.runnable_tasks())?;
        match self.rng.index(3) {
            0 => self.check_restart(),
            1 => self.check_tolerated_loss(),
            _ => {
                self.machines.missing.clear();
                self.outages.disconnected.clear();
                self.check_whole()
            }
        }
    }

    pub(super) fn set_missing(&mut self, host: usize, missing: Missing, is_missing: bool) {
        self.trace(|| format!("n{} is missing {missing:?}: {is_missing}", host + 1));
        match (missing, is_missing) {
            (Missing::Consul, true) => self.outages.disconnected.insert(host),
            (Missing::Consul, false) => self.outages.disconnected.remove(&host),
            (_, true) => self.machines.missing.insert((host, missing)),
            (_, false) => self.machines.missing.remove(&(host, missing)),
        };
    }

    pub(super) fn is_missing(&self, host: usize, missing: Missing) -> bool {
        match missing {
            Missing::Consul => self.outages.disconnected.contains(&host),
            Missing::Route if self.machines.is_device_down => true,
            _ => self.machines.missing.contains(&(host, missing)),
        }
    }

    /// Whether a run of this task fails on this host.
    pub(super) fn cannot_execute(&self, host: usize, task: &str) -> bool {
        let needs = [
            (MODULE, Missing::Terraform),
            (SCRIPT, Missing::Program),
            (PUSH, Missing::Route),
            (PUSH, Missing::HostKey),
        ];
        needs.into_iter().any(|(name, missing)| name == task && self.is_missing(host, missing))
    }

    // The expectations.

    fn live_hosts(&self) -> Vec<usize> {
        self.running().into_iter().map(|life| life.host).collect()
    }

    /// Returns what a host cannot do through its own fault. A device that no agent reaches is nobody's fault.
    fn shortfalls(&self, host: usize) -> BTreeSet<Part> {
        let is_device_reached = self.live_hosts().into_iter().any(|other| !self.is_missing(other, Missing::Route));
        let runs =
            TASKS.into_iter().filter(|task| self.cannot_execute(host, task) && (*task != PUSH || is_device_reached));
        let sources = TASKS.into_iter().filter(|_| self.is_missing(host, Missing::Consul));
        runs.map(if self.scenario.delegates { Part::Execute } else { Part::Lead })
            .chain(sources.map(Part::Lead))
            .collect()
    }

    /// Returns the hosts that can do this part.
    fn able_to(&self, part: Part) -> Vec<usize> {
        self.live_hosts().into_iter().filter(|host| !self.shortfalls(*host).contains(&part)).collect()
    }

    fn blocked_as_leader(&self, host: usize) -> usize {
        self.shortfalls(host).iter().filter(|part| matches!(part, Part::Lead(_))).count()
    }

    fn expected_tolerance(&self) -> usize {
        let is_shared = |part: &Part| matches!(part, Part::Execute(_)) || self.able_to(*part).is_empty();
        let leaders = self.live_hosts().into_iter().filter(|host| self.shortfalls(*host).iter().all(is_shared)).count();
        let executors =
            TASKS.map(|task| self.able_to(Part::Execute(task)).len()).into_iter().filter(|count| *count > 0);
        executors.fold(leaders, usize::min).saturating_sub(1).min(self.scenario.agents / 2)
    }

    fn runnable_tasks(&self) -> Vec<&'static str> {
        let Some(leader) = self.leader().filter(|it| !self.is_missing(it.host, Missing::Consul)) else {
            return Vec::new();
        };
        let executors = if self.scenario.delegates { self.live_hosts() } else { vec![leader.host] };
        TASKS.into_iter().filter(|task| executors.iter().any(|host| !self.cannot_execute(*host, task))).collect()
    }

    // The checks.

    /// Compares every agent's verdict with the faults.
    pub(super) fn check_verdicts(&self) -> Result<(), Violation> {
        let faulty = self.live_hosts().into_iter().filter(|host| !self.shortfalls(*host).is_empty());
        let expected: Vec<_> =
            faulty.map(|host| (ProblemKind::CannotWork, Some(self.hosts[host].id.clone()))).collect();
        let status = if expected.is_empty() { HealthStatus::Healthy } else { HealthStatus::Degraded };
        for life in self.running() {
            let (health, agent) = (self.health_of(life), life.host + 1);
            let problems: Vec<_> = health.problems.iter().map(|it| (it.kind, it.member.clone())).collect();
            self.expect("problems", problems == expected && health.status == status, || {
                format!("n{agent} reports {health:?} instead of {expected:?}")
            })?;
            let tolerance = self.expected_tolerance();
            self.expect("tolerance", health.failure_tolerance() == tolerance, || {
                format!("n{agent} reports {health:?} instead of {tolerance}")
            })?;
            self.expect("readiness", self.is_ready(life.host), || format!("n{agent} is not ready"))?;
        }
        Ok(())
    }

    fn check_settles(&mut self) -> Result<(), Violation> {
        self.run_until(self.now + SETTLES_WITHIN)?;
        let fewest = self.live_hosts().into_iter().map(|host| self.blocked_as_leader(host)).min();
        let leader = self.leader();
        let is_best = leader.map(|it| self.blocked_as_leader(it.host)) == fewest;
        self.expect("best leader", is_best, || format!("{leader:?} leads, but a voter misses only {fewest:?} tasks"))?;
        self.stats.add("leaders passed over", u64::from(leader.is_some_and(|it| it.host > 0)));
        self.check_verdicts()?;
        self.run_until(self.now + 25 * SECOND)?;
        self.expect("best leader", self.leader() == leader, || format!("{leader:?} does not stay"))
    }

    /// Waits until a cluster without faults is healthy under its lowest ID, and runs every task.
    pub(super) fn check_whole(&mut self) -> Result<(), Violation> {
        let is_whole = |world: &Self| {
            world.leader().is_some_and(|it| it.host == 0)
                && world.running().len() == world.scenario.agents
                && world.check_verdicts().is_ok()
        };
        let has_recovered = self.becomes(RECOVERS_WITHIN, is_whole)?;
        self.check_verdicts()?;
        self.expect("best leader", has_recovered, || "the lowest ID does not lead".to_owned())?;
        // Every agent finishes its first checks.
        self.run_until(self.now + 8 * SECOND)?;
        self.check_tasks_run("runs", &TASKS)
    }

    pub(super) fn check_tasks_run(&mut self, invariant: &'static str, tasks: &[&str]) -> Result<(), Violation> {
        self.change_source();
        let is_applied = self.becomes(SETTLES_WITHIN, |world| tasks.iter().all(|task| world.has_applied(task)))?;
        self.expect(invariant, is_applied, || format!("not all of {tasks:?} apply a change"))
    }

    /// Restarts an agent that is missing one more thing, unless it already was.
    fn check_restart(&mut self) -> Result<(), Violation> {
        let host = self.rng.index(self.scenario.agents);
        let missing = ALL_MISSING[self.rng.index(4)];
        let tolerated: BTreeSet<Part> = self.live_hosts().into_iter().flat_map(|it| self.shortfalls(it)).collect();
        self.kill(host, true);
        self.set_missing(host, missing, true);
        self.becomes(SETTLES_WITHIN, |world| world.life_of(host).is_some())?;
        let is_new = self.shortfalls(host).difference(&tolerated).any(|part| !self.able_to(*part).is_empty());
        let is_ready = self.becomes(SETTLES_WITHIN, |world| world.is_ready(host))?;
        self.expect("readiness", is_ready != is_new, || {
            format!("n{} is ready: {is_ready}, with {tolerated:?} tolerated", host + 1)
        })?;
        self.stats.count(if is_new { "new shortfalls" } else { "tolerated shortfalls" });
        self.set_missing(host, missing, false);
        let is_ready = self.becomes(SETTLES_WITHIN, |world| world.is_ready(host))?;
        self.expect("readiness", is_ready, || format!("n{} is not ready after its repair", host + 1))
    }

    fn check_tolerated_loss(&mut self) -> Result<(), Violation> {
        let tasks = self.runnable_tasks();
        for _ in 0..self.expected_tolerance() {
            let hosts = self.live_hosts();
            let lost = hosts[self.rng.index(hosts.len())];
            self.hosts[lost].down_until = NEVER;
            self.kill(lost, true);
            self.stats.count("tolerated losses");
        }
        self.check_tasks_run("tolerance", &tasks)
    }
}
