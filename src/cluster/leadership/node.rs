//! This agent as every part of the protocol sees it: its settings, its voter, its disk, its peers and its outputs.
//!
//! The parts borrow it for one step. It knows none of them, and no role.

pub(super) mod acceptor;
mod blobs;
pub(super) mod disk;
mod electorate;
pub(super) mod leaderships;
pub(super) mod outputs;
pub(super) mod peer;
pub(super) mod processes;

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::identity::AgentRole;
use quorate_proto::message::{Body, Header, Message, Process, Put, Round, Value};
use quorate_proto::{BlobHash, BootNonce, Epoch, Seq, Stamp};

use self::acceptor::{Acceptor, Refusal};
use self::blobs::Blobs;
use self::disk::Disk;
use self::outputs::Outputs;
use self::peer::{Assessment, Peers};
use self::processes::Processes;
use super::election::window::millis;
use super::registers::Registers;
use super::{Output, PastLeaders, Rule, Rules, registers, version};
use crate::Now;
use crate::durable::{Change, Durable};
use crate::settings::{LeadershipMode, LeaseTiming, Settings};

/// A step that waits until the changes of a ticket are on disk.
#[derive(Debug, Clone, Hash)]
pub(crate) enum AfterPersist {
    /// The promise of this number is durable.
    Promised(u64),
    /// Grant it to the claimant.
    Grant { to: SocketAddr, claimant: Process, epoch: Epoch, round: Round, asked: Duration },
    /// The own promise is durable: the claim may be sent (R4).
    Claim(Epoch),
    /// The batch is durable: acknowledge it.
    Ack { to: SocketAddr, epoch: Epoch, seq: Seq },
    /// The promise is durable, and a part of a recovery is in memory: acknowledge its receipt (R24).
    Receipt { to: SocketAddr, epoch: Epoch, seq: Seq },
    /// A batch is durable. Nobody waits for that.
    Applied { epoch: Epoch, seq: Seq },
    /// The registers of a catch-up are durable.
    CaughtUp { epoch: Epoch, upto: Seq },
    /// The own batch is durable on the own disk.
    OwnAck { epoch: Epoch, seq: Seq },
    /// The accepted proposal is durable: tell the others.
    Accepted,
    /// The formed record is durable.
    Formed,
    /// The mark of a lost cluster is durable: stop.
    Replaced,
}

/// Settings about who votes and who may lead.
#[derive(Debug, Clone)]
pub(crate) struct Voting {
    pub(crate) mode: LeadershipMode,
    /// The role of this agent.
    pub(crate) role: AgentRole,
    pub(crate) max_voters: usize,
    /// The size below which the voter set does not shrink by itself: `expect`, and at least three.
    pub(crate) min_voters: usize,
    /// How long a voter must be away before a learner takes its place.
    pub(crate) replace_after: Duration,
}

/// The settings, voter, disk and peers of this agent, which all parts of the protocol share.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) me: Process,
    pub(crate) voting: Voting,
    pub(crate) timing: LeaseTiming,
    pub(crate) rules: Rules,
    /// The highest cluster version that this agent announces.
    pub(crate) version: u8,
    pub(crate) acceptor: Acceptor,
    pub(crate) disk: Disk,
    pub(crate) blobs: Blobs,
    pub(crate) peers: Peers,
    pub(crate) assessment: Assessment,
    pub(crate) processes: Processes,
    /// The known leaderships, with the time when this agent first heard of them.
    pub(crate) leaderships: PastLeaders,
    /// This agent is a majority of two by itself (K4). Only `election::tiebreaker` changes this.
    pub(crate) is_alone: bool,
    pub(crate) outputs: Outputs,
}

impl Node {
    /// The rounds of this process begin after `last_round`.
    pub(crate) fn new(
        settings: &Settings,
        durable: Durable,
        boot: BootNonce,
        rules: Rules,
        last_round: Round,
        now: Now,
    ) -> Self {
        let Settings { mode, role, max_voters, replace_after, .. } = *settings;
        Self {
            me: Process { id: durable.id.clone(), instance: durable.instance, boot },
            voting: Voting { mode, role, max_voters, min_voters: usize::from(settings.expect).max(3), replace_after },
            timing: settings.timing.lease.clone(),
            rules,
            version: version::announced(settings.version, &durable.registers),
            disk: Disk::new(durable.commits),
            acceptor: Acceptor::new(durable, settings.timing.lease.grant, rules, now.mono).of(role),
            blobs: Blobs::default(),
            peers: Peers::default(),
            assessment: Assessment::default(),
            processes: Processes::default(),
            leaderships: PastLeaders::default(),
            is_alone: false,
            outputs: Outputs::new(last_round),
        }
    }

    pub(crate) fn keeps(&self, rule: Rule) -> bool {
        self.rules.keep(rule)
    }

    /// An agent leads under this epoch. In mode `alive` this says nothing about other leaders. An impossibly high epoch
    /// is ignored.
    pub(crate) fn note_leadership(&mut self, epoch: Epoch, now: Now) {
        if self.voting.mode == LeadershipMode::Quorum && epoch <= self.acceptor.highest() {
            self.leaderships.hear(epoch, now.mono);
        }
    }

    // The disk.

    /// Stores changes. The steps in `after` follow when they are on disk.
    pub(crate) fn persist(&mut self, changes: Vec<Change>, after: Vec<AfterPersist>, now: Now) {
        let left = self.persist_then(changes, after, now);
        assert!(left.is_none(), "a step of another part may be due at once, so it needs `persist_then`");
    }

    /// Like [`Self::persist`], when one of the steps is the caller's. Returns that step if it is due at once.
    pub(crate) fn persist_then(
        &mut self,
        changes: Vec<Change>,
        after: Vec<AfterPersist>,
        now: Now,
    ) -> Option<AfterPersist> {
        let (waiting, mut due): (Vec<_>, Vec<_>) = after.into_iter().partition(|after| self.must_wait(after));
        if !changes.is_empty() {
            let ticket = self.disk.request(waiting, now);
            self.outputs.push(Output::Persist { ticket, changes });
        } else if let Some(newest) = self.disk.after_newest() {
            // There is nothing new to store, but the changes that are repeated may not be on disk yet.
            newest.extend(waiting);
        } else {
            due.extend(waiting);
        }
        due.into_iter().fold(None, |left, step| self.take_step(step).or(left))
    }

    /// R2 and R4: every step waits, unless the simulator has removed the rule.
    fn must_wait(&self, after: &AfterPersist) -> bool {
        self.keeps(match after {
            AfterPersist::Promised(_) | AfterPersist::Grant { .. } | AfterPersist::Receipt { .. } => {
                Rule::PromiseIsDurable
            }
            AfterPersist::Claim(_) => Rule::OwnPromiseFirst,
            AfterPersist::Ack { .. }
            | AfterPersist::Applied { .. }
            | AfterPersist::OwnAck { .. }
            | AfterPersist::CaughtUp { .. } => Rule::WriteIsDurable,
            AfterPersist::Accepted | AfterPersist::Formed | AfterPersist::Replaced => return true,
        })
    }

    /// Takes a step as far as it concerns the voter. Returns it if another part must go on.
    pub(crate) fn take_step(&mut self, step: AfterPersist) -> Option<AfterPersist> {
        match step {
            AfterPersist::Promised(number) => self.acceptor.handle_durable(number),
            AfterPersist::Ack { to, epoch, seq } => {
                self.acceptor.handle_applied(epoch, seq);
                self.send(to, Body::Ack { epoch, seq });
            }
            AfterPersist::Receipt { to, epoch, seq } => self.send(to, Body::Ack { epoch, seq }),
            AfterPersist::Applied { epoch, seq } => self.acceptor.handle_applied(epoch, seq),
            AfterPersist::CaughtUp { epoch, upto } => self.acceptor.handle_caught_up(epoch, upto),
            AfterPersist::OwnAck { epoch, seq } => {
                self.acceptor.handle_applied(epoch, seq);
                return Some(step);
            }
            AfterPersist::Grant { .. }
            | AfterPersist::Claim(_)
            | AfterPersist::Accepted
            | AfterPersist::Formed
            | AfterPersist::Replaced => return Some(step),
        }
        None
    }

    /// The step that follows when the newest promise is on disk.
    pub(crate) fn promised(&self) -> AfterPersist {
        AfterPersist::Promised(self.acceptor.promise_number())
    }

    // Large values.

    /// Whether these contents are here.
    pub(crate) fn has_contents(&self, value: Option<&Value>) -> bool {
        let Some((hash, _)) = value.and_then(Value::blob) else { return true };
        self.acceptor.durable.blobs.contains(&hash) || !self.keeps(Rule::ContentsFirst)
    }

    /// The contents that a batch would need and that are not here.
    pub(crate) fn lacks(&self, stamp: Stamp, entries: &[Put]) -> Vec<(BlobHash, u32)> {
        let newer = |key: &String| self.acceptor.registers().get(key).is_none_or(|(had, _)| *had < stamp);
        let missing = entries.iter().filter(|put| !self.has_contents(put.value.as_ref()) && newer(&put.key));
        missing.filter_map(|put| put.value.as_ref()?.blob()).collect()
    }

    /// The contents that these registers name and that are not here.
    pub(crate) fn lacks_of(&self, registers: &Registers) -> Vec<(BlobHash, u32)> {
        let here = &self.acceptor.durable.blobs;
        registers::blobs(registers).into_iter().filter(|(hash, _)| !here.contains(hash)).collect()
    }

    /// Requests contents, unless a request is already under way.
    pub(crate) fn want(&mut self, missing: Vec<(BlobHash, u32)>, from: &[SocketAddr], now: Now) {
        self.blobs.want(missing, from, now);
        self.fetch_due(now);
    }

    /// Requests the contents whose turn has come.
    pub(crate) fn fetch_due(&mut self, now: Now) {
        let others = self.reachable();
        self.blobs.fetch_due(&others, &mut self.outputs, now);
    }

    // Messages.

    pub(crate) fn header(&self) -> Header {
        Header {
            cluster: self.acceptor.durable.cluster,
            from: self.me.clone(),
            voters: self.acceptor.voters_stamp(),
            commits: self.disk.commits,
        }
    }

    pub(crate) fn send(&mut self, to: SocketAddr, body: Body) {
        let message = Message { header: self.header(), body };
        self.outputs.push(Output::Send { to, message });
    }

    pub(crate) fn refuse(&mut self, to: SocketAddr, epoch: Epoch, round: Round, refusal: Refusal) {
        let body = Body::Refuse {
            epoch,
            round,
            promised: self.acceptor.promised(),
            holder: self.acceptor.holder().map(|p| p.id.clone()),
            remaining_ms: millis(refusal.remaining),
            reason: refusal.reason,
        };
        self.send(to, body);
    }
}
