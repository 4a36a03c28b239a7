//! Stores and raises the cluster version, and keeps older agents from leading (docs/protocol.md, V1 to V4).
//!
//! Members announce their versions in gossip, because the messages of released agents cannot get a new field. A wrong
//! announcement cannot break I1 to I12: the version only decides who may claim, and what a leader may write.
//!
//! # Not here
//!
//! What a version allows (`cluster::version`).

use std::time::Duration;

use quorate_proto::message::{Put, RefuseReason, VOTERS_KEY, Value, Voter};
use quorate_proto::{Epoch, MemberId, Seq, Stamp};

use super::acceptor::Refusal;
use super::peer::is_here;
use super::registers::{self, Registers, VERSION_KEY};
use super::{Leadership, Role, Rule};
use crate::cluster::Now;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::version::{NEWEST, OLDEST};

/// Every leader of version 5 writes a register with this prefix, and no leader of version 1 does. Neither stores a version.
const MARK_OF_VERSION_5: &str = "epochs/";

/// A raise of the version by this leader.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Raise {
    /// The version that stays in force until the batch is committed.
    from: u8,
    batch: Seq,
}

/// The version that an agent announces. The configuration can hold it down, but not below the stored one.
pub(super) fn announced(configured: u8, registers: &Registers) -> u8 {
    configured.max(registers::version(registers).unwrap_or(OLDEST)).min(NEWEST)
}

impl Leadership {
    /// The version that this agent announces.
    pub fn own_version(&self) -> u8 {
        self.settings.version
    }

    /// The stored version; on a leader, the committed one. Mode `alive` stores none.
    pub fn stored_version(&self) -> u8 {
        match &self.role {
            _ if !self.has_stored_version() => self.version_of_members(),
            Role::Leading(leading) => match leading.raise {
                Some(Raise { from, batch }) if leading.writes.committed < batch => from,
                Some(_) | None => self.version_on_disk(),
            },
            Role::Follower | Role::PreClaiming(_) | Role::Claiming(_) => self.version_on_disk(),
        }
    }

    /// V4: the version in force. Older voters that are a majority need no other grant, so their version counts then.
    pub fn version(&self) -> u8 {
        let stored = self.stored_version();
        let voters = self.acceptor.voters().map_or(&[][..], |(_, voters)| &voters.0);
        let versions = || voters.iter().filter_map(|voter| self.version_of_voter(voter));
        let is_majority = |version: &u8| versions().filter(|other| other <= version).count() > voters.len() / 2;
        versions().filter(|version| *version < stored).filter(is_majority).min().unwrap_or(stored)
    }

    fn has_stored_version(&self) -> bool {
        self.settings.voting.mode == LeadershipMode::Quorum && self.keeps(Rule::ClusterVersion)
    }

    fn version_on_disk(&self) -> u8 {
        self.acceptor.version().unwrap_or(OLDEST)
    }

    /// The lowest version of the members that have not left.
    fn version_of_members(&self) -> u8 {
        let members = self.members.peers.iter().filter(|(_, peer)| peer.state != MemberState::Left);
        members.map(|(_, peer)| peer.versions.max).fold(self.settings.version, u8::min)
    }

    fn version_of(&self, id: &MemberId) -> Option<u8> {
        if *id == self.me.id {
            return Some(self.settings.version);
        }
        self.members.peers.get(id).map(|peer| peer.versions.max)
    }

    /// The version that exactly this voter announced last, even if it is down now.
    fn version_of_voter(&self, voter: &Voter) -> Option<u8> {
        let is_another = self.members.peers.get(&voter.id).is_some_and(|peer| peer.instance != voter.instance);
        self.version_of(&voter.id).filter(|_| !is_another)
    }

    /// V1: the highest version that these voters and all live members support. `unknown` stands for an unknown voter.
    fn common_version(&self, voters: &[Voter], unknown: u8) -> u8 {
        let voters = voters.iter().map(|voter| self.version_of_voter(voter).unwrap_or(unknown));
        let live = self.members.peers.iter().filter(|(_, peer)| is_here(peer.state));
        voters.chain(live.map(|(_, peer)| peer.versions.max)).fold(self.settings.version, u8::min)
    }

    /// Whether this member is known to be older than the stored version.
    pub(super) fn is_too_old(&self, id: &MemberId) -> bool {
        self.has_stored_version() && self.version_of(id).is_some_and(|version| version < self.version_on_disk())
    }

    /// V3: a voter grants an older agent no epoch. The reasons are those that every release understands.
    pub(super) fn check_version(&self, claimant: &MemberId) -> Result<(), Refusal> {
        if self.is_too_old(claimant) {
            return Err(Refusal { reason: RefuseReason::NotAVoter, remaining: Duration::ZERO });
        }
        if self.has_stored_version() && self.version_on_disk() > OLDEST && self.version_of(claimant).is_none() {
            // Gossip names it in a moment.
            return Err(Refusal { reason: RefuseReason::Quiet, remaining: self.settings.timing.retry });
        }
        Ok(())
    }

    /// Whether the registers that a claim has merged have a version that this agent does not support.
    pub(super) fn is_too_old_for(&self, merged: &Registers) -> bool {
        self.has_stored_version() && registers::version(merged).is_some_and(|version| version > self.settings.version)
    }

    /// The first leader of a new cluster waits a moment until gossip names all founders. It would otherwise begin at the
    /// oldest version, and store its first values without encryption.
    pub(super) fn first_claim_at(&self) -> Duration {
        let is_new = self.has_stored_version() && self.acceptor.promised() == Epoch(0);
        let waits = is_new && self.voters().iter().any(|voter| self.version_of(&voter.id).is_none());
        let since = self.election.succession.leaderless_since.filter(|_| waits);
        since.map_or(Duration::ZERO, |since| since + self.settings.timing.grant)
    }

    /// V2: a new leader raises the version with its recovery, so that it acts under that version from the start.
    pub(super) fn raise_version_in(&self, merged: &mut Registers) {
        let Some((_, voters, _)) = registers::voters(merged, self.settings.rules) else { return };
        let stored = registers::version(merged);
        // A cluster of version 5 must not lose its features because a voter is away during the upgrade.
        let was_5 = || merged.keys().any(|key| key.starts_with(MARK_OF_VERSION_5));
        let common = self.common_version(&voters.0, stored.unwrap_or_else(|| if was_5() { 5 } else { OLDEST }));
        if self.has_stored_version() && stored < Some(common) {
            let stamp = merged.get(VOTERS_KEY).map_or(Stamp::default(), |(stamp, _)| *stamp);
            merged.insert(VERSION_KEY.to_owned(), (stamp, Some(Value::Inline(vec![common]))));
        }
    }

    /// V1: the leader raises the version as soon as all support a higher one.
    pub(super) fn raise_version(&mut self, now: Now) {
        let from = self.version_on_disk();
        if from >= self.settings.version || !self.has_stored_version() || self.stored_version() < from {
            return;
        }
        let common = self.common_version(&self.voters(), from);
        let Role::Leading(leading) = &mut self.role else { return };
        if common > from && leading.is_active() {
            leading.raise = Some(Raise { from, batch: leading.next_stamp().seq });
            let put = Put { key: VERSION_KEY.to_owned(), value: Some(Value::Inline(vec![common])) };
            self.write_batch(vec![put], None, now);
        }
    }

    /// Explains that the voters that are here are too old to lead.
    pub(super) fn explain_too_old(&self) -> Option<String> {
        let voters = self.voters();
        let old = voters.iter().filter(|voter| self.sees(&voter.id) && self.is_too_old(&voter.id));
        let old: Vec<&str> = old.map(|voter| voter.id.as_str()).collect();
        let version = self.version_on_disk();
        (!old.is_empty()).then(|| format!("too old to lead under cluster version {version}: {}", old.join(", ")))
    }
}

#[cfg(test)]
mod tests;
