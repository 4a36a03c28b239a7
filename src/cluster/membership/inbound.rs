//! Checks datagrams before they reach foca.
//!
//! foca accepts every sender and reports little, so this module determines whether the sender uses this agent's ID,
//! whether peers remember a later generation of this agent (G8), whether a full table accepts a member, whether the
//! sender uses a live voter's ID, and which records only appear to be about this agent. Such records are removed: foca
//! would respond by declaring the other process down, and that process would do the same.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use foca::{Message, State};
use quorate_proto::{Generation, Identity};

use super::identity_renewals::BUMP_MAX;
use super::owners::Claim;
use super::packet_filter::{ParsedPacket, Record};
use super::peer::Peer;
use super::rules::Rule;
use super::timers::MaintenanceTimer;
use super::{Membership, Output, PACKET_MAX, Phase, short_probes, table};
use crate::Now;
use crate::member::MemberState;

/// The number of gossip rounds after which a member has finished retransmitting its updates.
const RETRANSMIT_ROUNDS: u32 = 30;

impl Membership {
    /// Handles a decrypted SWIM datagram without its kind byte. `from` is the source address. Returns the sender's
    /// advertised address if the datagram can be decoded. The two addresses differ behind NAT.
    pub fn handle_datagram(&mut self, from: SocketAddr, payload: &[u8], now: Now) -> Option<SocketAddr> {
        if matches!(self.phase, Phase::Leaving | Phase::Left) {
            // An echo of this agent's leave record would make it rejoin.
            return None;
        }
        self.stats.packets_in += 1;
        self.stats.bytes_in += payload.len() as u64;
        if payload.len() > PACKET_MAX {
            self.stats.count_error("too_big");
            return None;
        }
        let Some(payload) = short_probes::expand(payload, |tag, generation| self.table.find_by_tag(tag, generation))
        else {
            self.stats.count_error("unknown_sender");
            return None;
        };
        let payload = &*payload;
        let Ok(parsed) = ParsedPacket::read(&self.swim.codec, payload) else {
            self.stats.count_error("decode");
            return None;
        };
        if self.check_sender(from, &parsed, now.mono) {
            if let Some(src) = parsed.header.src.identity() {
                let is_down = self.member(&src.id).is_some_and(|member| member.state == MemberState::Down);
                self.arrivals.record_datagram(from, src, parsed.header.message == Message::Announce, is_down, now.mono);
            }
            let filtered = self.check_records(&parsed, payload, now.mono);
            let payload = filtered.as_deref().unwrap_or(payload);
            self.call(|foca, effects| foca.handle_data(payload, effects), now.mono);
            // foca needs this timer even after the Ack. Firing it now saves a wakeup.
            if matches!(parsed.header.message, Message::Ack(_))
                && let Some(timer) = self.timers.take_indirect_probe(&parsed.header.src)
            {
                self.fire_swim_timer(timer, now.mono);
                self.swim.effects.short_probes.handle_ack(&parsed.header.src, &parsed.header.dst);
            }
        }
        parsed.header.src.identity().map(|identity| identity.gossip_addr)
    }

    /// Checks the sender. Returns `false` if the datagram must be ignored.
    fn check_sender(&mut self, from: SocketAddr, parsed: &ParsedPacket, now: Duration) -> bool {
        let local_peer = self.swim.identity().clone();
        let (Some(src), Some(local)) = (parsed.header.src.identity(), local_peer.identity()) else { return false };
        let is_lost = self.identities.lost_instances.contains(&src.instance);
        if is_lost || self.member(&src.id).is_none_or(|member| member.identity.instance != src.instance) {
            self.identities.has_unknown_sender = true;
        }
        if is_lost {
            return false;
        }
        self.maintenance.join_addresses.handle_response(from, &src.id);
        if parsed.header.src.key() == local_peer.key() {
            self.stats.count_error("from_ourselves");
            let alarm = self.identities.conflicts.handle_own_id(local, src, now);
            self.outputs.extend(alarm.map(Output::Event));
            if src.instance == local.instance {
                self.handle_remembered_identity(src.generation, src.bump, now);
            }
            return false;
        }
        if parsed.header.dst == Peer::OtherReceiver {
            self.stats.count_error("not_for_us");
            return false;
        }
        if let Some(remembered) = parsed.header.dst.identity() {
            self.handle_remembered_identity(remembered.generation, remembered.bump, now);
        }
        if matches!(&parsed.header.message, Message::PingReq { target, .. } if target.key() == local_peer.key()) {
            // A peer remembers an earlier identity of this agent and asks it to probe itself. There is nothing to do.
            self.stats.count_error("indirect_for_ourselves");
            return false;
        }
        let Some((peer, member)) = self.table.get(&src.id) else { return self.make_room(0, now) };
        let claim = self.identities.owners.classify(src, member);
        let alarm = self.identities.conflicts.handle_packet(src, &member.identity, claim == Claim::Rejected, now);
        // The old data directory is gone. Its generations cannot be compared with those of the new one.
        let is_obsolete = member.identity.instance != src.instance && !table::is_active(member.state);
        let obsolete_peer = (is_obsolete || claim == Claim::Reclaimed).then(|| peer.clone());
        self.outputs.extend(alarm.map(Output::Event));
        if claim == Claim::Rejected {
            self.stats.count_error("id_taken");
            return false;
        }
        if let Some(peer) = obsolete_peer {
            self.evict(peer, now);
        }
        true
    }

    /// Checks a datagram's member records. Returns a filtered copy if any must be withheld from foca.
    fn check_records(&mut self, parsed: &ParsedPacket, payload: &[u8], now: Duration) -> Option<Vec<u8>> {
        let local_peer = self.swim.identity().clone();
        let mut events = Vec::new();
        let mut admitted = BTreeSet::new();
        for peer in std::iter::once(&parsed.header.src).chain(parsed.records.iter().map(|record| record.member.id())) {
            let is_unknown =
                peer.key() != local_peer.key() && !self.is_known_member(peer) && !admitted.contains(&peer.key());
            if is_unknown && self.make_room(admitted.len(), now) {
                admitted.insert(peer.key());
            }
        }
        for record in &parsed.records {
            let peer = record.member.id();
            if peer.key() == local_peer.key() {
                self.handle_own_record(peer, now);
            } else if record.is_leave() {
                self.table.observe_leave(peer, &mut events);
            }
        }
        self.outputs.extend(events.into_iter().map(Output::Event));
        parsed.retain_records(payload, |record| {
            let peer = record.member.id();
            if peer.key() == local_peer.key() {
                return *peer == local_peer;
            }
            if self.settings.rules.enforces(Rule::IgnoreStaleVerdicts)
                && self.is_stale_verdict(record, &parsed.header.src, now)
            {
                return false;
            }
            !self.uses_live_voter_id(peer) && (admitted.contains(&peer.key()) || self.is_known_member(peer))
        })
    }

    /// Whether the sender is considered down, or recently was. While partitioned, it declared all others down, and
    /// those stale verdicts are still queued for gossip.
    fn has_recently_rejoined(&self, sender: &Peer, now: Duration) -> bool {
        let Some((sender, member)) = sender.identity().and_then(|it| Some((it, self.member(&it.id)?))) else {
            return false;
        };
        let retransmit_deadline = member.alive_since + self.settings.timing.gossip_period * RETRANSMIT_ROUNDS;
        !table::is_active(member.state) || sender.bump > 0 && now < retransmit_deadline
    }

    /// Whether a record declares a member down that this agent does not even suspect, and the sender is out of date
    /// (G14). A sender that cannot receive misses refutations, and foca accepts a verdict about any incarnation.
    fn is_stale_verdict(&self, record: &Record, sender: &Peer, now: Duration) -> bool {
        if record.member.state() != State::Down || record.is_leave() {
            return false;
        }
        let subject = record.member.id();
        subject.identity().and_then(|identity| self.table.get(&identity.id)).is_some_and(|(peer, member)| {
            let is_refuted = peer == subject && member.incarnation > record.member.incarnation();
            member.state == MemberState::Alive && (is_refuted || self.has_recently_rejoined(sender, now))
        })
    }

    /// Whether a record is about another agent that uses a live voter's ID.
    fn uses_live_voter_id(&self, peer: &Peer) -> bool {
        let Some(identity) = peer.identity() else { return true };
        self.table
            .get(&identity.id)
            .is_some_and(|(_, member)| self.identities.owners.classify(identity, member) == Claim::Rejected)
    }

    fn is_known_member(&self, peer: &Peer) -> bool {
        peer.identity().is_some_and(|identity| self.table.get(&identity.id).is_some())
    }

    /// Handles a record about this agent's ID. A record about another data directory proves nothing, because that
    /// directory may be long gone.
    fn handle_own_record(&mut self, peer: &Peer, now: Duration) {
        let (Some(remembered), Some(local)) = (peer.identity(), self.identity()) else { return };
        if remembered.instance == local.instance {
            self.handle_remembered_identity(remembered.generation, remembered.bump, now);
        }
    }

    /// Ensures that this agent's generation and rejoin counter (`bump`) are not older than those that a peer remembers
    /// (G8).
    fn handle_remembered_identity(&mut self, generation: Generation, bump: u32, now: Duration) {
        let Some(identity) = self.swim.identity().identity() else { return };
        let (local_generation, local_bump, identity) = (identity.generation, identity.bump, identity.clone());
        if !self.settings.rules.enforces(Rule::AdoptGeneration) {
            return;
        }
        if generation > local_generation {
            if let Some(next) = self.identities.renewals.adopt(generation, now) {
                self.outputs.push_back(Output::AdoptGeneration(next));
            }
            if self.identities.renewals.is_contested() {
                let other = Identity { generation, ..identity.clone() };
                let alarm = self.identities.conflicts.alarm(&identity, &other, now);
                self.outputs.extend(alarm.map(Output::Event));
            }
        } else if generation == local_generation && (local_bump.saturating_add(1)..BUMP_MAX).contains(&bump) {
            self.maintenance.rounds.remembered_bump = self.maintenance.rounds.remembered_bump.max(bump);
            if !self.timers.is_set(MaintenanceTimer::Renew) {
                let at = self.identities.renewals.schedule(self.settings.rules.enforces(Rule::Backoff), now);
                self.timers.set(MaintenanceTimer::Renew, at);
            }
        }
    }

    /// Makes room for one new member besides `admitted` others, if necessary by evicting the member that has been gone
    /// longest.
    fn make_room(&mut self, admitted: usize, now: Duration) -> bool {
        if self.table.has_capacity(admitted) {
            return true;
        }
        match self.table.oldest_departed() {
            Some(peer) => self.remove_member(peer, now),
            None => self.stats.count_error("table_full"),
        }
        self.table.has_capacity(admitted)
    }
}
