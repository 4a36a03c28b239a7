//! Tests with the stores of three agents. The tests write to them what leaders would write.

use std::time::Duration;

use quorate_proto::message::{Process, Register, Value, Voter, Voters, encode_voters};
use quorate_proto::{BootNonce, Epoch, Instance, MemberId};

use super::*;
use crate::Durable;
use crate::leadership::Rules;
use crate::leadership::node::acceptor::Acceptor;
use crate::leadership::registers::Registers;

fn leader(epoch: u64) -> Process {
    let boot = BootNonce([u8::try_from(epoch).unwrap(); 16]);
    Process { id: MemberId::new("l").unwrap(), instance: Instance([1; 16]), boot }
}

fn store() -> Acceptor {
    let durable = Durable::fresh(MemberId::new("s").unwrap(), Instance([2; 16]));
    Acceptor::new(durable, Duration::from_secs(1), Rules::default(), Duration::ZERO)
}

fn stamp(epoch: u64, seq: u64) -> WriteVersion {
    WriteVersion { epoch: Epoch(epoch), seq: Seq(seq) }
}

fn put(key: &str, value: Option<&[u8]>) -> Put {
    Put { key: key.to_owned(), value: value.map(|bytes| Value::from(bytes.to_vec())) }
}

fn voters(obsolete_up_to: WriteVersion, collected_up_to: WriteVersion) -> Put {
    let voters = Voters(vec![Voter { id: MemberId::new("s").unwrap(), instance: Instance([2; 16]) }]);
    put(VOTERS_KEY, Some(&encode_voters(&voters, TombstoneWatermark { obsolete_up_to, collected_up_to }).unwrap()))
}

fn write(store: &mut Acceptor, epoch: u64, seq: u64, put: Put) {
    store.write(Epoch(epoch), Seq(seq), &[put], &leader(epoch)).unwrap();
}

/// The registers that a claimant merges from two stores.
fn merged(one: &Acceptor, other: &Acceptor) -> Registers {
    let mut merged = one.registers().clone();
    registers::merge(&mut merged, other.registers().clone());
    registers::delete_below_watermark(&mut merged, Rules::default());
    merged
}

fn lives(registers: &Registers, key: &str) -> bool {
    registers.get(key).is_some_and(|(_, value)| value.is_some())
}

/// An offline member has the old value. The others deleted it, rewrote the rest, and collected the tombstone.
fn forgotten() -> (Acceptor, Acceptor) {
    let (mut here, mut away) = (store(), store());
    for store in [&mut here, &mut away] {
        write(store, 1, 1, voters(WriteVersion::default(), WriteVersion::default()));
        write(store, 1, 2, put("gone", Some(b"old")));
        write(store, 1, 3, put("kept", Some(b"new")));
    }
    write(&mut here, 1, 4, put("gone", None));
    write(&mut here, 1, 5, put("kept", Some(b"new")));
    write(&mut here, 1, 6, voters(stamp(1, 4), WriteVersion::default()));
    write(&mut here, 1, 7, voters(stamp(1, 4), stamp(1, 4)));
    (here, away)
}

#[test]
fn tombstones_are_purged_and_live_registers_are_kept() {
    let (here, _) = forgotten();
    assert_eq!(here.registers().keys().collect::<Vec<_>>(), ["kept", VOTERS_KEY]);
    assert_eq!(here.tombstone_count(), 0);
}

#[test]
fn a_stale_value_from_an_offline_member_does_not_undo_a_deletion() {
    let (here, away) = forgotten();
    for merged in [merged(&here, &away), merged(&away, &here)] {
        assert!(!lives(&merged, "gone") && lives(&merged, "kept"));
    }
}

#[test]
fn a_delayed_old_write_does_not_restore_a_deleted_key() {
    let (mut here, _) = forgotten();
    write(&mut here, 1, 2, put("gone", Some(b"old")));
    assert!(!lives(here.registers(), "gone"));
    let register = Register { key: "gone".to_owned(), version: stamp(1, 2), value: Some(Value::from(b"old".to_vec())) };
    here.catch_up(Epoch(1), vec![register], &leader(1)).unwrap();
    assert!(!lives(here.registers(), "gone"));
    write(&mut here, 1, 9, put("gone", Some(b"again")));
    assert!(lives(here.registers(), "gone"), "its name is free");
}

#[test]
fn a_rejoining_member_removes_purged_keys_when_it_catches_up() {
    let (here, mut away) = forgotten();
    let all = here.registers().iter().map(|(key, (write_version, value))| Register {
        key: key.clone(),
        version: *write_version,
        value: value.clone(),
    });
    let changes = away.catch_up(Epoch(1), all.collect(), &leader(1)).unwrap();
    assert_eq!(away.registers(), here.registers());
    let forget =
        |change: &crate::durable::Change| matches!(change, crate::durable::Change::Remove { key } if key == "gone");
    assert!(changes.iter().any(forget), "on the disk as well: {changes:?}");
}

/// Steps 2 and 3 must be separate writes. A leader crashes when only its own disk has the watermark. The next leader
/// never finds that watermark, and crashes when the same disk has its voter set and no other disk has a register that
/// it recovered.
#[test]
fn purging_a_tombstone_before_the_watermark_commits_undoes_the_deletion() {
    for at_once in [false, true] {
        let (mut first, mut away) = (store(), store());
        for store in [&mut first, &mut away] {
            write(store, 1, 1, voters(WriteVersion::default(), WriteVersion::default()));
            write(store, 1, 2, put("gone", Some(b"old")));
        }
        // The tombstone is on the first store and on a third one, which is the next leader and is not queried after
        // that.
        write(&mut first, 1, 3, put("gone", None));
        let forgotten = if at_once { stamp(1, 3) } else { WriteVersion::default() };
        write(&mut first, 1, 4, voters(stamp(1, 3), forgotten));
        write(&mut first, 2, 9, voters(WriteVersion::default(), WriteVersion::default()));
        assert_eq!(lives(&merged(&first, &away), "gone"), at_once);
    }
}
