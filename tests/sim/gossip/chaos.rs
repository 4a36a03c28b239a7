//! Injects all faults at random. All agents must agree afterward, and observed generations must never decrease.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::cluster::membership::Membership;
use quorate_proto::{Generation, MemberId};
use rand::RngExt;

use super::world::{World, addr, identity, ms, secs};
use crate::net::Link;

/// The generation and bump that each observer has seen per member. They only increase.
type ObservedGenerations = BTreeMap<(usize, MemberId), (Generation, u32)>;

struct Chaos {
    world: World,
    count: usize,
    generation: u64,
    running: Vec<bool>,
    faults: BTreeMap<&'static str, u32>,
    seen: ObservedGenerations,
}

impl Chaos {
    fn new(seed: u64) -> Self {
        let count = 3 + usize::try_from(seed % 5).unwrap();
        let world = World::formed(seed, count, Link::LAN);
        Self {
            world,
            count,
            generation: 2_000,
            running: vec![true; count],
            faults: BTreeMap::new(),
            seen: ObservedGenerations::new(),
        }
    }

    fn inject_fault(&mut self) {
        let number = self.world.net.rng().random_range(0..self.count);
        let kind = self.world.net.rng().random_range(0..9);
        let name = match (kind, self.running[number]) {
            (0, true) => {
                self.world.kill(number);
                self.running[number] = false;
                "kill"
            }
            (1, true) => {
                self.world.act(addr(number), Membership::leave);
                self.world.run_for(ms(201));
                self.world.kill(number);
                self.running[number] = false;
                "leave"
            }
            (2, true) => {
                self.world.kill(number);
                self.start(number);
                "quick restart"
            }
            (3..=6, false) => {
                self.start(number);
                "start"
            }
            (3, true) => {
                let length = ms(self.world.net.rng().random_range(100..6_000));
                self.world.net.pause(addr(number), length);
                "pause"
            }
            (4, true) => {
                let border = self.world.net.rng().random_range(1..self.count);
                let (side_a, side_b): (Vec<_>, Vec<_>) =
                    ((0..border).map(addr).collect(), (border..self.count).map(addr).collect());
                self.world.net.partition(&side_a, &side_b);
                "partition"
            }
            (5, true) => {
                let other = (number + 1) % self.count;
                self.world.net.cut(addr(number), addr(other));
                "one-way cut"
            }
            (6, true) => {
                let loss = self.world.net.rng().random_range(0.0..0.5);
                self.world.net.set_link(Link { duplicate: 0.1, jitter: ms(20), ..Link::LAN.with_loss(loss) });
                "loss"
            }
            _ => {
                self.world.net.heal();
                "heal"
            }
        };
        *self.faults.entry(name).or_default() += 1;
    }

    /// Starts an agent, sometimes with an old generation, as if from a stale copy of its disk.
    fn start(&mut self, number: usize) {
        self.generation += 1;
        let behind = self.world.net.rng().random_bool(0.2);
        let generation = if behind { 500 } else { self.generation };
        self.world.start(identity(number, generation));
        self.running[number] = true;
        self.seen.retain(|(observer, _), _| *observer != number);
    }

    fn check_generations(&mut self) {
        for number in (0..self.count).filter(|number| self.running[*number]) {
            for member in self.world.agent(number).membership.members() {
                let now = (member.identity.generation, member.identity.bump);
                let before = self.seen.insert((number, member.identity.id.clone()), now).unwrap_or_default();
                assert!(now >= before, "agent {number} sees {} fall from {before:?}", member.identity.id);
            }
        }
    }
}

#[test]
fn all_members_see_each_other_again_after_any_faults() {
    let mut faults: BTreeMap<&'static str, u32> = BTreeMap::new();
    for seed in (0..60).chain([740]) {
        let mut chaos = Chaos::new(seed);
        for _ in 0..25 {
            chaos.inject_fault();
            let wait = Duration::from_millis(chaos.world.net.rng().random_range(10..4_000));
            for _ in 0..10 {
                chaos.world.run_for(wait / 10);
                chaos.check_generations();
            }
        }
        chaos.world.net.heal();
        chaos.world.net.set_link(Link::LAN);
        for number in 0..chaos.count {
            if !chaos.running[number] {
                chaos.start(number);
            }
        }
        // Allow for the longest pause, the longest renewal backoff, and a round of announcements to missing members.
        let limit = secs(6) + secs(5) + ms(3_300) + secs(2);
        chaos.world.run_until(&format!("all see all (seed {seed})"), limit, World::all_see_all);
        chaos.world.run_for(secs(10));
        assert!(chaos.world.all_see_all(), "seed {seed}: and it stays so");
        for (name, count) in chaos.faults {
            *faults.entry(name).or_default() += count;
        }
    }
    assert!(faults.len() == 9 && faults.values().all(|count| *count > 10), "every fault happened: {faults:?}");
}
