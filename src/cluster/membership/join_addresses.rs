//! Addresses to try when members are missing: configured seeds, and members from before the last restart.
//!
//! A seed's configured address can differ from its advertised one. The agent records which member responded from each
//! seed address, so that it does not treat a live seed as missing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use quorate_proto::MemberId;

use crate::collections::Collect as _;

/// The maximum number of seeds. Each seed gets an Announce in every round.
const SEEDS_MAX: usize = 64;
/// The maximum number of remembered members.
const ADDRESS_BOOK_MAX: usize = 1_024;

/// The seed and address book addresses used to join or rejoin the cluster.
#[derive(Debug, Default)]
pub(super) struct JoinAddresses {
    seeds: BTreeSet<SocketAddr>,
    address_book: BTreeMap<MemberId, SocketAddr>,
    seed_members: BTreeMap<SocketAddr, MemberId>,
}

impl JoinAddresses {
    /// Replaces the seeds. Returns whether any of them is new.
    pub(super) fn handle_seeds(&mut self, seeds: Vec<SocketAddr>) -> bool {
        let seeds = seeds.into_iter().take(SEEDS_MAX).collect_set();
        let has_new_seed = seeds.iter().any(|addr| !self.seeds.contains(addr));
        self.seed_members.retain(|addr, _| seeds.contains(addr));
        self.seeds = seeds;
        has_new_seed
    }

    /// Adds members from before the last restart. Returns whether the address book now has any entries.
    pub(super) fn handle_address_book(&mut self, peers: Vec<(MemberId, SocketAddr)>) -> bool {
        for (id, addr) in peers {
            if self.address_book.len() < ADDRESS_BOOK_MAX || self.address_book.contains_key(&id) {
                self.address_book.insert(id, addr);
            }
        }
        !self.address_book.is_empty()
    }

    /// Whether a seed has this address.
    pub(super) fn is_seed(&self, addr: SocketAddr) -> bool {
        self.seeds.contains(&addr)
    }

    /// Whether this member has sent a packet from a seed's address.
    pub(super) fn has_responded(&self, id: &MemberId) -> bool {
        self.seed_members.values().any(|member| member == id)
    }

    /// Records that a packet of member `id` came from `from`.
    pub(super) fn handle_response(&mut self, from: SocketAddr, id: &MemberId) {
        if self.seeds.contains(&from) && self.seed_members.get(&from) != Some(id) {
            self.seed_members.insert(from, id.clone());
        }
    }

    /// Returns the seed addresses without a known live member.
    pub(super) fn missing_seeds(
        &self,
        live_addrs: &BTreeSet<SocketAddr>,
        is_present: impl Fn(&MemberId) -> bool,
    ) -> BTreeSet<SocketAddr> {
        let has_responded = |addr: &SocketAddr| self.seed_members.get(addr).is_some_and(&is_present);
        self.seeds.iter().filter(|addr| !live_addrs.contains(addr) && !has_responded(addr)).copied().collect_set()
    }

    /// Remembered members that are not present.
    pub(super) fn missing_from_address_book(&self, is_present: impl Fn(&MemberId) -> bool) -> Vec<SocketAddr> {
        self.address_book.iter().filter(|(id, _)| !is_present(id)).map(|(_, addr)| *addr).collect()
    }
}
