//! Periodic membership jobs: join, retry missing members, rejoin after being declared down, leave, notify suspects,
//! and check that probing continues.
//!
//! foca does each of these things once. In a network that loses packets, they must be repeated until they succeed, and
//! this module does that.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use foca::{Header, Message, State};
use quorate_proto::MemberId;
use rand::RngExt;
use rand::rngs::StdRng;

use super::codec::{Codec, LEFT};
use super::join_addresses::JoinAddresses;
use super::peer::Peer;
use super::rules::Rule;
use super::table::{DEPARTED_MEMBER_TTL, MEMBERS_MAX, is_active};
use super::timers::MaintenanceTimer;
use super::{Event, Membership, Output, Phase};
use crate::collections::Collect as _;
use crate::member::MemberState;

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// How often departed members are pruned.
pub(super) const PRUNE_INTERVAL: Duration = Duration::from_mins(1);

/// The initial backoff between join attempts. It is short because the seeds may be starting at the same time.
const REJOIN_BACKOFF_MIN: Duration = ms(100);
const REJOIN_BACKOFF_MAX: (Duration, Duration) = (ms(500), ms(1_000));
/// Remembered members tried in each round, besides all seeds.
const REJOIN_TARGETS: usize = 2;
/// How many missing members are tried per round, in rotation, besides all missing seeds.
const RESEED_TARGETS: usize = 8;
const BURST_INTERVAL: (Duration, Duration) = (ms(100), ms(200));
const BURST_TARGETS: usize = 3;
/// The join burst ends after this many rounds without a new member.
const BURST_IDLE_ROUNDS: u8 = 8;
const LEAVE_ROUNDS: u8 = 4;
const LEAVE_PERIOD: Duration = ms(50);
/// How many members get the leave in each round. They pass it on.
const LEAVE_TARGETS: usize = 8;
/// The maximum number of suspects notified per round. More simultaneous suspects indicate a fault elsewhere.
const SUSPECTS_PER_ROUND: usize = 16;
/// In a large cluster about this many members inform a suspect at a time, besides those that suspect it themselves.
const SUSPECT_NOTIFIERS: u32 = 10;

/// The state of the periodic work: its progress, the addresses to try, and its random choices.
pub(super) struct Maintenance {
    pub(super) rounds: PeriodicJobs,
    pub(super) join_addresses: JoinAddresses,
    pub(super) rng: StdRng,
}

impl Maintenance {
    pub(super) fn new(rng: StdRng) -> Self {
        Self { rounds: PeriodicJobs::default(), join_addresses: JoinAddresses::default(), rng }
    }

    /// Retains `count` random items.
    fn retain_random<T: Clone>(&mut self, items: &mut Vec<T>, count: usize) {
        let (chosen, _) = rand::seq::SliceRandom::partial_shuffle(items.as_mut_slice(), &mut self.rng, count);
        *items = chosen.to_vec();
    }

    /// Returns a random duration between `from` and `to`.
    fn random_duration(&mut self, from: Duration, to: Duration) -> Duration {
        from + to.saturating_sub(from).mul_f64(f64::from(self.rng.random_range(0..1024_u16)) / 1024.0)
    }

    /// Adds up to 10% of jitter in either direction, so that agents started together do not stay synchronized.
    fn jittered(&mut self, period: Duration) -> Duration {
        self.random_duration(period.mul_f64(0.9), period.mul_f64(1.1))
    }
}

/// The progress of each periodic job.
#[derive(Debug, Default)]
pub(super) struct PeriodicJobs {
    /// How many times the leave was sent.
    pub(super) leaves_sent: u8,
    /// The highest rejoin counter that peers remember for this agent.
    pub(super) remembered_bump: u32,
    /// Members that failed this agent's probes. Cleared when there are no suspects.
    pub(super) suspected: BTreeSet<u128>,
    rejoin_backoff: Duration,
    burst_idle_count: u8,
    burst_max_members: usize,
    reseed_cursor: usize,
}

impl Membership {
    pub(super) fn run_maintenance(&mut self, timer: MaintenanceTimer, now: Duration) {
        match timer {
            MaintenanceTimer::Rejoin => self.rejoin(now),
            MaintenanceTimer::Reseed => self.reseed(now),
            MaintenanceTimer::Burst => self.burst(now),
            MaintenanceTimer::Renew => self.renew(now),
            MaintenanceTimer::Leave => self.announce_leave(now),
            MaintenanceTimer::NotifySuspects => self.notify_suspects(now),
            MaintenanceTimer::ProbeWatchdog => self.run_probe_watchdog(now),
            MaintenanceTimer::Prune => self.prune_departed(now),
        }
    }

    pub(super) fn become_active(&mut self, now: Duration) {
        self.set_phase(Phase::Active);
        self.health.restart(now);
        self.timers.cancel(MaintenanceTimer::Rejoin);
        self.timers.set(MaintenanceTimer::ProbeWatchdog, now + self.settings.timing.probe_period);
        if self.settings.rules.enforces(Rule::Burst) {
            self.maintenance.rounds.burst_idle_count = 0;
            self.maintenance.rounds.burst_max_members = 0;
            self.timers.set(MaintenanceTimer::Burst, now + BURST_INTERVAL.0);
        }
        if self.settings.rules.enforces(Rule::Reseed) {
            let at = now + self.maintenance.jittered(self.settings.timing.reseed_period);
            self.timers.set(MaintenanceTimer::Reseed, at);
        }
    }

    pub(super) fn become_alone(&mut self, now: Duration) {
        self.set_phase(Phase::Alone);
        for timer in [
            MaintenanceTimer::Reseed,
            MaintenanceTimer::Burst,
            MaintenanceTimer::NotifySuspects,
            MaintenanceTimer::ProbeWatchdog,
        ] {
            self.timers.cancel(timer);
        }
        self.rejoin_soon(now);
    }

    pub(super) fn become_defunct(&mut self, now: Duration) {
        self.become_alone(now);
        self.set_phase(Phase::Defunct);
        self.timers.cancel(MaintenanceTimer::Rejoin);
        if !self.timers.is_set(MaintenanceTimer::Renew) {
            let at = self.identities.renewals.schedule(self.settings.rules.enforces(Rule::Backoff), now);
            self.timers.set(MaintenanceTimer::Renew, at);
        }
    }

    /// Takes a new identity for this agent and joins with it.
    pub(super) fn rejoin_as(&mut self, identity: Peer, now: Duration) {
        self.timers.cancel(MaintenanceTimer::Renew);
        self.swim.incarnation = 0;
        self.call(|foca, effects| foca.change_identity(identity, effects), now);
        self.become_alone(now);
    }

    /// Starts the next join round now, and resets the backoff (G3).
    pub(super) fn rejoin_soon(&mut self, now: Duration) {
        if self.phase == Phase::Alone && self.settings.rules.enforces(Rule::Rejoin) {
            self.maintenance.rounds.rejoin_backoff = REJOIN_BACKOFF_MIN;
            self.timers.set(MaintenanceTimer::Rejoin, now);
        } else if self.phase == Phase::Active && self.settings.rules.enforces(Rule::Reseed) {
            self.timers.set(MaintenanceTimer::Reseed, now);
        }
    }

    fn rejoin(&mut self, now: Duration) {
        let local_addr = self.swim.identity().destination();
        let seeds = self
            .maintenance
            .join_addresses
            .missing_seeds(&local_addr.into_iter().collect_set(), |id| Some(id) == self.local_id());
        let (alive, departed): (Vec<_>, Vec<_>) = self.table.others().partition(|(_, member)| is_active(member.state));
        let address_book = self.maintenance.join_addresses.missing_from_address_book(|id| self.table.get(id).is_some());
        let groups = [
            seeds.into_iter().map(Peer::Address).collect::<Vec<_>>(),
            alive.into_iter().map(|(peer, _)| peer.clone()).collect(),
            departed.into_iter().filter(|(_, member)| may_return(member.state)).map(|(peer, _)| peer.clone()).collect(),
            address_book.into_iter().map(Peer::Address).collect(),
        ];
        for (index, mut group) in groups.into_iter().enumerate() {
            if index > 0 {
                self.maintenance.retain_random(&mut group, REJOIN_TARGETS);
            }
            self.announce(group, now);
        }
        if self.phase == Phase::Alone {
            let max_backoff = self.maintenance.random_duration(REJOIN_BACKOFF_MAX.0, REJOIN_BACKOFF_MAX.1);
            let wait = self.maintenance.rounds.rejoin_backoff.min(max_backoff);
            self.maintenance.rounds.rejoin_backoff =
                (self.maintenance.rounds.rejoin_backoff * 2).min(REJOIN_BACKOFF_MAX.1);
            self.timers.set(MaintenanceTimer::Rejoin, now + wait);
        }
    }

    /// Retries missing members indefinitely, because SWIM drops dead members, and partitions that never met do not
    /// merge on their own (G4).
    fn reseed(&mut self, now: Duration) {
        let live_addrs = self.table.present_addresses();
        let is_present = |id: &_| self.table.is_present(id);
        let mut targets: Vec<_> = self
            .maintenance
            .join_addresses
            .missing_seeds(&live_addrs, is_present)
            .into_iter()
            .map(Peer::Address)
            .collect();
        let seed_addrs: BTreeSet<SocketAddr> = targets.iter().filter_map(Peer::destination).collect_set();
        // The Announce includes the receiver's remembered generation, so that the receiver learns it (G8).
        let down_peers =
            self.table.others().filter(|(_, member)| may_return(member.state)).map(|(peer, _)| peer.clone());
        let address_book = self
            .maintenance
            .join_addresses
            .missing_from_address_book(|id| self.table.get(id).is_some())
            .into_iter()
            .map(Peer::Address);
        let candidates: Vec<_> = down_peers
            .chain(address_book)
            .filter(|peer| peer.destination().is_some_and(|addr| !seed_addrs.contains(&addr)))
            .collect();
        if !candidates.is_empty() {
            let start = self.maintenance.rounds.reseed_cursor % candidates.len();
            targets.extend(candidates.iter().cycle().skip(start).take(RESEED_TARGETS.min(candidates.len())).cloned());
            self.maintenance.rounds.reseed_cursor = start + RESEED_TARGETS;
        }
        self.announce(targets, now);
        let at = now + self.maintenance.jittered(self.settings.timing.reseed_period);
        self.timers.set(MaintenanceTimer::Reseed, at);
    }

    /// Requests member lists until no new members appear, because each response lists only about twenty (G5).
    fn burst(&mut self, now: Duration) {
        let members = self.swim.foca.num_members();
        if members > self.maintenance.rounds.burst_max_members {
            self.maintenance.rounds.burst_max_members = members;
            self.maintenance.rounds.burst_idle_count = 0;
        } else {
            self.maintenance.rounds.burst_idle_count += 1;
        }
        if self.maintenance.rounds.burst_idle_count < BURST_IDLE_ROUNDS {
            let targets = self.random_live_peers(BURST_TARGETS);
            self.announce(targets, now);
            let at = now + self.maintenance.random_duration(BURST_INTERVAL.0, BURST_INTERVAL.1);
            self.timers.set(MaintenanceTimer::Burst, at);
        }
    }

    /// Rejoins with an incremented rejoin counter (`bump`) after the backoff (G7).
    fn renew(&mut self, now: Duration) {
        let Some((generation, bump)) = self.identity().map(|identity| (identity.generation, identity.bump)) else {
            return;
        };
        let bump = bump.max(self.maintenance.rounds.remembered_bump).saturating_add(1);
        self.maintenance.rounds.remembered_bump = 0;
        self.stats.renewals += 1;
        self.outputs.push_back(Output::Event(Event::Renewed { bump }));
        let renewed_peer = self.swim.identity().with_generation(generation, bump);
        self.rejoin_as(renewed_peer, now);
    }

    /// Sends one round of the leave, which is repeated in case of packet loss (G9). Members gossip the record as "left"
    /// rather than "down".
    fn announce_leave(&mut self, now: Duration) {
        let rounds = if self.settings.rules.enforces(Rule::LeaveRepeats) { LEAVE_ROUNDS } else { 1 };
        if self.maintenance.rounds.leaves_sent >= rounds {
            self.set_phase(Phase::Left);
            self.timers.clear();
            self.outputs.push_back(Output::Left);
            return;
        }
        self.maintenance.rounds.leaves_sent += 1;
        let leave_record = foca::Member::new(self.swim.identity().clone(), LEFT, State::Down);
        for peer in self.random_live_peers(LEAVE_TARGETS) {
            self.send_record(peer, &leave_record);
        }
        self.timers.set(MaintenanceTimer::Leave, now + LEAVE_PERIOD);
    }

    /// Marks a down member as permanently left. Notifies all members directly, because foca gossips nothing about a
    /// down member.
    pub fn force_leave(&mut self, id: &MemberId) {
        let Some((peer, _)) = self.table.get(id).filter(|(_, member)| !is_active(member.state)) else { return };
        let (leave_record, mut events) = (foca::Member::new(peer.clone(), LEFT, State::Down), Vec::new());
        self.table.observe_leave(leave_record.id(), &mut events);
        self.outputs.extend(events.into_iter().map(Output::Event));
        for peer in self.random_live_peers(MEMBERS_MAX) {
            self.send_record(peer, &leave_record);
        }
    }

    /// Notifies suspects directly, because only they can refute a suspicion and gossip does not prioritize them (G11).
    fn notify_suspects(&mut self, now: Duration) {
        if !self.settings.rules.enforces(Rule::NotifySuspects) || self.phase != Phase::Active {
            return;
        }
        let mut suspects: Vec<_> =
            self.swim.foca.iter_members().filter(|member| member.state() == State::Suspect).cloned().collect();
        if suspects.is_empty() {
            return;
        }
        self.maintenance.retain_random(&mut suspects, SUSPECTS_PER_ROUND);
        let members = u32::try_from(self.swim.cluster_size).unwrap_or(u32::MAX);
        for suspect in suspects {
            let failed_local_probe = self.maintenance.rounds.suspected.contains(&suspect.id().key());
            if failed_local_probe
                || members <= SUSPECT_NOTIFIERS
                || self.maintenance.rng.random_range(0..members) < SUSPECT_NOTIFIERS
            {
                self.send_record(suspect.id().clone(), &suspect);
            }
        }
        self.timers.set(MaintenanceTimer::NotifySuspects, now + self.settings.timing.buddy_period);
    }

    /// Restarts probing if it has stopped, because an error while preparing a probe loses the next probe's timer (G12).
    fn run_probe_watchdog(&mut self, now: Duration) {
        if self.health.time_since_probe(now) > self.probe_gap_max() && self.settings.rules.enforces(Rule::Watchdog) {
            let members: Vec<_> = self.swim.foca.iter_membership_state().cloned().collect();
            self.restart_swim();
            self.timers.clear_swim();
            self.stats.rebuilds += 1;
            self.outputs.push_back(Output::Event(Event::Rebuilt));
            self.call(|foca, effects| foca.apply_many(members.into_iter(), false, effects), now);
        }
        self.schedule_probe_watchdog(now);
    }

    /// Returns the longest tolerated interval between probes.
    fn probe_gap_max(&self) -> Duration {
        self.health.scale_timeout(self.settings.timing.probe_period) * 3
    }

    /// Schedules the watchdog that restarts stalled probing (G12). Each probe postpones it, so it never wakes a healthy
    /// agent.
    pub(super) fn schedule_probe_watchdog(&mut self, now: Duration) {
        if self.phase == Phase::Active {
            let remaining = self
                .probe_gap_max()
                .saturating_sub(self.health.time_since_probe(now))
                .max(self.settings.timing.probe_period);
            self.timers.set(MaintenanceTimer::ProbeWatchdog, now + remaining);
        }
    }

    fn prune_departed(&mut self, now: Duration) {
        if let Some(deadline) = now.checked_sub(DEPARTED_MEMBER_TTL) {
            for peer in self.table.departed_before(deadline) {
                self.remove_member(peer, now);
            }
        }
        self.timers.set(MaintenanceTimer::Prune, now + PRUNE_INTERVAL);
    }

    fn announce(&mut self, targets: Vec<Peer>, now: Duration) {
        for peer in targets {
            self.stats.announces += 1;
            self.call(|foca, effects| foca.announce(peer, effects), now);
        }
    }

    /// Sends a Gossip packet with one record, without foca. The receiver sees no difference.
    fn send_record(&mut self, to: Peer, record: &foca::Member<Peer>) {
        let Some(addr) = to.destination() else { return };
        let header = Header {
            src: self.swim.identity().clone(),
            src_incarnation: self.swim.incarnation,
            dst: to,
            message: Message::Gossip,
        };
        let mut payload = Vec::with_capacity(192);
        let result = Codec::put_header(&header, &mut payload).and_then(|()| {
            payload.extend_from_slice(&1u16.to_be_bytes());
            Codec::put_member(record, &mut payload)
        });
        match result {
            Ok(()) => self.transmit(addr, payload),
            Err(_) => self.stats.count_error("encode"),
        }
    }

    fn local_id(&self) -> Option<&quorate_proto::MemberId> {
        self.identity().map(|identity| &identity.id)
    }

    /// Returns up to `count` random members that are alive or suspect.
    fn random_live_peers(&mut self, count: usize) -> Vec<Peer> {
        let mut peers: Vec<_> = self.swim.foca.iter_members().map(|member| member.id().clone()).collect();
        self.maintenance.retain_random(&mut peers, count);
        peers
    }
}

/// Whether to keep retrying a member in this state. Members that left are not retried.
fn may_return(state: MemberState) -> bool {
    state == MemberState::Down
}
