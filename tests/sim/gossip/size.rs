//! A large cluster: the time to form it, its traffic, and its failure detection under loss. `scripts/sim --members N` sets the size.

use quorate_core::cluster::member::MemberState;

use super::world::{World, identity, ms, secs};
use crate::leadership::env_number;
use crate::net::{Counts, Link};

/// The per-datagram overhead: the envelope, the kind byte, and the UDP and IPv4 headers.
const OVERHEAD: u64 = 36 + 1 + 28;
const SAMPLE_SECONDS: u64 = 10;

/// Returns the average bytes sent per member per second.
fn traffic(world: &mut World) -> u64 {
    world.net.counts = Counts::default();
    world.run_for(secs(SAMPLE_SECONDS));
    let Counts { sent, bytes, .. } = world.net.counts;
    (bytes + sent * OVERHEAD) / world.agents.len() as u64 / SAMPLE_SECONDS
}

#[test]
fn a_large_cluster_converges_has_low_idle_traffic_and_detects_a_failure() {
    let size = usize::try_from(env_number("SIM_MEMBERS").unwrap_or(100)).unwrap();
    let mut world = World::new(1, Link::LAN);
    for member in 0..size {
        world.start(identity(member, 1_000));
        world.run_for(ms(1));
    }
    let knows_all = |world: &World| world.agents.values().all(|agent| agent.membership.stats().members[0] == size);
    world.run_until("all know all", secs(30), knows_all);
    println!("{size} members: formed after {:.1?}", world.net.now());
    let is_idle = |world: &World| world.agents.values().all(|agent| agent.membership.stats().backlog == 0);
    world.run_until("the news of the start are told", secs(120), is_idle);
    println!("quiet after {:.1?}", world.net.now());

    let idle = traffic(&mut world);
    world.net.set_link(Link::LAN.with_loss(0.05));
    println!("each member sends {idle} B/s, and {} B/s at 5 % loss", traffic(&mut world));
    world.kill(size - 1);
    let took = world.run_until("all know of the death", secs(30), |world| world.all_see(size - 1, MemberState::Down));
    println!("a death is known to all after {took:.1?} at 5 % loss; {} false deaths", world.false_downs.len());

    assert_eq!(world.false_downs, []);
    assert!(idle < 2_500, "{idle} B/s");
    assert!(took < secs(5), "{took:?}");
}
