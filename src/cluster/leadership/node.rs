//! The agent state that all protocol components share: settings, acceptor, disk, peers and outputs.
//!
//! Components borrow the node for one step. The node depends on no component and no role.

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
use quorate_proto::{BlobHash, BootNonce, Epoch, Seq, WriteVersion};

use self::acceptor::{Acceptor, Rejection};
use self::blobs::Blobs;
use self::disk::{DISK_TIMEOUT, Disk};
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
    /// Send the grant to the claimant.
    Grant { to: SocketAddr, claimant: Process, epoch: Epoch, round: Round, requested_lease: Duration },
    /// The local promise is durable, so the claim may be sent (R4).
    Claim(Epoch),
    /// The batch is durable: acknowledge it.
    Ack { to: SocketAddr, epoch: Epoch, seq: Seq },
    /// The promise is durable, and a part of a recovery is in memory: acknowledge its receipt (R24).
    Receipt { to: SocketAddr, epoch: Epoch, seq: Seq },
    /// A batch is durable, and needs no acknowledgment.
    Applied { epoch: Epoch, seq: Seq },
    /// The registers of a catch-up are durable.
    CaughtUp { epoch: Epoch, last_seq: Seq },
    /// The leader's batch is durable on its local disk.
    LocalAck { epoch: Epoch, seq: Seq },
    /// The accepted proposal is durable: notify the peers.
    Accepted,
    /// The record of the completed bootstrap is durable.
    Formed,
    /// The lost-cluster marker is durable: stop the agent.
    Replaced,
}

/// Settings that determine which agents vote and may become the leader.
#[derive(Debug, Clone)]
pub(crate) struct VotingConfig {
    pub(crate) mode: LeadershipMode,
    /// The role of this agent.
    pub(crate) role: AgentRole,
    pub(crate) max_voters: usize,
    /// The size below which the voter set does not shrink by itself: `expect`, and at least three.
    pub(crate) min_voters: usize,
    /// How long a voter must be absent before a learner replaces it.
    pub(crate) replace_after: Duration,
}

/// The settings, voter, disk and peers of this agent, which all parts of the protocol share.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) me: Process,
    pub(crate) voting: VotingConfig,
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
    /// The known leadership terms, each with the time at which this agent first observed it.
    pub(crate) past_leaders: PastLeaders,
    /// Whether this agent alone is the quorum of a two-voter cluster (K4). Only `election::consul_witness` changes this.
    pub(crate) is_solo: bool,
    pub(crate) outputs: Outputs,
}

impl Node {
    /// Creates the node. Its round numbers start after `last_round`.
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
            voting: VotingConfig {
                mode,
                role,
                max_voters,
                min_voters: usize::from(settings.expect).max(3),
                replace_after,
            },
            timing: settings.timing.lease.clone(),
            rules,
            version: version::announced(settings.version, &durable.registers),
            disk: Disk::new(durable.commits, now),
            acceptor: Acceptor::new(durable, settings.timing.lease.grant, rules, now.mono).with_role(role),
            blobs: Blobs::default(),
            peers: Peers::default(),
            assessment: Assessment::default(),
            processes: Processes::default(),
            past_leaders: PastLeaders::default(),
            is_solo: false,
            outputs: Outputs::new(last_round),
        }
    }

    pub(crate) fn enforces(&self, rule: Rule) -> bool {
        self.rules.enforces(rule)
    }

    /// Records that this epoch has a leader. Ignored for an implausibly high epoch, and in `alive` mode, where it
    /// implies nothing about other leaders.
    pub(crate) fn record_leadership_term(&mut self, epoch: Epoch, now: Now) {
        if self.voting.mode == LeadershipMode::Quorum && epoch <= self.acceptor.highest_epoch() {
            self.past_leaders.observe(epoch, now.mono);
        }
    }

    // The disk.

    /// Returns how long a disk may finish no write before it is considered hung.
    pub(crate) fn disk_timeout(&self) -> Duration {
        DISK_TIMEOUT.max(self.timing.grant)
    }

    /// Returns when the local disk will be considered hung, unless it finishes a write.
    pub(crate) fn disk_deadline(&self) -> Option<Duration> {
        self.disk.stalled_since().filter(|_| !self.disk.has_fault()).map(|since| since + self.disk_timeout())
    }

    /// Stores changes, and runs the given steps once the changes are on disk.
    pub(crate) fn persist(&mut self, changes: Vec<Change>, next_steps: Vec<AfterPersist>, now: Now) {
        let unhandled = self.persist_then(changes, next_steps, now);
        assert!(unhandled.is_none(), "another component's step may be due immediately, so it needs `persist_then`");
    }

    /// Like [`Self::persist`], but the caller handles one of the steps. Returns that step if it is due immediately.
    pub(crate) fn persist_then(
        &mut self,
        changes: Vec<Change>,
        next_steps: Vec<AfterPersist>,
        now: Now,
    ) -> Option<AfterPersist> {
        let (deferred_steps, mut due_steps): (Vec<_>, Vec<_>) =
            next_steps.into_iter().partition(|next_step| self.must_wait(next_step));
        if !changes.is_empty() {
            let ticket = self.disk.begin_write(deferred_steps, now);
            self.outputs.push(Output::Persist { ticket, changes });
        } else if let Some(last_steps) = self.disk.last_write_steps() {
            // There is nothing new to store, but this may be a retry of changes that are not on disk yet.
            last_steps.extend(deferred_steps);
        } else {
            due_steps.extend(deferred_steps);
        }
        due_steps.into_iter().fold(None, |unhandled, step| self.run_step(step).or(unhandled))
    }

    /// Whether the step must wait for the disk. Promises and writes must be durable before a message relies on them
    /// (R2, R4), unless the simulator has disabled the rule.
    fn must_wait(&self, step: &AfterPersist) -> bool {
        self.enforces(match step {
            AfterPersist::Promised(_) | AfterPersist::Grant { .. } | AfterPersist::Receipt { .. } => {
                Rule::PromiseIsDurable
            }
            AfterPersist::Claim(_) => Rule::OwnPromiseFirst,
            AfterPersist::Ack { .. }
            | AfterPersist::Applied { .. }
            | AfterPersist::LocalAck { .. }
            | AfterPersist::CaughtUp { .. } => Rule::WriteIsDurable,
            AfterPersist::Accepted | AfterPersist::Formed | AfterPersist::Replaced => return true,
        })
    }

    /// Performs the acceptor's part of a step. Returns the step if another component must continue it.
    pub(crate) fn run_step(&mut self, step: AfterPersist) -> Option<AfterPersist> {
        match step {
            AfterPersist::Promised(number) => self.acceptor.handle_durable(number),
            AfterPersist::Ack { to, epoch, seq } => {
                self.acceptor.handle_applied(epoch, seq);
                self.send(to, Body::Ack { epoch, seq });
            }
            AfterPersist::Receipt { to, epoch, seq } => self.send(to, Body::Ack { epoch, seq }),
            AfterPersist::Applied { epoch, seq } => self.acceptor.handle_applied(epoch, seq),
            AfterPersist::CaughtUp { epoch, last_seq } => self.acceptor.handle_caught_up(epoch, last_seq),
            AfterPersist::LocalAck { epoch, seq } => {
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

    /// Returns the step to run once the latest promise is on disk.
    pub(crate) fn promise_persisted_step(&self) -> AfterPersist {
        AfterPersist::Promised(self.acceptor.promise_number())
    }

    // Blobs.

    /// Whether the value's blob, if it has one, is stored locally.
    pub(crate) fn has_blob(&self, value: Option<&Value>) -> bool {
        let Some((hash, _)) = value.and_then(Value::blob) else { return true };
        self.acceptor.durable.blobs.contains(&hash) || !self.enforces(Rule::BlobsFirst)
    }

    /// Returns the blobs that a batch needs but that are missing locally.
    pub(crate) fn missing_blobs_for_batch(&self, write_version: WriteVersion, entries: &[Put]) -> Vec<(BlobHash, u32)> {
        let is_newer =
            |key: &String| self.acceptor.registers().get(key).is_none_or(|(existing, _)| *existing < write_version);
        let missing = entries.iter().filter(|put| !self.has_blob(put.value.as_ref()) && is_newer(&put.key));
        missing.filter_map(|put| put.value.as_ref()?.blob()).collect()
    }

    /// Returns the blobs that these registers reference but that are missing locally.
    pub(crate) fn missing_blobs(&self, registers: &Registers) -> Vec<(BlobHash, u32)> {
        let local_blobs = &self.acceptor.durable.blobs;
        registers::blobs(registers).into_iter().filter(|(hash, _)| !local_blobs.contains(hash)).collect()
    }

    /// Requests blobs, unless a request is already in progress.
    pub(crate) fn request_blobs(&mut self, missing: Vec<(BlobHash, u32)>, sources: &[SocketAddr], now: Now) {
        self.blobs.add_missing(missing, sources, now);
        self.fetch_due(now);
    }

    /// Sends the blob requests that are due.
    pub(crate) fn fetch_due(&mut self, now: Now) {
        let peer_addrs = self.peer_addrs();
        self.blobs.fetch_due(&peer_addrs, &mut self.outputs, now);
    }

    // Messages.

    pub(crate) fn header(&self) -> Header {
        Header {
            cluster: self.acceptor.durable.cluster,
            from: self.me.clone(),
            voters: self.acceptor.voters_version(),
            commits: self.disk.commits,
        }
    }

    pub(crate) fn send(&mut self, to: SocketAddr, body: Body) {
        let message = Message { header: self.header(), body };
        self.outputs.push(Output::Send { to, message });
    }

    pub(crate) fn send_rejection(&mut self, to: SocketAddr, epoch: Epoch, round: Round, rejection: Rejection) {
        let body = Body::Refuse {
            epoch,
            round,
            promised: self.acceptor.promised_epoch(),
            holder: self.acceptor.holder().map(|p| p.id.clone()),
            remaining_ms: millis(rejection.remaining),
            reason: rejection.reason,
        };
        self.send(to, body);
    }
}
