//! Cluster settings: names, timing and bootstrap.

use std::fmt;
use std::time::Duration;

use quorate_proto::identity::AgentRole;

/// How the leader is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LeadershipMode {
    /// A majority of the voters must grant leadership.
    Quorum,
    /// The lowest live ID in an agent's own view is the leader. No quorum is required, so a network partition may
    /// produce two leaders.
    Alive,
}

/// A preset for gossip and lease timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// One machine or one rack without overcommitment.
    Local,
    /// The default: machines in one local network.
    Lan,
    /// Overcommitted virtual machines: tolerates pauses of 1.8 s.
    Calm,
    /// Between sites.
    Wan,
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::Lan => "lan",
            Self::Calm => "calm",
            Self::Wan => "wan",
        })
    }
}

/// Timing of SWIM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipTiming {
    /// P: one member is probed each period.
    pub probe_period: Duration,
    /// When the indirect probe starts; about the round trip's 99th percentile.
    pub probe_rtt: Duration,
    /// S: how long a suspect has to refute.
    pub suspect_to_down: Duration,
    /// How often an update is repeated (G10), before scaling with the cluster's size.
    pub transmissions: u8,
    /// How often pending updates are gossiped.
    pub gossip_period: Duration,
    /// How often suspects are notified (G11).
    pub buddy_period: Duration,
    /// How often missing seeds and members are retried (G4).
    pub reseed_period: Duration,
}

/// Timing of leases (docs/internals/protocol.md, "Timing").
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseTiming {
    /// The lease duration that a voter grants (D).
    pub grant: Duration,
    /// The lease renewal interval (R).
    pub renew: Duration,
    /// The retry interval for unacknowledged protocol messages: about twice the round-trip time.
    pub retry: Duration,
    /// The minimum remaining lease time for a run to start.
    pub start_margin: Duration,
    /// How long a lower ID must have been alive before leadership is transferred to it.
    pub settle: Duration,
}

/// All timing, checked together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// The SWIM timing.
    pub gossip: GossipTiming,
    /// The lease timing.
    pub lease: LeaseTiming,
}

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

impl Profile {
    /// Returns the timing of this profile. R = D / 4, and D is at most P + S, so that gossip detects a failure before
    /// the lease expires. D is shorter in `lan`, because a failover after a machine failure waits for it.
    pub fn timing(self) -> Timing {
        let (period, rtt, suspect, transmissions, gossip, buddy, reseed) = match self {
            Self::Local => (200, 60, 500, 30, 50, 50, 1_000),
            Self::Lan => (250, 80, 800, 20, 100, 100, 3_000),
            Self::Calm => (300, 100, 1_500, 20, 100, 50, 3_000),
            Self::Wan => (2_000, 500, 8_000, 20, 200, 200, 5_000),
        };
        let (grant, retry, margin, settle) = match self {
            Self::Local => (period + suspect, 40, 60, 2_000),
            Self::Lan => (840, 60, 100, 10_000),
            Self::Calm => (period + suspect, 80, 150, 15_000),
            Self::Wan => (period + suspect, 400, 1_000, 60_000),
        };
        Timing {
            gossip: GossipTiming {
                probe_period: ms(period),
                probe_rtt: ms(rtt),
                suspect_to_down: ms(suspect),
                transmissions,
                gossip_period: ms(gossip),
                buddy_period: ms(buddy),
                reseed_period: ms(reseed),
            },
            lease: LeaseTiming {
                grant: ms(grant),
                renew: ms(grant / 4),
                retry: ms(retry),
                start_margin: ms(margin),
                settle: ms(settle),
            },
        }
    }
}

/// The settings of the core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// `cluster { name }`.
    pub name: String,
    /// `expect`: how many agents bootstrap the cluster.
    pub expect: u16,
    /// `join`, as configured (`host:port`), sorted, without duplicates.
    pub seeds: Vec<String>,
    /// `contacts`: further members of a running cluster to join through. None of them is a seed.
    pub contacts: Vec<String>,
    /// How the leader is chosen.
    pub mode: LeadershipMode,
    /// The timing of gossip and leases.
    pub timing: Timing,
    /// The maximum number of voters (docs/internals/protocol.md, "Voter changes"): 5.
    pub max_voters: usize,
    /// How long a voter must be down before any learner takes its place, and how long a data directory is new: 10 min.
    pub replace_after: Duration,
    /// Whether the cluster starts paused if this agent is an initial voter.
    pub bootstraps_paused: bool,
    /// The role of this agent.
    pub role: AgentRole,
    /// Whether this agent is configured with a Consul witness (`witness "consul"`), the third vote in a two-agent
    /// cluster.
    pub consul_witness: bool,
    /// `cluster { version }`: the cluster version does not rise above this while this agent is a member.
    pub version: u8,
}

impl Settings {
    /// The seeds and the contacts.
    pub fn join_addresses(&self) -> Vec<String> {
        [self.seeds.as_slice(), &self.contacts].concat()
    }
}

/// Returns the ID of a cluster that was bootstrapped in `alive` mode. It has no voters, so the ID depends only on its name.
pub fn alive_cluster_id(name: &str) -> quorate_proto::ClusterId {
    let mut id = [0; 16];
    id.copy_from_slice(&blake3::hash(format!("alive:{name}").as_bytes()).as_bytes()[..16]);
    quorate_proto::ClusterId(id)
}
