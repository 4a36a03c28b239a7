//! Checks the store size after many deletions. This is not a unit test, because it needs an optimized build of the
//! core.

use quorate_core::cluster::leadership::fixtures::{cluster_with_leader, write_all};
use quorate_proto::WriteVersion;
use quorate_proto::message::Value;

#[test]
fn the_store_stays_bounded_after_creating_and_deleting_a_million_keys() {
    let mut three = cluster_with_leader();
    write_all(&mut three, 0..50, Some(b"stays"));
    for round in 1..=10_000 {
        let names = round * 100..(round + 1) * 100;
        write_all(&mut three, names.clone(), Some(b"a task"));
        write_all(&mut three, names, None);
        for (number, machine) in &three {
            let kept = machine.durable().registers.len();
            assert!(kept <= 4_096 + 500, "round {round}: a{number} keeps {kept} keys");
        }
    }
    for (_, machine) in &three {
        let lives = |(_, (_, value)): &(&String, &(WriteVersion, Option<Value>))| value.is_some();
        assert_eq!(
            machine.durable().registers.iter().filter(lives).count(),
            53,
            "the voters, the version, the mark of the recovery and what stays"
        );
    }
}
