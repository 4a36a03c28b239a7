//! The claimant counts the grants (R7) and merges the registers of the voters that granted (R8).
//!
//! Many registers can take longer than a lease. A claim that a majority has granted then goes on as long as data arrives,
//! and is repeated to get new grants. To a voter, a repeated claim is the same as a late one: it grants again only while its
//! promise stands. Nobody has acted under the epoch yet, so only the grants at the moment of the win must be live.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Register, Round, VOTERS_KEY};
use quorate_proto::{Epoch, MemberId, Stamp};

use super::claim::{Answer, Claiming, Part};
use super::registers::{self, Registers};
use super::{Leadership, Role, Rule};
use crate::cluster::Now;
use crate::cluster::output::Event;
use crate::cluster::settings::LeadershipMode;

/// A claim fails when no missing data has arrived for this many leases.
const DATA_TIMEOUT_LEASES: u32 = 6;

impl Leadership {
    #[expect(clippy::too_many_arguments, reason = "the fields of one message, taken apart once")]
    pub(super) fn handle_grant(
        &mut self,
        addr: SocketAddr,
        from: &Process,
        voters: Stamp,
        epoch: Epoch,
        round: Round,
        lease: Duration,
        index: [u8; 16],
        now: Now,
    ) {
        let counts_from_sending = self.settings.rules.keep(Rule::CountFromSending);
        let over_quorum = self.settings.rules.keep(Rule::MergeOverQuorum);
        let Role::Claiming(c) = &mut self.role else { return };
        let Some(mut sent) = c.rounds.when(round).filter(|_| c.epoch == epoch) else { return };
        if !counts_from_sending {
            sent = now;
        }
        if let Some(before) = c.answers.get_mut(&from.id).filter(|a| a.instance == from.instance) {
            if before.sent.mono <= sent.mono {
                *before = Answer {
                    sent,
                    lease,
                    requested: before.requested.take(),
                    voters,
                    boot: from.boot,
                    addr,
                    ..*before
                };
            }
        } else {
            let differs = over_quorum && registers::index_hash(&c.merged) != index;
            let requested =
                differs.then(|| Part { round: self.outputs.next_round(), first: 0, received: Registers::new() });
            let answer = Answer { sent, lease, requested, voters, instance: from.instance, boot: from.boot, addr };
            c.answers.insert(from.id.clone(), answer);
            self.event(Event::Granted { epoch, by: from.id.clone() });
            self.pull_from_voters(|id| *id == from.id);
        }
        self.check_won(now);
    }

    /// Requests the next part from each chosen voter.
    pub(super) fn pull_from_voters(&mut self, is_chosen: impl Fn(&MemberId) -> bool) {
        let Role::Claiming(c) = &self.role else { return };
        let chosen = c.answers.iter().filter(|(id, _)| is_chosen(id));
        let parts: Vec<_> = chosen.filter_map(|(_, answer)| Some((answer.addr, answer.requested.as_ref()?))).collect();
        if parts.is_empty() {
            return;
        }
        let index = registers::index(&c.merged);
        let pull = |(addr, part): (SocketAddr, &Part)| {
            let have = registers::with_cursor(registers::with_buckets(index.clone(), &part.received), part.first);
            (addr, Body::Pull { epoch: c.epoch, round: part.round, have })
        };
        for (addr, body) in parts.into_iter().map(pull).collect::<Vec<_>>() {
            self.send(addr, body);
        }
    }

    /// R8: takes a part of a voter's registers. After the last part, merges them by the highest stamp per key. `next`: the
    /// first bucket of the next part.
    pub(super) fn merge_values(
        &mut self,
        from: &Process,
        round: Round,
        values: Vec<Register>,
        next: Option<u8>,
        now: Now,
    ) {
        let Role::Claiming(c) = &mut self.role else { return };
        let Some(answer) = c.answers.get_mut(&from.id).filter(|a| a.instance == from.instance) else { return };
        let Some(mut part) = answer.requested.take_if(|part| part.round == round) else { return };
        registers::merge(&mut part.received, values.into_iter().map(|it| (it.key, (it.stamp, it.value))));
        match next {
            // An older agent may send earlier buckets again. That is no progress, so the timer repeats the pull.
            Some(first) if first <= part.first => {
                answer.requested = Some(part);
                return;
            }
            Some(first) => answer.requested = Some(Part { round: self.outputs.next_round(), first, ..part }),
            None => {
                registers::merge(&mut c.merged, part.received);
                registers::delete_below_horizon(&mut c.merged, self.settings.rules);
            }
        }
        self.note_data(now);
        self.pull_from_voters(|id| *id == from.id);
        self.check_won(now);
    }

    /// The data that the claim still lacks, as the reason of a failure.
    pub(super) fn missing_data(&self) -> Option<&'static str> {
        let Role::Claiming(c) = &self.role else { return None };
        if !c.answers.values().all(Answer::is_merged) {
            return Some("the data of other voters did not arrive in time");
        }
        (!self.claim_lacks().is_empty()).then_some("large values of other voters did not arrive in time")
    }

    /// Missing data has arrived, so a claim that waits for data gets more time.
    pub(super) fn note_data(&mut self, now: Now) {
        if let Role::Claiming(Claiming { data_deadline: Some(deadline), .. }) = &mut self.role {
            *deadline = now.mono + self.settings.timing.grant * DATA_TIMEOUT_LEASES;
        }
    }

    /// Starts the wait for data when a majority has granted and data is missing.
    fn begin_data_wait(&mut self, now: Now) {
        let Role::Claiming(c @ Claiming { data_deadline: None, .. }) = &self.role else { return };
        let waits = c.lease(&self.quorum(), self.settings.rules, now).is_some() && self.missing_data().is_some();
        if let (true, Role::Claiming(c)) = (waits, &mut self.role) {
            c.data_deadline = Some(now.mono + self.settings.timing.grant * DATA_TIMEOUT_LEASES);
        }
    }

    /// R7: a majority, counted by distinct voter with the instance named in the highest-stamped voter set seen.
    pub(super) fn check_won(&mut self, now: Now) {
        self.begin_data_wait(now);
        let missing = self.claim_lacks();
        let unmet = !missing.is_empty();
        if let (true, Role::Claiming(c)) = (unmet, &self.role) {
            let from: Vec<SocketAddr> =
                c.answers.iter().filter(|(id, _)| **id != self.me.id).map(|(_, a)| a.addr).collect();
            self.want(missing, &from, now);
        }
        let mode = self.settings.voting.mode;
        let own = self.acceptor.voters().cloned();
        let highest_set = self.settings.rules.keep(Rule::HighestVoterSet);
        let Role::Claiming(c) = &self.role else { return };
        let quorum = match mode {
            LeadershipMode::Alive => self.quorum(),
            LeadershipMode::Quorum => {
                let newest =
                    || registers::voters(&c.merged, self.settings.rules).map(|(stamp, voters, _)| (stamp, voters));
                let known = if highest_set { newest() } else { own };
                let Some((stamp, voters)) = known else { return };
                // A voter knows a newer set, and its registers are on the way. One that has sent all of them knows
                // none. After half a grant this answer counts as lost. That is as safe as a lost message: if the newer set
                // was committed, every majority has a voter that knows it.
                let is_early = c.started.is_some_and(|started| now.since(started) < self.settings.timing.grant / 2);
                let waits = highest_set && is_early && !self.tiebreaker.is_alone();
                if waits && c.answers.values().any(|a| a.voters > stamp && !a.is_merged()) {
                    return;
                }
                self.majority(&voters)
            }
        };
        let newest = c.merged.get(VOTERS_KEY).map_or(Stamp::default(), |(stamp, _)| *stamp);
        let counts = |(id, a): &(&MemberId, &Answer)| {
            a.is_merged() && (a.voters <= newest || !highest_set) && quorum.contains(id, a.instance)
        };
        let merged: BTreeSet<MemberId> = c.answers.iter().filter(counts).map(|(id, _)| id.clone()).collect();
        if !quorum.is_met_by(&merged) || unmet {
            return; // Contents come before leadership (R8): a leader has complete values.
        }
        if !quorum.contains(&self.me.id, self.me.instance) {
            self.fail("this agent is no longer a voter", self.settings.timing.grant, now);
            return;
        }
        // The grants got old while the data arrived. New ones leave time for the first renewal.
        let lease = c.lease(&quorum, self.settings.rules, now);
        if c.is_extended(now) && lease.is_some_and(|lease| lease.left(now) * 4 < lease.length()) {
            return;
        }
        self.become_leader(&quorum, now);
    }
}
