//! Membership: foca's SWIM protocol, and the driver that it needs.
//!
//! In SWIM, each member pings another member once per period. If there is no response, it requests indirect pings from
//! a few others. A member that still does not respond is *suspect*, and then *down* unless it *refutes* the suspicion
//! in time. Each update is piggybacked on a fixed number of pings. The load per member is independent of the cluster
//! size.
//!
//! foca implements only that protocol. Each rule that this module adds fixes a failure mode of bare SWIM:
//!
//! | rule | where |
//! |---|---|
//! | G1 one thread owns foca, the socket and the timers, and nothing blocks it | `peer::gossip` |
//! | G2 all timers are totally ordered, and pending datagrams are handled first | `timers` |
//! | G3 announce while alone, until a member responds | `maintenance` |
//! | G4 announce to missing members indefinitely | `maintenance` |
//! | G5 after joining, request more members until no new ones appear | `maintenance` |
//! | G6 a refuted suspicion is dropped | `foca_calls` |
//! | G7 an agent that was declared down renews its identity with backoff | `identity_renewals` |
//! | G8 the local generation is durable, and never older than the one that peers remember | `identity_renewals`, `inbound` |
//! | G9 send a leave several times | `maintenance` |
//! | G10 retransmit updates often enough for the cluster size | `scale` |
//! | G11 notify suspects, so that they can refute | `maintenance` |
//! | G12 check that probing continues, and restart it if not | `maintenance` |
//! | G13 count suspicions, refutations and renewals | [`Stats`] |
//! | G14 ignore the verdicts that a member reached while it was partitioned | `inbound` |
//! | an agent that is itself delayed does not suspect others | `health`, `foca_calls` |
//! | two processes with one ID cause alarms, not a packet storm | `id_conflicts`, `inbound` |
//! | another data directory cannot take a voter's ID | `owners`, `inbound` |
//! | an unreachable advertised address is replaced or reported | `addresses`, `own_address` |
//!
//! After each input, drain [`Membership::poll_output`] and then call [`Membership::poll_timeout`]. The driver delivers
//! pending datagrams before a timeout, so that responses that have already arrived are not missed.
//!
//! `quorate_proto::seal` handles encryption and replay protection, `peer::resolve` resolves seed names, and
//! `leadership` decides which of two agents with one ID must stop.
//!
//! # Invariants
//!
//! No packet is larger than [`PACKET_MAX`]. The local generation never decreases, and is used only after the driver has
//! persisted it. After a leave, only the leave is sent. Received data never causes a panic, and safety never depends on
//! it. Membership only determines which agent tries to become the leader, and confers no authority.

mod addresses;
mod arrivals;
mod bytes;
mod codec;
mod effects;
mod foca_calls;
#[cfg(feature = "testing")]
mod fuzz;
mod health;
mod id_conflicts;
mod identity_renewals;
mod inbound;
mod join_addresses;
mod maintenance;
mod output;
mod own_address;
mod owners;
mod packet_filter;
mod peer;
mod rules;
mod scale;
mod short_probes;
mod stats;
mod swim;
mod table;
mod timers;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use foca::Timer;
use quorate_proto::message::Voter;
use quorate_proto::{Generation, Identity, Instance, MemberId};
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::arrivals::ArrivalLog;
use self::effects::Effects;
use self::health::Health;
use self::id_conflicts::IdConflicts;
use self::identity_renewals::IdentityRenewals;
use self::maintenance::Maintenance;
use self::own_address::OwnAddress;
use self::owners::Owners;
use self::peer::Peer;
use self::rules::Rules;
use self::swim::{Foca, Swim};
use self::table::Table;
use self::timers::{DueTimer, MaintenanceTimer, Timers};
use super::clock::Now;
use super::member::Member;
use super::settings::GossipTiming;

#[cfg(feature = "testing")]
pub use self::fuzz::fuzz_datagram;
pub use self::output::{Event, Output};
pub use self::own_address::{Routes, supports_family};
#[doc(hidden)]
pub use self::rules::Rule;
pub use self::scale::PACKET_MAX;
pub use self::stats::Stats;
pub use self::table::MEMBERS_MAX;

/// The membership state machine.
pub struct Membership {
    swim: Swim,
    settings: MembershipSettings,
    timers: Timers,
    outputs: VecDeque<Output>,
    table: Table,
    health: Health,
    identities: Identities,
    stats: Stats,
    /// The revision of the table whose members `stats` counts.
    stats_revision: u64,
    phase: Phase,
    maintenance: Maintenance,
    own_address: OwnAddress,
    arrivals: ArrivalLog,
}

/// The settings that this state machine uses.
struct MembershipSettings {
    timing: GossipTiming,
    rules: Rules,
}

/// ID ownership: renewals of the local identity, conflicts, and voter IDs.
struct Identities {
    renewals: IdentityRenewals,
    conflicts: IdConflicts,
    owners: Owners,
    /// The data directories of lost clusters. Their datagrams are ignored.
    lost_instances: Vec<Instance>,
    /// Whether the sender of the last datagram was not a known member.
    has_unknown_sender: bool,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").field("phase", &self.phase).field("table", &self.table).finish_non_exhaustive()
    }
}

/// The state of this agent in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No other member is known to respond (G3).
    Alone,
    /// Others consider this agent down. It waits to renew its identity (G7).
    Defunct,
    /// Other members respond.
    Active,
    /// The leave is being sent (G9).
    Leaving,
    /// The leave was sent.
    Left,
}

impl Phase {
    fn as_str(self) -> &'static str {
        match self {
            Self::Alone => "alone",
            Self::Defunct => "declared down",
            Self::Active => "active",
            Self::Leaving => "leaving",
            Self::Left => "left",
        }
    }
}

impl Membership {
    /// Creates a member without peers. `identity.generation` must already be durable (G8). A hostname that cannot be
    /// sent is removed from the identity. Nothing is sent until seeds or remembered members are provided.
    pub fn new(identity: Identity, timing: &GossipTiming, seed: [u8; 32], now: Now) -> Self {
        let mut identity = identity;
        if !bytes::is_printable(&identity.address) {
            identity.address.clear();
        }
        let local_peer = Peer::new(identity.clone());
        let rules = Rules::default();
        let mut rng = StdRng::from_seed(seed);
        let swim = Swim::new(local_peer.clone(), scale::config(timing, 1, &rules), &mut rng);
        let mut timers = Timers::default();
        timers.set(MaintenanceTimer::Prune, now.mono + maintenance::PRUNE_INTERVAL);
        Self {
            swim,
            settings: MembershipSettings { timing: timing.clone(), rules },
            timers,
            outputs: VecDeque::new(),
            table: Table::new(&local_peer, &identity, now.mono),
            health: Health::default(),
            identities: Identities {
                renewals: IdentityRenewals::default(),
                conflicts: IdConflicts::new(now.mono),
                owners: Owners::default(),
                lost_instances: Vec::new(),
                has_unknown_sender: false,
            },
            stats: Stats { members: [1, 0, 0, 0], phase: Phase::Alone.as_str(), ..Stats::default() },
            stats_revision: 0,
            phase: Phase::Alone,
            maintenance: Maintenance::new(rng),
            own_address: OwnAddress::new(identity.gossip_addr, now.mono),
            arrivals: ArrivalLog::default(),
        }
    }

    /// Fires all due timers. A late call extends other members' deadlines by the delay.
    pub fn handle_timeout(&mut self, now: Now) {
        let now = now.mono;
        self.measure_lateness(now);
        while let Some(due) = self.timers.pop(now) {
            match due {
                DueTimer::Swim(timer) => self.fire_swim_timer(timer, now),
                DueTimer::Maintenance(timer) => self.run_maintenance(timer, now),
            }
        }
    }

    /// Replaces the seed addresses, which may include the local address. Call this whenever the names are resolved
    /// again. Addresses that are not in the new list are no longer tried.
    pub fn handle_seeds(&mut self, seeds: Vec<SocketAddr>, now: Now) {
        if self.maintenance.join_addresses.handle_seeds(seeds) {
            self.rejoin_soon(now.mono);
        }
    }

    /// Members remembered from before the last restart. They are tried like seeds while they are missing.
    pub fn handle_address_book(&mut self, peers: Vec<(MemberId, SocketAddr)>, now: Now) {
        if self.maintenance.join_addresses.handle_address_book(peers) {
            self.rejoin_soon(now.mono);
        }
    }

    /// Adopts the generation requested by [`Output::AdoptGeneration`] once it is durable. Ignores a generation that is
    /// not higher.
    pub fn handle_generation(&mut self, generation: Generation, now: Now) {
        self.identities.renewals.handle_generation();
        let local_generation =
            self.swim.identity().identity().map_or(Generation(u64::MAX), |identity| identity.generation);
        if generation > local_generation && !self.is_leaving() {
            self.stats.adoptions += 1;
            self.maintenance.rounds.remembered_bump = 0;
            self.rejoin_as(self.swim.identity().with_generation(generation, 0), now.mono);
        }
    }

    /// Marks a member as down immediately because this process is known to have exited, unless a later process is
    /// known.
    pub fn handle_process_exit(&mut self, id: &MemberId, generation: Generation, now: Now) {
        let active_member = self
            .table
            .get(id)
            .filter(|(_, member)| table::is_active(member.state) && member.identity.generation <= generation);
        let Some((peer, member)) = active_member.filter(|(peer, _)| *peer != self.swim.identity()) else { return };
        // Peers ignore a verdict about an earlier incarnation (G14).
        let down_update = foca::Member::new(peer.clone(), member.incarnation, foca::State::Down);
        self.call(|foca, effects| foca.apply_many(std::iter::once(down_update), true, effects), now.mono);
        self.call(|foca, effects| foca.gossip(effects), now.mono);
    }

    /// Replaces the voters. While a voter responds, no other agent can join with its ID.
    pub fn handle_voters(&mut self, voters: &[Voter]) {
        self.identities.owners.set(voters);
    }

    /// Sets the data directories of lost clusters whose snapshots this one restored. They never become members.
    pub fn set_lost_instances(&mut self, instances: impl Iterator<Item = Instance>) {
        self.identities.lost_instances.clear();
        self.identities.lost_instances.extend(instances);
    }

    /// Whether the sender of the last datagram was not a known member.
    pub fn take_unknown_sender(&mut self) -> bool {
        std::mem::take(&mut self.identities.has_unknown_sender)
    }

    /// Leaves: sends the leave four times, 50 ms apart, then outputs [`Output::Left`]. Ignores packets from now on.
    pub fn leave(&mut self, now: Now) {
        if !self.is_leaving() {
            self.set_phase(Phase::Leaving);
            self.timers.clear();
            self.maintenance.rounds.leaves_sent = 0;
            self.run_maintenance(MaintenanceTimer::Leave, now.mono);
        }
    }

    /// Returns all known members sorted by ID: this agent, live members, and members gone for less than 24 hours.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.table.iter()
    }

    /// Returns a counter that increases whenever [`Self::members`] changes.
    pub fn revision(&self) -> u64 {
        self.table.revision()
    }

    /// Looks up a member by ID.
    pub fn member(&self, id: &MemberId) -> Option<&Member> {
        self.table.get(id).map(|(_, member)| member)
    }

    /// Returns this agent's current identity, whose generation and rejoin counter (`bump`) may have increased since
    /// startup. Never `None`.
    pub fn identity(&self) -> Option<&Identity> {
        self.swim.identity().identity()
    }

    /// Returns Lifeguard's local health score, from 0 (healthy) to 8 (slowest).
    pub fn health_score(&self) -> u8 {
        self.health.score()
    }

    /// Returns the gossip counters.
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::handle_timeout`], on the monotonic clock, and what for.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.timers.next()
    }

    /// Switches a rule off (tests only).
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn disable_rule(&mut self, rule: Rule) {
        self.settings.rules.disable(rule);
        self.restart_swim();
    }

    /// Stops probing, as an encoding failure during a probe would (tests only).
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn stop_probing(&mut self) {
        self.timers.drop_probes();
    }

    fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.stats.phase = phase.as_str();
    }

    fn is_leaving(&self) -> bool {
        matches!(self.phase, Phase::Leaving | Phase::Left)
    }

    /// Removes a member whose ID now belongs to another data directory.
    fn evict(&mut self, peer: Peer, now: Duration) {
        let down_update = foca::Member::down(peer.clone());
        self.call(|foca, effects| foca.apply_many(std::iter::once(down_update), false, effects), now);
        self.remove_member(peer, now);
    }

    fn remove_member(&mut self, peer: Peer, now: Duration) {
        self.call(|foca, effects| foca.handle_timer(Timer::RemoveDown(peer), effects), now);
    }

    /// Calls foca, and handles the effects of the call.
    fn call(&mut self, call: impl FnOnce(&mut Foca, &mut Effects) -> Result<(), foca::Error>, now: Duration) {
        let result = call(&mut self.swim.foca, &mut self.swim.effects);
        self.process_effects(result, now);
    }

    /// Replaces foca by a new instance that knows no other member.
    fn restart_swim(&mut self) {
        let config = scale::config(&self.settings.timing, self.swim.cluster_size, &self.settings.rules);
        self.swim.restart(config, &mut self.maintenance.rng);
    }
}
