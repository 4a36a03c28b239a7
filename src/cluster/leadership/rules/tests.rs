//! Shows what goes wrong without the rules for which neither the simulator nor the model checker does.

use std::time::Duration;

use quorate_proto::message::{Body, Commits, Message, Put, Round};
use quorate_proto::{BootNonce, Epoch, WriteVersion};

use super::{Rule, Rules};
use crate::leadership::fixtures::{address, at, deliver_messages, leaders, machine_with, peers, settings, write_all};
use crate::leadership::{Leadership, Output};
use crate::member::MemberState;

/// Creates three voters, with the first as the leader.
fn cluster(rules: Rules) -> Vec<(u8, Leadership)> {
    let mut machines: Vec<_> = (1..=3).map(|number| (number, machine_with(number, None, &settings(), rules))).collect();
    for (number, machine) in &mut machines {
        let others: Vec<_> = (1..=3).filter(|other| other != number).map(|other| (other, MemberState::Alive)).collect();
        machine.handle_members(peers(&others), at(Duration::ZERO));
    }
    assert_eq!(leaders(&deliver_messages(&mut machines, at(Duration::ZERO))), [(1, Epoch(1))]);
    machines
}

#[test]
fn a_stale_copy_of_a_data_directory_gets_a_promise_unless_it_is_rejected() {
    let promised_epoch = |rules| {
        let (mut three, now) = (cluster(rules), at(settings().timing.lease.grant * 2));
        write_all(&mut three, 0..1, Some(b"missing from the copy"));
        let mut header = three[0].1.node.header();
        (header.from.boot, header.commits) = (BootNonce([99; 16]), Commits { at_startup: 1, current: 1 });
        let body = Body::Claim { epoch: Epoch(2), lease_ms: 500, round: Round(1) };
        three[2].1.handle_message(address(1), Message { header, body }, now);
        three[2].1.node.acceptor.highest_epoch()
    };
    assert_eq!(promised_epoch(Rules::default()), Epoch(1));
    assert_eq!(promised_epoch(Rules::without(Rule::RejectStaleCopies)), Epoch(2));
}

#[test]
fn failover_is_slower_unless_a_silent_leader_is_skipped() {
    let failover_millis = |rules| {
        let mut followers = cluster(rules).split_off(1);
        (0..60_000).step_by(10).find(|millis| {
            let now = at(Duration::from_millis(*millis));
            for (_, machine) in &mut followers {
                machine.handle_timeout(now);
            }
            !leaders(&deliver_messages(&mut followers, now)).is_empty()
        })
    };
    let with_rule = failover_millis(Rules::default()).unwrap();
    assert!(failover_millis(Rules::without(Rule::SkipSilentLeader)).is_none_or(|millis| millis > with_rule));
}

/// The tests of `replication::tombstones` show how such an early purge undoes a deletion.
#[test]
fn tombstones_are_purged_before_a_majority_has_the_watermark_unless_it_is_written_first() {
    let purges_early = |rules: Rules| {
        let (mut three, now) = (cluster(rules.with_small_limits()), at(Duration::ZERO));
        let deletions: Vec<_> = (0..100).map(|name| Put { key: format!("task/{name}"), value: None }).collect();
        three[0].1.propose(&deletions, now).unwrap();
        for sender in (0..3).cycle().take(10_000) {
            let from = address(three[sender].0);
            match three[sender].1.poll_output() {
                Some(Output::Persist { ticket, .. }) => three[sender].1.handle_persisted(ticket, now),
                Some(Output::Send { to, message }) => {
                    let (_, receiver) = three.iter_mut().find(|(number, _)| address(*number) == to).unwrap();
                    receiver.handle_message(from, message, now);
                }
                _ => {}
            }
            let watermarks = [0, 1, 2].map(|index| three[index].1.node.acceptor.tombstone_watermark());
            let collected = watermarks[0].collected_up_to;
            if collected != WriteVersion::default() {
                return watermarks[1..].iter().all(|it| it.obsolete_up_to < collected);
            }
        }
        panic!("no tombstone was purged");
    };
    assert!(!purges_early(Rules::default()));
    assert!(purges_early(Rules::without(Rule::WatermarkFirst)));
}
