//! The replicated record of the members that left or lost their votes. It decides whose absence is no problem, and which
//! former voters count as new. No safety rule depends on it.
//!
//! Agents share no clock, so the record measures time in *ticks*, which the leader counts and stores. An election or a
//! restart therefore delays a deadline by at most one tick. `voters::turnover` decides what the leader records.

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::{INLINE_MAX, Put, Value, Voter};
use quorate_proto::{Generation, Instance, codec};

use super::registers::{DEPARTURES_KEY, Registers};

/// The number of ticks for which a member is new (`Settings::replace_after`, ten minutes).
pub(super) const NEW_TICKS: u8 = 20;
/// The number of ticks after which a former voter that still runs is an ordinary spare (an hour). A rollout may take
/// much longer than ten minutes to reach its machine.
const SPARE_TICKS: u8 = 6 * NEW_TICKS;

/// A member that left or lost its vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct Departure {
    pub(super) member: Voter,
    /// Whether an operator removed the member, or a new agent took its vote.
    pub(super) is_retired: bool,
    /// Whether the member was running when a lower ID took its vote.
    pub(super) is_displaced: bool,
    /// The member's process at that time, if it was running.
    pub(super) generation: Option<Generation>,
    /// The ticks since then in which the member was in service or counted as new.
    pub(super) ticks: u8,
}

impl Departure {
    pub(super) fn counts_as_new(&self) -> bool {
        self.is_displaced && self.ticks < NEW_TICKS
    }

    /// Whether the member, which is in service with this process, has returned or has stayed as a spare.
    pub(super) fn is_outdated_by(&self, generation: Generation) -> bool {
        !self.counts_as_new() && (self.generation != Some(generation) || self.ticks >= SPARE_TICKS)
    }
}

/// The value of [`DEPARTURES_KEY`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) struct Departures {
    /// The latest departures first.
    pub(super) entries: Vec<Departure>,
    /// How many voters are expected to go, because new agents got their votes first: in a swap, or because a rollout
    /// made the voter set grow.
    pub(super) expected: u8,
    /// The remaining ticks in which the latest of those agents is new.
    pub(super) expected_for_ticks: u8,
}

impl Departures {
    /// Reads the record. Skips the entries of `voters`, which earlier releases did not remove.
    pub(super) fn read(registers: &Registers, voters: &[Voter]) -> Self {
        let stored = registers.get(DEPARTURES_KEY).and_then(|(_, value)| value.as_ref()?.inline());
        let mut record: Self = stored.and_then(|bytes| codec::decode_frame(bytes).ok()).unwrap_or_default();
        record.entries.retain(|entry| !voters.contains(&entry.member));
        record
    }

    pub(super) fn put(&self) -> Option<Put> {
        Some(Put { key: DEPARTURES_KEY.to_owned(), value: Some(Value::from(codec::encode(self).ok()?)) })
    }

    /// Adds or replaces a member's entry. Drops the oldest entries that do not fit into an inline value.
    pub(super) fn insert(&mut self, departure: Departure) {
        self.entries.retain(|entry| entry.member != departure.member);
        self.entries.insert(0, departure);
        while codec::encode(&*self).is_ok_and(|bytes| bytes.len() > INLINE_MAX) {
            self.entries.pop();
        }
    }

    /// Returns the members whose absence is no problem.
    pub(super) fn retired(&self) -> impl Iterator<Item = &Voter> {
        self.entries.iter().filter(|entry| entry.is_retired).map(|entry| &entry.member)
    }

    pub(super) fn counts_as_new(&self, learner: Instance) -> bool {
        self.entries.iter().any(|entry| entry.counts_as_new() && entry.member.instance == learner)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::WriteVersion;

    use super::*;
    use crate::leadership::fixtures::process;

    #[test]
    fn the_record_keeps_the_latest_departures_and_never_lists_a_voter() {
        let voter = |number| Voter { id: process(number).id, instance: process(number).instance };
        let mut record = Departures::default();
        for member in (1..=200).chain([199]).map(voter) {
            record.insert(Departure { member, is_retired: true, is_displaced: false, generation: None, ticks: 0 });
        }
        let Put { key, value } = record.put().unwrap();
        assert!(value.as_ref().unwrap().len() <= INLINE_MAX);
        let stored = Departures::read(&[(key, (WriteVersion::default(), value))].into(), &[voter(200)]);
        assert!(stored.retired().take(50).cloned().eq((150..=199).rev().map(voter)));
    }
}
