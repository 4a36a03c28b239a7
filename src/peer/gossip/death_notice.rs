//! The messages that the guardian sends after the death of this agent.

use std::net::SocketAddr;

use quorate_proto::seal::{Ring, Sealers};
use tokio::sync::watch;

use super::encryption::Encryption;
use crate::cluster::Cluster;

/// Encrypted datagrams and their receivers.
pub type Datagrams = Vec<(SocketAddr, Vec<u8>)>;

/// The messages that a guardian sends for its dead agent. There are none unless the agent leads, or executes runs for
/// others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeathNotice {
    /// Sent as soon as the agent is dead.
    pub lease_ended: Datagrams,
    /// Sent when no process of its runs is left.
    pub release: Datagrams,
}

/// Prepares these messages.
pub struct DeathNotices {
    /// The newest messages, for the guardian.
    newest: watch::Sender<DeathNotice>,
    /// Encrypts them. It has a separate session, so that no nonce is used twice.
    sealers: Sealers,
    /// This agent executes runs for others, so its guardian also has a message to send when the agent does not lead.
    makes_runs: bool,
}

impl DeathNotices {
    /// Before the first messages.
    pub fn new(newest: watch::Sender<DeathNotice>, sealers: Sealers, makes_runs: bool) -> Self {
        Self { newest, sealers, makes_runs }
    }

    pub(super) fn set_ring(&mut self, ring: &Ring) {
        self.sealers.set_ring(ring);
    }

    /// Prepares the messages. They are encrypted now, because the keys are lost with the process.
    pub(super) fn renew(&mut self, cluster: &Cluster, encryption: &mut Encryption) {
        let words = cluster.death_notice();
        let runs_ended = if self.makes_runs { cluster.runs_ended_message() } else { None };
        let mut seal = |plain: &[u8], receivers: &[SocketAddr]| {
            let mut sealed = Vec::with_capacity(receivers.len());
            for to in receivers {
                let by = encryption.key_for(*to);
                sealed.extend(self.sealers.seal_plain(plain, by).ok().map(|datagram| (*to, datagram)));
            }
            sealed
        };
        let mut sealed = DeathNotice::default();
        if let Some(words) = words {
            sealed.lease_ended = seal(&words.lease_ended, &words.to);
            sealed.release = seal(&words.release, &words.to);
        }
        if let Some((word, to)) = runs_ended {
            sealed.release.extend(seal(&word, &to));
        }
        if sealed != DeathNotice::default() || *self.newest.borrow() != DeathNotice::default() {
            self.newest.send_replace(sealed);
        }
    }
}
