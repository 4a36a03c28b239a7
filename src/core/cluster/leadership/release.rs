//! Ends a lease early: the messages of a holder that stops acting, or of its guardian (R16).
//!
//! There are two messages. *Lease ended* says that the holder does not act any more, but its runs may still be ending.
//! *Release* says that its runs are over too. Both free the leases of the voters; only a release ends the wait for
//! unfinished runs.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Message, Process};
use quorate_proto::{Epoch, MemberId};

use super::{Leadership, Role};
use crate::cluster::Now;
use crate::cluster::output::Event;

/// How many times a release is sent. It is not acknowledged, since the other side may be gone.
const RELEASE_TRANSMISSIONS: u8 = 3;
/// Released epochs that are remembered.
const RELEASED_MAX: usize = 64;

/// How a leadership ended, for people: its process is gone.
const PROCESS_ENDED: &str = "its process has ended";

/// Released epochs, with the agent that released each. No run of this agent is left under this epoch. The agent is part
/// of the entry, because a failed claim is released as well, while the runs of the agent that won the same epoch go on.
pub type Released = BTreeSet<(Epoch, MemberId)>;

/// The messages that a guardian may send for its dead agent (docs/protocol.md, "Runs and fencing").
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DeathNotice {
    /// Sent as soon as the agent is dead: it no longer acts.
    pub lease_ended: Message,
    /// Sent when no process of its runs is left.
    pub release: Message,
    /// The addresses that get the messages.
    pub to: Vec<SocketAddr>,
}

/// The releases that this agent knows, and the one that it sends.
#[derive(Debug, Clone, Default)]
pub(super) struct Releases {
    pub(super) known: Released,
    /// The last release that ended a lease granted here. It is passed on to voters that missed it.
    pub(super) heard: Option<Body>,
    /// The member that released last, and how its leadership ended.
    pub(super) last: Option<(MemberId, &'static str)>,
    /// A release that is repeated a few times.
    pub(super) sending: Option<Releasing>,
    /// The epoch of this process's last leadership that ended without a release.
    pub(super) lost: Option<Epoch>,
}

/// A message that is sent a few times.
#[derive(Debug, Clone, Hash)]
pub(super) struct Releasing {
    body: Body,
    next: Duration,
    left: u8,
}

impl Releases {
    pub(super) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.sending.as_ref().map(|releasing| (releasing.next, "repeat release"))
    }

    /// Remembers that no run of this agent is left under this epoch. Only the newest releases are kept. Nobody ever had
    /// epoch 0. Returns whether the release is new.
    fn note(&mut self, epoch: Epoch, holder: &MemberId) -> bool {
        if epoch == Epoch(0) {
            return false;
        }
        let is_new = self.known.insert((epoch, holder.clone()));
        if self.known.len() > RELEASED_MAX {
            self.known.pop_first();
        }
        is_new
    }

    /// The release that ended the lease of this epoch here.
    fn that_ended(&self, ended: Epoch) -> Option<&Body> {
        self.heard.as_ref().filter(
            |body| matches!(body, Body::Release { epoch, .. } | Body::LeaseEnded { epoch, .. } if *epoch == ended),
        )
    }

    /// This agent leads again, so the reason why its last leadership ended is out of date.
    pub(super) fn forget_reason_of(&mut self, leader: &MemberId) {
        self.last.take_if(|(holder, _)| holder == leader);
    }
}

impl Leadership {
    /// The runs of an epoch that this agent has lost have ended, so the present leader need not wait for them (R16).
    pub fn runs_ended(&mut self, epoch: Epoch, now: Now) {
        let leads = matches!(&self.role, Role::Leading(leading) if leading.epoch() >= epoch);
        if !leads && epoch > Epoch(0) && epoch <= self.acceptor.highest() && self.election.releases.lost == Some(epoch)
        {
            self.election.releases.lost = None;
            self.send_release_of(epoch, self.successor(), false, now);
        }
        self.advance(now);
    }

    /// The messages that a guardian may send for this process when it is dead. `None` unless this agent leads.
    pub fn death_notice(&self) -> Option<DeathNotice> {
        let Role::Leading(leading) = &self.role else { return None };
        let (epoch, holder) = (leading.epoch(), self.me.clone());
        let message = |body| Message { header: self.header(), body };
        Some(DeathNotice {
            lease_ended: message(Body::LeaseEnded { epoch, holder: holder.clone(), dead: true }),
            release: message(Body::Release { epoch, holder, successor: None, leaving: true }),
            to: self.reachable(),
        })
    }

    /// The message that a guardian may send for this process, leader or not, when it is dead and nothing of its runs is
    /// left.
    pub fn runs_ended_message(&self) -> (Message, Vec<SocketAddr>) {
        let body = Body::RunsEnded { holder: self.me.clone() };
        (Message { header: self.header(), body }, self.reachable())
    }

    /// Sends the same message from the process itself, after it has lost its guardian and ended all runs. It starts no
    /// more runs.
    pub fn tell_runs_ended(&mut self) {
        let body = Body::RunsEnded { holder: self.me.clone() };
        for addr in self.reachable() {
            self.send(addr, body.clone());
        }
    }

    /// Handles a guardian's message that the delegated runs of its process have ended. Their leader decides what
    /// follows.
    pub(super) fn handle_runs_ended(&mut self, from: &Process, holder: &Process) {
        if from == holder && holder.id != self.me.id {
            self.event(Event::RunsEnded { id: holder.id.clone(), boot: holder.boot });
        }
    }

    /// Gives the lease up while runs may still be ending. This process never leads again. The others need not wait for
    /// the lease. `runs_ended` follows when nothing runs.
    pub fn end_lease(&mut self, why: &str, now: Now) {
        self.election.succession.retired = true;
        match &self.role {
            Role::Leading(leading) => {
                let (epoch, holder) = (leading.epoch(), self.me.clone());
                self.lose(why, now);
                self.acceptor.release(epoch, &holder, now.mono);
                self.withdraw(&holder, None);
                self.begin_releasing(Body::LeaseEnded { epoch, holder, dead: false }, now);
            }
            Role::PreClaiming(_) | Role::Claiming(_) => self.fail(why, Duration::ZERO, now),
            Role::Follower => {}
        }
        self.advance(now);
    }

    pub(super) fn send_release_of(&mut self, epoch: Epoch, successor: Option<MemberId>, leaving: bool, now: Now) {
        let holder = self.me.clone();
        self.election.releases.note(epoch, &holder.id);
        self.acceptor.release(epoch, &holder, now.mono);
        if leaving {
            self.withdraw(&holder, None);
        }
        self.begin_releasing(Body::Release { epoch, holder, successor, leaving }, now);
    }

    /// Drops a claim that was not won. Nothing was done under it, so the leases granted for it need not block others.
    /// The other agents do not know a claim that was not sent, and must not be told: its promise may not be durable
    /// yet. After a crash another process could win the same epoch, and its runs would be taken for ended.
    pub(super) fn drop_claim(&mut self, epoch: Epoch, sent: bool, now: Now) {
        if sent {
            self.send_release_of(epoch, self.successor(), false, now);
        } else {
            let me = self.me.clone();
            self.acceptor.release(epoch, &me, now.mono);
        }
    }

    fn begin_releasing(&mut self, body: Body, now: Now) {
        self.election.releases.sending = Some(Releasing { body, next: now.mono, left: RELEASE_TRANSMISSIONS });
        self.repeat_release(now);
    }

    pub(super) fn repeat_release(&mut self, now: Now) {
        let Some(releasing) = &mut self.election.releases.sending else { return };
        if now.mono < releasing.next {
            return;
        }
        releasing.left -= 1;
        releasing.next = now.mono + self.settings.timing.retry;
        let body = releasing.body.clone();
        if releasing.left == 0 {
            self.election.releases.sending = None;
        }
        for addr in self.reachable() {
            self.send(addr, body.clone());
        }
    }

    /// Handles the release of another agent. Its lease is over, none of its runs is left, and it may name a successor.
    pub(super) fn handle_release(
        &mut self,
        epoch: Epoch,
        holder: &Process,
        successor: Option<MemberId>,
        leaving: bool,
        now: Now,
    ) {
        if holder.id == self.me.id {
            return;
        }
        let leads = matches!(&self.role, Role::Leading(leading) if leading.is_active());
        if self.election.releases.note(epoch, &holder.id) && leads {
            self.event(Event::Released { epoch, by: holder.id.clone() });
        }
        let how = match (leaving, &successor) {
            (true, None) => PROCESS_ENDED,
            (true, Some(_)) => "it was stopped and handed over",
            (false, _) => "it handed over",
        };
        if leaving && !self.members.processes.is_past(holder) {
            self.withdraw(holder, None);
        }
        let body = Body::Release { epoch, holder: holder.clone(), successor: successor.clone(), leaving };
        if !self.end_lease_of(epoch, holder, body, how, now) {
            return;
        }
        if let Some(successor) = successor {
            if !leaving {
                self.withdraw(holder, Some(now.mono + self.settings.timing.settle));
            }
            if successor == self.me.id {
                self.election.succession.backoff_until = now.mono;
            }
            self.hold_back_for(successor, now);
        }
    }

    /// The lease of another agent is over, but its runs may still be ending. The next leader waits for them.
    pub(super) fn handle_lease_ended(&mut self, epoch: Epoch, holder: &Process, dead: bool, now: Now) {
        if holder.id != self.me.id {
            let body = Body::LeaseEnded { epoch, holder: holder.clone(), dead };
            let how = if dead { PROCESS_ENDED } else { "it gave its lease up" };
            if !self.members.processes.is_past(holder) {
                self.withdraw(holder, None);
            }
            self.end_lease_of(epoch, holder, body, how, now);
        }
    }

    /// Ends the lease granted here, if this agent granted it to this holder. Returns whether it did.
    fn end_lease_of(&mut self, epoch: Epoch, holder: &Process, said: Body, how: &'static str, now: Now) -> bool {
        if !self.acceptor.release(epoch, holder, now.mono) {
            return false;
        }
        self.election.releases.heard = Some(said);
        self.election.releases.last = Some((holder.id.clone(), how));
        let known = !self.members.processes.is_past(holder);
        if how == PROCESS_ENDED && known && self.members.processes.is_newest(holder) {
            self.event(Event::ProcessEnded { id: holder.id.clone() });
        }
        true
    }

    /// A voter refuses because it has missed a release that this agent knows. This agent passes the release on, once in
    /// a pre-claim, and asks again at once. The datagrams of a guardian do not reach all voters at the same moment.
    pub(super) fn pass_release_on(&mut self, addr: SocketAddr, from: &Process, promised: Epoch) -> bool {
        let Some(known) = self.election.releases.that_ended(promised).cloned() else { return false };
        let Role::PreClaiming(asking) = &mut self.role else { return false };
        if !asking.told.insert(from.id.clone()) {
            return false;
        }
        let (epoch, round) = (asking.epoch, asking.round);
        self.send(addr, known);
        self.send(addr, Body::PreClaim { epoch, round });
        true
    }
}
