//! Tasks with `guard_mode = "keep"` whose guards trip, while replacements come and go, sites fail and leaders change.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `kept` | while its guard trips, no run lacks an instance of the baseline, unless a replacement has its ID or port |
//! | `duplicates` | no such run has two instances with one ID or port |
//! | `live instances` | the devices end up with the live and the kept instances and no others, even after they lost all |
//! | `guard status` | the guard is then the reason that each of these tasks is out of sync |
//! | `order` | the load balancer has no instance that the firewall is missing |
//! | `healing` | once the guards are released or overridden, the devices have only the live instances |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::coordinator::Request;
use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::{Condition, Drift, NamedService, Services};
use quorate_core::task::{ObstacleKind, Outcome, RunKind, StartAttempt};

use super::checks::CheckFailure;
use super::scenario::{MS, RETRY_LATER, SECOND, command, module};
use super::sites::{SITES, Server, service};
use super::world::World;
use crate::leadership::facts::Violation;

/// A pool without a guard.
const FIREWALL: &str = "allowlist";
/// A pool after the firewall, with `changes` and `min_instances`.
const BALANCER: &str = "frontend";
/// A module for the first site, with `max_change_percent`.
const INGRESS: &str = "ingress";
const TASKS: [&str; 3] = [FIREWALL, BALANCER, INGRESS];
/// The site that loses its instances.
const FIRST: &str = SITES[0];

#[derive(Debug, Default)]
pub(super) struct Kept {
    devices: BTreeMap<String, BTreeSet<Server>>,
    /// The instances that the tasks had applied when the guards tripped. Empty while they do not trip.
    baseline: BTreeSet<Server>,
    /// The instances of the baseline that had a duplicate at some time.
    displaced: BTreeSet<Server>,
    /// Whether a site was down since the guards tripped. A new leader takes all that a pool applied from such a site for
    /// listed, which may release the guard and move the baseline.
    pub(super) had_outage: bool,
}

pub(super) fn tasks() -> impl Iterator<Item = TaskSpec> {
    let block = |site: &str| Condition::Services {
        services: Services::Names(vec![NamedService { query: service(site), meta: BTreeMap::new() }]),
        use_as_module_input: true,
    };
    let pool = || Condition::Multiple(SITES.map(block).into());
    let (mut balancer, mut ingress) = (command(BALANCER, pool()), module(INGRESS, block(FIRST)));
    balancer.run.rollout.after.insert(FIREWALL.into());
    balancer.run.lists_changes = true;
    balancer.guards.min_instances = Some(5);
    ingress.guards.max_change_percent = Some(50);
    for task in [&mut balancer, &mut ingress] {
        task.run.keeps_instances = true;
        task.run.drift = Some(Drift { every: Duration::from_secs(3), corrects: true });
    }
    [module(FIREWALL, pool()), balancer, ingress].into_iter().map(|mut task| {
        task.run.retry_later = RETRY_LATER;
        task
    })
}

fn covers(task: &str, server: &Server) -> bool {
    task != INGRESS || server.site == FIRST
}

fn are_duplicates(a: &Server, b: &Server) -> bool {
    a != b && (a.id == b.id || a.port == b.port)
}

fn input_servers(start: &StartAttempt) -> BTreeSet<Server> {
    start.inputs.data.values().flat_map(|it| it.instances()).map(Server::from_instance).collect()
}

// The sequence of events for one seed.
impl World {
    pub(super) fn run_kept(&mut self) -> Result<(), Violation> {
        for _ in 0..2 {
            self.sites.registered = [FIRST, FIRST, FIRST, FIRST, SITES[1]].map(|site| self.new_server(site)).into();
            self.notify_watches();
            self.settle_kept(Self::override_guards)?;
            self.kept.baseline.clone_from(&self.sites.registered);
            self.sites.registered.retain(|server| server.site != FIRST);
            self.notify_watches();

            self.pools.faults_enabled = true;
            self.after_random(SECOND, Self::inject_fault);
            for _ in 0..12 {
                self.replace_server();
                let wait = self.rng.range(20 * MS, 1_200 * MS);
                self.run_until(self.now + wait)?;
            }
            self.pools.faults_enabled = false;
            for site in SITES {
                self.heal_site(site);
            }
            self.settle_kept(Self::check_kept_devices)?;
            self.kept.devices.retain(|task, _| task == FIREWALL);
            self.settle_kept(Self::check_kept_devices)?;

            let baseline = std::mem::take(&mut self.kept.baseline);
            (self.kept.displaced, self.kept.had_outage) = (BTreeSet::new(), false);
            if self.rng.percent(50) {
                self.sites.registered = baseline;
                self.notify_watches();
                self.settle_kept(|world| world.check_released())?;
                self.stats.count("guards released");
            }
        }
        Ok(())
    }

    pub(super) fn new_server(&mut self, site: &'static str) -> Server {
        let port = u16::try_from(self.number()).unwrap();
        Server { site, id: port.into(), port }
    }

    /// Adds or removes an instance, but never enough to release a guard, even with responses of different ages.
    fn replace_server(&mut self) {
        let original = *self.kept.baseline.iter().filter(|it| it.site == FIRST).nth(self.rng.index(3)).unwrap();
        let is_extra = |it: &Server| it.site == FIRST || !self.kept.baseline.contains(it);
        let extras: Vec<Server> = self.sites.registered.iter().copied().filter(is_extra).collect();
        let server = match self.rng.index(6) {
            // It never moves, because `min_instances` exempts the old address of a moved instance from the order.
            0 if extras.iter().all(|it| it.site == FIRST) => {
                Server { site: SITES[2], port: !original.port, ..original }
            }
            1 => Server { port: original.port, ..self.new_server(FIRST) },
            2 if !extras.iter().any(|it| self.kept.baseline.contains(it)) => original,
            _ => self.new_server(FIRST),
        };
        if extras.len() == 2 || !extras.is_empty() && self.rng.percent(30) {
            self.sites.registered.remove(&extras[self.rng.index(extras.len())]);
        } else if !self.kept.displaced.contains(&server) && !extras.iter().any(|it| are_duplicates(it, &server)) {
            self.kept.displaced.extend(are_duplicates(&server, &original).then_some(original));
            self.sites.registered.insert(server);
        }
        self.trace(|| format!("registered: {:?}", self.sites.registered));
        self.notify_watches();
    }

    fn settle_kept(&mut self, check: fn(&mut Self) -> Result<(), CheckFailure>) -> Result<(), Violation> {
        let end = self.now + 60 * SECOND;
        loop {
            self.run_until(self.now + 500 * MS)?;
            match check(self) {
                Ok(()) => return Ok(()),
                Err((invariant, text)) if self.now >= end => return Err(Violation { invariant, text, at: self.now }),
                Err(_) => {}
            }
        }
    }

    fn override_guards(&mut self) -> Result<(), CheckFailure> {
        for task in TASKS {
            if let Some(life) = self.leader().filter(|_| self.is_guarded(task)) {
                self.stats.count("guards overridden");
                self.send_request(
                    life,
                    Request::OverrideGuard { caller: self.caller(life), task: task.into(), removal: None },
                );
            }
        }
        self.check_released()
    }

    fn is_guarded(&self, task: &str) -> bool {
        let out_of_sync = self.task_report(task).and_then(|report| report.out_of_sync.as_ref());
        out_of_sync.is_some_and(|it| it.reason.kind == ObstacleKind::Guard && it.needs_attention())
    }
}

// The devices and the status.
impl World {
    /// Checks the inputs of a process that starts, and applies some of its changes.
    pub(super) fn start_kept_run(&mut self, start: &StartAttempt) {
        if !self.scenario.keeps_instances() || !TASKS.contains(&start.task.as_str()) {
            return;
        }
        let given = input_servers(start);
        if start.task != FIREWALL && !self.kept.baseline.is_empty() {
            let is_pool = start.task == BALANCER;
            let has_duplicate = |server: &Server| given.iter().any(|it| are_duplicates(it, server));
            // In a chain, a displaced instance leaves before its duplicate arrives, and returns after that has left.
            let may_go = |it: &Server| has_duplicate(it) || is_pool && self.kept.displaced.contains(it);
            if let Some(lost) = self.kept.baseline.difference(&given).find(|it| covers(&start.task, it) && !may_go(it))
            {
                return self.fail("kept", format!("{} runs without {lost:?}: {given:?}", start.task));
            }
            // The responses of two sites are not simultaneous, so only one site's instances are always consistent.
            let is_kept_duplicate = |it: &Server| self.kept.displaced.contains(it) && has_duplicate(it);
            if !is_pool && given.iter().any(is_kept_duplicate) {
                return self.fail("duplicates", format!("{} runs with {given:?}", start.task));
            }
            self.stats.add("displaced instances", u64::from(self.kept.baseline.difference(&given).any(has_duplicate)));
        }
        self.apply_kept_run(start, 50);
    }

    /// Handles the exit of a process, and returns its outcome.
    pub(super) fn finish_kept_run(&mut self, start: &StartAttempt) -> Outcome {
        self.apply_kept_run(start, 100);
        if start.kind == RunKind::DriftCheck
            && self.kept.devices.get(start.task.as_str()) != Some(&input_servers(start))
        {
            return Outcome::Drifted("the device differs".to_owned());
        }
        Outcome::Success
    }

    /// Applies each of an attempt's changes with probability `percent`. A command with `changes` uses only its lists.
    fn apply_kept_run(&mut self, start: &StartAttempt, percent: u32) {
        if !start.kind.applies() {
            return;
        }
        let device = self.kept.devices.entry(start.task.to_string()).or_default();
        let given = input_servers(start);
        let (added, removed): (BTreeSet<_>, BTreeSet<_>) = match &start.instance_changes {
            Some(changes) => [&changes.added, &changes.removed]
                .map(|list| list.iter().map(|it| Server::from_instance(&it.instance)).collect())
                .into(),
            None => (&given - device, &*device - &given),
        };
        device.retain(|server| !(removed.contains(server) && self.rng.percent(percent)));
        device.extend(added.into_iter().filter(|_| self.rng.percent(percent)));
        let [firewall, balancer] = [FIREWALL, BALANCER].map(|task| self.kept_device(task));
        if let Some(server) = balancer.difference(&firewall).next() {
            self.fail("order", format!("{BALANCER} has {server:?}, and {FIREWALL} does not"));
        }
    }

    fn kept_device(&self, task: &str) -> BTreeSet<Server> {
        self.kept.devices.get(task).cloned().unwrap_or_default()
    }

    fn live_servers(&self, task: &str) -> BTreeSet<Server> {
        self.sites.registered.iter().copied().filter(|it| covers(task, it)).collect()
    }

    fn check_kept_devices(&mut self) -> Result<(), CheckFailure> {
        for task in [BALANCER, INGRESS] {
            let (device, live) = (self.kept_device(task), self.live_servers(task));
            let is_kept = |it: &&Server| covers(task, it) && !live.iter().any(|other| are_duplicates(it, other));
            let expected: BTreeSet<Server> = self.kept.baseline.iter().filter(is_kept).chain(&live).copied().collect();
            let has_new_baseline = task == BALANCER && self.kept.had_outage;
            let may_lack = |it: &Server| has_new_baseline && self.kept.displaced.contains(it) && !live.contains(it);
            if !expected.difference(&device).all(may_lack) || !has_new_baseline && !device.is_subset(&expected) {
                return Err(("live instances", format!("{task} has {device:?} instead of {expected:?}")));
            }
            if !self.is_guarded(task) {
                let status = self.task_report(task).map(|it| &it.out_of_sync);
                return Err(("guard status", format!("the leader says of {task}: {status:?}")));
            }
        }
        self.stats.add("replacements applied", u64::from(!self.sites.registered.is_subset(&self.kept.baseline)));
        Ok(())
    }

    fn check_released(&self) -> Result<(), CheckFailure> {
        for task in TASKS {
            let (device, status) = (self.kept_device(task), self.task_report(task).map(|it| &it.out_of_sync));
            if device != self.live_servers(task) || status != Some(&None) {
                return Err(("healing", format!("{task} has {device:?}, and the leader says {status:?}")));
            }
        }
        Ok(())
    }
}
