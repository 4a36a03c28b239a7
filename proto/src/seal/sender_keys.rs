//! Chooses each peer's datagram key while agents have different rings.
//!
//! During a rotation, some agents have a key that others do not. A reply with the sender's key can always be decrypted.
//! But two agents that only mirror each other's key would never switch to the new primary, and a silent peer's key is
//! unknown. Three rules therefore apply to a ring with multiple keys:
//!
//! - A peer that uses our primary gets our primary.
//! - A peer that uses another key in our ring gets that key, and our primary in every eighth datagram. If it has our
//!   primary, it replies with it, and both use it from then on. If not, one datagram in eight is lost, which the
//!   protocol tolerates.
//! - A peer that has sent nothing yet gets our primary, with every fourth datagram cycling through the other keys.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{Fingerprint, Ring};

/// Maximum number of tracked addresses, equal to the member limit. The least recently used is evicted first.
const PEERS_MAX: usize = 1_024;
/// A peer that uses another key gets our primary in one of this many datagrams.
const PRIMARY_KEY_INTERVAL: u32 = 8;
/// A peer that has sent nothing yet gets a non-primary key in one of this many datagrams.
const SECONDARY_KEY_INTERVAL: u32 = 4;

/// Which keys the peers use. Only authentic datagrams change it.
#[derive(Debug, Default)]
pub struct SenderKeys {
    peers: BTreeMap<SocketAddr, Peer>,
    /// A logical clock for LRU ordering.
    tick: u64,
}

#[derive(Debug, Default)]
struct Peer {
    /// The key that encrypted the peer's last datagram.
    last_key: Option<Fingerprint>,
    /// The number of datagrams sent to the peer while the keyring had several keys.
    sent_count: u32,
    last_used: u64,
}

impl SenderKeys {
    /// Records the key of an authenticated datagram from a peer.
    pub fn record_received(&mut self, from: SocketAddr, fingerprint: Fingerprint) {
        self.peer(from).last_key = Some(fingerprint);
    }

    /// Returns the key for one datagram to a peer.
    pub fn choose(&mut self, to: SocketAddr, ring: &Ring) -> Fingerprint {
        let (primary, count) = (ring.primary(), ring.fingerprints().len());
        if count == 1 {
            return primary;
        }
        let peer = self.peer(to);
        let sequence = peer.sent_count;
        peer.sent_count = sequence.wrapping_add(1);
        match peer.last_key.filter(|peer_key| ring.contains(*peer_key)) {
            Some(peer_key) if peer_key == primary || sequence % PRIMARY_KEY_INTERVAL == PRIMARY_KEY_INTERVAL - 1 => {
                primary
            }
            Some(peer_key) => peer_key,
            None if sequence % SECONDARY_KEY_INTERVAL == SECONDARY_KEY_INTERVAL - 1 => {
                let secondary_index = sequence / SECONDARY_KEY_INTERVAL % u32::try_from(count - 1).unwrap_or(1);
                ring.fingerprints().nth(1 + usize::try_from(secondary_index).unwrap_or(0)).unwrap_or(primary)
            }
            None => primary,
        }
    }

    /// Returns the keys for a connection to a peer, in the order to try them. A peer rejects an unknown key
    /// immediately.
    pub fn keys_to_try(&self, to: SocketAddr, ring: &Ring) -> Vec<Fingerprint> {
        let peer_key = self.peers.get(&to).and_then(|peer| peer.last_key);
        let mut order: Vec<_> = ring.fingerprints().collect();
        // The sort is stable, so the remaining keys keep their order.
        order.sort_by_key(|fingerprint| (*fingerprint != ring.primary(), Some(*fingerprint) != peer_key));
        order
    }

    fn peer(&mut self, addr: SocketAddr) -> &mut Peer {
        self.tick += 1;
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&addr) {
            let oldest = self.peers.iter().min_by_key(|(_, peer)| peer.last_used).map(|(addr, _)| *addr);
            oldest.map(|oldest| self.peers.remove(&oldest));
        }
        let peer = self.peers.entry(addr).or_default();
        peer.last_used = self.tick;
        peer
    }
}

#[cfg(test)]
mod tests {
    use super::super::Key;
    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_bytes(&[byte; 32]).unwrap()
    }

    fn print(byte: u8) -> Fingerprint {
        Fingerprint::from_key(&key(byte))
    }

    fn addr(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn chosen(sender_keys: &mut SenderKeys, ring: &Ring, count: usize) -> Vec<Fingerprint> {
        (0..count).map(|_| sender_keys.choose(addr(1), ring)).collect()
    }

    #[test]
    fn replies_use_the_peer_key_and_occasionally_the_local_primary_key() {
        let ring = Ring::new([key(2), key(1)]).unwrap();
        let mut sender_keys = SenderKeys::default();
        sender_keys.record_received(addr(1), print(1));
        let all = chosen(&mut sender_keys, &ring, 16);
        assert_eq!(all.iter().filter(|fingerprint| **fingerprint == print(2)).count(), 2);
        assert_eq!(all[0], print(1));
        sender_keys.record_received(addr(1), print(2));
        assert!(chosen(&mut sender_keys, &ring, 16).iter().all(|fingerprint| *fingerprint == print(2)));
    }

    #[test]
    fn all_keys_are_tried_for_an_unknown_peer() {
        let ring = Ring::new([key(3), key(2), key(1)]).unwrap();
        let all = chosen(&mut SenderKeys::default(), &ring, 8);
        assert_eq!(all.iter().filter(|fingerprint| **fingerprint == print(3)).count(), 6);
        assert!(all.contains(&print(2)) && all.contains(&print(1)));
    }

    #[test]
    fn a_key_removed_from_the_keyring_is_not_used() {
        let mut sender_keys = SenderKeys::default();
        sender_keys.record_received(addr(1), print(1));
        assert_eq!(chosen(&mut sender_keys, &Ring::single(key(2)), 3), [print(2); 3]);
        let ring = Ring::new([key(2), key(3)]).unwrap();
        assert!(!chosen(&mut sender_keys, &ring, 50).contains(&print(1)));
        assert_eq!(sender_keys.keys_to_try(addr(1), &ring), [print(2), print(3)]);
    }

    #[test]
    fn connections_try_the_primary_key_then_the_peer_key_then_the_rest() {
        let ring = Ring::new([key(3), key(2), key(1)]).unwrap();
        let mut sender_keys = SenderKeys::default();
        assert_eq!(sender_keys.keys_to_try(addr(1), &ring), [print(3), print(2), print(1)]);
        sender_keys.record_received(addr(1), print(1));
        assert_eq!(sender_keys.keys_to_try(addr(1), &ring), [print(3), print(1), print(2)]);
    }

    #[test]
    fn the_least_recently_used_address_is_evicted() {
        let mut sender_keys = SenderKeys::default();
        for port in 0..=1_024 {
            sender_keys.record_received(addr(port), print(1));
        }
        assert_eq!(sender_keys.peers.len(), PEERS_MAX);
        assert!(!sender_keys.peers.contains_key(&addr(0)) && sender_keys.peers.contains_key(&addr(1_024)));
    }
}
