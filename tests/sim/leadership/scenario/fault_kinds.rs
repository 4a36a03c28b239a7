//! The fault kinds, and their weights in each scenario.

/// One kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// A process dies and starts again later.
    Crash,
    CrashLeader,
    /// The leader is isolated, and all other agents restart simultaneously.
    RestartFollowers,
    /// The leader dies, and its guardian releases its lease.
    CrashLeaderWithRelease,
    /// All processes die at once.
    PowerLoss,
    /// A process dies and comes back with an empty disk.
    LoseDisk,
    /// The hosts are partitioned into two groups.
    Partition,
    IsolateLeader,
    /// The link between two hosts fails in one direction.
    OneWay,
    /// Random links fail, each in one direction.
    RandomCuts,
    /// A period of packet loss, duplication and long delays.
    Storm,
    Pause,
    PauseLeader,
    /// The leader's virtual machine freezes, including its clocks.
    FreezeLeader,
    /// Suspend to memory: only the boot clock advances.
    Suspend,
    /// A disk has high write latency.
    SlowDisk,
    /// A disk is temporarily full.
    FullDisk,
    /// A host's clock changes its rate.
    ClockRate,
    StepDown,
    /// A process leaves the cluster, and is restarted later.
    Leave,
    /// The leader is asked to remove a voter.
    RemoveVoter,
    /// The leader dies while it removes a voter.
    CrashInRemoval,
    /// The leader dies, and each agent briefly considers all others dead.
    CompetingClaims,
    /// The accuracy of membership views changes.
    InaccurateViews,
}

impl Fault {
    /// Returns the fault's name in the statistics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Crash => "crashes",
            Self::CrashLeader => "crashes of leaders",
            Self::RestartFollowers => "restarts of all followers",
            Self::CrashLeaderWithRelease => "releases for the dead",
            Self::PowerLoss => "power losses",
            Self::LoseDisk => "lost disks",
            Self::Partition => "partitions",
            Self::IsolateLeader => "isolated leaders",
            Self::OneWay => "one-way cuts",
            Self::RandomCuts => "random cuts",
            Self::Storm => "storms",
            Self::Pause => "pauses",
            Self::PauseLeader => "pauses of leaders",
            Self::FreezeLeader => "freezes",
            Self::Suspend => "suspends",
            Self::SlowDisk => "slow disks",
            Self::FullDisk => "full disks",
            Self::ClockRate => "clock changes",
            Self::StepDown => "step-downs",
            Self::Leave => "leaves",
            Self::RemoveVoter => "removals",
            Self::CrashInRemoval => "crashes in a removal",
            Self::CompetingClaims => "duels",
            Self::InaccurateViews => "bad advice",
        }
    }
}

pub(super) const USUAL: &[(Fault, u32)] = &[
    (Fault::Crash, 10),
    (Fault::CrashLeader, 8),
    (Fault::CrashLeaderWithRelease, 4),
    (Fault::RestartFollowers, 3),
    (Fault::PowerLoss, 2),
    (Fault::Partition, 8),
    (Fault::IsolateLeader, 6),
    (Fault::OneWay, 6),
    (Fault::RandomCuts, 3),
    (Fault::Storm, 6),
    (Fault::Pause, 5),
    (Fault::PauseLeader, 6),
    (Fault::Suspend, 2),
    (Fault::SlowDisk, 4),
    (Fault::ClockRate, 4),
    (Fault::StepDown, 4),
    (Fault::Leave, 2),
    (Fault::InaccurateViews, 5),
];

pub(super) const CHANGING: &[(Fault, u32)] = &[
    (Fault::Crash, 8),
    (Fault::CrashLeader, 8),
    (Fault::CrashLeaderWithRelease, 2),
    (Fault::PowerLoss, 1),
    (Fault::LoseDisk, 8),
    (Fault::Partition, 8),
    (Fault::IsolateLeader, 6),
    (Fault::OneWay, 4),
    (Fault::Storm, 5),
    (Fault::Pause, 3),
    (Fault::PauseLeader, 4),
    (Fault::SlowDisk, 4),
    (Fault::ClockRate, 2),
    (Fault::StepDown, 3),
    (Fault::Leave, 3),
    (Fault::RemoveVoter, 6),
    (Fault::InaccurateViews, 3),
];

pub(super) const SUCCESSIONS: &[(Fault, u32)] = &[
    (Fault::CompetingClaims, 10),
    (Fault::CrashInRemoval, 10),
    (Fault::CrashLeader, 4),
    (Fault::CrashLeaderWithRelease, 4),
    (Fault::IsolateLeader, 3),
    (Fault::OneWay, 3),
    (Fault::Storm, 3),
    (Fault::ClockRate, 4),
    (Fault::StepDown, 3),
];

pub(super) const LARGE: &[(Fault, u32)] = &[
    (Fault::Crash, 8),
    (Fault::CrashLeader, 8),
    (Fault::CrashLeaderWithRelease, 2),
    (Fault::RestartFollowers, 3),
    (Fault::PowerLoss, 2),
    (Fault::Partition, 6),
    (Fault::IsolateLeader, 6),
    (Fault::OneWay, 4),
    (Fault::Storm, 5),
    (Fault::PauseLeader, 3),
    (Fault::SlowDisk, 6),
    (Fault::FullDisk, 10),
    (Fault::StepDown, 4),
];

pub(super) const BOOTSTRAP: &[(Fault, u32)] = &[
    (Fault::Crash, 10),
    (Fault::PowerLoss, 1),
    (Fault::Partition, 8),
    (Fault::OneWay, 6),
    (Fault::RandomCuts, 6),
    (Fault::Storm, 6),
    (Fault::Pause, 4),
    (Fault::SlowDisk, 4),
    (Fault::LoseDisk, 5),
];

pub(super) const FREEZING: &[(Fault, u32)] = &[
    (Fault::Crash, 5),
    (Fault::CrashLeader, 5),
    (Fault::Partition, 5),
    (Fault::IsolateLeader, 6),
    (Fault::Storm, 4),
    (Fault::PauseLeader, 4),
    (Fault::FreezeLeader, 20),
    (Fault::ClockRate, 10),
    (Fault::SlowDisk, 2),
    (Fault::StepDown, 2),
];
