//! Tracks scheduled commands that succeeded but whose agent could not store the result (docs/internals/protocol.md,
//! O16).
//!
//! A scheduled command must not run twice for one scheduled time. Its agent therefore reports the success to the
//! voters, or the guardian does if the agent is dead or hung. Each voter remembers the report, because it may become
//! the leader that finds the unfinished run in the journal. Each voter also forwards the report, because that leader
//! may be the dead agent after a restart. The restarted agent also reads the success from its data directory, in case
//! no voter received it.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;

use crate::cluster::RunSuccess;
use crate::rules::Rules;
use crate::task::{RunId, StartAttempt};

/// The maximum number of successes to remember: enough for all runs of sixteen guardians.
const MAX_REPORTS: usize = 1024;
/// The interval at which this agent broadcasts the successes.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(100);
/// How many times to broadcast a success once the next leader is known. Until then, this agent may be partitioned.
const BROADCAST_COUNT: u8 = 3;

/// Returns the report to send to the voters if this attempt succeeds but its agent cannot store the result.
pub fn success_report_for(start: &StartAttempt, rules: Rules) -> Option<RunSuccess> {
    start
        .reports_late_success(rules)
        .then(|| RunSuccess { run: start.run, ticket: start.tickets.iter().max().copied() })
}

/// A success that this agent knows about.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReportedSuccess {
    pub(crate) success: RunSuccess,
    /// When this agent first learned of the success.
    pub(crate) received_at: Timestamp,
    /// Whether this agent executed the run.
    is_local: bool,
    broadcasts_left: u8,
}

/// The successes that this agent knows about, and when it next broadcasts them.
#[derive(Debug, Default)]
pub(crate) struct Successes {
    /// Oldest first.
    reports: VecDeque<ReportedSuccess>,
    /// The time of the next broadcast, or `None` if none is pending.
    broadcast_at: Option<Duration>,
}

impl Successes {
    /// Records a success and schedules its broadcast to the voters. `is_local` means that this agent executed the run
    /// and lost leadership.
    pub(crate) fn record(&mut self, success: RunSuccess, is_local: bool, received_at: Timestamp) {
        let reported = ReportedSuccess { success, received_at, is_local, broadcasts_left: BROADCAST_COUNT };
        match self.reports.iter_mut().find(|it| it.success.run == success.run) {
            Some(existing) if is_local => *existing = ReportedSuccess { received_at: existing.received_at, ..reported },
            Some(_) => return,
            None => self.reports.push_back(reported),
        }
        self.reports.drain(..self.reports.len().saturating_sub(MAX_REPORTS));
        self.broadcast_at = Some(Duration::ZERO);
    }

    pub(crate) fn for_run(&self, run: RunId) -> Option<ReportedSuccess> {
        self.reports.iter().find(|it| it.success.run == run).copied()
    }

    /// Returns the successes to broadcast now. `has_leader` is whether this agent knows of a leader.
    pub(crate) fn take_due(&mut self, has_leader: bool, now: Duration) -> Vec<RunSuccess> {
        if self.broadcast_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let mut due = Vec::new();
        for reported in &mut self.reports {
            reported.is_local &= reported.broadcasts_left > 0;
            due.extend((reported.broadcasts_left > 0).then_some(reported.success));
            reported.broadcasts_left = reported.broadcasts_left.saturating_sub(has_leader.into());
        }
        self.broadcast_at = (!due.is_empty()).then_some(now + BROADCAST_INTERVAL);
        due
    }

    /// Whether all broadcasts for this agent's own successful runs have been sent.
    pub(crate) fn local_broadcasts_done(&self) -> bool {
        self.broadcast_at.is_none() || !self.reports.iter().any(|it| it.is_local)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.broadcast_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn success(number: u128) -> RunSuccess {
        RunSuccess { run: RunId::from_u128(number), ticket: None }
    }

    #[test]
    fn a_success_is_broadcast_until_sent_three_times_while_a_leader_exists() {
        let mut successes = Successes::default();
        successes.record(success(1), true, Timestamp::UNIX_EPOCH);
        let mut told = |has_leader, periods| {
            successes.record(success(1), false, Timestamp::UNIX_EPOCH);
            (successes.take_due(has_leader, BROADCAST_INTERVAL * periods).len(), successes.local_broadcasts_done())
        };
        assert!((0..50).all(|periods| told(false, periods) == (1, false)));
        let with_leader: Vec<_> = (50..55).map(|periods| told(true, periods)).collect();
        assert_eq!(with_leader, [(1, false), (1, false), (1, false), (0, true), (0, true)]);
    }

    #[test]
    fn the_oldest_success_is_evicted() {
        let mut successes = Successes::default();
        for number in 0..=MAX_REPORTS as u128 {
            successes.record(success(number), false, Timestamp::UNIX_EPOCH);
        }
        assert_eq!([0, 1].map(|number| successes.for_run(success(number).run).is_some()), [false, true]);
    }
}
