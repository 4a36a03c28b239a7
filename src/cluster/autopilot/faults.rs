//! Attributes replication faults to members, and describes them for operators.

use std::collections::BTreeSet;

use quorate_proto::MemberId;
use quorate_proto::autopilot::{Cause, Fault, Protocol};

use crate::View;
use crate::collections::{Collect as _, Sort as _};

/// Merges the observations from both ends of each path, and puts the member that is probably at fault first. That is a
/// learner, or else the voter with the most broken paths. All voters that are not blamed can replicate with each other.
pub(super) fn attribute(
    mut faults: Vec<Fault>,
    is_voter: impl Fn(&MemberId) -> bool,
    leader: Option<&MemberId>,
) -> Vec<Fault> {
    let network_faults: Vec<Fault> = faults.iter().filter(|fault| fault.cause != Cause::Storage).cloned().collect();
    let blame_rank = |id: &MemberId| {
        let endpoints =
            network_faults.iter().filter(|fault| fault.involves(id)).flat_map(|fault| [&fault.member, &fault.peer]);
        let mut voters: Vec<_> = endpoints.filter(|endpoint| is_voter(endpoint)).collect();
        voters.stable_sort();
        voters.dedup();
        (!is_voter(id), voters.len(), Some(id) != leader, id.clone())
    };
    // A broken path to the leader also explains why a member stores nothing.
    let is_broken =
        |fault: &Fault| network_faults.iter().any(|it| it.involves(&fault.member) && it.involves(&fault.peer));
    faults.retain(|fault| fault.cause != Cause::Storage || !is_broken(fault));
    for fault in faults.iter_mut().filter(|fault| fault.cause != Cause::Storage) {
        if blame_rank(&fault.peer) > blame_rank(&fault.member) {
            std::mem::swap(&mut fault.member, &mut fault.peer);
        }
    }
    // A learner is not at fault for a voter that other voters cannot reach either.
    let blamed_members: Vec<MemberId> = faults.iter().map(|fault| fault.member.clone()).collect();
    faults.retain(|fault| is_voter(&fault.member) || !blamed_members.contains(&fault.peer));
    faults.stable_sort();
    faults.dedup();
    faults
}

/// Returns the live voters that cannot reach a quorum (counting themselves) because of network faults. Storage faults
/// are ignored, because a different leader would not fix them.
pub(super) fn isolated_voters(faults: &[Fault], live_voters: &[&MemberId], quorum_size: usize) -> BTreeSet<MemberId> {
    let network_faults = || faults.iter().filter(|fault| fault.cause != Cause::Storage);
    let is_broken =
        |first, other| first != other && network_faults().any(|it| it.involves(first) && it.involves(other));
    let reachable_count = |id| live_voters.iter().filter(|other| !is_broken(id, **other)).count();
    live_voters
        .iter()
        .filter(|id| reachable_count(**id) < quorum_size.min(live_voters.len()))
        .map(|id| (*id).clone())
        .collect_set()
}

/// Returns one message per member and cause, with the affected members, their addresses, the protocol, and what to
/// check.
pub fn describe(view: &View) -> Vec<(&MemberId, Cause, String)> {
    let with_address = |id: &MemberId| match view.member(id) {
        Some(member) => format!("{id} ({})", member.gossip_addr),
        None => id.to_string(),
    };
    let mut faults: Vec<&Fault> = view.replication_faults.iter().collect();
    faults.stable_sort_by_key(|fault| (&fault.member, fault.cause));
    let groups = faults.chunk_by(|first, next| (&first.member, first.cause) == (&next.member, next.cause));
    let messages = groups.map(|group| {
        let Fault { member: id, cause, .. } = group[0];
        let (member, peers) =
            (with_address(id), group.iter().map(|fault| with_address(&fault.peer)).collect::<Vec<_>>().join(", "));
        let text = match cause {
            Cause::Network(protocol) => format!(
                "{member} cannot replicate with {peers} over {}: check that the firewall allows that port in both \
                 directions, and that the MTU is correct. Without a gossip key, all agents must run as the same user",
                protocol_name(*protocol)
            ),
            Cause::Storage => format!(
                "{member} does not store the writes of {peers}: unless it is still copying the data, check its disk, \
                 and TCP between the two"
            ),
        };
        (id, *cause, text)
    });
    messages.collect()
}

/// Returns the name of a protocol for messages.
pub fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Udp => "UDP",
        Protocol::Tcp => "TCP",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::fixtures::id;

    /// `a` is the leader of the voters `a`, `b` and `c`. Each word is a broken path.
    fn attributed(paths: &str) -> String {
        let fault = |endpoints: &str| Fault {
            member: id(&endpoints[..1]),
            peer: id(&endpoints[1..]),
            cause: Cause::Network(Protocol::Tcp),
        };
        let faults = attribute(paths.split(' ').map(fault).collect(), |it| it.as_str() <= "c", Some(&id("a")));
        faults.iter().map(|it| format!("{}{}", it.member, it.peer)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_the_network_isolates_a_leader() {
        let [a, b, c] = ["a", "b", "c"].map(id);
        let isolated_by = |cause| {
            let faults = [&b, &c].map(|member| Fault { member: member.clone(), peer: a.clone(), cause });
            isolated_voters(&faults, &[&a, &b, &c], 2)
        };
        assert_eq!(isolated_by(Cause::Network(Protocol::Tcp)), BTreeSet::from([a.clone()]));
        assert_eq!(isolated_by(Cause::Storage), BTreeSet::new());
    }

    #[test]
    fn the_member_with_the_most_broken_paths_is_blamed() {
        assert_eq!(attributed("ab ba cb"), "ba bc");
        assert_eq!(attributed("ba ca"), "ab ac");
        assert_eq!(attributed("ab"), "ba", "the leader works with the third voter");
        assert_eq!(attributed("ab ax ay"), "ba xa ya", "learners do not count against a voter");
        assert_eq!(attributed("ab xb"), "ba");
    }
}
