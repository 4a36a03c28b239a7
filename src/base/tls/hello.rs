//! Keeps the first ClientHello within one packet. Some firewalls that filter by server name drop a longer one.
//!
//! The post-quantum group is still offered. A server that prefers it requests its share, which costs one round trip.

use rustls::client::{KeyShareSelection, KeyShareSelector, Resumption};
use rustls::crypto::SupportedKxGroup;
use rustls::{ClientConfig, NamedGroup};

pub(super) fn keep_small(config: &mut ClientConfig) {
    config.kx_selector = &X25519Share;
    // A session ticket can be as large as a post-quantum share: a Go server stores the client's certificates in it.
    config.resumption = Resumption::disabled();
}

#[derive(Debug)]
struct X25519Share;

impl KeyShareSelector for X25519Share {
    fn select_key_shares(&self, _hint: Option<usize>, groups: &[&'static dyn SupportedKxGroup]) -> KeyShareSelection {
        let position = groups.iter().position(|group| group.name() == NamedGroup::X25519);
        position.map_or_default(|position| KeyShareSelection::new().with(position))
    }
}
