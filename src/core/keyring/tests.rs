use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_proto::MemberId;
use quorate_proto::seal::{Decryptor, Encryptors, Fingerprint, KIND_GOSSIP, Key, Ring, SenderKeys};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn key(byte: u8) -> Key {
    Key::from_bytes(&[byte; 32]).unwrap()
}

fn print(byte: u8) -> Fingerprint {
    Fingerprint::from_key(&key(byte))
}

fn ring(keys: &[u8]) -> Ring {
    Ring::new(keys.iter().map(|byte| key(*byte))).unwrap()
}

fn agreed(revision: u64, keys: &[u8], removed: &[u8]) -> ClusterKeyring {
    ClusterKeyring { revision, ring: ring(keys), removed: removed.iter().map(|byte| print(*byte)).collect() }
}

fn id(n: usize) -> MemberId {
    MemberId::new(format!("a{n}")).unwrap()
}

fn told(keys: &[u8]) -> MemberKeyState {
    MemberKeyState::Reported(KeyringReport::new(1, &ring(keys)))
}

fn members(all: &[MemberKeyState]) -> MemberKeyStates {
    all.iter().cloned().enumerate().map(|(n, key_state)| (id(n), key_state)).collect()
}

fn keys_after(
    now: &ClusterKeyring,
    change: &KeyringChange,
    all: &[MemberKeyState],
    force: bool,
) -> Option<Vec<Fingerprint>> {
    let outcome = decide(now, change, &members(all), force).unwrap();
    outcome.next.map(|next| next.ring.fingerprints().collect())
}

#[test]
fn the_register_is_read_back_and_never_fits_a_datagram() {
    for keys in [&[1][..], &[1, 2, 3, 4, 5, 6, 7, 8]] {
        let all: Vec<u8> = (20..68).collect();
        let cluster_keyring = agreed(7, keys, &all);
        let value = cluster_keyring.encode();
        assert_eq!(ClusterKeyring::decode(&value), Ok(cluster_keyring));
        assert!(value.len() > quorate_proto::seal::PLAINTEXT_MAX && value.len() <= 2_048, "{} bytes", value.len());
    }
    for wrong in [&b"{"[..], b"{}", b"{\"revision\":1,\"keys\":[]}", b"{\"revision\":1,\"keys\":[\"c2VjcmV0\"]}"] {
        let why = ClusterKeyring::decode(wrong).unwrap_err().to_string();
        assert!(!why.contains("c2VjcmV0"), "{why}");
    }
    assert!(!format!("{:?}", agreed(1, &[0x41], &[])).contains("QUFB"));
}

#[test]
fn a_removed_configured_key_stays_removed_after_any_number_of_rotations() {
    let mut first_seen = FirstSeen::default().after_start(&ring(&[1]), None);
    let mut now = ClusterKeyring::initial(ring(&[1]));
    for new in 2..200 {
        now = now.next_revision(ring(&[new]), Some(print(new - 1)));
        first_seen = first_seen.after_start(&ring(&[1]), Some(&now));
        let (own, notes) = LocalKeyring::new(ring(&[1]), Some(now.clone()), &first_seen);
        assert_eq!(
            (own.ring(), &notes[..]),
            (&now.ring, &[ConfiguredKeyStatus::Removed(print(1))][..]),
            "rotation {new}"
        );
    }
    // A key that an operator just added to the file takes effect, even after another restart.
    for _ in 0..2 {
        first_seen = first_seen.after_start(&ring(&[250]), Some(&now));
        assert_eq!(LocalKeyring::new(ring(&[250]), Some(now.clone()), &first_seen).0.ring(), &ring(&[250]));
    }
}

#[test]
fn a_rotation_goes_through_its_three_steps() {
    let now = agreed(0, &[1], &[]);
    let old = [told(&[1]), told(&[1])];
    assert_eq!(keys_after(&now, &KeyringChange::Install(key(2)), &old, false), Some(vec![print(1), print(2)]));
    let now = agreed(1, &[1, 2], &[]);
    let both = [told(&[1, 2]), told(&[1, 2])];
    assert_eq!(keys_after(&now, &KeyringChange::Use(print(2)), &both, false), Some(vec![print(2), print(1)]));
    let now = agreed(2, &[2, 1], &[]);
    let new = [told(&[2, 1]), told(&[2, 1])];
    let outcome = decide(&now, &KeyringChange::Remove(print(1)), &members(&new), false).unwrap();
    assert_eq!(outcome.next, Some(agreed(3, &[2], &[1])));
    // Repeating a change is not an error.
    for (now, change) in [
        (agreed(1, &[1, 2], &[]), KeyringChange::Install(key(2))),
        (agreed(2, &[2, 1], &[]), KeyringChange::Use(print(2))),
        (agreed(3, &[2], &[1]), KeyringChange::Remove(print(1))),
    ] {
        assert_eq!(keys_after(&now, &change, &[], false), None);
    }
}

#[test]
fn a_key_is_used_only_when_all_present_members_have_it() {
    let now = agreed(1, &[1, 2], &[]);
    let wants = KeyringChange::Use(print(2));
    for is_missing_key in [told(&[1]), MemberKeyState::Unreported("old".to_owned())] {
        let all = [told(&[1, 2]), is_missing_key];
        let why = decide(&now, &wants, &members(&all), false).unwrap_err();
        assert!(why.to_string().contains("a1"), "{why}");
        assert!(keys_after(&now, &wants, &all, true).is_some(), "by force");
    }
    let outcome = decide(&now, &wants, &members(&[told(&[1, 2]), MemberKeyState::Unavailable]), false).unwrap();
    assert!(outcome.next.is_some() && outcome.warnings[0].contains("a1 is unavailable"));
}

#[test]
fn a_key_is_removed_only_when_no_available_member_encrypts_with_it() {
    let now = agreed(2, &[2, 1], &[]);
    let wants = KeyringChange::Remove(print(1));
    let why = decide(&now, &wants, &members(&[told(&[2, 1]), told(&[1, 2])]), false).unwrap_err();
    assert!(why.to_string().contains("a1 still encrypts"), "{why}");
    assert_eq!(
        decide(&now, &KeyringChange::Remove(print(2)), &members(&[]), true),
        Err(KeyringChangeError::Primary(print(2)))
    );
    assert_eq!(
        decide(&now, &KeyringChange::Remove(print(3)), &members(&[]), true),
        Err(KeyringChangeError::Unknown(print(3).to_string()))
    );
    let outcome = decide(&now, &wants, &members(&[told(&[2, 1]), MemberKeyState::Unavailable]), false).unwrap();
    assert!(outcome.warnings[0].contains("a1 is unavailable") && outcome.warnings[0].contains("encrypt_file"));
}

#[test]
fn a_ring_holds_eight_keys() {
    let now = agreed(1, &[1, 2, 3, 4, 5, 6, 7, 8], &[]);
    assert_eq!(decide(&now, &KeyringChange::Install(key(9)), &members(&[]), true), Err(KeyringChangeError::Full));
}

#[test]
fn a_key_is_found_by_the_beginning_of_its_fingerprint() {
    let ring = ring(&[1, 2]);
    let text = print(2).to_string();
    assert_eq!(find(&ring, &text), Ok(print(2)));
    assert_eq!(find(&ring, &format!(" {} ", text[..6].to_uppercase())), Ok(print(2)));
    assert_eq!(find(&ring, &text[..3]), Err(KeyringChangeError::Unknown(text[..3].to_owned())));
    assert!(matches!(find(&ring, "zzzz"), Err(KeyringChangeError::Unknown(_))));
}

#[test]
fn an_agent_uses_its_configured_keys_until_a_cluster_keyring_exists() {
    let (mut own, notes) = LocalKeyring::new(ring(&[1, 2]), None, &FirstSeen::default());
    assert_eq!((own.ring(), notes), (&ring(&[1, 2]), vec![]));
    assert!(own.apply(agreed(1, &[1, 3], &[])));
    assert_eq!(own.ring(), &ring(&[1, 3]));
    assert!(!own.apply(agreed(1, &[1, 3], &[])), "nothing new");
    assert_eq!(own.report().revision, 1);
}

#[test]
fn the_cluster_keyring_overrides_configured_keys() {
    let (own, notes) = LocalKeyring::new(ring(&[1]), Some(agreed(3, &[2], &[1])), &FirstSeen::default());
    assert_eq!((own.ring(), notes), (&ring(&[2]), vec![ConfiguredKeyStatus::Removed(print(1))]));
    let (own, notes) = LocalKeyring::new(ring(&[1]), Some(agreed(2, &[2, 1], &[])), &FirstSeen::default());
    assert_eq!((own.ring(), notes), (&ring(&[2, 1]), vec![ConfiguredKeyStatus::NotPrimary(print(1))]));
    // The agent missed a rotation, and the operator configured the new key alongside the old one.
    let (mut own, notes) = LocalKeyring::new(ring(&[2, 1]), Some(agreed(1, &[1], &[])), &FirstSeen::default());
    assert_eq!((own.ring(), notes), (&ring(&[1, 2]), vec![ConfiguredKeyStatus::Added(print(2))]));
    assert!(!own.apply(agreed(1, &[1], &[])), "a known list removes no key");
    assert!(own.apply(agreed(3, &[2], &[1])));
    assert_eq!(own.ring(), &ring(&[2]));
}

#[test]
fn a_file_with_only_new_keys_overrides_the_cluster_keyring_until_it_changes() {
    let (mut own, notes) = LocalKeyring::new(ring(&[7]), Some(agreed(5, &[2, 1], &[])), &FirstSeen::default());
    assert_eq!((own.ring(), notes), (&ring(&[7]), vec![ConfiguredKeyStatus::Overrides(print(7))]));
    assert!(!own.apply(agreed(5, &[2, 1], &[])), "the register as it was brings nothing back");
    assert_eq!(own.ring(), &ring(&[7]));
    // The next change starts from this key.
    let base = own.base_keyring(Some(agreed(5, &[2, 1], &[])));
    assert_eq!(base, agreed(5, &[7], &[2, 1]));
    let next = decide(&base, &KeyringChange::Install(key(8)), &members(&[]), false).unwrap().next.unwrap();
    assert_eq!((next.revision, next.ring.clone()), (6, ring(&[7, 8])));
    assert!(own.apply(next.clone()));
    assert_eq!(own.base_keyring(Some(next.clone())), next);
    assert_eq!(
        LocalKeyring::new(ring(&[3]), None, &FirstSeen::default()).0.base_keyring(None),
        ClusterKeyring::initial(ring(&[3]))
    );
}

// Simulates repeated key rotations with packet loss and unavailable members.

const AGENTS: usize = 4;

struct Agent {
    own: LocalKeyring,
    sealers: Encryptors,
    opener: Decryptor,
    sender_keys: SenderKeys,
    /// The number of keyring changes that the agent has seen.
    seen: usize,
    away: bool,
    starts: u8,
}

impl Agent {
    fn new(n: usize, starts: u8, own: LocalKeyring, seen: usize) -> Self {
        let mut seed = [starts; 32];
        seed[0] = u8::try_from(n).unwrap();
        let sealers = Encryptors::new("edge", Some(own.ring()), seed);
        let opener = Decryptor::with_ring("edge", Some(own.ring()));
        Self { own, sealers, opener, sender_keys: SenderKeys::default(), seen, away: false, starts }
    }

    fn take(&mut self, cluster_keyring: ClusterKeyring) {
        if self.own.apply(cluster_keyring) {
            self.sealers.set_ring(self.own.ring());
            self.opener.set_ring(self.own.ring());
        }
    }
}

fn addr(n: usize) -> SocketAddr {
    ([10, 0, 0, u8::try_from(n).unwrap()], 8559).into()
}

struct World {
    rng: StdRng,
    agents: Vec<Agent>,
    /// The history of register values.
    register: Vec<ClusterKeyring>,
    /// Consecutive decryption failures per pair of agents, excluding lost datagrams.
    unheard: BTreeMap<(usize, usize), u32>,
    worst: u32,
    next_key: u8,
    changes: [u32; 3],
}

impl World {
    fn new(seed: u64) -> Self {
        let own = || LocalKeyring::new(ring(&[1]), None, &FirstSeen::default()).0;
        let agents = (0..AGENTS).map(|n| Agent::new(n, 0, own(), 0)).collect();
        let register = vec![agreed(0, &[1], &[])];
        let (unheard, rng) = (BTreeMap::new(), StdRng::seed_from_u64(seed));
        Self { rng, agents, register, unheard, worst: 0, next_key: 2, changes: [0; 3] }
    }

    fn key_states(&self) -> MemberKeyStates {
        let key_state = |agent: &Agent| {
            if agent.away { MemberKeyState::Unavailable } else { MemberKeyState::Reported(agent.own.report()) }
        };
        self.agents.iter().enumerate().map(|(n, agent)| (id(n), key_state(agent))).collect()
    }

    /// Sends one datagram between two live agents.
    fn send(&mut self, from: usize, to: usize) {
        let by = {
            let agent = &mut self.agents[from];
            agent.sender_keys.choose(addr(to), agent.own.ring())
        };
        let datagram = self.agents[from].sealers.encrypt_tagged(&[KIND_GOSSIP], Some(by)).unwrap();
        if self.rng.random_bool(0.3) {
            return;
        }
        let receiver = &mut self.agents[to];
        let count = self.unheard.entry((from, to)).or_default();
        if let Ok(opened) = receiver.opener.decrypt(&datagram) {
            receiver.sender_keys.record_received(addr(from), opened.key_fingerprint.unwrap());
            *count = 0;
        } else {
            *count += 1;
            self.worst = self.worst.max(*count);
        }
    }

    fn step(&mut self, may_remove: bool) {
        let (from, to) = (self.rng.random_range(0..AGENTS), self.rng.random_range(0..AGENTS));
        let here = |world: &Self, n: usize| !world.agents[n].away;
        if from != to && here(self, from) && here(self, to) {
            self.send(from, to);
        }
        match self.rng.random_range(0..400) {
            // A keyring change reaches an agent.
            0..20 if here(self, from) && self.agents[from].seen + 1 < self.register.len() => {
                self.agents[from].seen += 1;
                let value = self.register[self.agents[from].seen].clone();
                self.agents[from].take(value);
            }
            20..24 if self.agents.iter().all(|agent| !agent.away) => self.agents[from].away = true,
            24..30 if self.agents[from].away => self.come_back(from),
            30..36 => self.change(may_remove),
            _ => {}
        }
    }

    /// Rejoins an agent after a partition, or after a restart with its stored keyring and the original key configured.
    fn come_back(&mut self, n: usize) {
        self.agents[n].away = false;
        if self.rng.random_bool(0.5) {
            let (seen, starts) = (self.agents[n].seen, self.agents[n].starts + 1);
            let stored = (seen > 0).then(|| self.register[seen].clone());
            self.agents[n] =
                Agent::new(n, starts, LocalKeyring::new(ring(&[1]), stored, &FirstSeen::default()).0, seen);
        }
    }

    fn change(&mut self, may_remove: bool) {
        let now = self.register.last().unwrap().clone();
        let any = {
            let all: Vec<_> = now.ring.fingerprints().collect();
            all[self.rng.random_range(0..all.len())]
        };
        let kind = self.rng.random_range(0..3_usize);
        let change = match kind {
            0 => KeyringChange::Install(key(self.next_key)),
            1 => KeyringChange::Use(any),
            _ if may_remove => KeyringChange::Remove(any),
            _ => return,
        };
        let Ok(KeyringDecision { next: Some(next), .. }) = decide(&now, &change, &self.key_states(), false) else {
            return;
        };
        if kind == 0 {
            self.next_key += 1;
        }
        self.changes[kind] += 1;
        self.register.push(next);
    }
}

#[test]
fn any_two_agents_can_communicate_throughout_a_rotation() {
    let mut changes = [0; 3];
    for seed in 0..60 {
        let mut world = World::new(seed);
        // Keys are removed only while all agents are alive and up to date. An agent that misses a removal is cut off by
        // design.
        for _ in 0..6_000 {
            let last = world.register.len() - 1;
            let all_here = world.agents.iter().all(|agent| !agent.away && agent.seen == last);
            world.step(all_here);
            if all_here && !world.register.last().unwrap().removed.is_empty() && world.register.len() - 1 > last {
                // No agent leaves before it has seen the removal.
                while world.agents.iter().any(|agent| agent.seen < world.register.len() - 1) {
                    for n in 0..AGENTS {
                        if world.rng.random_bool(0.1) && world.agents[n].seen + 1 < world.register.len() {
                            world.agents[n].seen += 1;
                            let value = world.register[world.agents[n].seen].clone();
                            world.agents[n].take(value);
                        }
                        world.send(n, (n + 1) % AGENTS);
                        world.send((n + 1) % AGENTS, n);
                    }
                }
            }
        }
        // Seven of eight datagrams use the key that the receiver uses. More may be lost in a row only if the receiver
        // has restarted or come back and has not sent anything since.
        assert!(world.worst <= 24, "seed {seed}: {} datagrams in a row did not open", world.worst);
        for (n, count) in changes.iter_mut().zip(world.changes) {
            *n += count;
        }
    }
    assert!(changes.iter().all(|count| *count > 50), "{changes:?}: installed, used, removed");
}

#[test]
fn an_agent_that_missed_a_key_rotation_is_rejected_until_given_a_current_key() {
    let mut world = World::new(1);
    world.agents[0].away = true;
    for value in [agreed(1, &[1, 2], &[]), agreed(2, &[2, 1], &[]), agreed(3, &[2], &[1])] {
        world.register.push(value.clone());
        for agent in &mut world.agents[1..] {
            agent.take(value.clone());
        }
    }
    world.agents[0].away = false;
    for _ in 0..200 {
        world.send(0, 1);
        world.send(1, 0);
    }
    let stuck = |world: &World, pair| world.unheard.get(&pair).copied().unwrap_or_default() > 50;
    assert!(stuck(&world, (0, 1)) && stuck(&world, (1, 0)));
    // The operator puts the current key in its file. Its stored keys are from before the rotation.
    world.agents[0] =
        Agent::new(0, 9, LocalKeyring::new(ring(&[2]), Some(agreed(0, &[1], &[])), &FirstSeen::default()).0, 0);
    for _ in 0..20 {
        world.send(0, 1);
        world.send(1, 0);
    }
    assert!(world.unheard[&(0, 1)] == 0 || world.unheard[&(1, 0)] == 0);
    for _ in 0..50 {
        world.send(0, 1);
        world.send(1, 0);
    }
    assert!(world.unheard[&(0, 1)] < 8 && world.unheard[&(1, 0)] < 8, "{:?}", world.unheard);
}
