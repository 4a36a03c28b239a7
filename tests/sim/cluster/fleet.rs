//! A world whose machines are created and destroyed by a script, as an operator or an autoscaling group would.

use quorate_core::cluster::View;
use quorate_core::cluster::leadership::Rules;
use quorate_core::cluster::settings::Profile;
use quorate_core::cluster::tolerance::Tolerance;
use quorate_proto::MemberId;

use super::registers;
use super::scenario::{MS, SECOND, Scenario};
use super::world::{World, typical_link};
use crate::leadership::clock::SimTime;
use crate::leadership::env_number;
use crate::leadership::facts::Violation;

/// The `settle` period of the `local` profile.
pub(super) const SETTLE: SimTime = 2 * SECOND;
/// The shortened equivalent of the ten minutes in the voter rules.
pub(super) const TEN_MINUTES: SimTime = 40 * SECOND;
const HOSTS: usize = 8;
const STEP: SimTime = 20 * MS;

pub(super) type CheckResult = Result<(), Violation>;

/// A scripted set of machines. An ID that ends with `w` denotes a witness.
pub(super) struct Fleet {
    pub(super) world: World,
    last_host: usize,
}

impl Fleet {
    /// Provisions the initial machines without starting them.
    pub(super) fn new(ids: &[impl AsRef<str>], rules: Rules, seed: u64) -> Self {
        let scenario = Scenario {
            bootstrap_voters: ids.len(),
            request_interval: 2 * SECOND,
            run_interval: SECOND,
            drift: 0.002,
            replace_after: TEN_MINUTES,
            ..Scenario::calm(Profile::Local, HOSTS)
        };
        Self::with_scenario(ids, scenario, rules, seed)
    }

    /// Bootstraps a cluster with the default profile, which has no clients and starts no further runs.
    pub(super) fn idle(ids: &str, seed: u64) -> Self {
        let (ids, rarely): (Vec<_>, _) = (ids.split(' ').collect(), 1_000_000 * SECOND);
        let scenario = Scenario {
            bootstrap_voters: ids.len(),
            request_interval: rarely,
            run_interval: rarely,
            drift: 0.002,
            ..Scenario::calm(Profile::Lan, HOSTS)
        };
        let mut fleet = Self::with_scenario(&ids, scenario, Rules::default(), seed);
        fleet.bootstrap().unwrap();
        fleet.wait_until("the lowest ID leads", 30 * SECOND, |fleet| fleet.leader() == Some(ids[0])).unwrap();
        fleet
    }

    fn with_scenario(ids: &[impl AsRef<str>], scenario: Scenario, rules: Rules, seed: u64) -> Self {
        let mut world = World::new(scenario, rules, seed, env_number("SIM_SEED").is_some());
        world.net.set_link(typical_link(&world.scenario));
        world.hosts.iter_mut().for_each(|host| host.is_provisioned = false);
        let mut fleet = Self { world, last_host: HOSTS - 1 };
        for id in ids {
            fleet.provision(id.as_ref());
        }
        fleet
    }

    /// Runs until the cluster has formed and its lowest ID is the leader.
    pub(super) fn bootstrap(&mut self) -> CheckResult {
        self.run_for(3 * SETTLE)?;
        self.world.seeds = HOSTS;
        Ok(())
    }

    fn provision(&mut self, id: &str) -> usize {
        let world = &mut self.world;
        let next = (1..=HOSTS).map(|step| (self.last_host + step) % HOSTS);
        let free = next.filter(|host| !world.hosts[*host].is_provisioned);
        // Reuse a machine that is still stopping only if no other is free.
        let host = free.min_by_key(|host| world.hosts[*host].process.is_some()).expect("a free host");
        world.power_off(host);
        world.replace_disk(host);
        world.scenario.witnesses = world.scenario.witnesses & !(1 << host) | u8::from(id.ends_with('w')) << host;
        let machine = &mut world.hosts[host];
        (machine.id, machine.is_provisioned) = (MemberId::new(id).unwrap(), true);
        machine.disk.durable.id = machine.id.clone();
        self.last_host = host;
        host
    }

    /// Starts a new machine.
    pub(super) fn create(&mut self, id: &str) {
        let host = self.provision(id);
        self.world.start(host);
    }

    /// Stops a machine permanently, with SIGTERM or a power-off.
    pub(super) fn destroy(&mut self, id: &str, cleanly: bool) {
        let host = self.host(id);
        self.world.hosts[host].is_provisioned = false;
        if cleanly {
            self.world.begin_stop(host);
        } else {
            self.world.power_off(host);
        }
    }

    pub(super) fn reboot(&mut self, id: &str, down_for: SimTime) -> CheckResult {
        let host = self.host(id);
        self.world.power_off(host);
        self.run_for(down_for)?;
        self.world.start(host);
        Ok(())
    }

    pub(super) fn run_for(&mut self, time: SimTime) -> CheckResult {
        self.world.run_until(self.world.real() + time)
    }

    /// Runs until the condition holds, and fails if that takes longer than `limit`.
    pub(super) fn wait_until(&mut self, what: &str, limit: SimTime, condition: impl Fn(&Self) -> bool) -> CheckResult {
        let end = self.world.real() + limit;
        while !condition(self) {
            self.check(self.world.real() < end, what)?;
            self.run_for(STEP)?;
        }
        Ok(())
    }

    pub(super) fn check(&self, condition: bool, what: &str) -> CheckResult {
        if condition {
            return Ok(());
        }
        let state =
            |view: &View| format!("{} follows {:?}, awaits {:?}", view.observer, view.leader, view.readiness_obstacle);
        let states: Vec<String> = self.views().map(state).collect();
        let text = format!("expected that {what}; voters: {}; {}", self.voters(), states.join("; "));
        Err(Violation { invariant: "maintenance", text, at: self.world.real() })
    }

    /// Returns the machine with this ID, preferring one that was not destroyed.
    pub(super) fn host(&self, id: &str) -> usize {
        let hosts = self.world.hosts.iter().enumerate().filter(|(_, host)| host.id.as_str() == id);
        hosts.min_by_key(|(_, host)| !host.is_provisioned).unwrap().0
    }

    pub(super) fn views(&self) -> impl Iterator<Item = &View> {
        self.world.hosts.iter().filter_map(|host| Some(host.process.as_ref()?.cluster.view()))
    }

    pub(super) fn view(&self, id: &str) -> &View {
        self.views().find(|view| view.observer.as_str() == id).unwrap()
    }

    pub(super) fn is_ready(&self, id: &str) -> bool {
        let view = self.view(id);
        view.leader.is_some() && view.caught_up && view.readiness_obstacle.is_none()
    }

    pub(super) fn leader(&self) -> Option<&str> {
        self.world.only_leader().map(|host| self.world.hosts[host].id.as_str())
    }

    /// Whether every agent reports a failure tolerance of `losses`.
    pub(super) fn tolerates(&self, losses: usize) -> bool {
        self.views().all(|view| Tolerance::from_view(view).map(Tolerance::tolerated_failures) == Some(losses))
    }

    /// The IDs of the latest voter set on any disk, separated by spaces.
    pub(super) fn voters(&self) -> String {
        let stored = self.world.hosts.iter().filter_map(|host| registers::voters(&host.disk.durable));
        let voters = stored.max_by_key(|(version, _)| *version).map_or_default(|(_, voters)| voters.0);
        voters.iter().map(|voter| voter.id.as_str()).collect::<Vec<_>>().join(" ")
    }
}
