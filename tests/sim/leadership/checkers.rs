//! One checker per invariant (docs/internals/protocol.md, "Invariants"). Each reads the facts one by one and reports a
//! violation.
//!
//! The test of each checker feeds it a broken history. The mutations feed it broken code.

mod active_data;
pub(crate) use active_data::{hash_of, value_of};
mod batches;
pub(crate) use batches::second_write;
mod clusters;
mod contents;
mod effects;
mod epochs;
mod fence;
mod given_up;
mod leases;
mod one_actor;
mod promises;
mod silence;
mod stamps;
mod timers;
mod voter_sets;
mod windows;
mod witnesses;

use super::clock::SimTime;
use super::facts::{Fact, Violation};

/// A violated invariant and a description of the violation.
pub(crate) type CheckFailure = (&'static str, String);

/// Checks an invariant against a stream of facts.
pub(crate) trait Checker {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure>;
}

/// The full set of checkers.
#[derive(Default)]
pub(crate) struct Checkers {
    one_actor: one_actor::OneActor,
    promises: promises::Promises,
    stamps: stamps::Stamps,
    active_data: active_data::ActiveData,
    batches: batches::Batches,
    contents: contents::Contents,
    windows: windows::Windows,
    effects: effects::Effects,
    fence: fence::Fence,
    given_up: given_up::GivenUp,
    voter_sets: voter_sets::VoterSets,
    clusters: clusters::Clusters,
    epochs: epochs::Epochs,
    leases: leases::Leases,
    timers: timers::Timers,
    silence: silence::Silence,
    witnesses: witnesses::Witnesses,
}

impl Checkers {
    #[inline]
    pub(crate) fn check(&mut self, fact: &Fact<'_>, at: SimTime) -> Result<(), Violation> {
        // Most facts are of these kinds, and each kind has only one checker.
        let checked = match fact {
            Fact::Output { .. } => self.silence.check(fact),
            Fact::HighestEpoch { .. } => self.epochs.check(fact),
            Fact::FutureDeadline { .. } => self.timers.check(fact),
            _ => self.check_all(fact),
        };
        checked.map_err(|(invariant, text)| Violation { invariant, text, at })
    }

    fn check_all(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        self.one_actor.check(fact)?;
        self.promises.check(fact)?;
        self.stamps.check(fact)?;
        self.active_data.check(fact)?;
        self.batches.check(fact)?;
        self.contents.check(fact)?;
        self.windows.check(fact)?;
        self.effects.check(fact)?;
        self.fence.check(fact)?;
        self.given_up.check(fact)?;
        self.voter_sets.check(fact)?;
        self.clusters.check(fact)?;
        self.epochs.check(fact)?;
        self.leases.check(fact)?;
        self.timers.check(fact)?;
        self.silence.check(fact)?;
        self.witnesses.check(fact)
    }

    /// Returns the data that the final leader's registers must contain.
    pub(crate) fn data(&self) -> &active_data::ActiveData {
        &self.active_data
    }
}

/// Feeds a history to a checker, and returns the invariant that the last fact violates. All earlier facts must pass.
#[cfg(test)]
fn finds(checker: &mut dyn Checker, history: &[Fact<'_>]) -> Option<&'static str> {
    let (last, before) = history.split_last().unwrap();
    for fact in before {
        assert_eq!(checker.check(fact), Ok(()), "too early: {fact:?}");
    }
    checker.check(last).err().map(|(invariant, _)| invariant)
}
