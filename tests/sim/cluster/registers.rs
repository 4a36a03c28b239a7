//! Helpers that encode and decode the core's registers.

use std::collections::BTreeMap;

use quorate_core::cluster::leadership::registers::Registers;
use quorate_core::cluster::{Cluster, Durable};
use quorate_core::records::RUN;
use quorate_proto::message::{Put, VOTERS_KEY, Value, Voters, decode_voters};
use quorate_proto::{Epoch, WriteVersion};

use super::host::RunNumber;

pub(super) fn entry(key: &str, value: Option<Vec<u8>>) -> Put {
    Put { key: key.to_owned(), value: value.map(Value::from) }
}

pub(super) fn write_version(cluster: &Cluster, key: &str) -> Option<WriteVersion> {
    Some(cluster.registers().get(key)?.0)
}

/// Returns the number in a client's register, or `None` if the register is empty or deleted.
pub(super) fn number(cluster: &Cluster, key: &str) -> Option<u64> {
    let (_, value) = cluster.registers().get(key)?;
    Some(u64::from_le_bytes(value.as_ref()?.inline()?.try_into().ok()?))
}

/// Returns the journal in the form that the driver provides.
pub(super) fn journal(registers: &Registers) -> BTreeMap<String, Vec<u8>> {
    let runs = registers.range("run/".to_owned().."run0".to_owned());
    runs.filter_map(|(k, (_, v))| Some((k.clone(), v.as_ref()?.inline()?.to_vec()))).collect()
}

/// The latest run of each task in the journal.
pub(super) fn newest_runs(journal: &BTreeMap<String, Vec<u8>>) -> BTreeMap<usize, (Epoch, RunNumber)> {
    let read = |(key, value): (&String, &Vec<u8>)| {
        let task = task_of(key)?;
        let journal_entry = RUN.decode(value)?;
        let run = u64::from_be_bytes(journal_entry.run.into_bytes()[..8].try_into().ok()?);
        Some((task, (journal_entry.epoch, run)))
    };
    journal.iter().filter_map(read).collect()
}

pub(super) fn task_of(key: &str) -> Option<usize> {
    key.rsplit('/').next()?.strip_prefix('t')?.parse().ok()
}

/// Returns a store's voter set and its version.
pub(super) fn voters(durable: &Durable) -> Option<(WriteVersion, Voters)> {
    let (version, value) = durable.registers.get(VOTERS_KEY)?;
    Some((*version, decode_voters(value.as_ref()?.inline()?).ok()?.0))
}
