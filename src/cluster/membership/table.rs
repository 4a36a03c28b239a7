//! The members as the other modules see them, and the events about their changes.
//!
//! After every call this table is compared with that of foca. This also shows suspicions that came from others, and
//! combines a down and an up in one packet. A new bump of a member changes nothing here, because it is the same
//! process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use foca::State;
use quorate_proto::{Generation, Identity, MemberId};

use super::Event;
use super::codec::LEFT;
use super::peer::{Peer, Tag};
use crate::collections::Collect as _;
use crate::member::{Member, MemberState};

/// The maximum number of known members, including departed ones. This memory bound is far above any intended cluster
/// size.
pub const MEMBERS_MAX: usize = 1_024;
/// How long a member that is gone is remembered.
pub(super) const DEPARTED_MEMBER_TTL: Duration = Duration::from_hours(24);

#[derive(Debug)]
struct Entry {
    peer: Peer,
    member: Member,
}

/// All members by ID, including this agent.
#[derive(Debug)]
pub(super) struct Table {
    local_id: MemberId,
    entries: BTreeMap<MemberId, Entry>,
    /// The table of foca at the last comparison, in its order.
    foca_snapshot: Vec<foca::Member<Peer>>,
    /// Increases whenever an entry changes.
    revision: u64,
}

impl Table {
    pub(super) fn new(local_peer: &Peer, identity: &Identity, now: Duration) -> Self {
        let member = Member {
            identity: identity.clone(),
            state: MemberState::Alive,
            incarnation: 0,
            since: now,
            alive_since: now,
        };
        let entry = Entry { peer: local_peer.clone(), member };
        let entries = BTreeMap::from([(identity.id.clone(), entry)]);
        Self { local_id: identity.id.clone(), entries, foca_snapshot: Vec::new(), revision: 1 }
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.entries.values().map(|entry| &entry.member)
    }

    pub(super) fn others(&self) -> impl Iterator<Item = (&Peer, &Member)> {
        self.entries.values().filter(|entry| entry.member.identity.id != self.local_id).map(|e| (&e.peer, &e.member))
    }

    pub(super) fn get(&self, id: &MemberId) -> Option<(&Peer, &Member)> {
        self.entries.get(id).map(|entry| (&entry.peer, &entry.member))
    }

    /// Looks up a member by its short hash and generation. Matches only if its rejoin counter (`bump`) is zero.
    pub(super) fn find_by_tag(&self, tag: Tag, generation: Generation) -> Option<Identity> {
        let mut matches = self.others().map(|(peer, _)| peer).filter(|peer| peer.tag() == Some(tag));
        let identity = matches.next()?.identity()?;
        (identity.generation == generation && identity.bump == 0).then(|| identity.clone())
    }

    /// Whether a member is alive or suspect.
    pub(super) fn is_present(&self, id: &MemberId) -> bool {
        self.entries.get(id).is_some_and(|entry| is_active(entry.member.state))
    }

    /// Gossip addresses of present members, this agent's included.
    pub(super) fn present_addresses(&self) -> BTreeSet<SocketAddr> {
        self.iter().filter(|member| is_active(member.state)).map(|member| member.identity.gossip_addr).collect_set()
    }

    /// Members by state: alive, suspect, down, left.
    pub(super) fn counts(&self) -> [usize; 4] {
        let mut counts = [0; 4];
        for member in self.iter() {
            counts[match member.state {
                MemberState::Alive => 0,
                MemberState::Suspect => 1,
                MemberState::Down => 2,
                MemberState::Left => 3,
            }] += 1;
        }
        counts
    }

    /// Whether the table has room for another member, in addition to `admitted` members that are about to be added.
    pub(super) fn has_capacity(&self, admitted: usize) -> bool {
        self.entries.len() + admitted < MEMBERS_MAX
    }

    /// The member that has been gone longest.
    pub(super) fn oldest_departed(&self) -> Option<Peer> {
        let departed = self.others().filter(|(_, member)| !is_active(member.state));
        departed.min_by_key(|(_, member)| member.since).map(|(peer, _)| peer.clone())
    }

    /// Members that have been gone since before `deadline`.
    pub(super) fn departed_before(&self, deadline: Duration) -> Vec<Peer> {
        let departed = self.others().filter(|(_, member)| !is_active(member.state) && member.since <= deadline);
        departed.map(|(peer, _)| peer.clone()).collect()
    }

    /// Updates this agent's own entry.
    pub(super) fn observe_self(&mut self, local_peer: &Peer, incarnation: u16) {
        if let (Some(entry), Some(identity)) = (self.entries.get_mut(&self.local_id), local_peer.identity()) {
            self.revision += u64::from(entry.peer != *local_peer || entry.member.incarnation != incarnation);
            if entry.peer != *local_peer {
                entry.peer = local_peer.clone();
                entry.member.identity = identity.clone();
            }
            entry.member.incarnation = incarnation;
        }
    }

    /// Synchronizes with foca's table. Most entries are unchanged and in the same position, and need no lookup.
    pub(super) fn observe_all<'a>(
        &mut self,
        foca_members: impl Iterator<Item = &'a foca::Member<Peer>>,
        now: Duration,
        events: &mut Vec<Event>,
    ) {
        let mut count = 0;
        for member in foca_members {
            if self.foca_snapshot.get(count) != Some(member) {
                self.observe(member, now, events);
                match self.foca_snapshot.get_mut(count) {
                    Some(previous) => previous.clone_from(member),
                    None => self.foca_snapshot.push(member.clone()),
                }
            }
            count += 1;
        }
        self.foca_snapshot.truncate(count);
        if count + 1 < self.entries.len() {
            let ids = self.foca_snapshot.iter().filter_map(|it| it.id().identity()).map(|it| &it.id).collect_set();
            self.entries.retain(|id, _| *id == self.local_id || ids.contains(id));
            self.revision += 1;
        }
    }

    /// Applies one entry of foca's table.
    fn observe(&mut self, record: &foca::Member<Peer>, now: Duration, events: &mut Vec<Event>) {
        let Some(identity) = record.id().identity() else { return };
        let state = match record.state() {
            State::Alive => MemberState::Alive,
            State::Suspect => MemberState::Suspect,
            State::Down if record.incarnation() == LEFT => MemberState::Left,
            State::Down => MemberState::Down,
        };
        let incarnation = if state == MemberState::Left { 0 } else { record.incarnation() };
        let Some(entry) = self.entries.get_mut(&identity.id) else {
            let peer = record.id().clone();
            let member = Member { identity: identity.clone(), state, incarnation, since: now, alive_since: now };
            self.entries.insert(identity.id.clone(), Entry { peer, member });
            self.revision += 1;
            if is_active(state) {
                events.push(Event::Up { id: identity.id.clone(), restarted: false });
            }
            return;
        };
        let same_identity = entry.peer == *record.id();
        // Retain a leave that arrived after the member was declared down, although foca only records it as down.
        let same_state =
            state == entry.member.state || (state, entry.member.state) == (MemberState::Down, MemberState::Left);
        if same_identity && same_state && (entry.member.incarnation == incarnation || !is_active(state)) {
            return;
        }
        self.revision += 1;
        let old_state = entry.member.state;
        let restarted = !same_identity && is_another_process(&entry.member.identity, identity);
        if !same_identity {
            entry.peer = record.id().clone();
            entry.member.identity = identity.clone();
        }
        entry.member.incarnation = incarnation;
        if old_state != state || restarted {
            entry.member.since = now;
        }
        entry.member.state = state;
        if is_active(state) && (!is_active(old_state) || restarted) {
            entry.member.alive_since = now;
        }
        events.extend(event(&identity.id, old_state, state, restarted));
    }

    /// Records the leave of a member that was already declared down.
    pub(super) fn observe_leave(&mut self, peer: &Peer, events: &mut Vec<Event>) {
        let entry = peer.identity().and_then(|identity| self.entries.get_mut(&identity.id));
        if let Some(entry) = entry.filter(|entry| entry.peer == *peer && entry.member.state == MemberState::Down) {
            entry.member.state = MemberState::Left;
            self.revision += 1;
            events.push(Event::Left { id: entry.member.identity.id.clone() });
        }
    }
}

pub(super) fn is_active(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect)
}

fn is_another_process(a: &Identity, b: &Identity) -> bool {
    (a.instance, a.generation) != (b.instance, b.generation)
}

fn event(id: &MemberId, old_state: MemberState, state: MemberState, restarted: bool) -> Option<Event> {
    use MemberState::{Alive, Down, Left, Suspect};
    let id = id.clone();
    Some(match (old_state, state) {
        (Down | Left, Alive | Suspect) => Event::Up { id, restarted },
        (Alive | Suspect, Alive | Suspect) if restarted => Event::Up { id, restarted },
        (Alive, Suspect) => Event::Suspect { id },
        (Suspect, Alive) => Event::Refuted { id },
        (Alive | Suspect, Down) => Event::Down { id },
        (Alive | Suspect | Down, Left) => Event::Left { id },
        (Alive, Alive) | (Suspect, Suspect) | (Down | Left, Down) | (Left, Left) => return None,
    })
}
