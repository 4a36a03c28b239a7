//! Generates membership views ("advice"): either what gossip would report, with its delays, or arbitrary data (I12).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::leadership::Peer;
use quorate_core::cluster::member::MemberState;
use quorate_proto::identity::{AgentRole, Versions};
use quorate_proto::{Generation, Instance, MemberId};

use super::clock::SimTime;
use super::node::{Contact, Host};
use super::rng::Rng;
use super::scenario::{MS, ViewAccuracy};

/// The interval between membership view updates.
pub(crate) const PERIOD: SimTime = 100 * MS;
/// How long until a member that is reachable again is seen as alive.
const SEEN_AFTER: SimTime = 200 * MS;
/// How long until an unresponsive agent is suspected.
const SUSPECT_AFTER: SimTime = 400 * MS;
/// How long until an unresponsive agent is declared down.
pub(crate) const DOWN_AFTER: SimTime = 1_200 * MS;

/// Updates one host's observation of another.
pub(crate) fn update_contact(
    contact: &mut Contact,
    other: &Host,
    reachable: bool,
    real: SimTime,
    local: impl FnOnce() -> Duration,
) {
    let life = other.running.as_ref().map_or(0, |r| r.life);
    if reachable && (!contact.reachable || contact.life != life) {
        *contact = Contact {
            reachable: true,
            since: real,
            instance: Some(other.disk.durable.instance),
            life,
            alive_since: local(),
        };
    } else if !reachable && contact.reachable {
        contact.reachable = false;
        contact.since = real;
    }
}

/// The verdict of a failure detector.
fn verdict(contact: &Contact, real: SimTime) -> Option<MemberState> {
    contact.instance?;
    let since = real - contact.since;
    Some(match contact.reachable {
        true if since >= SEEN_AFTER => MemberState::Alive,
        true => MemberState::Suspect,
        false if since < SUSPECT_AFTER => MemberState::Alive,
        false if since < DOWN_AFTER => MemberState::Suspect,
        false => MemberState::Down,
    })
}

/// The members as a correct failure detector of this host sees them.
fn accurate_view(observer: usize, hosts: &[Host], real: SimTime) -> impl Iterator<Item = (&MemberId, Peer)> {
    let others = hosts[observer].contacts.iter().zip(hosts).enumerate().filter(move |(i, _)| *i != observer);
    others.filter_map(move |(_, (contact, other))| {
        let peer = Peer {
            instance: contact.instance?,
            addr: other.addr,
            generation: Generation(u64::from(contact.life)),
            state: verdict(contact, real)?,
            alive_since: contact.alive_since,
            versions: Versions::SUPPORTED,
            role: other.role,
        };
        Some((&other.id, peer))
    })
}

/// Returns one host's full membership view, or `None` if it equals `before`.
pub(crate) fn next_view(
    observer: usize,
    hosts: &[Host],
    accuracy: ViewAccuracy,
    before: &BTreeMap<MemberId, Peer>,
    real: SimTime,
    rng: &mut Rng,
) -> Option<BTreeMap<MemberId, Peer>> {
    if accuracy == ViewAccuracy::Accurate
        && accurate_view(observer, hosts, real).eq(before.iter().map(|(id, peer)| (id, *peer)))
    {
        return None;
    }
    let mut peers: BTreeMap<_, _> = accurate_view(observer, hosts, real).map(|(id, peer)| (id.clone(), peer)).collect();
    match accuracy {
        ViewAccuracy::Accurate => {}
        ViewAccuracy::Erratic => {
            // A wrong state stays wrong for a while.
            for (id, peer) in &mut peers {
                let wrong = before.get(id).is_some_and(|b| b.state != peer.state && rng.percent(80));
                if wrong && let Some(previous) = before.get(id) {
                    peer.state = previous.state;
                } else if rng.percent(3) {
                    peer.state = random_state(rng);
                }
            }
        }
        ViewAccuracy::Alone => peers.values_mut().for_each(|peer| peer.state = MemberState::Down),
        ViewAccuracy::Lying => {
            if !rng.percent(20) {
                return None;
            }
            peers = random_view(observer, hosts, real, rng);
        }
    }
    (peers != *before).then_some(peers)
}

fn random_state(rng: &mut Rng) -> MemberState {
    [MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Left][rng.index(4)]
}

fn random_view(observer: usize, hosts: &[Host], real: SimTime, rng: &mut Rng) -> BTreeMap<MemberId, Peer> {
    let mut peers = BTreeMap::new();
    for (i, other) in hosts.iter().enumerate() {
        if i == observer || rng.percent(10) {
            continue;
        }
        let instance = match rng.index(10) {
            0 => Instance([u8::try_from(rng.range(0, 255)).unwrap_or(0); 16]),
            1 => hosts[rng.index(hosts.len())].disk.durable.instance,
            _ => other.disk.durable.instance,
        };
        let addr: SocketAddr = if rng.percent(8) { hosts[rng.index(hosts.len())].addr } else { other.addr };
        let local = hosts[observer].now(real).mono;
        let alive_since = local.mul_f64(rng.signed_unit().abs());
        let generation = Generation(rng.range(0, 9));
        // Only scenarios with witnesses have wrong roles, so the others keep their random numbers.
        let wrong = hosts.iter().any(|host| host.role == AgentRole::Witness) && rng.percent(20);
        let role = match (other.role, wrong) {
            (AgentRole::Agent, true) => AgentRole::Witness,
            (AgentRole::Witness, true) => AgentRole::Agent,
            (role, false) => role,
        };
        peers.insert(
            other.id.clone(),
            Peer {
                instance,
                addr,
                generation,
                state: random_state(rng),
                alive_since,
                versions: Versions::SUPPORTED,
                role,
            },
        );
    }
    peers
}
