//! Successes of scheduled commands that their agent could not store (docs/protocol.md, O16).
//!
//! Such a command must not run twice for one tick. So its agent tells the voters, or its guardian does if the agent is dead
//! or hangs. Each voter remembers that, because it may be the leader that finds the run without an end in the journal.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::MemberId;

use crate::task::RunId;

/// Limit of remembered successes: all runs of sixteen guardians.
const HEARD_MAX: usize = 1024;
/// Interval at which this agent tells its own.
const TELL_PERIOD: Duration = Duration::from_millis(100);
/// How often it tells one after it has heard of the next leader. Before that it may be cut off.
const TELLINGS: u8 = 3;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Successes {
    /// Each with its executor and the time at which this agent first heard of it, oldest first.
    heard: VecDeque<(RunId, MemberId, DateTime<Local>)>,
    /// Those of this agent, and how often each is still told.
    own: BTreeMap<RunId, u8>,
    tell_at: Duration,
}

impl Successes {
    pub(super) fn note(&mut self, run: RunId, by: &MemberId, at: DateTime<Local>) {
        if self.end_of(run, by).is_some() {
            return;
        }
        if self.heard.len() >= HEARD_MAX {
            self.heard.pop_front();
        }
        self.heard.push_back((run, by.clone(), at));
    }

    /// This agent has executed the run, and has lost its leadership.
    pub(super) fn note_own(&mut self, run: RunId, me: &MemberId, at: DateTime<Local>) {
        self.note(run, me, at);
        self.own.insert(run, TELLINGS);
        self.tell_at = Duration::ZERO;
    }

    /// When this run has succeeded, if its executor says so.
    pub(super) fn end_of(&self, run: RunId, executor: &MemberId) -> Option<DateTime<Local>> {
        self.heard.iter().find(|(id, by, _)| *id == run && by == executor).map(|(.., at)| *at)
    }

    /// The runs to tell now. `has_leader`: this agent knows one.
    pub(super) fn take_due(&mut self, has_leader: bool, now: Duration) -> Vec<RunId> {
        if self.poll_timeout().is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.tell_at = now + TELL_PERIOD;
        self.own.retain(|_, left| *left > 0);
        for left in self.own.values_mut() {
            *left -= u8::from(has_leader);
        }
        self.own.keys().copied().collect()
    }

    /// Whether the voters have had every chance to hear the successes of this agent.
    pub(super) fn are_told(&self) -> bool {
        self.own.is_empty()
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        (!self.are_told()).then_some(self.tell_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_own_success_is_told_until_a_leader_could_hear_it_three_times() {
        let (mut successes, run, me) = (Successes::default(), RunId::from_u128(1), MemberId::new("a1").unwrap());
        successes.note_own(run, &me, DateTime::UNIX_EPOCH.into());
        let mut told = |has_leader, periods| successes.take_due(has_leader, TELL_PERIOD * periods).len();
        assert_eq!((0..50).map(|periods| told(false, periods)).sum::<usize>(), 50);
        assert_eq!((50..55).map(|periods| told(true, periods)).collect::<Vec<_>>(), [1, 1, 1, 0, 0]);
        assert!(successes.are_told());
    }

    #[test]
    fn only_the_executor_of_a_run_is_believed_and_the_oldest_success_is_forgotten() {
        let (mut successes, [a1, a2]) = (Successes::default(), ["a1", "a2"].map(|id| MemberId::new(id).unwrap()));
        for number in 0..=HEARD_MAX as u128 {
            successes.note(RunId::from_u128(number), &a1, DateTime::UNIX_EPOCH.into());
        }
        let is_known = |number, by| successes.end_of(RunId::from_u128(number), by).is_some();
        assert_eq!((is_known(0, &a1), is_known(1, &a1), is_known(1, &a2)), (false, true, false));
    }
}
