//! The settings of one run of the composed core: the number of agents, the timing, and the rates of faults.

use std::time::Duration;

use quorate_core::cluster::Settings;
use quorate_core::cluster::settings::{LeadershipMode, Profile};
use quorate_core::cluster::version::NEWEST;
use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;

use crate::leadership::clock::SimTime;

pub(super) const MS: SimTime = 1_000;
pub(super) const SECOND: SimTime = 1_000_000;

/// One kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// An agent is killed. Its guardian survives, terminates its runs, and releases its lease.
    Kill,
    KillLeader,
    /// All agents are killed simultaneously and restart.
    MassRestart,
    /// A machine loses power, along with its agent, guardian, runs and unsynced writes.
    PowerLoss,
    /// All machines lose power and come back at different times.
    ColdStart,
    /// A machine comes back with an empty disk.
    LoseDisk,
    Partition,
    IsolateLeader,
    OneWay,
    RandomCuts,
    /// A firewall drops TCP to or from one machine, and lets UDP pass.
    BlockTcp,
    /// A firewall drops UDP between two machines, and lets TCP pass.
    BlockUdp,
    /// A period of packet loss, corruption, duplication and long delays.
    Storm,
    /// SIGSTOP of the agent.
    Stop,
    StopLeader,
    /// A virtual machine freezes, including its clocks.
    Freeze,
    /// Suspend to memory: only the boot clock advances.
    Suspend,
    SlowDisk,
    /// The rate of a clock changes within the bound.
    ClockRate,
    /// The wall clock jumps. The driver distrusts its clocks, and the next generation may be lower.
    WallJump,
    StepDown,
    /// SIGTERM: the agent transfers leadership, leaves gracefully, and rejoins later.
    Leave,
    /// A voter is removed, stops, and rejoins as a learner.
    RemoveVoter,
}

impl Fault {
    /// Returns the fault's name in the statistics.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kills",
            Self::KillLeader => "kills of leaders",
            Self::MassRestart => "mass restarts",
            Self::PowerLoss => "power losses",
            Self::ColdStart => "cold starts",
            Self::LoseDisk => "lost disks",
            Self::Partition => "partitions",
            Self::IsolateLeader => "isolated leaders",
            Self::OneWay => "one-way cuts",
            Self::RandomCuts => "partial partitions",
            Self::BlockTcp => "TCP partitions",
            Self::BlockUdp => "UDP partitions",
            Self::Storm => "storms",
            Self::Stop => "stopped agents",
            Self::StopLeader => "stopped leaders",
            Self::Freeze => "frozen machines",
            Self::Suspend => "suspended machines",
            Self::SlowDisk => "slow disks",
            Self::ClockRate => "clock rates",
            Self::WallJump => "wall clock jumps",
            Self::StepDown => "step-downs",
            Self::Leave => "leaves",
            Self::RemoveVoter => "removals",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    pub(super) agents: usize,
    /// The first `bootstrap_voters` agents bootstrap the cluster. The others join when the faults start.
    pub(super) bootstrap_voters: usize,
    pub(super) profile: Profile,
    pub(super) mode: LeadershipMode,
    /// When faults start and stop, and the interval between them.
    pub(super) faults_start: SimTime,
    pub(super) faults_end: SimTime,
    pub(super) fault_interval: SimTime,
    pub(super) faults: &'static [(Fault, u32)],
    pub(super) drift: f64,
    /// The maximum disk write latency.
    pub(super) fsync: SimTime,
    /// The intervals between client requests and between task starts.
    pub(super) request_interval: SimTime,
    pub(super) run_interval: SimTime,
    /// Additional loss of control messages with data, in percent.
    pub(super) write_loss: u32,
    /// Whether machines may freeze. Then windows may overlap, but epochs and fences still hold.
    pub(super) allow_window_overlap: bool,
    /// The maximum recovery time after the faults.
    pub(super) heals_within: Option<SimTime>,
    /// One in this many seeds also runs until the lowest ID is the leader.
    pub(super) lowest_id_check_period: u64,
    /// A bitmask of the agents that are witnesses.
    pub(super) witnesses: u8,
    /// Whether the agents that join later have lower IDs than the initial voters.
    pub(super) joiners_sort_first: bool,
    /// The simulated equivalent of the ten minutes after which any learner replaces a voter.
    pub(super) replace_after: SimTime,
}

const MIXED: &[(Fault, u32)] = &[
    (Fault::Kill, 8),
    (Fault::KillLeader, 8),
    (Fault::MassRestart, 2),
    (Fault::PowerLoss, 6),
    (Fault::ColdStart, 2),
    (Fault::Partition, 8),
    (Fault::IsolateLeader, 6),
    (Fault::OneWay, 6),
    (Fault::RandomCuts, 4),
    (Fault::Storm, 5),
    (Fault::Stop, 5),
    (Fault::StopLeader, 6),
    (Fault::Suspend, 2),
    (Fault::SlowDisk, 4),
    (Fault::ClockRate, 3),
    (Fault::WallJump, 3),
    (Fault::StepDown, 4),
    (Fault::Leave, 4),
];

const CHANGING: &[(Fault, u32)] = &[
    (Fault::Kill, 6),
    (Fault::KillLeader, 8),
    (Fault::PowerLoss, 6),
    (Fault::LoseDisk, 8),
    (Fault::Partition, 6),
    (Fault::IsolateLeader, 6),
    (Fault::Storm, 4),
    (Fault::StopLeader, 4),
    (Fault::SlowDisk, 3),
    (Fault::StepDown, 4),
    (Fault::Leave, 5),
    (Fault::RemoveVoter, 6),
];

const JOINING: &[(Fault, u32)] = &[
    (Fault::Kill, 4),
    (Fault::KillLeader, 6),
    (Fault::PowerLoss, 8),
    (Fault::Partition, 4),
    (Fault::IsolateLeader, 4),
    (Fault::BlockTcp, 3),
    (Fault::BlockUdp, 3),
    (Fault::StopLeader, 3),
    (Fault::SlowDisk, 3),
    (Fault::StepDown, 3),
    (Fault::Leave, 4),
];

const FREEZING: &[(Fault, u32)] = &[
    (Fault::KillLeader, 4),
    (Fault::PowerLoss, 4),
    (Fault::IsolateLeader, 6),
    (Fault::Freeze, 20),
    (Fault::WallJump, 4),
    (Fault::Storm, 3),
    (Fault::StopLeader, 4),
];

const SPLITS: &[(Fault, u32)] = &[
    (Fault::Kill, 5),
    (Fault::KillLeader, 5),
    (Fault::PowerLoss, 4),
    (Fault::Partition, 10),
    (Fault::OneWay, 8),
    (Fault::Storm, 4),
    (Fault::Stop, 6),
];

impl Scenario {
    /// Three agents with all faults except lost disks and frozen machines. It is short, so that there can be many runs.
    pub(super) fn mixed() -> Self {
        Self {
            name: "cluster-mixed",
            agents: 3,
            bootstrap_voters: 3,
            profile: Profile::Local,
            mode: LeadershipMode::Quorum,
            faults_start: 1_200 * MS,
            faults_end: 5_500 * MS,
            fault_interval: 400 * MS,
            faults: MIXED,
            drift: 0.0099,
            fsync: 4 * MS,
            request_interval: 70 * MS,
            run_interval: 250 * MS,
            write_loss: 0,
            allow_window_overlap: false,
            heals_within: Some(30 * SECOND),
            lowest_id_check_period: 64,
            witnesses: 0,
            joiners_sort_first: false,
            replace_after: 4 * SECOND,
        }
    }

    /// A longer simulation of two to seven agents, with the default timing.
    pub(super) fn lan() -> Self {
        Self {
            name: "cluster-lan",
            agents: 5,
            bootstrap_voters: 5,
            profile: Profile::Lan,
            faults_start: 3 * SECOND,
            faults_end: 30 * SECOND,
            fault_interval: 1_200 * MS,
            heals_within: Some(60 * SECOND),
            lowest_id_check_period: 8,
            ..Self::mixed()
        }
    }

    /// A multi-site cluster with WAN timing.
    pub(super) fn wan() -> Self {
        Self {
            name: "cluster-wan",
            profile: Profile::Wan,
            faults_start: 20 * SECOND,
            faults_end: 200 * SECOND,
            fault_interval: 8 * SECOND,
            request_interval: 800 * MS,
            run_interval: 3 * SECOND,
            heals_within: Some(400 * SECOND),
            lowest_id_check_period: 16,
            ..Self::lan()
        }
    }

    /// Two agents and a witness, which has the lowest ID.
    pub(super) fn witness() -> Self {
        Self { name: "cluster-witness", witnesses: 0b001, ..Self::mixed() }
    }

    /// Seven members, including three witnesses, one of which bootstrapped the cluster. The number of voting witnesses
    /// stays within the limit.
    pub(super) fn witness_changing() -> Self {
        Self { name: "cluster-witness-changing", witnesses: 0b110_0100, ..Self::changing() }
    }

    pub(super) fn two() -> Self {
        Self { name: "cluster-two", agents: 2, bootstrap_voters: 2, ..Self::mixed() }
    }

    /// Seven agents, four of which join later. The voter set changes, and disks are lost.
    pub(super) fn changing() -> Self {
        Self {
            name: "cluster-changing",
            agents: 7,
            bootstrap_voters: 3,
            faults: CHANGING,
            faults_end: 14 * SECOND,
            fault_interval: 700 * MS,
            heals_within: Some(90 * SECOND),
            ..Self::mixed()
        }
    }

    /// The lowest ID joins three voters later, so voters are swapped while machines and individual protocols fail.
    pub(super) fn late_joiner() -> Self {
        Self {
            name: "cluster-late-joiner",
            agents: 4,
            faults: JOINING,
            faults_end: 20 * SECOND,
            fault_interval: 1_200 * MS,
            lowest_id_check_period: 1,
            joiners_sort_first: true,
            replace_after: 15 * SECOND,
            ..Self::changing()
        }
    }

    /// Two lower IDs join five voters later.
    pub(super) fn late_joiners() -> Self {
        Self {
            name: "cluster-late-joiners",
            agents: 7,
            bootstrap_voters: 5,
            lowest_id_check_period: 2,
            ..Self::late_joiner()
        }
    }

    /// Virtual machines freeze with their clocks. Leases may then overlap, but the guarantees of epochs must hold.
    pub(super) fn frozen() -> Self {
        Self { name: "cluster-frozen", faults: FREEZING, allow_window_overlap: true, ..Self::mixed() }
    }

    /// The lowest live ID becomes the leader without a quorum. Nothing is guaranteed across a partition.
    pub(super) fn alive() -> Self {
        Self {
            name: "cluster-alive",
            agents: 4,
            bootstrap_voters: 4,
            mode: LeadershipMode::Alive,
            faults: SPLITS,
            allow_window_overlap: true,
            ..Self::mixed()
        }
    }

    /// A scenario without faults.
    pub(super) fn calm(profile: Profile, agents: usize) -> Self {
        Self {
            name: "cluster-calm",
            agents,
            bootstrap_voters: agents,
            profile,
            faults: &[],
            faults_end: 0,
            ..Self::mixed()
        }
    }

    pub(super) fn all() -> Vec<Self> {
        let mut all =
            vec![Self::mixed(), Self::two(), Self::changing(), Self::frozen(), Self::alive(), Self::lan(), Self::wan()];
        all.extend([Self::witness(), Self::witness_changing(), Self::late_joiner(), Self::late_joiners()]);
        all.extend(super::mutations::scenarios());
        all
    }

    pub(super) fn id(&self, host: usize) -> MemberId {
        let prefix = if self.joiners_sort_first && host >= self.bootstrap_voters { 'm' } else { 'n' };
        MemberId::new(format!("{prefix}{}", host + 1)).unwrap()
    }

    pub(super) fn role(&self, host: usize) -> AgentRole {
        if self.witnesses >> host & 1 == 1 { AgentRole::Witness } else { AgentRole::Agent }
    }

    /// Returns a bitmask of the hosts that are eligible for leadership.
    pub(super) fn eligible_hosts(&self) -> u8 {
        !self.witnesses
    }

    /// Returns the settings for a process in this scenario.
    pub(super) fn settings(&self, host: usize, seeds: Vec<String>) -> Settings {
        Settings {
            name: "sim".to_owned(),
            expect: u16::try_from(self.bootstrap_voters).unwrap(),
            seeds,
            mode: self.mode,
            timing: self.profile.timing(),
            max_voters: 5,
            replace_after: Duration::from_micros(self.replace_after),
            contacts: Vec::new(),
            bootstraps_paused: false,
            role: self.role(host),
            consul_witness: false,
            version: NEWEST,
        }
    }

    /// Returns a seed count that gives each scenario about the same duration in CI.
    pub(super) fn seeds_in_ci(&self) -> u64 {
        match self.name {
            "cluster-mixed" | "cluster-two" | "cluster-witness" => 100,
            "cluster-frozen" => 60,
            "cluster-alive" | "cluster-restarts" | "cluster-splits" | "cluster-unwritten" => 20,
            _ => 6,
        }
    }

    /// Returns the grant duration D.
    pub(super) fn grant(&self) -> SimTime {
        u64::try_from(self.profile.timing().lease.grant.as_micros()).unwrap()
    }
}
