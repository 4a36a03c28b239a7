//! The SWIM protocol itself: foca and the additional state that it needs.

use foca::Incarnation;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::codec::Codec;
use super::effects::{Effects, IgnoreBroadcasts};
use super::peer::Peer;

pub(super) type Foca = foca::Foca<Peer, Codec, StdRng, IgnoreBroadcasts>;

/// The foca instance and its associated state. Call foca only through [`super::Membership::call`].
pub(super) struct Swim {
    pub(super) foca: Foca,
    pub(super) codec: Codec,
    /// The effects of the current call.
    pub(super) effects: Effects,
    /// The incarnation of this agent in its newest packet.
    pub(super) incarnation: Incarnation,
    /// The size of the cluster that foca is configured for.
    pub(super) cluster_size: usize,
}

impl Swim {
    /// Creates the protocol for a member that is alone.
    pub(super) fn new(local_peer: Peer, config: foca::Config, rng: &mut StdRng) -> Self {
        let codec = Codec::new(local_peer.clone());
        Self {
            foca: new_foca(local_peer, config, codec.clone(), rng),
            codec,
            effects: Effects::default(),
            incarnation: 0,
            cluster_size: 1,
        }
    }

    /// Replaces foca by a new instance that knows no other member.
    pub(super) fn restart(&mut self, config: foca::Config, rng: &mut StdRng) {
        self.foca = new_foca(self.identity().clone(), config, self.codec.clone(), rng);
    }

    /// Returns this agent's current identity.
    pub(super) fn identity(&self) -> &Peer {
        self.foca.identity()
    }
}

fn new_foca(local_peer: Peer, config: foca::Config, codec: Codec, rng: &mut StdRng) -> Foca {
    let seed: [u8; 32] = rng.random();
    Foca::with_custom_broadcast(local_peer, config, StdRng::from_seed(seed), codec, IgnoreBroadcasts)
}
