//! The pure core: membership, leadership and replicated data.
//!
//! The core takes inputs and the time, and returns a list of actions. [`Cluster`] connects two independent state
//! machines: [`membership`] (advisory) and [`leadership`] (safety). It passes the member list to leadership, and lets
//! [`autopilot`] advise the leader's voter selection.
//!
//! # Invariants
//!
//! - This crate never awaits, locks, reads a clock or a disk, or draws random numbers.
//! - No safety rule depends on the membership (I12).

pub mod autopilot;
pub mod clock;
pub mod collections;
pub mod consul_witness;
mod contact;
mod dispatch;
pub mod durable;
mod encoding;
pub mod leadership;
pub mod lease;
pub mod member;
pub mod membership;
mod missing;
pub mod no_leader;
pub mod output;
mod rejoin;
mod run_id;
#[cfg(feature = "testing")]
pub mod samples;
pub mod settings;
pub mod text;
pub mod tolerance;
pub mod version;
pub mod view;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use quorate_proto::codec;
use quorate_proto::message::{Body, Message, Put, Renewal};
use quorate_proto::{BlobHash, BootNonce, Epoch, Generation, Identity, MemberId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use autopilot::{Autopilot, Context};
pub use clock::Now;
use contact::ContactMonitor;
use dispatch::MemberViewInputs;
pub use durable::Durable;
use encoding::{Renewals, encode_control};
use leadership::registers::Registers;
use leadership::{Leadership, PastLeaders, Peer, Postponement, ReleasedEpochs, RemoveVoterError, Rules};
pub use lease::Lease;
use membership::{Membership, Routes};
use missing::MissingVoters;
pub use output::{DiskFault, Event, Output, RunSuccess, Ticket, WriteId};
pub use run_id::RunId;
pub use settings::Settings;
pub use version::{ClusterVersion, Feature};
pub use view::View;

/// Why a peer's message was rejected. A rejected message changes no state.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    /// Not a control message.
    #[error("failed to decode control message: {0}")]
    Codec(#[from] codec::CodecError),
    /// A short renewal from a process that this agent has not promised the epoch. The sender repeats it in full.
    #[error("short renewal from a process that holds no promise from this agent")]
    NotPromised,
}

impl MessageError {
    /// Returns the counter label for this error.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Codec(_) => "malformed",
            Self::NotPromised => "not-promised",
        }
    }
}

/// The messages that a guardian may send for its dead agent, as plain bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedDeathNotification {
    /// Sent as soon as the agent is dead.
    pub lease_ended: Vec<u8>,
    /// Sent once all processes of the agent's runs have exited.
    pub release: Vec<u8>,
    /// The addresses that receive both messages.
    pub recipients: Vec<SocketAddr>,
}

/// The membership and the leadership of one agent, as one state machine.
#[derive(Debug)]
pub struct Cluster {
    settings: Settings,
    membership: Membership,
    leadership: Leadership,
    autopilot: Autopilot,
    /// The resolved addresses of each seed.
    seeds: BTreeMap<String, Vec<SocketAddr>>,
    peers: BTreeMap<MemberId, Peer>,
    /// The membership revision from which `peers` was built.
    peers_revision: u64,
    /// The inputs from which the member list of `view` was built.
    member_view_inputs: MemberViewInputs,
    missing_voters: MissingVoters,
    contact: ContactMonitor,
    /// `None` once the agent may stay.
    rejoin_check: Option<rejoin::RejoinCheck>,
    renewals: Renewals,
    outputs: Outputs,
    view: View,
}

/// The outputs that the driver takes after each input.
#[derive(Debug, Default)]
struct Outputs {
    queue: VecDeque<Output>,
    /// The result of [`Cluster::poll_timeout`], which is needed several times for each input.
    timeout: Option<(std::time::Duration, &'static str)>,
    pending_generation: Option<Generation>,
    has_left: bool,
}

impl Cluster {
    /// Creates the core for one process. `durable` is the stored data. `identity.generation` is on disk already. `boot`
    /// and `seed` are new for every process.
    pub fn new(
        settings: Settings,
        durable: Durable,
        mut identity: Identity,
        boot: BootNonce,
        rules: Rules,
        seed: [u8; 32],
        now: Now,
    ) -> Self {
        let mut rng = StdRng::from_seed(seed);
        let local_addr = identity.gossip_addr;
        let view = View::empty(&settings, identity.id.clone());
        let gossip_seed = rng.random();
        let leadership = Leadership::new(&settings, durable, boot, rules, rng.random(), now);
        identity.versions.max = leadership.local_version();
        let membership = Membership::new(identity, &settings.timing.gossip, gossip_seed, now);
        let missing_voters = MissingVoters::new(&settings.timing.gossip, now.mono);
        let autopilot =
            Autopilot::new(Context { settings: &settings, leadership: &leadership, peers: &BTreeMap::new(), now });
        let mut cluster = Self {
            settings,
            membership,
            leadership,
            autopilot,
            seeds: BTreeMap::new(),
            peers: BTreeMap::new(),
            peers_revision: 0,
            member_view_inputs: MemberViewInputs::default(),
            missing_voters,
            contact: ContactMonitor::new(now.mono),
            rejoin_check: None,
            renewals: Renewals::default(),
            outputs: Outputs::default(),
            view,
        };
        cluster.leadership.handle_seeds(BTreeMap::new(), local_addr, now);
        cluster.process_outputs(now);
        cluster
    }

    // Inputs.

    /// Handles a decrypted SWIM packet. Returns the sender's advertised address.
    pub fn handle_gossip(&mut self, from: SocketAddr, payload: &[u8], now: Now) -> Option<SocketAddr> {
        self.membership
            .set_lost_instances(self.leadership.lost_clusters().iter().flat_map(|it| it.voters.iter().copied()));
        let sender = self.membership.handle_datagram(from, payload, now);
        if self.membership.take_unknown_sender() {
            self.leadership.handle_unknown_agent(from);
        }
        self.process_outputs(now);
        sender
    }

    /// Handles a decrypted control message from a datagram or a frame. `from` is the reply address.
    pub fn handle_control(&mut self, from: SocketAddr, bytes: &[u8], now: Now) -> Result<(), MessageError> {
        let message: Message = codec::decode_frame(bytes)?;
        let from = self.membership.sender_address(from, &message);
        if let Body::Renewed { epoch, round, .. } = message.body {
            self.renewals.handle_response(from, epoch, round);
        }
        self.contact.record_contact();
        if let Body::Autopilot(body) = message.body {
            let Self { settings, leadership, peers, autopilot, .. } = self;
            autopilot.handle_message(Context { settings, leadership, peers, now }, &message.header, body);
        } else {
            self.leadership.handle_message(from, message, now);
        }
        self.process_outputs(now);
        Ok(())
    }

    /// Records a datagram that could not be decrypted, because its sender uses another key or cluster name.
    pub fn handle_decrypt_failure(&mut self) {
        self.contact.record_decrypt_failure();
    }

    /// Handles a decrypted renewal in its short form.
    pub fn handle_renewal(&mut self, from: SocketAddr, bytes: &[u8], now: Now) -> Result<(), MessageError> {
        let renewal: Renewal = codec::decode_datagram(bytes)?;
        let durable = self.leadership.durable();
        let promised = durable.promised.as_ref().filter(|promise| promise.epoch == renewal.epoch);
        let message = promised.and_then(|promise| renewal.expand(durable.cluster, &promise.holder));
        let message = message.ok_or(MessageError::NotPromised)?;
        self.leadership.handle_message(self.membership.sender_address(from, &message), message, now);
        self.process_outputs(now);
        Ok(())
    }

    /// Sets the addresses of the configured seeds. Call this regularly, because names may resolve later or differently.
    pub fn handle_seeds(&mut self, seeds: BTreeMap<String, Vec<SocketAddr>>, now: Now) {
        self.seeds = seeds;
        self.propagate_seeds(now);
        self.process_outputs(now);
    }

    /// Sets the addresses that this agent may advertise, and selects one of them. Call this regularly.
    pub fn handle_routes(&mut self, routes: Routes, now: Now) {
        if self.membership.handle_routes(routes, now) {
            self.propagate_seeds(now);
        }
        self.process_outputs(now);
    }

    fn propagate_seeds(&mut self, now: Now) {
        let seeds = self.membership.with_own_address(&self.seeds);
        self.membership.handle_seeds(seeds.values().flatten().copied().collect(), now);
        self.leadership.handle_seeds(seeds, self.membership.advertised(), now);
    }

    /// Adds addresses remembered from before the last restart.
    pub fn handle_address_book(&mut self, peers: Vec<(MemberId, SocketAddr)>, now: Now) {
        self.missing_voters.handle_address_book(&peers);
        self.membership.handle_address_book(peers, now);
        self.process_outputs(now);
    }

    /// Sets the `join` and `contacts` with which this agent last joined, or `None` if they were never stored.
    /// [`Event::JoinAddressesAccepted`] follows if the configured ones must replace them.
    pub fn handle_stored_join_addresses(&mut self, stored: Option<&[String]>, now: Now) {
        self.rejoin_check = rejoin::RejoinCheck::new(&self.settings, stored);
        self.process_outputs(now);
    }

    /// Resumes the steps that were waiting for this ticket's changes to be persisted.
    pub fn handle_persisted(&mut self, ticket: Ticket, now: Now) {
        self.leadership.handle_persisted(ticket, now);
        self.process_outputs(now);
    }

    /// Records that a blob is completely on disk, after it was fetched or stored for a proposal.
    pub fn handle_blob(&mut self, hash: BlobHash, now: Now) {
        self.leadership.handle_blob(hash, now);
        self.process_outputs(now);
    }

    /// Handles a failed blob request. `not_found` means that the peer does not have the blob.
    pub fn handle_blob_failed(&mut self, hash: BlobHash, from: SocketAddr, not_found: bool, now: Now) {
        self.leadership.handle_blob_failed(hash, from, not_found, now);
        self.process_outputs(now);
    }

    /// Handles a disk that rejects writes. Requested changes remain pending.
    pub fn handle_disk_fault(&mut self, fault: DiskFault, now: Now) {
        self.leadership.handle_disk_fault(fault, now);
        self.process_outputs(now);
    }

    /// Handles a blob that a run needs and the disk has no space for. A leader that waits for its runs before it
    /// transfers leadership would wait in vain, so it steps down.
    pub fn handle_blob_rejected(&mut self, now: Now) {
        self.leadership.handle_blob_rejected(now);
        self.process_outputs(now);
    }

    /// Records that the disk accepts writes again.
    pub fn handle_disk_ok(&mut self, now: Now) {
        self.leadership.handle_disk_ok(now);
        self.process_outputs(now);
    }

    /// Handles the Consul witness's response to request `id`.
    pub fn handle_consul_witness(&mut self, id: u64, response: consul_witness::WitnessResponse, now: Now) {
        self.leadership.handle_witness_response(id, response, now);
        self.process_outputs(now);
    }

    /// Switches to a newer gossip generation of this agent, once the driver has persisted it.
    pub fn handle_generation(&mut self, generation: Generation, now: Now) {
        self.membership.handle_generation(generation, now);
        self.process_outputs(now);
    }

    /// Handles an expired [`Cluster::poll_timeout`] deadline.
    pub fn handle_timeout(&mut self, now: Now) {
        self.membership.handle_timeout(now);
        self.leadership.handle_timeout(now);
        self.process_outputs(now);
    }

    /// Suspends the lease after a clock jump, which suggests that this machine was frozen or migrated.
    pub fn handle_clock_jump(&mut self, now: Now) {
        self.leadership.handle_clock_jump(now);
        self.process_outputs(now);
    }

    // Commands.

    /// Replicates key-value entries to a majority. Referenced blobs must be stored locally (`handle_blob`). Returns
    /// `None` if this agent is not the leader.
    pub fn propose(&mut self, entries: &[Put], now: Now) -> Option<WriteId> {
        let id = self.leadership.propose(entries, now);
        self.process_outputs(now);
        id
    }

    /// Checks that a batch does not exceed the maximum number of keys, including tombstones (see
    /// `leadership::registers`).
    pub fn check_keys(&self, puts: &[Put]) -> Result<(), leadership::registers::KeyLimitError> {
        leadership::registers::check_keys(&self.leadership.durable().registers, puts)
    }

    /// Transfers leadership if this agent is the leader. With `leaving`, this process never becomes the leader again.
    pub fn step_down(&mut self, reason: &str, leaving: bool, now: Now) {
        self.leadership.step_down(reason, leaving, now);
        self.process_outputs(now);
    }

    /// Transfers leadership to this voter if this agent is the leader. If it is no candidate, the next one takes over.
    pub fn transfer_to(&mut self, successor: &MemberId, reason: &str, now: Now) {
        self.leadership.transfer_to(successor, reason, now);
        self.process_outputs(now);
    }

    /// Postpones a leadership transfer to a lower ID for the given reason. `None` means that the reason has cleared.
    pub fn postpone_transfer(&mut self, postponement: Option<Postponement>, now: Now) {
        self.leadership.postpone_transfer(postponement, now);
        self.process_outputs(now);
    }

    /// Completes a leadership transfer once all of this agent's runs have exited.
    pub fn runs_stopped(&mut self, now: Now) {
        self.leadership.runs_stopped(now);
        self.process_outputs(now);
    }

    /// Gives up the lease permanently, while runs may still be terminating.
    pub fn end_lease(&mut self, reason: &str, now: Now) {
        self.leadership.end_lease(reason, now);
        self.process_outputs(now);
    }

    /// Steps down without waiting for runs, and lets another agent claim first.
    pub fn resign(&mut self, reason: &str, now: Now) {
        self.leadership.resign(reason, now);
        self.process_outputs(now);
    }

    /// Reports that the runs of a lost epoch have exited.
    pub fn runs_ended(&mut self, epoch: Epoch, now: Now) {
        self.leadership.runs_ended(epoch, now);
        self.process_outputs(now);
    }

    /// Removes a voter that is leaving permanently (leader only).
    pub fn remove_voter(&mut self, id: &MemberId, now: Now) -> Result<(), RemoveVoterError> {
        let response = self.leadership.remove_voter(id, now);
        self.process_outputs(now);
        response
    }

    /// Removes a voter, but only once its replacement learner has all data (leader only).
    pub fn replace_voter(&mut self, id: &MemberId, now: Now) -> Result<(), RemoveVoterError> {
        let response = self.leadership.replace_voter(id, now);
        self.process_outputs(now);
        response
    }

    /// Removes the vote of a member that is down (leader only), and tells the members that it has left.
    pub fn force_leave(&mut self, id: &MemberId, now: Now) {
        self.leadership.remove_lost_voter(id, now);
        self.membership.force_leave(id);
        self.process_outputs(now);
    }

    /// Announces that this agent is leaving. [`Cluster::has_left`] reports completion.
    pub fn leave(&mut self, now: Now) {
        self.membership.leave(now);
        self.process_outputs(now);
    }

    // Outputs.

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.queue.pop_front()
    }

    /// When to call `handle_timeout` (monotonic clock), and why.
    pub fn poll_timeout(&self) -> Option<(std::time::Duration, &'static str)> {
        self.outputs.timeout
    }

    /// Returns the gossip generation that this agent must switch to, because peers remember a newer one than it uses.
    /// Persist it, then call `handle_generation` (gossip rule G8).
    pub fn take_pending_generation(&mut self) -> Option<Generation> {
        self.outputs.pending_generation.take()
    }

    /// Whether `leave` is done.
    pub fn has_left(&self) -> bool {
        self.outputs.has_left
    }

    /// The cluster as this agent knows it.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the live lease if this agent is the leader.
    pub fn lease(&self, now: Now) -> Option<Lease> {
        self.leadership.lease(now)
    }

    /// Whether this agent is the leader but is waiting for a renewal after a clock jump.
    pub fn is_suspended(&self) -> bool {
        self.leadership.is_suspended()
    }

    /// Returns the local replica of the key-value data, which may be stale unless this agent is the leader.
    pub fn registers(&self) -> &Registers {
        &self.leadership.durable().registers
    }

    /// Returns the number of tombstones that have not been garbage-collected.
    pub fn tombstone_count(&self) -> usize {
        self.leadership.tombstone_count()
    }

    /// Returns the released epochs, each with the releasing agent, which has no runs left under it.
    pub fn released_epochs(&self) -> &ReleasedEpochs {
        self.leadership.released_epochs()
    }

    /// Returns the known leadership terms, each with the time at which this agent first observed it.
    pub fn past_leaders(&self) -> &PastLeaders {
        self.leadership.past_leaders()
    }

    /// Returns the durable state, for the simulator's invariant checks.
    pub fn durable(&self) -> &Durable {
        self.leadership.durable()
    }

    /// The messages that a guardian may send when this agent has died.
    pub fn death_notification(&self) -> Option<EncodedDeathNotification> {
        let leadership::DeathNotification { lease_ended, release, recipients } =
            self.leadership.death_notification()?;
        Some(EncodedDeathNotification {
            lease_ended: encode_control(&lease_ended)?,
            release: encode_control(&release)?,
            recipients,
        })
    }

    /// Returns the message that the guardian of any agent may send once all delegated runs have exited.
    pub fn runs_ended_message(&self) -> Option<(Vec<u8>, Vec<SocketAddr>)> {
        let (message, recipients) = self.leadership.runs_ended_message();
        Some((encode_control(&message)?, recipients))
    }

    /// The message that a guardian may send about this success, and its receivers.
    pub fn success_message(&self, success: RunSuccess) -> Option<(Vec<u8>, Vec<SocketAddr>)> {
        let (message, recipients) = self.leadership.success_message(success);
        Some((encode_control(&message)?, recipients))
    }

    /// Sends the success message from the agent process instead of its guardian.
    pub fn report_success(&mut self, success: RunSuccess) {
        let Some((plaintext, voters)) = self.success_message(success) else { return };
        self.outputs.queue.extend(voters.into_iter().map(|to| Output::Transmit { to, plaintext: plaintext.clone() }));
    }

    /// Notifies the peers that this process starts no more runs and that all its runs have exited.
    pub fn report_runs_ended(&mut self, now: Now) {
        self.leadership.report_runs_ended();
        self.process_outputs(now);
    }

    /// Returns this agent's local health score, from 0 (healthy) to 8 (slowest).
    pub fn health_score(&self) -> u8 {
        self.membership.health_score()
    }

    /// Returns the gossip counters.
    pub fn gossip_stats(&self) -> &membership::Stats {
        self.membership.stats()
    }
}
