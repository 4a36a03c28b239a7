//! The settings of one simulation: the agent count, fault rates, and errors in membership views.

mod fault_kinds;

use std::time::Duration;

use quorate_core::cluster::settings::{LeadershipMode, LeaseTiming, Profile, Settings};
use quorate_core::cluster::version::NEWEST;
use quorate_proto::identity::AgentRole;

pub(crate) use self::fault_kinds::Fault;
use self::fault_kinds::{BOOTSTRAP, CHANGING, FREEZING, LARGE, SUCCESSIONS, USUAL};
use super::clock::SimTime;

pub(crate) const MS: SimTime = 1_000;
pub(crate) const SECOND: SimTime = 1_000_000;

/// The accuracy of membership views.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ViewAccuracy {
    /// The real state, with the delay of a failure detector.
    Accurate,
    /// Member states are occasionally wrong.
    Erratic,
    /// All other members appear down.
    Alone,
    /// Arbitrary views, with missing members, wrong instances and wrong addresses.
    Lying,
}

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) agents: usize,
    pub(crate) expect: u16,
    /// The number of agents that every agent lists as seeds.
    pub(crate) seeds: usize,
    /// The index of the first agent that starts late, and the delay for those agents.
    pub(crate) late_start: Option<(usize, SimTime)>,
    /// When faults start.
    pub(crate) faults_start: SimTime,
    /// When faults stop.
    pub(crate) faults_end: SimTime,
    /// Mean time between faults.
    pub(crate) fault_interval: SimTime,
    pub(crate) faults: &'static [(Fault, u32)],
    pub(crate) view_accuracy: ViewAccuracy,
    /// The maximum clock rate error.
    pub(crate) drift: f64,
    /// Whether clocks run exactly at the drift bound instead of anywhere within it.
    pub(crate) extreme_drift: bool,
    /// The maximum disk write latency.
    pub(crate) fsync: SimTime,
    /// Overrides the fsync time for the first host.
    pub(crate) first_fsync: Option<SimTime>,
    /// The approximate interval between a leader's actions.
    pub(crate) work_interval: SimTime,
    /// Whether grant durations differ between processes.
    pub(crate) mixed_grants: bool,
    pub(crate) max_voters: usize,
    pub(crate) replace_after: Duration,
    /// Additional loss of writes and of pull responses, in percent.
    pub(crate) write_loss: u32,
    pub(crate) values_loss: u32,
    /// Whether TCP from and to the first host is blocked. Writes and data are then lost, but small messages arrive.
    pub(crate) blocked_tcp: [bool; 2],
    /// The percentage of values that are large.
    pub(crate) blob_percent: u32,
    /// The number of keys that leaders write.
    pub(crate) keys: usize,
    /// The percentage of writes that are deletions.
    pub(crate) deletes: u32,
    /// Whether tombstones are pruned early, and a recovery takes many batches.
    pub(crate) small_limits: bool,
    /// Whether only two learners replicate directly from the leader, and relay to the others.
    pub(crate) uses_relays: bool,
    /// The percentage of the last agent's messages that contain a huge number.
    pub(crate) hostile: u32,
    /// A bitmask of the agents that are witnesses.
    pub(crate) witnesses: u8,
    /// Whether windows may overlap, in which case overlaps are only counted.
    pub(crate) allow_window_overlap: bool,
    /// Whether the cluster must work after the faults.
    pub(crate) must_heal: bool,
}

impl Scenario {
    /// Three initial voters, with every fault except disk loss.
    pub(crate) fn three() -> Self {
        Self {
            name: "three",
            agents: 3,
            expect: 3,
            seeds: 3,
            late_start: None,
            faults_start: 3 * SECOND,
            faults_end: 75 * SECOND,
            fault_interval: 2_500 * MS,
            faults: USUAL,
            view_accuracy: ViewAccuracy::Accurate,
            drift: 0.0099,
            extreme_drift: false,
            fsync: 4 * MS,
            first_fsync: None,
            work_interval: 250 * MS,
            mixed_grants: false,
            max_voters: 5,
            replace_after: Duration::from_secs(8),
            write_loss: 0,
            values_loss: 0,
            blocked_tcp: [false; 2],
            blob_percent: 0,
            keys: 5,
            deletes: 0,
            small_limits: false,
            uses_relays: false,
            hostile: 0,
            witnesses: 0,
            allow_window_overlap: false,
            must_heal: true,
        }
    }

    pub(crate) fn five() -> Self {
        Self { name: "five", agents: 5, expect: 5, seeds: 5, ..Self::three() }
    }

    /// Membership views are arbitrary throughout.
    pub(crate) fn lying() -> Self {
        Self { name: "lying", view_accuracy: ViewAccuracy::Lying, faults_end: 60 * SECOND, ..Self::three() }
    }

    /// Grant durations differ, and change with restarts.
    pub(crate) fn mixed() -> Self {
        Self { name: "mixed", mixed_grants: true, ..Self::three() }
    }

    /// The preferred leader's disk is forty times slower than the others.
    pub(crate) fn slow_first() -> Self {
        Self { name: "slow-first", first_fsync: Some(150 * MS), ..Self::three() }
    }

    /// The preferred leader's disk often stalls for longer than a lease.
    pub(crate) fn hanging_first() -> Self {
        Self { name: "hanging-first", first_fsync: Some(3 * SECOND), ..Self::three() }
    }

    /// On every disk, a write often takes longer than a lease.
    pub(crate) fn slow_disks() -> Self {
        Self { name: "slow-disks", fsync: 1_500 * MS, fault_interval: 5 * SECOND, ..Self::three() }
    }

    /// Agents claim simultaneously, leaders die while voters leave, and clocks run at their drift bound.
    pub(crate) fn successions() -> Self {
        Self { name: "successions", faults: SUCCESSIONS, extreme_drift: true, faults_end: 60 * SECOND, ..Self::five() }
    }

    /// Three initial voters and two agents that join later. Disks are lost, and the voter set changes.
    pub(crate) fn changing() -> Self {
        Self {
            name: "changing",
            agents: 5,
            late_start: Some((3, 4 * SECOND)),
            faults: CHANGING,
            faults_end: 90 * SECOND,
            ..Self::three()
        }
    }

    /// Faults during bootstrap, with N, N + 1 or 2N agents that expect N.
    pub(crate) fn founding(extra: usize) -> Self {
        Self {
            name: match extra {
                0 => "founding",
                1 => "founding-one-more",
                _ => "founding-twice",
            },
            agents: 3 + extra,
            faults_start: 0,
            faults_end: 12 * SECOND,
            fault_interval: 700 * MS,
            faults: BOOTSTRAP,
            ..Self::three()
        }
    }

    /// Two seeds for three initial voters. The third depends on which agents see each other, so bootstrap may get stuck
    /// (F5), but never creates two clusters.
    pub(crate) fn few_seeds() -> Self {
        Self { name: "founding-few-seeds", seeds: 2, must_heal: false, ..Self::founding(1) }
    }

    /// Virtual machines freeze, and clocks drift beyond the bound. Leases may overlap, but all other invariants must
    /// hold.
    pub(crate) fn frozen() -> Self {
        Self {
            name: "frozen",
            faults: FREEZING,
            drift: 0.2,
            allow_window_overlap: true,
            must_heal: true,
            ..Self::three()
        }
    }

    /// Most values are large and transferred separately, and disks are occasionally full.
    pub(crate) fn large() -> Self {
        Self { name: "large", faults: LARGE, blob_percent: 60, ..Self::three() }
    }

    /// Large values while the voter set changes.
    pub(crate) fn large_changing() -> Self {
        Self { name: "large-changing", blob_percent: 50, ..Self::changing() }
    }

    /// Eight agents with a changing set of three voters. Most learners receive their data, including large values, from
    /// relays.
    pub(crate) fn relays() -> Self {
        Self {
            name: "relays",
            agents: 8,
            max_voters: 3,
            uses_relays: true,
            blob_percent: 20,
            faults_end: 40 * SECOND,
            ..Self::changing()
        }
    }

    /// Keys are continually deleted and their tombstones pruned.
    pub(crate) fn forgetting() -> Self {
        Self { name: "forgetting", deletes: 40, keys: 9, small_limits: true, work_interval: 100 * MS, ..Self::three() }
    }

    /// Prunes tombstones while the voter set changes.
    pub(crate) fn forgetting_changing() -> Self {
        Self {
            name: "forgetting-changing",
            deletes: 40,
            keys: 9,
            small_limits: true,
            work_interval: 100 * MS,
            ..Self::changing()
        }
    }

    /// Large values that are deleted.
    pub(crate) fn forgetting_large() -> Self {
        Self { name: "forgetting-large", blob_percent: 40, ..Self::forgetting() }
    }

    /// Two agents and a witness with the lowest ID. Without the rule, the witness would usually be the leader.
    pub(crate) fn witness() -> Self {
        Self { name: "witness", witnesses: 0b001, ..Self::three() }
    }

    /// A witness scenario with large values and deletions. The witness is the last host.
    pub(crate) fn witness_large() -> Self {
        Self {
            name: "witness-large",
            witnesses: 0b100,
            blob_percent: 40,
            deletes: 20,
            small_limits: true,
            faults: LARGE,
            ..Self::three()
        }
    }

    /// Two of five agents are witnesses. The voter set changes, and disks are lost.
    pub(crate) fn witness_changing() -> Self {
        Self { name: "witness-changing", witnesses: 0b1_0010, ..Self::changing() }
    }

    /// Membership views also report arbitrary roles.
    pub(crate) fn witness_lying() -> Self {
        Self { name: "witness-lying", witnesses: 0b010, ..Self::lying() }
    }

    /// Faults during bootstrap, with a witness among the initial voters.
    pub(crate) fn witness_founding() -> Self {
        Self { name: "witness-founding", witnesses: 0b100, ..Self::founding(1) }
    }

    /// One of three agents sometimes sends huge numbers.
    pub(crate) fn hostile() -> Self {
        Self { name: "hostile", hostile: 30, deletes: 20, faults_end: 45 * SECOND, ..Self::three() }
    }

    /// Returns the scenarios for CI. These include the mutation scenarios, which must pass with all rules enabled.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = vec![
            Self::three(),
            Self::five(),
            Self::lying(),
            Self::mixed(),
            Self::slow_first(),
            Self::hanging_first(),
            Self::slow_disks(),
            Self::successions(),
            Self::changing(),
            Self::founding(0),
            Self::founding(1),
            Self::founding(3),
            Self::few_seeds(),
            Self::frozen(),
            Self::large(),
            Self::large_changing(),
            Self::relays(),
            Self::hostile(),
            Self::forgetting(),
            Self::forgetting_changing(),
            Self::forgetting_large(),
            Self::witness(),
            Self::witness_large(),
            Self::witness_changing(),
            Self::witness_lying(),
            Self::witness_founding(),
        ];
        for scenario in super::mutations::scenarios() {
            if all.iter().all(|s| s.name != scenario.name) {
                all.push(scenario);
            }
        }
        all
    }

    pub(crate) fn by_name(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|s| s.name == name)
    }

    pub(crate) fn role(&self, host: usize) -> AgentRole {
        if self.witnesses >> host & 1 == 1 { AgentRole::Witness } else { AgentRole::Agent }
    }

    /// Returns the settings for a process in this scenario.
    pub(crate) fn settings(&self, host: usize, seeds: Vec<String>, grant: Duration) -> Settings {
        let mut timing = Profile::Lan.timing();
        timing.lease = LeaseTiming { grant, renew: grant / 4, settle: Duration::from_secs(2), ..timing.lease };
        Settings {
            name: "sim".to_owned(),
            expect: self.expect,
            seeds,
            mode: LeadershipMode::Quorum,
            timing,
            max_voters: self.max_voters,
            replace_after: self.replace_after,
            contacts: Vec::new(),
            bootstraps_paused: false,
            role: self.role(host),
            consul_witness: false,
            version: NEWEST,
        }
    }
}
