//! Two claims of one epoch: the agent with the higher id gives up its claim (docs/protocol.md, "Giving up a claim").
//!
//! Two claimants that have both promised an epoch to themselves cannot grant it to each other. If there is no majority
//! without one of them, nobody wins, and both promises would have to expire. So the one with the higher id gives up as
//! soon as it hears of the other claim: it releases its own lease, stores that, and grants the next epoch at once. The
//! other one claims that epoch without a pause.
//!
//! # Proof obligation
//!
//! Nobody acts on a claim that was given up ([`Rule::GivenUpIsOver`]). Giving up frees the leases that other voters
//! granted for the claim, so a leadership won by it could overlap with the next one (I6). The rule holds because the
//! claim exists only in [`Role::Claiming`], which is dropped in the same step, and later grants find no claim. It also
//! holds after a crash: the next process has another boot nonce, and grants name the process (R1).
//!
//! # Not here
//!
//! Two leaders that meet in mode `alive` (`messages`).

use quorate_proto::message::{Process, RefuseReason};
use quorate_proto::{Epoch, MemberId};

use super::{Leadership, Role, Rule};
use crate::cluster::Now;
use crate::cluster::output::Event;

impl Leadership {
    /// A voter with a lower id claims `epoch`. This agent gives up its own claim, unless that has a higher epoch.
    pub(super) fn give_way_to(&mut self, competitor: &MemberId, epoch: Epoch, now: Now) {
        let Role::Claiming(claiming) = &self.role else { return };
        let (given_up, sent) = (claiming.epoch, claiming.is_sent());
        if *competitor >= self.me.id || epoch < given_up {
            return;
        }
        if self.settings.rules.keep(Rule::GivenUpIsOver) {
            self.role = Role::Follower;
        }
        let me = self.me.clone();
        let changes = self.acceptor.give_up(given_up, &me);
        self.persist(changes, vec![self.promised()], now);
        self.drop_claim(given_up, sent, now);
        self.hold_back_for(competitor.clone(), now);
        let why = format!("{competitor} also claims it and has the lower id: this agent gave up its claim");
        self.event(Event::ClaimGivenUp { epoch: given_up, why });
    }

    /// A lower id asks for an epoch that would be granted. This agent does not compete with it, but only once for each
    /// epoch: a member that can send but gets no answers must not hold others back for ever.
    pub(super) fn let_go_first(&mut self, competitor: &MemberId, epoch: Epoch, now: Now) {
        let competes = match &self.role {
            Role::PreClaiming(asking) => asking.epoch <= epoch,
            Role::Follower => true,
            Role::Claiming(_) | Role::Leading(_) => false,
        };
        if *competitor < self.me.id && competes && self.election.succession.went_first < epoch {
            self.election.succession.went_first = epoch;
            self.role = Role::Follower;
            self.hold_back_for(competitor.clone(), now);
        }
    }

    /// Handles an answer from another claimant of the same epoch. Returns whether this ended the own claim.
    pub(super) fn settle_contention(
        &mut self,
        from: &Process,
        (epoch, promised): (Epoch, Epoch),
        holder: Option<&MemberId>,
        (reason, remaining): (RefuseReason, std::time::Duration),
        now: Now,
    ) -> bool {
        let both = matches!(&self.role, Role::Claiming(c) if c.epoch == epoch)
            && reason == RefuseReason::Promised
            && promised == epoch
            && holder == Some(&from.id);
        if !both {
            return false;
        }
        if from.id < self.me.id {
            self.give_way_to(&from.id, epoch, now);
            return true;
        }
        if !remaining.is_zero() {
            return false; // It has not given up its claim, so it may have won.
        }
        let why = format!("{} also claimed this epoch and gave up; this agent claims the next one now", from.id);
        self.fail(&why, std::time::Duration::ZERO, now);
        self.election.succession.backoff_until = now.mono;
        true
    }
}
