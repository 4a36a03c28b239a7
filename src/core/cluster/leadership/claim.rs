//! The claimant asks the voters first (R5), promises itself the epoch (R4), and claims it. `merge` handles the grants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, RefuseReason, Round};
use quorate_proto::{BootNonce, Epoch, Instance, MemberId, Stamp};

use super::quorum::Quorum;
use super::registers::{self, Registers};
use super::window::{Window, holder_length, millis, surely_over};
use super::{AfterPersist, Leadership, Lease, Role, Rule, Rules};
use crate::cluster::Now;
use crate::cluster::output::Event;
use crate::cluster::settings::LeaseTiming;

/// How many rounds are remembered to recognise their answers.
const ROUNDS_MAX: usize = 64;
/// How many times a pre-claim is sent to the voters before it is given up.
const PRE_CLAIM_ATTEMPTS: u32 = 4;
/// A refusal gives the rest of a lease rounded down to this.
const REMAINING_STEP: Duration = Duration::from_millis(1);

/// When each round was sent, newest last.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Rounds(VecDeque<(Round, Now)>);

impl Rounds {
    pub(super) fn sent(&mut self, round: Round, now: Now) {
        if self.0.len() == ROUNDS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((round, now));
    }

    pub(super) fn when(&self, round: Round) -> Option<Now> {
        self.0.iter().rev().find(|(r, _)| *r == round).map(|(_, at)| *at)
    }

    pub(super) fn newest(&self) -> Option<Now> {
        self.0.back().map(|(_, at)| *at)
    }
}

/// This agent asks whether a majority would grant an epoch. The question changes no state anywhere.
#[derive(Debug, Clone, Hash)]
pub(super) struct PreClaiming {
    pub(super) epoch: Epoch,
    pub(super) round: Round,
    why: String,
    until: Duration,
    next_send: Duration,
    yes: BTreeSet<MemberId>,
    pub(super) no: BTreeMap<MemberId, Duration>,
    /// Voters that this agent has told of a release that they had missed.
    pub(super) told: BTreeSet<MemberId>,
}

impl PreClaiming {
    /// Whether no voter has answered within the usual time of an answer.
    pub(super) fn is_unanswered(&self, retry: Duration, now: Now) -> bool {
        self.no.is_empty() && self.yes.len() == 1 && now.mono + retry * (PRE_CLAIM_ATTEMPTS - 1) >= self.until
    }
}

/// One answer to a claim.
#[derive(Debug, Clone, Hash)]
pub(super) struct Answer {
    /// When the round it answers was sent.
    pub(super) sent: Now,
    /// The granted length of the lease (D).
    pub(super) lease: Duration,
    /// The part of its registers that was requested last. `None`: all of them are merged.
    pub(super) requested: Option<Part>,
    /// Its voter set's stamp.
    pub(super) voters: Stamp,
    pub(super) instance: Instance,
    pub(super) boot: BootNonce,
    pub(super) addr: SocketAddr,
}

impl Answer {
    pub(super) fn is_merged(&self) -> bool {
        self.requested.is_none()
    }
}

/// One part of a pull.
#[derive(Debug, Clone, Hash)]
pub(super) struct Part {
    pub(super) round: Round,
    /// The bucket at which it begins.
    pub(super) first: u8,
    /// The parts before it. They are merged only with the last one, because a part may have half of a batch (R9).
    pub(super) received: Registers,
}

/// This agent has promised itself an epoch and asks the other voters for their grants.
#[derive(Debug, Clone, Hash)]
pub(super) struct Claiming {
    pub(super) epoch: Epoch,
    pub(super) rounds: Rounds,
    pub(super) answers: BTreeMap<MemberId, Answer>,
    pub(super) merged: Registers,
    refused: BTreeMap<MemberId, Duration>,
    /// `None` until the own promise is durable.
    pub(super) started: Option<Now>,
    /// Set when a majority has granted and data is missing: the claim may go on until then.
    pub(super) data_deadline: Option<Duration>,
    next_pull: Duration,
    next_send: Duration,
}

impl Claiming {
    /// Whether the claim goes on beyond its first lease, because it had to wait for data. It ends when no other voter
    /// has granted it for two leases: a claimant that can only send would keep the others from electing.
    pub(super) fn is_extended(&self, now: Now) -> bool {
        let recent = self.answers.values().filter(|answer| now.since(answer.sent) < answer.lease * 2);
        self.data_deadline.is_some_and(|deadline| now.mono < deadline) && recent.count() > 1
    }

    /// The lease that this quorum has granted so far (R13).
    pub(super) fn lease(&self, quorum: &Quorum, rules: Rules, now: Now) -> Option<Lease> {
        let window = quorum.reached_by(|voter| {
            let answer = self.answers.get(&voter.id).filter(|a| a.instance == voter.instance)?;
            Some(Window::new(Lease::new(self.epoch, answer.sent, holder_length(answer.lease, rules)), now))
        });
        window.map(|window| window.lease)
    }

    /// Whether the claim was sent. That happens when the own promise is durable (R4).
    pub(super) fn is_sent(&self) -> bool {
        self.started.is_some()
    }

    /// Whether no other voter has answered within the usual time of an answer, or none has sent its registers within
    /// half a grant. Registers are larger than the answer and may take another way.
    pub(super) fn is_unanswered(&self, retry: Duration, grant: Duration, now: Now) -> bool {
        let max_wait = if self.answers.len() == 1 { retry } else { grant / 2 };
        let long = self.started.is_some_and(|started| now.since(started) >= max_wait);
        long && self.refused.is_empty() && self.answers.values().filter(|answer| answer.is_merged()).count() == 1
    }
}

impl Leadership {
    pub(super) fn poll_claim_timeout(&self) -> Option<(Duration, &'static str)> {
        match &self.role {
            Role::PreClaiming(p) => Some((p.next_send.min(p.until), "repeat pre-claim")),
            Role::Claiming(c) => c.started.map(|_| (c.next_send, "repeat claim")),
            Role::Leading(_) => None,
            Role::Follower if self.election.succession.leaderless_since.is_none() => {
                Some((self.acceptor.lease_until(), "the granted lease ends"))
            }
            Role::Follower => self.earliest_attempt().map(|at| (at, "try to claim")),
        }
    }

    pub(super) fn advance_claim(&mut self, now: Now) {
        match &mut self.role {
            Role::Follower => {
                if self.acceptor.lease_until() <= now.mono && self.earliest_attempt().is_some_and(|at| at <= now.mono) {
                    self.begin_claim(now);
                }
            }
            Role::PreClaiming(p) => {
                if now.mono >= p.until {
                    self.fail("a majority of the voters did not answer", Duration::ZERO, now);
                } else if now.mono >= p.next_send {
                    p.next_send = now.mono + self.settings.timing.retry;
                    self.send_pre_claim();
                }
            }
            Role::Claiming(c) => {
                let Some(started) = c.started else { return };
                let is_late = now.since(started) >= holder_length(self.settings.timing.grant, self.settings.rules);
                if is_late && !c.is_extended(now) {
                    self.fail_late_claim(now);
                } else if now.mono >= c.next_send {
                    self.send_claim(now);
                    self.check_won(now);
                }
            }
            Role::Leading(_) => {}
        }
    }

    fn fail_late_claim(&mut self, now: Now) {
        let missing = self.missing_data();
        // Another agent may have the data already. With more claims, this one would keep it from leading.
        if missing.is_some() {
            self.step_back(now);
        }
        self.fail(missing.unwrap_or("a majority of the voters did not grant it in time"), Duration::ZERO, now);
    }

    fn begin_claim(&mut self, now: Now) {
        let epoch = self.acceptor.highest().next();
        let me = self.me.clone();
        self.election.succession.is_removed = false;
        if let Err(refusal) = self.acceptor.would_promise(epoch, &me, now.mono) {
            self.election.succession.backoff_until = now.mono + refusal.remaining.max(self.settings.timing.retry);
            if refusal.reason == RefuseReason::Jump {
                let text = format!(
                    "this data directory has promised epoch {}, and no higher epoch is possible: it is damaged or \
                     belongs to another cluster; move it away and start with an empty one",
                    self.acceptor.promised()
                );
                self.alarm("epoch", text);
            }
            return;
        }
        let why = self.why_claim();
        let quorum = self.quorum();
        let yes = BTreeSet::from([me.id.clone()]);
        if quorum.is_met_by(&yes) || !self.settings.rules.keep(Rule::PreClaimFirst) {
            self.event(Event::Claiming { epoch, why });
            self.claim(epoch, now);
            return;
        }
        let round = self.outputs.next_round();
        let until = now.mono + self.settings.timing.retry * PRE_CLAIM_ATTEMPTS;
        let next_send = now.mono + self.settings.timing.retry;
        let (no, told) = (BTreeMap::new(), BTreeSet::new());
        self.role = Role::PreClaiming(PreClaiming { epoch, round, why, until, next_send, yes, no, told });
        self.send_pre_claim();
    }

    fn send_pre_claim(&mut self) {
        let Role::PreClaiming(p) = &self.role else { return };
        let (epoch, round, yes) = (p.epoch, p.round, p.yes.clone());
        for (id, addr) in self.voter_addrs(&self.quorum()) {
            if !yes.contains(&id) {
                self.send(addr, Body::PreClaim { epoch, round });
            }
        }
    }

    pub(super) fn handle_pre_grant(&mut self, from: &Process, epoch: Epoch, round: Round, now: Now) {
        let quorum = self.quorum();
        let Role::PreClaiming(p) = &mut self.role else { return };
        if p.epoch != epoch || p.round != round || !quorum.contains(&from.id, from.instance) {
            return;
        }
        p.yes.insert(from.id.clone());
        self.claim_if_pregranted(now);
    }

    /// Claims the epoch when enough voters would grant it.
    pub(super) fn claim_if_pregranted(&mut self, now: Now) {
        let quorum = self.quorum();
        let Role::PreClaiming(p) = &mut self.role else { return };
        if quorum.is_met_by(&p.yes) {
            let (epoch, why) = (p.epoch, std::mem::take(&mut p.why));
            self.event(Event::Claiming { epoch, why });
            self.claim(epoch, now);
        }
    }

    /// R4: promises the epoch to this agent. The claim is sent when the promise is on disk.
    pub(super) fn claim(&mut self, epoch: Epoch, now: Now) {
        let me = self.me.clone();
        match self.acceptor.promise(epoch, &me, self.settings.timing.grant, now.mono) {
            Ok((_, changes)) => {
                let mut merged = self.acceptor.registers().clone();
                registers::delete_below_horizon(&mut merged, self.settings.rules);
                self.role = Role::Claiming(Claiming {
                    epoch,
                    rounds: Rounds::default(),
                    answers: BTreeMap::new(),
                    merged,
                    refused: BTreeMap::new(),
                    started: None,
                    data_deadline: None,
                    next_pull: Duration::ZERO,
                    next_send: now.mono,
                });
                self.persist(changes, vec![self.promised(), AfterPersist::Claim(epoch)], now);
            }
            Err(refusal) => self.fail("this agent has made another promise meanwhile", refusal.remaining, now),
        }
    }

    pub(super) fn send_claim_first(&mut self, epoch: Epoch, now: Now) {
        let voters = self.acceptor.voters_stamp();
        let Role::Claiming(c) = &mut self.role else { return };
        if c.epoch != epoch || c.started.is_some() {
            return;
        }
        c.started = Some(now);
        // The own vote counts from now, so the lease that this agent grants itself must do so too.
        self.acceptor.extend(self.settings.timing.grant, now.mono);
        let addr = SocketAddr::from(([0, 0, 0, 0], 0));
        let own = Answer {
            sent: now,
            lease: self.settings.timing.grant,
            requested: None,
            voters,
            instance: self.me.instance,
            boot: self.me.boot,
            addr,
        };
        c.answers.insert(self.me.id.clone(), own);
        self.send_claim(now);
        self.check_won(now);
    }

    /// Sends the claim to the voters that have not answered, and repeats pulls. While the claim waits for data, it also
    /// goes to the voters whose grants are getting old. They grant it again, which renews their leases.
    fn send_claim(&mut self, now: Now) {
        let round = self.outputs.next_round();
        let LeaseTiming { grant, renew, retry, .. } = self.settings.timing;
        let targets = self.voter_addrs(&self.electorate());
        let Role::Claiming(c) = &mut self.role else { return };
        let renews = c.is_extended(now);
        let is_old = |answer: &Answer| renews && now.since(answer.sent) >= renew.min(answer.lease / 4);
        let comparison = registers::comparison_time(&c.merged);
        c.next_send = now.mono + retry.max(comparison.min(renew));
        let repeats_pulls = now.mono >= c.next_pull;
        if repeats_pulls {
            c.next_pull = now.mono + retry + comparison;
        }
        c.rounds.sent(round, now);
        if let Some(own) = c.answers.get_mut(&self.me.id).filter(|own| is_old(own)) {
            own.sent = now;
            self.acceptor.extend(grant, now.mono);
        }
        let claim = Body::Claim { epoch: c.epoch, lease_ms: millis(grant), round };
        let asked: Vec<_> = targets.iter().filter(|(id, _)| c.answers.get(id).is_none_or(is_old)).collect();
        for (_, addr) in asked {
            self.send(*addr, claim.clone());
        }
        if repeats_pulls {
            self.pull_from_voters(|voter| targets.iter().any(|(id, _)| id == voter));
        }
    }

    pub(super) fn handle_claim_refused(
        &mut self,
        from: &Process,
        epoch: Epoch,
        promised: Epoch,
        remaining: Duration,
        reason: RefuseReason,
        now: Now,
    ) {
        // A voter whose quiet period lasts so long restarts again and again.
        let long = self
            .election
            .succession
            .leaderless_since
            .is_some_and(|since| now.mono >= since + self.settings.timing.grant * 3);
        let is_away = reason == RefuseReason::Disk || reason == RefuseReason::Quiet && long;
        if is_away && self.is_tiebreaker_in_use() {
            return; // The witness in Consul decides.
        }
        // The lease of a dead leader ends a moment later on some voters. They are asked again as soon as it has.
        if let Role::PreClaiming(p) = &mut self.role
            && p.epoch == epoch
            && reason == RefuseReason::LeaseRuns
            && remaining < self.settings.timing.retry.min(self.settings.timing.renew)
        {
            p.next_send = p.next_send.min(now.mono + surely_over(remaining + REMAINING_STEP));
            return;
        }
        let quorum = self.quorum();
        let refusals = match &mut self.role {
            Role::PreClaiming(p) if p.epoch == epoch => &mut p.no,
            Role::Claiming(c) if c.epoch == epoch => &mut c.refused,
            Role::PreClaiming(_) | Role::Claiming(_) | Role::Follower | Role::Leading(_) => return,
        };
        refusals.insert(from.id.clone(), remaining);
        self.election.succession.is_removed |= reason == RefuseReason::NotAVoter;
        let refused = refusals.clone();
        let others: BTreeSet<MemberId> =
            quorum.voters().iter().filter(|v| !refused.contains_key(&v.id)).map(|v| v.id.clone()).collect();
        let overtaken = promised > epoch;
        if overtaken || !quorum.is_met_by(&others) {
            let wait = refused.values().min().copied().unwrap_or_default();
            let why = match reason {
                RefuseReason::Promised => "a voter has promised a newer epoch",
                RefuseReason::LeaseRuns => "a lease granted to another agent still runs",
                RefuseReason::Quiet => "a voter restarted and waits until all old leases have ended",
                RefuseReason::NotAVoter => "this agent is not in the voters' set",
                RefuseReason::Jump => {
                    "the epoch in this data directory is far above that of the other agents, so they refuse it; if \
                     this continues, move the data directory away and start with an empty one"
                }
                RefuseReason::Disk => "a voter cannot write to its disk",
            };
            self.fail(why, wait, now);
        }
    }

    /// Ends the claim. The next attempt comes after `wait` and a random time.
    pub(super) fn fail(&mut self, why: &str, wait: Duration, now: Now) {
        let epoch = match &self.role {
            Role::PreClaiming(p) => p.epoch,
            Role::Claiming(c) => c.epoch,
            Role::Follower | Role::Leading(_) => self.acceptor.highest(),
        };
        let claimed = matches!(self.role, Role::Claiming(_));
        let sent = matches!(&self.role, Role::Claiming(claiming) if claiming.is_sent());
        self.role = Role::Follower;
        self.back_off(surely_over(wait), now);
        // A voter has a voter set without this agent. Its claims would keep others from leading, and they may be able to.
        if std::mem::take(&mut self.election.succession.is_removed) {
            self.step_back(now);
        }
        if claimed {
            self.drop_claim(epoch, sent, now);
        }
        if self.election.succession.note_failure(why) || claimed {
            self.event(Event::ClaimFailed { epoch, why: why.to_owned() });
        }
    }
}
