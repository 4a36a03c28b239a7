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
    let broken: Vec<Fault> = faults.iter().filter(|fault| fault.cause != Cause::Storage).cloned().collect();
    let suspicion = |id: &MemberId| {
        let ends = broken.iter().filter(|fault| fault.involves(id)).flat_map(|fault| [&fault.member, &fault.peer]);
        let mut voters: Vec<_> = ends.filter(|end| is_voter(end)).collect();
        voters.order();
        voters.dedup();
        (!is_voter(id), voters.len(), Some(id) != leader, id.clone())
    };
    // A broken path to the leader also explains why a member stores nothing.
    let is_broken = |fault: &Fault| broken.iter().any(|it| it.involves(&fault.member) && it.involves(&fault.peer));
    faults.retain(|fault| fault.cause != Cause::Storage || !is_broken(fault));
    for fault in faults.iter_mut().filter(|fault| fault.cause != Cause::Storage) {
        if suspicion(&fault.peer) > suspicion(&fault.member) {
            std::mem::swap(&mut fault.member, &mut fault.peer);
        }
    }
    // A learner is not at fault for a voter that other voters cannot reach either.
    let blamed: Vec<MemberId> = faults.iter().map(|fault| fault.member.clone()).collect();
    faults.retain(|fault| is_voter(&fault.member) || !blamed.contains(&fault.peer));
    faults.order();
    faults.dedup();
    faults
}

/// Returns the live voters that cannot reach a quorum (counting themselves) because of network faults. Storage faults
/// are ignored, because a different leader would not fix them.
pub(super) fn isolated_voters(faults: &[Fault], live: &[&MemberId], needed: usize) -> BTreeSet<MemberId> {
    let broken = || faults.iter().filter(|fault| fault.cause != Cause::Storage);
    let is_broken = |one, other| one != other && broken().any(|it| it.involves(one) && it.involves(other));
    let reached = |id| live.iter().filter(|other| !is_broken(id, **other)).count();
    live.iter().filter(|id| reached(**id) < needed.min(live.len())).map(|id| (*id).clone()).collect_set()
}

/// Returns one message per member and cause, with the affected members, their addresses, the protocol, and what to
/// check.
pub fn describe(view: &View) -> Vec<(&MemberId, Cause, String)> {
    let named = |id: &MemberId| match view.member(id) {
        Some(member) => format!("{id} ({})", member.gossip_addr),
        None => id.to_string(),
    };
    let mut faults: Vec<&Fault> = view.replication_faults.iter().collect();
    faults.order_by_key(|fault| (&fault.member, fault.cause));
    let groups = faults.chunk_by(|one, next| (&one.member, one.cause) == (&next.member, next.cause));
    let sentences = groups.map(|group| {
        let Fault { member: id, cause, .. } = group[0];
        let (member, peers) = (named(id), group.iter().map(|fault| named(&fault.peer)).collect::<Vec<_>>().join(", "));
        let text = match cause {
            Cause::Network(protocol) => format!(
                "{member} cannot replicate with {peers} over {}: check that the firewall allows that port in both \
                 directions, and that the MTU is correct",
                protocol_name(*protocol)
            ),
            Cause::Storage => format!(
                "{member} does not store the writes of {peers}: unless it is still copying the data, check its disk, \
                 and TCP between the two"
            ),
        };
        (id, *cause, text)
    });
    sentences.collect()
}

pub(super) fn protocol_name(protocol: Protocol) -> &'static str {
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
        let fault =
            |ends: &str| Fault { member: id(&ends[..1]), peer: id(&ends[1..]), cause: Cause::Network(Protocol::Tcp) };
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
