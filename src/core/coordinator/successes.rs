//! Successes of scheduled commands that their agent could not store (docs/protocol.md, O16).
//!
//! Such a command must not run twice for one tick. So its agent tells the voters, or its guardian does if the agent is dead
//! or hangs. Each voter remembers that, because it may be the leader that finds the run without an end in the journal. It
//! also passes it on, because that leader may be the next process of the dead agent. That process also finds the
//! success in its data directory, in case no voter has heard it.

use std::collections::VecDeque;
use std::time::Duration;

use chrono::{DateTime, Local};

use crate::cluster::Success;
use crate::rules::Rules;
use crate::task::{RunId, Start};

/// Limit of remembered successes: all runs of sixteen guardians.
const HEARD_MAX: usize = 1024;
/// Interval at which this agent tells them.
const TELL_PERIOD: Duration = Duration::from_millis(100);
/// How often it tells one after it has heard of the next leader. Before that it may be cut off.
const TELLINGS: u8 = 3;

/// What the voters hear if this attempt succeeds and its agent cannot store that.
pub fn success_of(start: &Start, rules: Rules) -> Option<Success> {
    start.tells_success(rules).then(|| Success { run: start.run, ticket: start.tickets.iter().max().copied() })
}

/// A success that this agent knows.
#[derive(Debug, Clone, Copy)]
pub(super) struct Heard {
    pub(super) success: Success,
    /// When it first heard of it.
    pub(super) at: DateTime<Local>,
    /// It has executed the run.
    is_own: bool,
    tellings_left: u8,
}

/// The successes that this agent has heard of, and when it next passes them on.
#[derive(Debug, Default)]
pub(super) struct Successes {
    /// Oldest first.
    heard: VecDeque<Heard>,
    /// `None`: all are told.
    tell_at: Option<Duration>,
}

impl Successes {
    /// Remembers a success, and has it told to the voters. `is_own`: this agent has executed the run, and has lost its leadership.
    pub(super) fn note(&mut self, success: Success, is_own: bool, at: DateTime<Local>) {
        let heard = Heard { success, at, is_own, tellings_left: TELLINGS };
        match self.heard.iter_mut().find(|it| it.success.run == success.run) {
            Some(known) if is_own => *known = Heard { at: known.at, ..heard },
            Some(_) => return,
            None => self.heard.push_back(heard),
        }
        self.heard.drain(..self.heard.len().saturating_sub(HEARD_MAX));
        self.tell_at = Some(Duration::ZERO);
    }

    pub(super) fn of(&self, run: RunId) -> Option<Heard> {
        self.heard.iter().find(|it| it.success.run == run).copied()
    }

    /// The successes to tell now. `has_leader`: this agent knows one.
    pub(super) fn take_due(&mut self, has_leader: bool, now: Duration) -> Vec<Success> {
        if self.tell_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let mut due = Vec::new();
        for heard in &mut self.heard {
            heard.is_own &= heard.tellings_left > 0;
            due.extend((heard.tellings_left > 0).then_some(heard.success));
            heard.tellings_left = heard.tellings_left.saturating_sub(has_leader.into());
        }
        self.tell_at = (!due.is_empty()).then_some(now + TELL_PERIOD);
        due
    }

    /// Whether the voters have had every chance to hear the successes of this agent's own runs.
    pub(super) fn own_are_told(&self) -> bool {
        self.tell_at.is_none() || !self.heard.iter().any(|it| it.is_own)
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.tell_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn success(number: u128) -> Success {
        Success { run: RunId::from_u128(number), ticket: None }
    }

    #[test]
    fn a_success_is_told_until_a_leader_could_hear_it_three_times() {
        let mut successes = Successes::default();
        successes.note(success(1), true, DateTime::UNIX_EPOCH.into());
        let mut told = |has_leader, periods| {
            successes.note(success(1), false, DateTime::UNIX_EPOCH.into());
            (successes.take_due(has_leader, TELL_PERIOD * periods).len(), successes.own_are_told())
        };
        assert!((0..50).all(|periods| told(false, periods) == (1, false)));
        let with_leader: Vec<_> = (50..55).map(|periods| told(true, periods)).collect();
        assert_eq!(with_leader, [(1, false), (1, false), (1, false), (0, true), (0, true)]);
    }

    #[test]
    fn the_oldest_success_is_forgotten() {
        let mut successes = Successes::default();
        for number in 0..=HEARD_MAX as u128 {
            successes.note(success(number), false, DateTime::UNIX_EPOCH.into());
        }
        assert_eq!([0, 1].map(|number| successes.of(success(number).run).is_some()), [false, true]);
    }
}
