//! The settings of a model: the number of agents, the faults and their counts, and the clocks.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::leadership::{Rule, Rules};
use quorate_core::cluster::settings::{LeadershipMode, Profile, Settings};
use quorate_core::cluster::version::NEWEST;
use quorate_proto::identity::AgentRole;
use quorate_proto::message::Body;
use quorate_proto::{Instance, MemberId};

use crate::script::ScriptStep;

/// How time passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clocks {
    /// Each agent's clock jumps independently by one grant, without any bound between clocks (I12), `each` times at
    /// most.
    Free { each: u8 },
    /// Time advances for all agents together. Each clock is slow or fast, exactly at the bound ρ. Timers fire
    /// immediately, except on agents in the `lazy` bitmask, where they fire at any later time, as in a paused process.
    Bound { lazy: u8 },
}

/// Events that may occur a limited number of times per behavior.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    Tick,
    Crash,
    LoseDisk,
    Propose,
    StepDown,
    Advise,
    Remove,
    Run,
}

pub(crate) const KINDS: usize = 8;

/// A disabled driver rule (docs/internals/protocol.md, "Runs and fencing"). The model has its own drivers, so it
/// defines these mutations itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DriverBug {
    None,
    /// The successor does not wait for an unfinished run.
    NoWait,
    /// The guardian sends the release when the agent dies, without waiting for its runs to exit.
    EarlyRelease,
    /// The guardian releases the lease while the agent is still alive.
    EarlyDeath,
    /// The lease is not rechecked between the journal write and the process start (R15).
    NoCheck,
    /// The run starts before its journal entry is committed.
    JournalLater,
    /// A leadership transfer completes while a run is still active (R16).
    HandOverAlive,
    /// Any agent's release of an epoch is treated as a release from the run's agent.
    AnyRelease,
    /// The guardian has no deadline, and terminates a run only when the agent dies.
    NoDeadline,
}

#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) name: &'static str,
    /// A description for the report.
    pub(crate) description: &'static str,
    pub(crate) agents: usize,
    /// The first `voters` agents vote from the start. With 0, the model starts by bootstrapping.
    pub(crate) voters: usize,
    /// The number of agents, starting from the lowest ID, that are initially learners. The voters have the next IDs.
    pub(crate) initial_learners: usize,
    /// With zero, a leader replaces or removes a voter as soon as the voter is reported down.
    pub(crate) replace_after: Duration,
    pub(crate) expect: u16,
    pub(crate) seeds: usize,
    /// For each agent, a bitmask of the agents that it initially sees as alive. It considers all others down.
    pub(crate) initial_views: Vec<u8>,
    /// Views that membership may report later, as (agent, bitmask).
    pub(crate) later_views: Vec<(usize, u8)>,
    pub(crate) limits: [u8; KINDS],
    /// The agents that may crash or lose their disk.
    pub(crate) crashes: u8,
    /// The agents that receive no messages after the prefix. Messages that they sent may still arrive.
    pub(crate) dead: u8,
    /// The agents whose clocks may advance independently.
    pub(crate) ticks: u8,
    pub(crate) clocks: Clocks,
    /// Bitmasks of the fast clocks. Each bitmask yields one initial state.
    pub(crate) fast: Vec<u8>,
    /// The grant duration D in real-time steps, when clocks are bounded.
    pub(crate) grant_steps: u64,
    /// Whether disk writes complete immediately.
    pub(crate) instant_disk: bool,
    /// The highest epoch to explore.
    pub(crate) max_epoch: u64,
    /// Selects the messages that can be delivered. All others are lost.
    pub(crate) is_deliverable: fn(&Body) -> bool,
    pub(crate) rules: Rules,
    /// Whether claims skip pre-claims. Pre-claims do not change a voter's state, so such a model allows a superset of
    /// the behaviors with far fewer states.
    pub(crate) skips_pre_claims: bool,
    /// Whether messages without a response are retried as new rounds.
    pub(crate) retries: bool,
    pub(crate) bug: DriverBug,
    /// The steps before the model starts.
    pub(crate) prefix: Vec<ScriptStep>,
    /// Whether all prefix messages may still arrive later, including those already settled.
    pub(crate) keeps_prefix_messages: bool,
    pub(crate) max_voters: usize,
    /// Whether the model includes runs, guardians and the journal.
    pub(crate) runs: bool,
    /// A bitmask of the agents that are witnesses.
    pub(crate) witnesses: u8,
    /// Whether an external register provides the third vote.
    pub(crate) consul_witness: bool,
    /// Whether each agent uses a different register.
    pub(crate) split: bool,
    /// The states that must be reachable.
    pub(crate) sometimes: &'static [&'static str],
    /// Whether a violation of R1 or R5 also terminates a behavior.
    pub(crate) stop_on_rule_violation: bool,
    /// Multiplies the short run's state limit, for a model that needs a larger search.
    pub(crate) state_limit_factor: usize,
}

/// One step of real time on a slow and on a fast clock, in milliseconds: 1 - ρ and 1 + ρ.
pub(crate) const SLOW: u64 = 990;
pub(crate) const FAST: u64 = 1_010;
/// The grace period G.
pub(crate) const GRACE_MS: u64 = SLOW;

impl Config {
    /// Creates a configuration with `count` voters and all event limits at zero.
    pub(crate) fn new(name: &'static str, description: &'static str, count: usize) -> Self {
        let all = (1u16 << count) - 1;
        Self {
            name,
            description,
            agents: count,
            voters: count,
            initial_learners: 0,
            replace_after: Duration::from_hours(1),
            expect: u16::try_from(count).unwrap(),
            seeds: count,
            initial_views: vec![u8::try_from(all).unwrap(); count],
            later_views: Vec::new(),
            limits: [0; KINDS],
            crashes: u8::MAX,
            dead: 0,
            ticks: u8::MAX,
            clocks: Clocks::Free { each: u8::MAX },
            fast: vec![0],
            grant_steps: 1,
            instant_disk: false,
            max_epoch: 2,
            is_deliverable: |_| true,
            rules: modeled_rules(),
            skips_pre_claims: false,
            retries: false,
            bug: DriverBug::None,
            prefix: Vec::new(),
            keeps_prefix_messages: false,
            max_voters: 5,
            runs: false,
            witnesses: 0,
            consul_witness: false,
            split: false,
            sometimes: &[],
            stop_on_rule_violation: false,
            state_limit_factor: 1,
        }
    }

    pub(crate) fn allow(mut self, kind: Kind, times: u8) -> Self {
        self.limits[kind as usize] = times;
        self
    }

    pub(crate) fn without(mut self, rule: Rule) -> Self {
        self.rules = self.rules.and_without(rule);
        self
    }

    /// Disables pre-claims. See the `skips_pre_claims` field.
    pub(crate) fn without_pre_claims(mut self) -> Self {
        self.skips_pre_claims = true;
        self.rules = modeled_rules().and_without(Rule::PreClaimFirst);
        self
    }

    pub(crate) fn with_bug(mut self, bug: DriverBug) -> Self {
        self.bug = bug;
        self
    }

    /// Makes each of these agents see itself as the lowest live ID. The other agents follow any claim.
    pub(crate) fn claimants(mut self, agents: &[usize]) -> Self {
        for agent in agents {
            let above = u8::MAX << agent;
            self.initial_views[*agent] &= above;
        }
        self
    }

    pub(crate) fn grant_ms(&self) -> u64 {
        self.grant_steps * FAST
    }

    pub(crate) fn role(&self, agent: usize) -> AgentRole {
        if self.witnesses >> agent & 1 == 1 { AgentRole::Witness } else { AgentRole::Agent }
    }

    pub(crate) fn settings(&self, agent: usize) -> Settings {
        let mut timing = Profile::Lan.timing();
        let short = Duration::from_millis(1);
        let lease = &mut timing.lease;
        lease.grant = Duration::from_millis(self.grant_ms());
        // A message stays deliverable, so it is retried either once per clock step or never.
        (lease.renew, lease.retry) = (short, if self.retries { short } else { Duration::from_hours(1) });
        lease.start_margin = Duration::ZERO;
        lease.settle = Duration::from_millis(if self.voters < self.agents { 0 } else { 1_000_000 });
        Settings {
            name: "m".to_owned(),
            expect: self.expect,
            seeds: (0..self.seeds).map(seed_name).collect(),
            mode: LeadershipMode::Quorum,
            timing,
            max_voters: self.max_voters,
            replace_after: self.replace_after,
            contacts: Vec::new(),
            bootstraps_paused: false,
            role: self.role(agent),
            consul_witness: self.consul_witness,
            version: NEWEST,
        }
    }
}

pub(crate) fn seed_name(agent: usize) -> String {
    format!("n{}:1", agent + 1)
}

pub(crate) fn member(agent: usize) -> MemberId {
    MemberId::new(format!("n{}", agent + 1)).unwrap()
}

pub(crate) fn instance(agent: usize, number: u8) -> Instance {
    let mut bytes = [0; 16];
    (bytes[0], bytes[1], bytes[2]) = (u8::try_from(agent + 1).unwrap(), number, 1);
    Instance(bytes)
}

pub(crate) fn address(agent: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(agent + 1).unwrap()], 1))
}

pub(crate) fn agent_at(addr: SocketAddr) -> Option<usize> {
    match addr {
        SocketAddr::V4(v4) => usize::from(v4.ip().octets()[3]).checked_sub(1),
        SocketAddr::V6(_) => None,
    }
}

/// Returns all rules except three that other tests cover. Stale copy detection and the cluster version would multiply
/// the states. Skipping an unresponsive leader is equivalent to membership reporting it down, and the models explore
/// behaviors with and without that report.
fn modeled_rules() -> Rules {
    Rules::without(Rule::RejectStaleCopies).and_without(Rule::SkipSilentLeader).and_without(Rule::ClusterVersion)
}
