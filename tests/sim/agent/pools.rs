//! Tasks that merge several sites and a key, while sites fail and leaders change.
//!
//! As in `devices`, a process applies an arbitrary subset of its changes when it starts, and the rest only if it
//! succeeds.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `dead site` | changes to the healthy sites and the key reach the devices while another site is down |
//! | `outage` | no run removes an instance that a recorded success applied and that was never deregistered |
//! | `unknown site` | no task runs before each of its sites has responded once |
//! | `order` | no device has an instance that a preceding device is missing |
//! | `wait` | a wait succeeds only if the devices match the site, and a removed instance does not return |
//! | `stuck wait` | a wait for an instance of a healthy site succeeds |
//! | `stale` | a pool with a dead site reports it, is out of sync, and lets no plain wait succeed |
//! | `healing` | after the outage, every device has the registered instances and every task is in sync |

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::access::ScopedRoles;
use quorate_core::coordinator::{ChangeError, ChangeResponse, Request, Snapshot, TaskEvent, TaskEventKind};
use quorate_core::definition::spec::{Condition, NamedService, Services};
use quorate_core::definition::{Query, TaskSpec};
use quorate_core::rollout::wait::{Goal, InstanceName, WaitPoll};
use quorate_core::task::report::RunResult;
use quorate_core::task::{ObstacleKind, Outcome, RunId, StartAttempt, TaskName};

use super::checks::CheckFailure;
use super::scenario::{MS, RETRY_LATER, SECOND, command, module, on_consul};
use super::sites::{SITES, Server, service};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

const FAULT_DURATION: SimTime = 9 * SECOND;
const SETTLE_TIMEOUT: SimTime = 40 * SECOND;
/// The status waits for the leader's writes, so it may describe an earlier outage for this long.
const STATUS_LAG_MAX: SimTime = 4 * SECOND;

/// A device and the task that configures it.
struct Device {
    task: &'static str,
    sites: &'static [&'static str],
    has_key: bool,
    after: &'static [&'static str],
}

const STANDALONE_TASK: &str = "monitor";
/// A chain of pools that includes a task for a single site, and a pool outside of the chain.
const DEVICES: [Device; 5] = [
    Device { task: "acl", sites: &SITES, has_key: false, after: &[] },
    Device { task: "gateway", sites: &["fra"], has_key: false, after: &[] },
    Device { task: "proxy", sites: &SITES, has_key: true, after: &["acl", "gateway"] },
    Device { task: "dns", sites: &["fra", "ams"], has_key: false, after: &["proxy"] },
    Device { task: STANDALONE_TASK, sites: &SITES, has_key: true, after: &[] },
];

#[derive(Debug, Default)]
pub(super) struct Pools {
    /// Whether random faults and changes happen.
    pub(super) faults_enabled: bool,
    /// The instances on each of [`DEVICES`].
    servers: [BTreeSet<Server>; DEVICES.len()],
    broken_device: Option<usize>,
    /// The instances of each run whose process succeeded.
    finished: BTreeMap<RunId, BTreeSet<Server>>,
    /// For each device, the instances of all successes that the cluster has recorded.
    applied: [BTreeSet<Server>; DEVICES.len()],
    /// The tasks and sites whose current outage a leader has reported.
    pub(super) reported_stale: BTreeSet<(TaskName, &'static str)>,
    /// Instances that were deregistered at some time, so a run with older inputs may remove them.
    deregistered: BTreeSet<Server>,
    /// Instances whose removal a wait has confirmed.
    drained: BTreeSet<Server>,
    /// The pending waits by ID. Each waits for an instance's latest change, or is a plain wait (`None`).
    waits: BTreeMap<u64, Option<Server>>,
}

impl Pools {
    pub(super) fn record_event(&mut self, TaskEvent { task, kind }: &TaskEvent) {
        if let (Some(device), TaskEventKind::Ended { event, .. }) = (device_of(task), kind)
            && event.result == RunResult::Success
        {
            self.applied[device].extend(self.finished.remove(&event.id).unwrap_or_default());
        }
    }
}

impl Device {
    fn spec(&self) -> TaskSpec {
        let block = |site: &&str| Condition::Services {
            services: Services::Names(vec![NamedService { query: service(site), meta: BTreeMap::new() }]),
            use_as_module_input: true,
        };
        let mut blocks: Vec<_> = self.sites.iter().map(block).chain(self.has_key.then(on_consul)).collect();
        let condition = if self.is_pool() { Condition::Multiple(blocks) } else { blocks.remove(0) };
        let mut task =
            if self.task == STANDALONE_TASK { command(self.task, condition) } else { module(self.task, condition) };
        task.run.rollout.after.extend(self.after.iter().map(|name| (*name).into()));
        task.run.retry_later = RETRY_LATER;
        // The last instance may leave while no agent leads, and no operator overrides the default guard.
        task.guards.min_instances = Some(0);
        task
    }

    fn is_pool(&self) -> bool {
        self.sites.len() > 1
    }

    fn covers(&self, server: &Server) -> bool {
        self.sites.contains(&server.site)
    }
}

pub(super) fn tasks() -> impl Iterator<Item = TaskSpec> {
    DEVICES.iter().map(Device::spec)
}

pub(super) fn device_of(task: &str) -> Option<usize> {
    DEVICES.iter().position(|device| device.task == task)
}

fn input_servers(start: &StartAttempt) -> BTreeSet<Server> {
    start.inputs.data.values().flat_map(|it| it.instances()).map(Server::from_instance).collect()
}

// The sequence of events for one seed.
impl World {
    pub(super) fn run_pools(&mut self) -> Result<(), Violation> {
        self.sites.registered = SITES.map(|site| Server { site, id: 0, port: 0 }).into();
        if self.rng.percent(15) {
            self.lose_site();
            self.run_until(8 * SECOND)?;
        }
        self.heal_sites()?;

        self.pools.faults_enabled = true;
        for disturbance in [Self::inject_fault, Self::change_consul, Self::keep_deploying] {
            self.after_random(SECOND, disturbance);
        }
        self.run_until(self.now + FAULT_DURATION)?;
        (self.pools.faults_enabled, self.pools.broken_device) = (false, None);

        // The leader often dies with the site, while changes from that site are half applied.
        self.lose_site();
        self.begin_wait(None);
        for _ in 0..2 {
            match (self.rng.index(4), self.leader()) {
                (0, _) => self.restart_all(),
                (how @ (1 | 2), Some(leader)) => self.kill(leader.host, how == 1),
                _ => {}
            }
            self.consul += 1;
            for site in SITES {
                self.deploy_in(site);
            }
            self.settle()?;
        }
        self.heal_sites()
    }

    fn heal_sites(&mut self) -> Result<(), Violation> {
        for site in SITES {
            self.heal_site(site);
        }
        self.settle()
    }

    fn settle(&mut self) -> Result<(), Violation> {
        let end = self.now + SETTLE_TIMEOUT;
        loop {
            self.run_until(self.now + 200 * MS)?;
            match self.check_pool_devices().and_then(|()| self.check_pool_status()) {
                Ok(()) => return Ok(()),
                Err((invariant, text)) if self.now >= end => return Err(Violation { invariant, text, at: self.now }),
                Err(_) => {}
            }
        }
    }

    fn keep_deploying(&mut self) {
        if !self.is_calm() {
            self.after_random(900 * MS, Self::keep_deploying);
            self.pools.broken_device = Some(self.rng.index(20));
            let site = SITES[self.rng.index(SITES.len())];
            self.deploy_in(site);
        }
    }

    /// Adds, removes or moves an instance, even in a dead site. Some instances return with a port that they had before.
    fn deploy_in(&mut self, site: &'static str) {
        let port = if self.rng.percent(30) { 0 } else { u16::try_from(self.number()).unwrap() };
        let mut server = Server { site, id: self.rng.index(3), port };
        let old = self.sites.registered.extract_if(.., |it| it.has_same_key(server)).next();
        self.pools.deregistered.extend(old);
        if let Some(old) = old.filter(|_| self.rng.percent(60)) {
            server = old;
        } else {
            self.sites.registered.insert(server);
            self.pools.drained.remove(&server);
        }
        self.trace(|| format!("{server:?} is registered: {}", self.sites.registered.contains(&server)));
        self.notify_watches();
        self.pools.waits.retain(|_, target| !target.is_some_and(|it| it.has_same_key(server)));
        self.begin_wait(Some(server));
    }
}

// Callers of `task wait`.
impl World {
    fn begin_wait(&mut self, target: Option<Server>) {
        let id = self.number();
        self.pools.waits.insert(id, target);
        self.poll_wait(id);
    }

    fn poll_wait(&mut self, id: u64) {
        let Some(&target) = self.pools.waits.get(&id) else { return };
        self.after(400 * MS, move |world| world.poll_wait(id));
        let Some(life) = self.leader() else { return };
        let goal = target.map_or(Goal::Applied, |server| {
            let name = InstanceName::parse(&server.instance().key()).unwrap();
            if self.sites.registered.contains(&server) { Goal::Added(name) } else { Goal::Removed(name) }
        });
        let devices =
            DEVICES.iter().filter(|it| target.map_or(it.task == STANDALONE_TASK, |server| it.covers(&server)));
        let (patterns, roles) = (devices.map(|it| it.task.to_owned()).collect(), ScopedRoles::unrestricted());
        let poll = WaitPoll { id: id.to_string(), goal, patterns, roles, was_seen: true };
        let then = move |world: &mut Self, answer: Result<ChangeResponse, ChangeError>| {
            let is_done = matches!(answer, Ok(ChangeResponse::Wait(Ok(status))) if status.is_done());
            if is_done && world.pools.waits.remove(&id).is_some() {
                world.check_finished_wait(target);
            }
        };
        self.deliver_after(life, 0, move |world| world.request(life, Request::Wait(Box::new(poll)), Box::new(then)));
    }

    fn check_finished_wait(&mut self, target: Option<Server>) {
        let Some(server) = target else {
            if !self.sites.dead.is_empty() {
                self.fail("stale", format!("a plain wait succeeds during the outage of {:?}", self.sites.dead));
            }
            return;
        };
        self.trace(|| format!("the wait for {server:?} succeeds"));
        self.stats.add("waits done in an outage", (!self.sites.dead.is_empty()).into());
        let expected = self.sites.registered.get(&server).copied();
        self.pools.drained.extend(expected.is_none().then_some(server));
        for (device, servers) in DEVICES.iter().zip(&self.pools.servers).filter(|(it, _)| it.covers(&server)) {
            let agrees = if expected.is_some() {
                servers.contains(&server)
            } else {
                !servers.iter().any(|it| it.has_same_key(server))
            };
            if !agrees {
                return self
                    .fail("wait", format!("the wait for {server:?} succeeds, and {} has {servers:?}", device.task));
            }
        }
    }
}

// The devices and the status.
impl World {
    /// Applies the rest of a run's changes when its process exits.
    pub(super) fn finish_pool(&mut self, start: &StartAttempt) -> Outcome {
        if self.pools.broken_device == device_of(&start.task) {
            return Outcome::Failure("the device does not answer".to_owned());
        }
        self.apply_to_pool(start, 100);
        self.pools.finished.insert(start.run, input_servers(start));
        Outcome::Success
    }

    /// Applies each of an attempt's changes with probability `percent`.
    pub(super) fn apply_to_pool(&mut self, start: &StartAttempt, percent: u32) {
        let Some(device) = device_of(&start.task) else { return };
        if let Some(site) = DEVICES[device].sites.iter().find(|site| !self.sites.last_response_at.contains_key(*site)) {
            self.fail("unknown site", format!("{} runs, and {site} has never answered", start.task));
        }
        let given = input_servers(start);
        for server in &given ^ &self.pools.servers[device] {
            if !self.rng.percent(percent) {
                continue;
            }
            self.trace(|| format!("{} has {server:?}: {}", start.task, given.contains(&server)));
            if given.contains(&server) {
                self.pools.servers[device].insert(server);
                if self.pools.drained.contains(&server) {
                    self.fail("wait", format!("{} adds {server:?} after a wait confirmed its removal", start.task));
                }
            } else {
                self.pools.servers[device].remove(&server);
                if self.pools.deregistered.contains(&server) {
                    continue;
                }
                self.stats.count("unconfirmed additions undone");
                if self.pools.applied[device].contains(&server) {
                    self.fail("outage", format!("{} removes {server:?}, which is still registered", start.task));
                }
            }
        }
        self.check_pool_order();
    }

    fn check_pool_order(&mut self) {
        for (later, servers) in DEVICES.iter().zip(&self.pools.servers) {
            for earlier in later.after.iter().filter_map(|task| device_of(task)) {
                let mut ahead = servers.difference(&self.pools.servers[earlier]);
                if let Some(server) = ahead.find(|server| DEVICES[earlier].covers(server)) {
                    let text = format!("{} has {server:?}, and {} does not", later.task, DEVICES[earlier].task);
                    return self.fail("order", text);
                }
            }
        }
    }

    /// Checks that the devices and the waits have caught up with the healthy sites.
    fn check_pool_devices(&self) -> Result<(), CheckFailure> {
        let dead = &self.sites.dead;
        let invariant = if dead.is_empty() { "healing" } else { "dead site" };
        let is_healthy = |server: &Server| !dead.contains_key(server.site);
        for (device, servers) in DEVICES.iter().zip(&self.pools.servers) {
            let mut differences = servers.symmetric_difference(&self.sites.registered);
            if let Some(server) = differences.find(|it| device.covers(it) && is_healthy(it)) {
                return Err((invariant, format!("{} is wrong about {server:?}; dead: {dead:?}", device.task)));
            }
            if device.has_key && self.resources.value(device.task) != Some(self.consul) {
                return Err((invariant, format!("{} has an old value of the key; dead: {dead:?}", device.task)));
            }
        }
        match self.pools.waits.values().find(|about| about.as_ref().map_or(dead.is_empty(), is_healthy)) {
            Some(about) => Err(("stuck wait", format!("the wait for {about:?} does not end; dead: {dead:?}"))),
            None => Ok(()),
        }
    }

    /// Checks that the leader reports every outage that it can detect, and none that has cleared.
    fn check_pool_status(&mut self) -> Result<(), CheckFailure> {
        let process = self.leader().and_then(|life| self.hosts[life.host].process.as_ref());
        let (source_status, snapshot) = process
            .and_then(|it| Some((&it.source_status, it.snapshot.as_ref()?)))
            .ok_or(("healing", "there is no leader".to_owned()))?;
        for device in &DEVICES {
            let report = snapshot.tasks.iter().find(|it| it.name == device.task).unwrap();
            let queries = || device.sites.iter().map(|site| Query::from(service(site)));
            let is_inherited = queries().any(|query| !source_status.answered.contains(&query));
            if self.sites.dead.is_empty() {
                if report.out_of_sync.is_some() {
                    return Err(("healing", format!("{} is behind: {:?}", device.task, report.out_of_sync)));
                }
            } else if device.is_pool()
                && (is_inherited || queries().any(|query| source_status.failing.contains(&query)))
            {
                let mut failing = report.obstacles.iter().filter(|it| it.kind == ObstacleKind::SourceFailing);
                if report.out_of_sync.is_none() || !failing.any(|it| it.text.contains("stale")) {
                    return Err((
                        "stale",
                        format!("{} shows {:?} {:?}", device.task, report.out_of_sync, report.obstacles),
                    ));
                }
                let counter =
                    if source_status.failing.is_empty() { "silent sites inherited" } else { "failing sites inherited" };
                self.stats.add(counter, is_inherited.into());
            }
        }
        Ok(())
    }

    /// Checks that no leader shows a pool as in sync during an outage that it or a previous leader reported.
    pub(super) fn check_published_pools(&mut self, life: ProcessId, snapshot: &Snapshot) {
        if !self.scenario.has_pools() || self.leader() != Some(life) {
            return;
        }
        for report in snapshot.tasks.iter().filter(|report| device_of(&report.name).is_some()) {
            for site in self.sites.dead.keys() {
                let is_this_outage =
                    self.sites.last_response_at.get(site).is_some_and(|at| at + STATUS_LAG_MAX < self.now);
                if is_this_outage && report.stale_sites.iter().any(|it| it.datacenter == *site) {
                    self.pools.reported_stale.insert((report.name.clone(), *site));
                }
            }
            let is_stale = !report.stale_sites.is_empty()
                || self.pools.reported_stale.iter().any(|(task, _)| *task == report.name);
            if is_stale && report.out_of_sync.is_none() {
                self.fail("stale", format!("{} is in sync during the outage of {:?}", report.name, self.sites.dead));
            }
        }
    }
}
