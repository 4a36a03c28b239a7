//! The member identity for foca: one entry per ID, fast to compare, and usable for seeds known only by address.
//!
//! foca has one entry per [`foca::Identity::addr`]. Ours is a hash of the member ID, so an agent that returns at
//! another address replaces its old entry, and peers see an address change instead of two members. Of two identities
//! with one ID, the higher (generation, bump) takes precedence. The other fields make the order total, because two
//! identities of equal rank would replace each other forever.

use std::cmp::Ordering;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::{Generation, Identity, Instance, MemberId};

/// A truncated hash of instance and ID that identifies a packet's receiver (see `codec`).
pub(super) type Tag = [u8; 8];

/// The sender or receiver of a packet, or a member that it is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Peer {
    /// A member.
    Known(Arc<HashedIdentity>),
    /// Whichever member is at this address: the receiver of an Announce to a seed.
    Address(SocketAddr),
    /// A receiver other than this agent.
    OtherReceiver,
}

/// An identity with its hashes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HashedIdentity {
    key: u128,
    tag: Tag,
    identity: Identity,
}

impl Peer {
    pub(super) fn new(identity: Identity) -> Self {
        let key = key_of(&identity.id);
        let tag = tag_of(&identity.id, identity.instance);
        Self::Known(Arc::new(HashedIdentity { key, tag, identity }))
    }

    /// The identity, unless it is a placeholder.
    pub(super) fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Known(member) => Some(&member.identity),
            Self::Address(_) | Self::OtherReceiver => None,
        }
    }

    /// Returns the hash of the member ID, or zero for a placeholder.
    pub(super) fn key(&self) -> u128 {
        match self {
            Self::Known(member) => member.key,
            Self::Address(_) | Self::OtherReceiver => 0,
        }
    }

    pub(super) fn tag(&self) -> Option<Tag> {
        match self {
            Self::Known(member) => Some(member.tag),
            Self::Address(_) | Self::OtherReceiver => None,
        }
    }

    /// Returns the address to send this peer's packets to.
    pub(super) fn destination(&self) -> Option<SocketAddr> {
        match self {
            Self::Known(member) => Some(member.identity.gossip_addr),
            Self::Address(addr) => Some(*addr),
            Self::OtherReceiver => None,
        }
    }

    /// Returns this member with another generation and rejoin counter (`bump`).
    pub(super) fn with_generation(&self, generation: Generation, bump: u32) -> Self {
        match self {
            Self::Known(member) if (member.identity.generation, member.identity.bump) != (generation, bump) => {
                let identity = Identity { generation, bump, ..member.identity.clone() };
                Self::Known(Arc::new(HashedIdentity { key: member.key, tag: member.tag, identity }))
            }
            Self::Known(_) | Self::Address(_) | Self::OtherReceiver => self.clone(),
        }
    }
}

impl foca::Identity for Peer {
    type Addr = u128;

    /// Never lets foca renew the identity, because the driver does so with backoff (G7).
    fn renew(&self) -> Option<Self> {
        None
    }

    fn addr(&self) -> u128 {
        self.key()
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        match (self.identity(), adversary.identity()) {
            (Some(identity), Some(other)) => rank(identity, other) == Ordering::Greater,
            (member, _) => member.is_some(),
        }
    }
}

fn rank(a: &Identity, b: &Identity) -> Ordering {
    (a.generation, a.bump).cmp(&(b.generation, b.bump)).then_with(|| a.cmp(b))
}

/// Returns a 128-bit hash of a member ID, which foca compares for every member and packet.
pub(super) fn key_of(id: &MemberId) -> u128 {
    let mut prefix = [0; 16];
    prefix.copy_from_slice(&blake3::hash(id.as_str().as_bytes()).as_bytes()[..16]);
    u128::from_be_bytes(prefix)
}

fn tag_of(id: &MemberId, instance: Instance) -> Tag {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&instance.0);
    hasher.update(id.as_str().as_bytes());
    let mut tag = [0; 8];
    tag.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    tag
}

#[cfg(test)]
mod tests {
    use foca::Identity as _;

    use super::super::testing::identity;
    use super::*;

    #[test]
    fn exactly_one_of_two_identities_wins() {
        let old = Peer::new(identity("a", 1));
        let renewed = old.with_generation(Generation(1), 1);
        let restarted = old.with_generation(Generation(2), 0);
        let elsewhere = Peer::new(Identity { gossip_addr: "10.9.9.9:1".parse().unwrap(), ..identity("a", 1) });
        for (low, high) in [(&old, &renewed), (&renewed, &restarted)] {
            assert!(high.win_addr_conflict(low) && !low.win_addr_conflict(high));
        }
        assert_ne!(old.win_addr_conflict(&elsewhere), elsewhere.win_addr_conflict(&old), "equal ranks are ordered too");
        assert!(!old.win_addr_conflict(&old.clone()));
    }

    #[test]
    fn a_member_at_another_address_has_the_same_key() {
        let here = identity("a", 1);
        let there = Identity { gossip_addr: "10.9.9.9:1".parse().unwrap(), generation: Generation(2), ..here.clone() };
        assert_eq!(Peer::new(here).addr(), Peer::new(there).addr());
    }
}
