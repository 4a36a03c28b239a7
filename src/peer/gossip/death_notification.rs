//! The messages that the guardian sends if this agent dies or hangs.

use std::net::SocketAddr;

use quorate_cluster::{Cluster, RunSuccess};
use quorate_proto::seal::{Encryptors, Ring};
use tokio::sync::watch;

use super::encryption::Encryption;

/// Encrypted datagrams and their receivers.
pub type Datagrams = Vec<(SocketAddr, Vec<u8>)>;

/// The messages that a guardian sends on behalf of its dead agent. Empty unless the agent is the leader or an executor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeathNotification {
    /// Sent as soon as the agent is dead.
    pub lease_ended: Datagrams,
    /// Sent once all of the agent's run processes have exited.
    pub release: Datagrams,
}

/// Prepares the guardian's messages in advance.
pub struct DeathNotifications {
    /// Publishes the latest messages to the guardian.
    latest: watch::Sender<DeathNotification>,
    /// Encrypts the messages in a separate session, so that no nonce is reused.
    encryptors: Encryptors,
    /// Whether this agent is an executor, whose guardian has a message to send even if the agent is not the leader.
    pub(super) is_executor: bool,
    /// The local scheduled command runs whose results are not persisted yet.
    pub(super) unpersisted_runs: Vec<RunSuccess>,
    /// Encrypts success messages. A receiver rejects a datagram that is much older than the latest one in its session.
    success_encryptors: Encryptors,
}

impl DeathNotifications {
    /// Creates the initial state, with no messages. `cluster_name` is the cluster name. For `seed`, see
    /// [`Encryptors::new`].
    pub fn new(
        latest: watch::Sender<DeathNotification>,
        cluster_name: &str,
        ring: Option<&Ring>,
        seed: [u8; 32],
        is_executor: bool,
    ) -> Self {
        let encryptors = Encryptors::new(cluster_name, ring, seed);
        let success_encryptors = Encryptors::new(cluster_name, ring, blake3::derive_key("quorate successes", &seed));
        Self { latest, encryptors, is_executor, unpersisted_runs: Vec::new(), success_encryptors }
    }

    pub(super) fn set_ring(&mut self, ring: &Ring) {
        self.encryptors.set_ring(ring);
        self.success_encryptors.set_ring(ring);
    }

    /// Prepares the messages that the guardian sends if this agent dies. They are encrypted now, because the keys are
    /// lost with the process.
    pub(super) fn renew(&mut self, cluster: &Cluster, encryption: &mut Encryption) {
        let messages = cluster.death_notification();
        let runs_ended = if self.is_executor { cluster.runs_ended_message() } else { None };
        let mut encrypt = |plaintext: &[u8], receivers: &[SocketAddr]| {
            encrypt_for_all(plaintext, receivers, &mut self.encryptors, encryption)
        };
        let mut notification = DeathNotification::default();
        if let Some(messages) = messages {
            notification.lease_ended = encrypt(&messages.lease_ended, &messages.recipients);
            notification.release = encrypt(&messages.release, &messages.recipients);
        }
        if let Some((message, receivers)) = runs_ended {
            notification.release.extend(encrypt(&message, &receivers));
        }
        if notification != DeathNotification::default() || *self.latest.borrow() != DeathNotification::default() {
            self.latest.send_replace(notification);
        }
    }

    /// Returns the success messages for each run whose result is not persisted yet.
    pub(super) fn success_messages(
        &mut self,
        cluster: &Cluster,
        encryption: &mut Encryption,
    ) -> Vec<(RunSuccess, Datagrams)> {
        let encrypt = |success: &RunSuccess| {
            let (plaintext, receivers) = cluster.success_message(*success)?;
            Some((*success, encrypt_for_all(&plaintext, &receivers, &mut self.success_encryptors, encryption)))
        };
        self.unpersisted_runs.iter().filter_map(encrypt).collect()
    }
}

fn encrypt_for_all(
    plaintext: &[u8],
    receivers: &[SocketAddr],
    encryptors: &mut Encryptors,
    encryption: &mut Encryption,
) -> Datagrams {
    let encrypt = |to: &SocketAddr| Some((*to, encryptors.encrypt_tagged(plaintext, encryption.key_for(*to)).ok()?));
    receivers.iter().filter_map(encrypt).collect()
}
