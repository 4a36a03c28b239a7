//! The gossip thread, which owns the cluster state machine (the *core*) and the UDP socket. Nothing else runs on it and
//! nothing blocks it: no DNS, no disk, no log pipe, no request handler (gossip rules G1 and G2).
//!
//! The thread wakes up for datagrams, the core's next deadline, and commands from the agent. Then it processes the
//! core's outputs in order.

pub mod addresses;
pub mod command;
pub mod death_notification;
pub mod encryption;
mod ingress;
mod poller;
mod registers;
mod ring;
mod thread;

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use addresses::Addresses;
use command::{Command, ProposeError};
use death_notification::{Datagrams, DeathNotifications};
use encryption::Encryption;
use poller::Poller;
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::leadership::{PastLeaders, ReleasedEpochs};
use quorate_cluster::membership::Stats;
use quorate_cluster::settings::LeadershipMode;
use quorate_cluster::{Cluster, Event, Lease, Output, RunSuccess, View};
use quorate_core::rules::Rules;
use quorate_proto::seal::PLAINTEXT_MAX;
use quorate_report::metrics::{Direction, Metrics};
use registers::PendingOperations;
pub use ring::KeyringRegister;
use thread::FreezeDetector;
pub use thread::{bind, start};
use tokio::sync::{mpsc, watch};
use tracing::debug;

use super::blobs::Blobs;
use super::consul_witness::WitnessRequest;
use super::control::OutgoingMessage;
use super::fetch::FetchRequest;
use super::persist::Store;

/// Maximum number of commands per wake-up. Commands are handled on every wake-up, so that a datagram flood cannot delay
/// them.
const COMMANDS_PER_WAKE: usize = 256;
/// Maximum sleep duration. The thread compares the clocks after each wake-up.
const IDLE_WAKE_INTERVAL: Duration = Duration::from_secs(1);

/// Notifications from the gossip thread to the agent.
#[derive(Debug)]
pub enum PeerEvent {
    /// This agent became the leader.
    BecameLeader {
        /// The leader lease.
        lease: Lease,
        /// The keyring register.
        keyring: Option<Vec<u8>>,
        /// The released epochs, whose runs have exited, by agent.
        released: ReleasedEpochs,
        /// When this agent first learned of each later leadership term.
        past_leaders: PastLeaders,
    },
    /// Any other event.
    Event(Event),
    /// The messages that the guardian may send when one of the runs in [`Command::UnpersistedRuns`] succeeds.
    SuccessMessages(Vec<(RunSuccess, Datagrams)>),
    /// The leave message was sent and the thread exited.
    Left,
}

/// The state of the gossip thread.
pub struct Core {
    /// The cluster state machine.
    pub cluster: Cluster,
    /// Transports to other agents.
    pub network: Network,
    /// Commands from the agent.
    pub commands: mpsc::Receiver<Command>,
    /// Notifications to the agent.
    pub notifications: mpsc::UnboundedSender<PeerEvent>,
    /// Storage handles.
    pub storage: Storage,
    /// Channel to the task that sends requests to the Consul witness.
    pub witness_requests: mpsc::UnboundedSender<WitnessRequest>,
    /// Publishes the cluster view to other components.
    pub view: watch::Sender<Arc<View>>,
    /// The messages that the guardian sends if this process dies.
    pub death_notifications: DeathNotifications,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// The gossip counters as last exported to the metrics.
    pub exported_stats: Stats,
}

/// The gossip thread's storage handles.
pub struct Storage {
    /// Handle to the store thread.
    pub store: Store,
    /// Blob storage.
    pub large_values: LargeValues,
    /// Reports changes to the gossip keyring.
    pub key_register: KeyringRegister,
}

/// The gossip thread's transports to other agents.
pub struct Network {
    /// The gossip socket.
    pub socket: UdpSocket,
    /// Encrypts and decrypts datagrams.
    pub encryption: Encryption,
    /// The addresses of members and seeds.
    pub addresses: Addresses,
    /// Channel to the control connections.
    pub control: mpsc::Sender<OutgoingMessage>,
}

/// The files of large values, and the task that fetches them from other members.
pub struct LargeValues {
    /// Handle to the blob thread.
    pub blobs: Blobs,
    /// Channel to the task that fetches blobs.
    pub fetch: mpsc::UnboundedSender<FetchRequest>,
    /// The latest sequence number received from `blobs`.
    pub install_sequence: u64,
}

impl Core {
    /// Runs until the leave message is sent, `Command::Halt` arrives, or the command channel closes.
    fn run(mut self, poller: &Poller) {
        let mut buffer = vec![0_u8; 65_536];
        let mut pending = PendingOperations::new(Rules::default());
        let mut freeze_detector = FreezeDetector::new();
        self.process_outputs(&mut pending);
        let mut context = Context::from_waker(&poller.waker);
        // The queue wakes this thread only after it was found empty.
        let mut has_commands = true;
        let mut is_priority_raised = false;
        loop {
            if !is_priority_raised && self.has_leases() {
                thread::raise_priority();
                is_priority_raised = true;
            }
            let deadline = self.cluster.poll_timeout().map(|(due_at, _)| due_at);
            let sleep = deadline
                .map_or(IDLE_WAKE_INTERVAL, |due_at| due_at.saturating_sub(clock::now().mono))
                .min(IDLE_WAKE_INTERVAL);
            if poller.wait(if has_commands { Duration::ZERO } else { sleep }) {
                self.receive(&mut buffer);
            }
            for _ in 0..COMMANDS_PER_WAKE {
                let next = self.commands.poll_recv(&mut context);
                has_commands = next.is_ready();
                match next {
                    Poll::Ready(Some(Command::Halt) | None) => return,
                    Poll::Ready(Some(command)) => self.handle_command(command, &mut pending),
                    Poll::Pending => break,
                }
            }
            let now = clock::now();
            if freeze_detector.has_clock_jumped() {
                self.cluster.handle_clock_jump(now);
            }
            if let Some(due_at) =
                self.cluster.poll_timeout().map(|(due_at, _)| due_at).filter(|due_at| *due_at <= now.mono)
            {
                self.metrics.record_timer_lateness(now.mono.saturating_sub(due_at));
                self.cluster.handle_timeout(now);
            }
            self.process_pending(&mut pending);
            if self.cluster.has_left() {
                drop(self.notifications.send(PeerEvent::Left));
                return;
            }
        }
    }

    /// Whether this agent grants leases or executes runs under them.
    fn has_leases(&self) -> bool {
        let view = self.cluster.view();
        let is_voter =
            view.mode == LeadershipMode::Alive || view.voter_set.iter().any(|voter| voter.id == view.observer);
        is_voter || self.death_notifications.is_executor
    }

    fn handle_command(&mut self, command: Command, pending: &mut PendingOperations) {
        let now = clock::now();
        match command {
            Command::Seeds(seeds) => {
                self.network.addresses.seeds = seeds.values().flatten().copied().collect_set();
                self.network.addresses.publish(self.cluster.view());
                self.cluster.handle_seeds(seeds, now);
            }
            Command::Routes(routes) => self.cluster.handle_routes(routes, now),
            Command::SetKeyring(ring) => self.set_ring(ring),
            Command::Frame { from, bytes } => {
                if let Err(error) = self.cluster.handle_control(from, &bytes, now) {
                    self.metrics.record_dropped_packets("malformed", 1);
                    debug!(%from, %error, "frame dropped");
                }
            }
            Command::Persisted(ticket) => {
                self.storage.key_register.record_durable(ticket);
                self.cluster.handle_persisted(ticket, now);
            }
            Command::GenerationPersisted(generation) => self.cluster.handle_generation(generation, now),
            Command::Propose(epoch, entries, reply) => self.write(epoch, entries, BTreeMap::new(), reply, pending),
            Command::Replace(epoch, entries, reply) => {
                let expected_versions =
                    entries.iter().map(|(version, entry)| (entry.key.clone(), *version)).collect_map();
                let entries = entries.into_iter().map(|(_, entry)| entry).collect();
                self.write(epoch, entries, expected_versions, reply, pending);
            }
            Command::Prepared { position, puts, blobs, sequence } => {
                self.storage.large_values.install_sequence = sequence;
                for hash in blobs {
                    self.cluster.handle_blob(hash, now);
                }
                pending.handle_prepared(position, puts);
            }
            Command::BlobStored { hash, sequence } => {
                self.storage.large_values.install_sequence = sequence;
                self.cluster.handle_blob(hash, now);
            }
            Command::BlobFailed { hash, from, is_missing } => {
                self.cluster.handle_blob_failed(hash, from, is_missing, now);
            }
            Command::WitnessResponse { id, response } => self.cluster.handle_consul_witness(id, response, now),
            Command::DiskFault(fault) => self.cluster.handle_disk_fault(fault, now),
            Command::DiskOk => self.cluster.handle_disk_ok(now),
            Command::DataCorrupted(text) => drop(self.notifications.send(PeerEvent::Event(Event::Fatal { text }))),
            Command::Read { prefix, max_bytes, freshness, reply } => {
                pending.read(prefix, freshness, (max_bytes, reply));
            }
            Command::Cluster(command) => command.apply(&mut self.cluster, now),
            Command::UnpersistedRuns(runs) => {
                self.death_notifications.unpersisted_runs = runs;
                self.refresh_success_messages();
            }
            Command::AllRunsEnded => self.cluster.report_runs_ended(now),
            Command::RemoveVoter(id, reply) => {
                reply.send(self.cluster.replace_voter(&id, now)).ok();
            }
            // `run` handles this.
            Command::Halt => {}
        }
    }

    /// Performs the I/O that the cluster state machine requested, in order, and forwards its events to the agent.
    fn process_outputs(&mut self, pending: &mut PendingOperations) {
        while let Some(output) = self.cluster.poll_output() {
            match output {
                Output::Transmit { to, plaintext } => self.transmit(to, &plaintext),
                Output::Persist { ticket, changes } => {
                    self.storage.key_register.record_submitted(ticket);
                    self.storage.store.persist(ticket, changes);
                }
                // The receiver exists as long as this thread.
                Output::Fetch { hash, len, from } => {
                    self.storage.large_values.fetch.send(FetchRequest { hash, len, from }).ok();
                }
                Output::DropBlob { hash } => {
                    self.storage.large_values.blobs.remove(hash, self.storage.large_values.install_sequence);
                }
                Output::QueryWitness { id, request } => {
                    drop(self.witness_requests.send(WitnessRequest { id, request }));
                }
                Output::Event(Event::Committed(id)) => pending.handle_outcome(id, Ok(())),
                Output::Event(Event::OutcomeUnknown(id)) => {
                    pending.handle_outcome(id, Err(ProposeError::OutcomeUnknown));
                }
                Output::Event(Event::LeaseGained(lease)) => {
                    // The coordinator must start with the view of this leadership term.
                    self.publish_view();
                    let keyring = self.cluster.registers().get(quorate_core::keyring::REGISTER);
                    let keyring = keyring.and_then(|(_, value)| Some(value.as_ref()?.inline()?.to_vec()));
                    let released = self.cluster.released_epochs().clone();
                    let past_leaders = self.cluster.past_leaders().clone();
                    self.renew_death_notifications();
                    drop(self.notifications.send(PeerEvent::BecameLeader { lease, keyring, released, past_leaders }));
                }
                Output::Event(Event::ImplausibleNumber { number, text: None, .. }) => {
                    self.metrics.record_implausible_message(number);
                }
                Output::Event(event) => {
                    if let Event::ImplausibleNumber { number, .. } = &event {
                        self.metrics.record_implausible_message(number);
                    }
                    drop(self.notifications.send(PeerEvent::Event(event)));
                }
            }
        }
        let tombstone_count = self.cluster.tombstone_count();
        self.metrics.set_keys(self.cluster.registers().len().saturating_sub(tombstone_count), tombstone_count);
        if let Some(generation) = self.cluster.take_pending_generation() {
            self.storage.store.persist_generation(generation);
        }
        self.storage.key_register.publish_if_durable(self.cluster.registers().get(quorate_core::keyring::REGISTER));
        self.publish_view();
    }

    /// Adds the growth of the gossip counters since the last call to the metrics.
    fn export_gossip_stats(&mut self) {
        let stats = self.cluster.gossip_stats();
        for _ in self.exported_stats.renewals..stats.renewals {
            self.metrics.record_identity_renewal();
        }
        for (kind, count) in &stats.errors {
            for _ in self.exported_stats.errors.get(kind).copied().unwrap_or(0)..*count {
                self.metrics.record_gossip_error(kind);
            }
        }
        if stats.renewals != self.exported_stats.renewals || stats.errors != self.exported_stats.errors {
            self.exported_stats = stats.clone();
        }
    }

    fn publish_view(&mut self) {
        let changed = self.view.borrow().index != self.cluster.view().index;
        if changed {
            self.view.send_replace(Arc::new(self.cluster.view().clone()));
            self.network.addresses.publish(self.cluster.view());
            self.renew_death_notifications();
        }
        self.export_gossip_stats();
        self.metrics.set_health_score(self.cluster.health_score());
    }

    fn renew_death_notifications(&mut self) {
        self.death_notifications.renew(&self.cluster, &mut self.network.encryption);
        if !self.death_notifications.unpersisted_runs.is_empty() {
            self.refresh_success_messages();
        }
    }

    fn refresh_success_messages(&mut self) {
        let successes = self.death_notifications.success_messages(&self.cluster, &mut self.network.encryption);
        drop(self.notifications.send(PeerEvent::SuccessMessages(successes)));
    }

    fn transmit(&mut self, to: SocketAddr, plaintext: &[u8]) {
        if plaintext.len() > PLAINTEXT_MAX {
            if self.network.control.try_send(OutgoingMessage { to, message: plaintext[1..].to_vec() }).is_err() {
                self.metrics.record_dropped_packets("control_queue_full", 1);
            }
            return;
        }
        let Ok(datagram) = self.network.encryption.encrypt(to, plaintext) else {
            self.metrics.record_dropped_packets("seal", 1);
            return;
        };
        match self.network.socket.send_to(&datagram, to) {
            Ok(size) => self.metrics.record_packets(Direction::Out, 1, size),
            // Treat the datagram as lost. Timers retransmit all messages.
            Err(error) => {
                self.metrics.record_dropped_packets("send", 1);
                debug!(%to, %error, "send failed");
            }
        }
    }
}
