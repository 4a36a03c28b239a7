//! Simulates the machines, the network, Consul and the clients on one virtual timeline.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use quorate_core::coordinator::{CallId, Time};
use quorate_core::rules::Rules;
use quorate_core::task::RunId;
use quorate_proto::BlobHash;

use super::backends::Backends;
use super::blips::Blips;
use super::blocked::Blocked;
use super::checks::Checks;
use super::clients::Clients;
use super::deployments::Deployments;
use super::devices::Devices;
use super::eligibility::Machines;
use super::guards::GuardedTask;
use super::holds::Holds;
use super::host::{Host, Input};
use super::kept::Kept;
use super::manual::Lab;
use super::outages::Outages;
use super::pause::Operator;
use super::per_service::PerService;
use super::pools::Pools;
use super::pushes::Pushes;
use super::restores::Restores;
use super::reviews::Reviews;
use super::revisions::{Site, SiteFiles};
use super::runs::{Child, Guardian, Setup};
use super::scenario::{CALM_FROM, MODULE, MS, SECOND, Scenario};
use super::sites::Sites;
use super::successes::Success;
use super::sync::Resources;
use super::unattended::Unattended;
use super::unsaved::Unsaved;
use super::waits::Waits;
use super::witness::Witness;
use crate::event_queue::EventQueue;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;
use crate::leadership::rng::Rng;
use crate::leadership::stats::Stats;
use crate::seeds::Outcome;

/// The wall clock at the start, in microseconds since 1970.
const WALL_CLOCK_START: i64 = 1_793_491_200_000_000;
/// The maximum recovery time after the faults.
const RECOVERY_TIMEOUT: SimTime = 60 * SECOND;

/// A scheduled event.
pub(super) type Event = Box<dyn FnOnce(&mut World)>;

/// One process of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProcessId {
    pub(super) host: usize,
    pub(super) number: u32,
}

pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) rules: Rules,
    pub(super) rng: Rng,
    pub(super) now: SimTime,
    queue: EventQueue<Event>,
    pub(super) hosts: Vec<Host>,
    /// The directed links that drop all traffic, and those that drop only TCP.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    pub(super) tcp_cuts: BTreeSet<(usize, usize)>,
    /// The contents of large values. Each disk tracks which ones it has.
    pub(super) contents: BTreeMap<BlobHash, Vec<u8>>,
    /// The Consul key's value, which only increases.
    pub(super) consul: u64,
    pub(super) consul_down_until: SimTime,
    /// The active run processes, by number.
    pub(super) children: BTreeMap<u64, Child>,
    /// The guardians of dead agents that have not sent their release.
    pub(super) orphans: Vec<(ProcessId, Guardian)>,
    pub(super) successes: BTreeMap<RunId, Success>,
    pub(super) witness: Witness,
    pub(super) restores: Restores,
    pub(super) backends: Backends,
    pub(super) outages: Outages,
    pub(super) machines: Machines,
    pub(super) blips: Blips,
    pub(super) clients: Clients,
    pub(super) operator: Operator,
    pub(super) holds: Holds,
    pub(super) reviews: Reviews,
    pub(super) resources: Resources,
    pub(super) guarded: GuardedTask,
    pub(super) devices: Devices,
    pub(super) sites: Sites,
    pub(super) pools: Pools,
    pub(super) kept: Kept,
    pub(super) per_service: PerService,
    pub(super) blocked: Blocked,
    pub(super) lab: Lab,
    pub(super) site: Site,
    pub(super) deployments: Deployments,
    pub(super) setup: Setup,
    pub(super) unattended: Unattended,
    pub(super) waits: Waits,
    pub(super) unsaved: Unsaved,
    pub(super) pushes: Pushes,
    /// The module task's name in the configuration files.
    pub(super) module: &'static str,
    pub(super) checks: Checks,
    pub(super) stats: Stats,
    last_number: u64,
    tracing: bool,
    violation: Option<Violation>,
}

/// Runs one seed, from bootstrap to the final checks.
pub(super) fn run(scenario: &Scenario, rules: Rules, seed: u64, tracing: bool) -> Outcome {
    let mut world = World::new(*scenario, rules, seed, tracing);
    // A panic in product code is reported like any other failure, with its seed.
    let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.simulate()));
    let result = caught.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map_or("a panic", String::as_str).to_owned();
        Err(Violation { invariant: "panic", text, at: world.now })
    });
    Outcome { stats: world.stats, result, simulated: world.now, gap: 0 }
}

impl World {
    pub(super) fn new(scenario: Scenario, rules: Rules, seed: u64, tracing: bool) -> Self {
        let mut rng = Rng::new(seed);
        Self {
            hosts: (0..scenario.agents).map(|host| Host::new(host, &mut rng)).collect(),
            scenario,
            rules,
            rng,
            now: 0,
            queue: EventQueue::new(),
            cuts: BTreeSet::new(),
            tcp_cuts: BTreeSet::new(),
            contents: BTreeMap::new(),
            consul: 1,
            consul_down_until: 0,
            children: BTreeMap::new(),
            orphans: Vec::new(),
            successes: BTreeMap::new(),
            witness: Witness::default(),
            restores: Restores::default(),
            backends: Backends::default(),
            outages: Outages::default(),
            machines: Machines::default(),
            blips: Blips::default(),
            clients: Clients::default(),
            operator: Operator::default(),
            holds: Holds::default(),
            reviews: Reviews::default(),
            resources: Resources::default(),
            guarded: GuardedTask::default(),
            devices: Devices::default(),
            sites: Sites::default(),
            pools: Pools::default(),
            kept: Kept::default(),
            per_service: PerService::default(),
            blocked: Blocked::default(),
            lab: Lab::default(),
            site: Site::default(),
            deployments: Deployments::default(),
            setup: Setup::from_seed(seed),
            unattended: Unattended::default(),
            waits: Waits::for_seed(seed),
            unsaved: Unsaved::default(),
            pushes: Pushes::default(),
            module: MODULE,
            checks: Checks::default(),
            stats: Stats::default(),
            last_number: 0,
            tracing,
            violation: None,
        }
    }

    fn simulate(&mut self) -> Result<(), Violation> {
        for host in 0..self.hosts.len() {
            self.after_random(200 * MS, move |world| world.start(host));
        }
        if self.scenario.has_drills() {
            return self.play_transfers();
        }
        if self.scenario.has_ties() {
            return self.play_ties();
        }
        if self.scenario.checks_eligibility() {
            return self.play_eligibility();
        }
        if self.scenario.checks_health() {
            return self.play_health();
        }
        if self.scenario.has_pushes() {
            return self.play_pushes();
        }
        if self.scenario.has_apply_faults() {
            return self.play_apply_faults();
        }
        if self.scenario.has_blips() {
            return self.play_blips();
        }
        if self.scenario.has_waits() {
            return self.play_waits();
        }
        if self.scenario.is_unattended() {
            return self.play_unattended();
        }
        if self.scenario.has_blocked_chain() {
            return self.run_blocked();
        }
        if self.scenario.keeps_instances() {
            return self.run_kept();
        }
        if self.scenario.has_pools() {
            return self.run_pools();
        }
        self.after(SECOND, Self::send_next_request);
        self.after(SECOND, Self::change_consul);
        self.after(2 * SECOND, Self::inject_fault);
        if self.scenario.pauses {
            self.after(2 * SECOND, Self::operate_pause);
        }
        if self.scenario.has_devices() {
            self.after(SECOND, Self::deploy_instances);
        }
        if self.scenario.has_holds() {
            self.after(2 * SECOND, Self::change_holds);
        }
        if self.scenario.is_operated() {
            for operator in [Self::review, Self::change_services, Self::operate_guarded, Self::operate_lab] {
                self.after(SECOND, operator);
            }
        }
        if self.scenario.has_site() {
            for host in 0..self.hosts.len() {
                let files = SiteFiles::of(if self.rng.percent(80) { 1 } else { 2 });
                self.write_files(host, files);
            }
            self.after(SECOND, Self::operate_site);
            self.after(SECOND, Self::change_out_of_band);
        }
        if self.scenario.renames() {
            self.after_random(CALM_FROM, Self::rename);
        }
        if self.scenario.loses_states() {
            self.after(2 * SECOND, Self::import_resources);
        }
        if self.scenario.restores() {
            self.after(2 * SECOND, Self::operate_snapshots);
        }
        self.run_until(CALM_FROM)?;
        if self.scenario.has_editions() {
            self.agree_on_edition();
        }
        let mut result = Ok(());
        while self.now < CALM_FROM + RECOVERY_TIMEOUT {
            self.run_until(self.now + 700 * MS)?;
            result = self.check_outcome();
            if result.is_ok() {
                // A restore rolls back acknowledged changes.
                result = if self.scenario.restores() { Ok(()) } else { self.check_histories() };
                break;
            }
        }
        result.map_err(|(invariant, text)| Violation { invariant, text, at: self.now })?;
        if self.scenario.has_outages() { self.run_outages() } else { self.follow_advice() }
    }

    pub(super) fn run_until(&mut self, end: SimTime) -> Result<(), Violation> {
        while let Some((at, event)) = self.queue.pop_until(end) {
            self.now = at;
            event(self);
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
        }
        self.now = end;
        Ok(())
    }

    pub(super) fn after(&mut self, delay: SimTime, event: impl FnOnce(&mut Self) + 'static) {
        self.queue.push(self.now + delay, Box::new(event));
    }

    /// Schedules an event after a random delay of up to `within`.
    pub(super) fn after_random(&mut self, within: SimTime, event: impl FnOnce(&mut Self) + 'static) {
        let delay = self.rng.range(50, within);
        self.after(delay, event);
    }

    /// Schedules an input for a process, if it is still alive by then. A stopped process handles the input when it
    /// resumes.
    pub(super) fn deliver_after(&mut self, life: ProcessId, delay: SimTime, input: impl FnOnce(&mut Self) + 'static) {
        let input: Input = Box::new(input);
        self.after(delay, move |world| world.deliver(life, input));
    }

    /// Sends over a control connection, which needs both directions.
    pub(super) fn send(&mut self, from: usize, to: ProcessId, input: impl FnOnce(&mut Self) + 'static) {
        if self.is_connected(from, to.host) {
            let delay = self.rng.range(200, 4 * MS);
            self.deliver_after(to, delay, input);
        }
    }

    pub(super) fn is_connected(&self, a: usize, b: usize) -> bool {
        [(a, b), (b, a)].iter().all(|link| !self.cuts.contains(link) && !self.tcp_cuts.contains(link))
    }

    pub(super) fn wall(&self) -> Timestamp {
        Timestamp::from_microsecond(WALL_CLOCK_START + i64::try_from(self.now).unwrap()).unwrap()
    }

    pub(super) fn time(&self, host: usize) -> Time {
        Time {
            now: self.hosts[host].clock.now(self.now),
            wall: self.wall() + self.hosts[host].wall_error,
            zone: &quorate_core::time::UTC,
        }
    }

    /// Returns a unique number.
    pub(super) fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn call_id(&mut self) -> CallId {
        CallId(self.number())
    }

    pub(super) fn is_calm(&self) -> bool {
        if self.scenario.has_pools() {
            return !self.pools.faults_enabled;
        }
        self.now >= CALM_FROM
            || self.scenario.checks_health()
            || self.scenario.has_apply_faults()
            || [Scenario::STORIES.name, Scenario::ADVICE.name].contains(&self.scenario.name)
    }

    pub(super) fn fail(&mut self, invariant: &'static str, text: String) {
        self.violation.get_or_insert(Violation { invariant, text, at: self.now });
    }

    pub(super) fn trace(&self, text: impl FnOnce() -> String) {
        if let Some(text) = self.tracing.then(text).filter(|text| !text.is_empty()) {
            println!("{:>3}.{:06} {text}", self.now / SECOND, self.now % SECOND);
        }
    }
}
