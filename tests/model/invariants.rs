//! An external observer that records a behavior and checks the invariants (docs/internals/protocol.md, "Invariants").
//!
//! As in the simulator's checkers, a value's origin is the version of its first write, and a later value has a higher
//! origin. The observations are part of the model state, because the invariants apply to histories.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::message::{Voter, Voters};
use quorate_proto::{ClusterId, Epoch, Instance, WriteVersion};

use crate::input::Fact;

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Invariants {
    leader_by_epoch: BTreeMap<Epoch, (usize, Instance, u8)>,
    write_hashes: BTreeMap<WriteVersion, u64>,
    origins: BTreeMap<u8, WriteVersion>,
    /// Every leader above this epoch must have at least this origin. `true`: the value was acknowledged (I4); `false`:
    /// it was only served (I5).
    required: BTreeSet<(Epoch, WriteVersion, bool)>,
    /// The data of each leader when it became active.
    active: BTreeMap<Epoch, Option<WriteVersion>>,
    cluster: Option<ClusterId>,
    voter_sets: BTreeMap<WriteVersion, Voters>,
    pub(crate) has_transferred: bool,
    pub(crate) runs: u8,
    pub(crate) broken: BTreeSet<&'static str>,
}

fn majority(size: usize) -> usize {
    size / 2 + 1
}

impl Invariants {
    pub(crate) fn has_leader(&self) -> bool {
        !self.active.is_empty()
    }

    pub(crate) fn leaders(&self) -> usize {
        self.active.len()
    }

    pub(crate) fn has_acknowledged(&self) -> bool {
        self.required.iter().any(|(_, _, acknowledged)| *acknowledged)
    }

    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.cluster.is_some()
    }

    /// Number of different voter sets that were sent.
    pub(crate) fn distinct_sets(&self) -> usize {
        self.voter_sets.values().map(|set| &set.0).collect::<BTreeSet<_>>().len()
    }

    /// Number of different sizes among the voter sets that were sent.
    pub(crate) fn distinct_set_sizes(&self) -> usize {
        self.voter_sets.values().map(|set| set.0.len()).collect::<BTreeSet<_>>().len()
    }

    pub(crate) fn observe(&mut self, host: usize, fact: &Fact, on_disk: &dyn Fn() -> BTreeMap<Voter, WriteVersion>) {
        match fact {
            Fact::Leads { epoch, instance, boot } => {
                let leader = (host, *instance, *boot);
                if *self.leader_by_epoch.entry(*epoch).or_insert(leader) != leader {
                    self.broken.insert("I1");
                }
            }
            Fact::WriteSent { version, content } => {
                if self.write_hashes.entry(*version).or_insert(*content) != content {
                    self.broken.insert("I3");
                }
            }
            Fact::Proposed { value, version } => {
                self.origins.insert(*value, *version);
            }
            Fact::Acknowledged { value } => {
                let Some(origin) = self.origins.get(value).copied() else { return };
                self.require_value(origin.epoch, origin, true);
            }
            Fact::Active { epoch, value, created } => {
                let leader_version = value.and_then(|value| self.origins.get(&value).copied());
                let lacks_second_key = value.is_some_and(|value| !created.contains(&value));
                let lacks_first_key = created.iter().any(|value| leader_version < self.origins.get(value).copied());
                if lacks_first_key || lacks_second_key {
                    self.broken.insert("I16");
                }
                for (required_after, origin, acknowledged) in &self.required {
                    if required_after < epoch && leader_version.is_none_or(|leader_version| leader_version < *origin) {
                        self.broken.insert(if *acknowledged { "I4" } else { "I5" });
                    }
                }
                self.active.insert(*epoch, leader_version);
                // The leader serves its value immediately.
                if let Some(origin) = leader_version {
                    self.require_value(*epoch, origin, false);
                }
            }
            Fact::VotersSent { version, voters } => self.note_voters(*version, voters, &on_disk()),
            Fact::Formed(cluster) => {
                if self.cluster.get_or_insert(*cluster) != cluster {
                    self.broken.insert("I11");
                }
            }
            Fact::Journaled => self.runs = (self.runs + 1).min(2),
            Fact::LeadershipTransferred => self.has_transferred = true,
            Fact::Violation(invariant) => {
                self.broken.insert(invariant);
            }
            Fact::Promised { .. } => {}
        }
    }

    fn require_value(&mut self, required_after: Epoch, origin: WriteVersion, acknowledged: bool) {
        self.required.insert((required_after, origin, acknowledged));
        // A previous leader may acknowledge a write late. Every later leader must already have had the value.
        let lacks = |(epoch, leader_version): (&Epoch, &Option<WriteVersion>)| {
            *epoch > required_after && leader_version.is_none_or(|leader_version| leader_version < origin)
        };
        if self.active.iter().any(lacks) {
            self.broken.insert(if acknowledged { "I4" } else { "I5" });
        }
    }

    /// Checks that quorums of consecutive voter sets intersect, as the simulator does (I10).
    fn note_voters(&mut self, version: WriteVersion, voters: &Voters, on_disk: &BTreeMap<Voter, WriteVersion>) {
        let before = self.voter_sets.range(..version).next_back().map(|(s, v)| (*s, v.clone()));
        self.voter_sets.insert(version, voters.clone());
        let Some((old_version, old)) = before else { return };
        let all: BTreeSet<&Voter> = old.0.iter().chain(&voters.0).collect();
        let intersect = all.len() < majority(old.0.len()) + majority(voters.0.len());
        let persisted_count =
            old.0.iter().filter(|voter| on_disk.get(voter).is_some_and(|had| *had >= old_version)).count();
        let is_premature =
            old_version.epoch == version.epoch && old != *voters && persisted_count < majority(old.0.len());
        if !intersect || is_premature {
            self.broken.insert("I10");
        }
    }
}
