//! Receives datagrams: decrypts them, counts them, and passes them to the core.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_base::clock;
use quorate_proto::seal::{DecryptedDatagram, DropReason, Kind};
use quorate_report::metrics::Direction;
use tracing::{debug, error, warn};

use super::Core;

/// Maximum number of datagrams to receive before checking the timers again.
const DATAGRAMS_PER_WAKE: usize = 256;

/// Counters for one wake-up, added to the metrics in a single step. During a flood the socket queue is full, so any
/// per-datagram overhead causes members' datagrams to be dropped.
#[derive(Debug, Default)]
struct ReceiveCounters {
    packets: u64,
    bytes: usize,
    dropped: BTreeMap<&'static str, u64>,
}

impl Core {
    pub(super) fn receive(&mut self, buffer: &mut [u8]) {
        let mut counters = ReceiveCounters::default();
        self.receive_into(buffer, &mut counters);
        if counters.packets > 0 {
            self.metrics.record_packets(Direction::In, counters.packets, counters.bytes);
        }
        for (reason, packets) in counters.dropped {
            self.metrics.record_dropped_packets(reason, packets);
        }
    }

    fn receive_into(&mut self, buffer: &mut [u8], counters: &mut ReceiveCounters) {
        for _ in 0..DATAGRAMS_PER_WAKE {
            let (size, from) = match self.network.socket.recv_from(buffer) {
                // A dual-stack socket reports IPv4 senders as IPv4-mapped addresses, but seeds and members use the
                // plain form.
                Ok((size, from)) => (size, SocketAddr::new(from.ip().to_canonical(), from.port())),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    debug!(%error, "receive failed");
                    return;
                }
            };
            counters.packets += 1;
            counters.bytes += size;
            match self.network.encryption.decrypt(&buffer[..size]) {
                Ok(decrypted) => self.handle_datagram(from, &decrypted),
                Err(reason) => {
                    *counters.dropped.entry(reason.as_str()).or_default() += 1;
                    self.reject(from, reason);
                }
            }
        }
    }

    fn handle_datagram(&mut self, from: SocketAddr, decrypted: &DecryptedDatagram) {
        if let Some(fingerprint) = decrypted.key_fingerprint {
            self.network.encryption.record_peer_key(from, fingerprint);
        }
        let now = clock::now();
        let result = match decrypted.kind {
            Kind::Gossip => {
                let sender = self.cluster.handle_gossip(from, &decrypted.plaintext, now);
                // With NAT, the source address differs from the sender's advertised address.
                if let (Some(fingerprint), Some(sender)) =
                    (decrypted.key_fingerprint, sender.filter(|sender| *sender != from))
                {
                    self.network.encryption.record_peer_key(sender, fingerprint);
                }
                Ok(())
            }
            Kind::Control => self.cluster.handle_control(from, &decrypted.plaintext, now),
            Kind::Renewal => self.cluster.handle_renewal(from, &decrypted.plaintext, now),
        };
        if let Err(error) = result {
            self.metrics.record_dropped_packets(error.as_str(), 1);
            debug!(%from, %error, "datagram dropped");
        }
    }

    fn reject(&mut self, from: SocketAddr, reason: DropReason) {
        debug!(%from, reason = reason.as_str(), "datagram dropped");
        if matches!(reason, DropReason::UnknownKey | DropReason::Plain) {
            self.cluster.handle_decrypt_failure();
        }
        if reason != DropReason::UnknownKey {
            return;
        }
        let Some(suppressed_count) =
            self.network.addresses.unknown_senders.record(from.ip().to_canonical(), clock::now().mono)
        else {
            return;
        };
        let is_known_sender = self.network.addresses.seeds.contains(&from)
            || self
                .cluster
                .view()
                .members
                .iter()
                .any(|member| member.gossip_addr == from && !self.is_local_member(&member.id));
        if !self.network.encryption.has_key() {
            warn!(%from, more = suppressed_count, "rejecting datagrams: they are encrypted, and this agent has no key (encrypt, encrypt_file)");
        } else if is_known_sender && self.cluster.view().leader.is_none() {
            error!(
                %from, more = suppressed_count,
                "a cluster member encrypts with a key that this agent does not have, and there is no known \
                 leader: this agent's key may no longer be accepted. If the key was rotated while this agent \
                 was offline, put the current key in its encrypt_file and restart it"
            );
        } else if is_known_sender {
            warn!(
                %from, more = suppressed_count,
                "rejecting datagrams from a cluster member: they are encrypted with a key that is not in the \
                 keyring. If the key was rotated while that agent was offline, put the current key in its \
                 encrypt_file and restart it"
            );
        } else {
            warn!(%from, more = suppressed_count, "dropping datagrams from an unknown sender: wrong key, different cluster, or not an agent");
        }
    }

    fn is_local_member(&self, id: &quorate_proto::MemberId) -> bool {
        self.cluster.view().observer == *id
    }
}
