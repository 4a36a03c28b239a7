//! Distinguishes two agents with the same name from one agent that lost its disk (docs/internals/protocol.md, "Special
//! cases").

use quorate_core::cluster::leadership::Rules;
use quorate_proto::message::{Body, Commits, Header, Message, Process, Round};
use quorate_proto::{BootNonce, Instance, WriteVersion};

use super::scenario::{MS, SECOND, Scenario};
use super::world::{SimEvent, World};

/// Runs a quiet cluster in which a second agent with a follower's name talks to the leader for five seconds.
fn told_to_stop(follower_is_dead: bool) -> u64 {
    let quiet = Scenario { faults: &[], ..Scenario::three() };
    let mut world = World::new(quiet, Rules::default(), 1, false);
    world.run_until(9 * SECOND).unwrap();
    let leader = world.leading_host().unwrap();
    let follower = (leader + 1) % 3;
    if follower_is_dead {
        assert!(world.crash(follower));
    }
    let machine = &world.hosts[leader].running.as_ref().unwrap().machine;
    let from = Process { id: world.hosts[follower].id.clone(), instance: Instance([7; 16]), boot: BootNonce([7; 16]) };
    let header = Header {
        cluster: machine.durable().cluster,
        from,
        voters: WriteVersion::default(),
        commits: Commits::default(),
    };
    let body = Body::Pull { epoch: machine.epoch(), round: Round::default(), bucket_hashes: Vec::new() };
    let message = Message { header, body };
    for n in 0..25 {
        let (from, message) = (world.hosts[follower].addr, Box::new(message.clone()));
        world.after(n * 200 * MS, SimEvent::MessageArrived { to: leader, from, message });
    }
    world.run_until(15 * SECOND).unwrap();
    world.stats.get("conflicts told")
}

#[test]
fn a_second_agent_with_a_voters_id_is_told_to_stop() {
    assert!(told_to_stop(false) > 0);
}

#[test]
fn an_agent_that_lost_its_disk_is_not_told_to_stop() {
    assert_eq!(told_to_stop(true), 0);
}

/// Restarts one follower, from a stale copy of its data directory if `use_stale_copy` is set. Returns the report and
/// stop counts.
fn put_back(use_stale_copy: bool) -> (u64, u64) {
    let quiet = Scenario { faults: &[], ..Scenario::three() };
    let mut world = World::new(quiet, Rules::default(), 1, false);
    world.run_until(9 * SECOND).unwrap();
    let follower = (world.leading_host().unwrap() + 1) % 3;
    let copy = world.hosts[follower].disk.durable.clone();
    world.run_until(15 * SECOND).unwrap();
    assert!(world.crash(follower));
    if use_stale_copy {
        world.hosts[follower].disk.durable = copy;
    }
    world.after(SECOND, SimEvent::Start { host: follower });
    world.run_until(25 * SECOND).unwrap();
    (world.stats.get("old copies told"), world.stats.get("processes told to stop"))
}

#[test]
fn an_agent_with_a_stale_data_directory_copy_is_told_to_stop() {
    let (told, stopped) = put_back(true);
    assert!(told > 0 && stopped > 0, "told {told} times, stopped {stopped} times");
}

#[test]
fn an_agent_restarted_with_its_current_data_directory_is_not_told_to_stop() {
    assert_eq!(put_back(false), (0, 0));
}
