//! The state of a leader, the start of its recovery (R8), and its end (R10). `renewal` and `writes` do its work.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Process, Put, Round, Voter, Voters};
use quorate_proto::{BootNonce, Epoch, Instance, MemberId, Seq, Stamp};

use super::claim::Rounds;
use super::forgetting::Forgetting;
use super::hand_over::HandOver;
use super::quorum::Quorum;
use super::version::Raise;
use super::{Leadership, Lease, Peer, Role, Rule, registers, restore};
use crate::cluster::Now;
use crate::cluster::clock::earliest;
use crate::cluster::member::MemberState;
use crate::cluster::output::{Event, WriteId};

/// The largest number of unanswered batches to a member that follows without a gap.
const IN_FLIGHT_MAX: u64 = 16;
/// A recovery sends this many batches at a time. All at once would overflow the queues and delay the renewals.
const RECOVERY_IN_FLIGHT: usize = 4;

/// A batch on its way to a majority.
#[derive(Debug, Clone, Hash)]
pub(super) struct Pending {
    pub(super) entries: Vec<Put>,
    pub(super) acks: BTreeSet<MemberId>,
    pub(super) id: Option<WriteId>,
    pub(super) since: Duration,
    pub(super) next_send: Duration,
}

/// One other member, as the leader sees it.
#[derive(Debug, Clone, Hash)]
pub(super) struct Follower {
    pub(super) instance: Instance,
    pub(super) boot: BootNonce,
    /// When the newest round that it answered was sent, and the lease length (D) that it granted.
    pub(super) answered: Option<(Now, Duration)>,
    /// The newest renewal that the member answered.
    pub(super) round: Round,
    pub(super) heard_at: Duration,
    pub(super) applied: Seq,
    pub(super) clock: Option<(Duration, u64)>,
    /// Its clock and ours run at rates that differ by more than the bound.
    pub(super) clock_differs: bool,
}

/// See the module.
#[derive(Debug, Clone, Hash)]
pub(super) struct Leading {
    pub(super) epoch: Epoch,
    pub(super) voters: VoterSets,
    pub(super) renewals: Renewals,
    pub(super) followers: BTreeMap<MemberId, Follower>,
    pub(super) writes: Writes,
    pub(super) recovery: Recovery,
    pub(super) lease: Lease,
    pub(super) since: Duration,
    pub(super) hand_over: Option<HandOver>,
    /// It has runs that a hand-over would interrupt, so a lower id waits ([`Leadership::handle_active_runs`]).
    pub(super) has_runs: bool,
    /// Its last raise of the cluster version after the recovery.
    pub(super) raise: Option<Raise>,
}

/// The voters that decide, and the changes of them that wait.
#[derive(Debug, Clone, Hash)]
pub(super) struct VoterSets {
    pub(super) quorum: Quorum,
    /// The old and the new voters, while a change of them waits until both cover the window. Until then the lease is
    /// extended only as far as both sets allow.
    pub(super) next_quorum: Option<Quorum>,
    /// Voters that asked to be removed, with their process. `None`: it was not heard under this leadership. They ask
    /// the next leader again, because an old request must not remove a process that came back.
    pub(super) leavers: BTreeMap<MemberId, Option<BootNonce>>,
    /// Voters that an operator has given up. They are removed unless they return before.
    pub(super) lost: Vec<Voter>,
    /// The learner that takes the place of a removed voter. It need not wait for `settle`.
    pub(super) replacement: Option<Voter>,
}

/// The write-back of the merged registers (R8). The leader acts when it is done.
#[derive(Debug, Clone, Hash)]
pub(super) struct Recovery {
    /// Last batch of the recovery; active when it is committed.
    pub(super) last: Seq,
    pub(super) is_done: bool,
    /// When another voter acknowledged a batch of the recovery last.
    pub(super) acknowledged_at: Duration,
}

/// The batches of this leadership.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Writes {
    pub(super) pending: BTreeMap<Seq, Pending>,
    pub(super) last: Seq,
    /// The highest batch up to which all batches are committed.
    pub(super) committed: Seq,
    /// The progress of forgetting old deletions, while that is under way.
    pub(super) forgetting: Option<Forgetting>,
}

impl Writes {
    /// When the oldest proposal that is not committed was made.
    pub(super) fn oldest_proposal(&self) -> Option<Duration> {
        self.pending.values().find(|write| write.id.is_some()).map(|write| write.since)
    }
}

/// The rounds that renew the lease.
#[derive(Debug, Clone, Hash)]
pub(super) struct Renewals {
    pub(super) rounds: Rounds,
    pub(super) round: Round,
    pub(super) next_round: Duration,
    pub(super) next_retry: Duration,
    pub(super) unanswered: BTreeSet<MemberId>,
    /// The clock jumped: no effect may start until the lease is renewed.
    pub(super) suspended: bool,
}

impl Leading {
    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn is_active(&self) -> bool {
        self.recovery.is_done
    }

    /// The stamp of the next batch.
    pub(super) fn next_stamp(&self) -> Stamp {
        Stamp { epoch: self.epoch, seq: self.writes.last.next() }
    }

    /// The writes that are not committed yet.
    pub(super) fn pending_puts(&self) -> Vec<&Put> {
        self.writes.pending.values().flat_map(|p| &p.entries).collect()
    }

    /// How many of the oldest pending batches may be on their way.
    pub(super) fn send_limit(&self) -> usize {
        if self.recovery.is_done { usize::MAX } else { RECOVERY_IN_FLIGHT }
    }

    /// When a batch must be sent next.
    pub(super) fn next_write_at(&self) -> Option<Duration> {
        self.writes.pending.values().take(self.send_limit()).map(|pending| pending.next_send).min()
    }

    pub(super) fn lease(&self) -> Option<Lease> {
        (self.recovery.is_done && !self.renewals.suspended).then_some(self.lease)
    }

    pub(super) fn set_quorum(&mut self, quorum: Quorum) {
        self.voters.quorum = quorum;
    }

    pub(super) fn set_next_quorum(&mut self, quorum: Option<Quorum>) {
        self.voters.next_quorum = quorum;
    }

    pub(super) fn has_nothing_pending(&self) -> bool {
        self.writes.pending.is_empty()
    }

    /// Whether the other one of two voters has not answered for half the window, or does not acknowledge writes.
    pub(super) fn lacks_the_other(&self, grant: Duration, now: Now) -> bool {
        let waits = self.writes.pending.values().map(|pending| pending.since.max(self.recovery.acknowledged_at)).min();
        self.lease.left(now) * 2 < self.lease.length() || waits.is_some_and(|since| now.mono >= since + grant)
    }

    /// Whether this voter answers now, and lacks at most the batches that may be on their way.
    pub(super) fn is_nearly_caught_up(&self, voter: &Voter, within: Duration, now: Now) -> bool {
        let near = |f: &Follower| f.applied.0 + IN_FLIGHT_MAX >= self.writes.committed.0;
        self.hears(voter, within, now) && self.followers.get(&voter.id).is_some_and(near)
    }

    /// Whether exactly this voter has answered a renewal that was sent after this one.
    pub(super) fn answered_after(&self, voter: &Voter, round: Round) -> bool {
        self.followers.get(&voter.id).is_some_and(|f| f.instance == voter.instance && f.round > round)
    }

    /// Whether exactly this voter was heard within that time.
    pub(super) fn hears(&self, voter: &Voter, within: Duration, now: Now) -> bool {
        let heard = |f: &Follower| f.instance == voter.instance && now.mono < f.heard_at + within;
        self.followers.get(&voter.id).is_some_and(heard)
    }

    /// The process of this member that was heard last.
    pub(super) fn boot_of(&self, id: &MemberId) -> Option<BootNonce> {
        self.followers.get(id).map(|f| f.boot)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.has_committed_all() && self.hand_over.is_none()
    }

    /// Whether no write is under way. A leader that hands over may still wait for its runs, for a long time.
    pub(super) fn has_committed_all(&self) -> bool {
        self.recovery.is_done && self.writes.pending.is_empty()
    }

    /// Whether this member answers now and has everything that is committed.
    pub(super) fn is_caught_up(&self, id: &MemberId, instance: Instance, within: Duration, now: Now) -> bool {
        self.followers.get(id).is_some_and(|f| {
            f.instance == instance && now.mono < f.heard_at + within && f.applied >= self.writes.committed
        })
    }
}

impl Leadership {
    pub(super) fn poll_lead_timeout(&self) -> Option<(Duration, &'static str)> {
        let Role::Leading(leading) = &self.role else { return None };
        let retry =
            (!leading.renewals.unanswered.is_empty()).then_some((leading.renewals.next_retry, "repeat renewal"));
        let write = leading.next_write_at().map(|at| (at, "repeat write"));
        let stall = self.writes_stall_at(leading).map(|at| (at, "writes take too long"));
        let renew = Some((leading.renewals.next_round, "renew the lease"));
        earliest([Some((leading.lease.ends_mono(), "lease ends")), renew, retry, write, stall])
    }

    /// A majority has granted: recover, then act.
    pub(super) fn become_leader(&mut self, quorum: &Quorum, now: Now) {
        let Role::Claiming(claiming) = std::mem::replace(&mut self.role, Role::Follower) else { return };
        let rules = self.settings.rules;
        let Some(lease) = claiming.lease(quorum, rules, now) else { return };
        if !lease.is_live(Duration::ZERO, now) {
            self.role = Role::Claiming(claiming);
            self.fail("the grants came after the lease was over", Duration::ZERO, now);
            return;
        }
        if self.is_too_old_for(&claiming.merged) {
            self.role = Role::Claiming(claiming);
            self.step_back(now);
            self.fail("this agent is too old for the cluster version: upgrade it", self.settings.timing.grant, now);
            return;
        }
        if self.is_below_restore(claiming.epoch, &claiming.merged) {
            self.role = Role::Claiming(claiming);
            self.fail("a restored snapshot needs a higher epoch", Duration::ZERO, now);
            return;
        }
        let mut merged =
            if rules.keep(Rule::MergeOverQuorum) { claiming.merged } else { self.acceptor.registers().clone() };
        restore::complete(&mut merged);
        self.raise_version_in(&mut merged);
        let batches = registers::batches(merged, rules.batch_bytes());
        let bytes = batches.iter().map(|batch| registers::batch_weight(batch)).sum();
        self.storage.disk.allow(registers::transfer_time(bytes), now);
        let followers = claiming.answers.iter().filter(|(id, _)| **id != self.me.id).map(|(id, answer)| {
            let follower = Follower {
                instance: answer.instance,
                boot: answer.boot,
                answered: Some((answer.sent, answer.lease)),
                round: Round(0),
                heard_at: now.mono,
                applied: Seq(0),
                clock: None,
                clock_differs: false,
            };
            (id.clone(), follower)
        });
        let mut rounds = claiming.rounds;
        rounds.sent(Round(0), claiming.answers.get(&self.me.id).map_or(now, |a| a.sent));
        self.role = Role::Leading(Box::new(Leading {
            epoch: claiming.epoch,
            voters: VoterSets {
                quorum: quorum.clone(),
                next_quorum: None,
                leavers: BTreeMap::new(),
                lost: Vec::new(),
                replacement: None,
            },
            renewals: Renewals {
                rounds,
                round: Round(0),
                next_round: now.mono,
                next_retry: now.mono,
                unanswered: BTreeSet::new(),
                suspended: false,
            },
            followers: followers.collect(),
            writes: Writes::default(),
            recovery: Recovery { last: Seq(batches.len() as u64), is_done: false, acknowledged_at: now.mono },
            lease,
            since: now.mono,
            hand_over: None,
            has_runs: false,
            raise: None,
        }));
        self.read_tiebreaker_again();
        for entries in batches {
            self.write_batch(entries, None, now);
        }
        if !self.settings.rules.keep(Rule::WriteBack) {
            self.activate(now);
        }
    }

    /// The voters and learners, which get writes and renewals.
    pub(super) fn everyone(&self) -> Vec<(MemberId, SocketAddr)> {
        let here = |(id, peer): &(&MemberId, &Peer)| **id != self.me.id && peer.state != MemberState::Left;
        self.members.peers.iter().filter(here).map(|(id, peer)| (id.clone(), peer.addr)).collect()
    }

    pub(super) fn activate(&mut self, now: Now) {
        let Role::Leading(leading) = &mut self.role else { return };
        leading.recovery.is_done = true;
        let lease = leading.lease;
        self.note_leadership(lease.epoch(), now);
        self.event(Event::LeaseGained(lease));
        if self.is_suspended() {
            self.event(Event::LeaseSuspended { epoch: lease.epoch() });
        }
    }

    pub(super) fn advance_leading(&mut self, now: Now) {
        if !matches!(self.role, Role::Leading(_)) {
            return self.watch_witnesses();
        }
        self.watch_window(now);
        self.watch_restore(now);
        self.watch_writes(now);
        self.renew(now);
        self.send_due_writes(now);
        self.raise_version(now);
        self.settle(now);
        self.change_voters(now);
        self.watch_witnesses();
        self.forget_deleted(now);
    }

    /// Notes that a member was heard. Of a new process or instance nothing is known yet.
    pub(super) fn note_follower(&mut self, from: &Process, now: Now) {
        let Role::Leading(leading) = &mut self.role else { return };
        let known = leading.followers.get_mut(&from.id);
        match known {
            Some(f) if f.instance == from.instance && f.boot == from.boot => f.heard_at = now.mono,
            Some(_) | None => {
                let fresh = Follower {
                    instance: from.instance,
                    boot: from.boot,
                    answered: None,
                    round: Round(0),
                    heard_at: now.mono,
                    applied: Seq(0),
                    clock: None,
                    clock_differs: false,
                };
                leading.followers.insert(from.id.clone(), fresh);
            }
        }
    }

    // Ends.

    /// Stops leading at once (R10). Leases granted to this agent run out by themselves.
    pub(super) fn lose(&mut self, why: &str, now: Now) {
        let Role::Leading(leading) = std::mem::replace(&mut self.role, Role::Follower) else { return };
        for id in leading.writes.pending.values().filter_map(|p| p.id) {
            self.event(Event::Unknown(id));
        }
        self.back_off(Duration::ZERO, now);
        if leading.is_active() {
            self.election.releases.lost = Some(leading.epoch);
            self.event(Event::LeaseLost { epoch: leading.epoch, why: why.to_owned() });
        } else {
            self.event(Event::ClaimFailed { epoch: leading.epoch, why: why.to_owned() });
        }
    }

    /// The voters, if this agent leads and so may change them.
    pub(super) fn leading_voters(&self) -> Option<&Voters> {
        matches!(self.role, Role::Leading(_)).then(|| self.acceptor.voters().map(|(_, voters)| voters)).flatten()
    }
}
