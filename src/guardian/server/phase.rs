//! The state machine for stopping a run: SIGINT, grace period, SIGKILL, exited. Pure: takes the processes and the time,
//! and returns the signal to send.

use std::time::Duration;

use quorate_cluster::Now;

use crate::message::ExitCause;

/// The time between SIGTERM and SIGKILL for processes that outlive the main process. Long enough for a plugin to exit
/// cleanly, and short enough not to delay the next run.
pub(super) const LEFTOVER_GRACE: Duration = Duration::from_millis(500);

/// A run's lifecycle phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// The run is in progress.
    Running,
    /// The run was sent SIGINT.
    Interrupted { cause: ExitCause, since: Now, grace: Duration },
    /// The main process has exited (and its group, after an interrupt). The remaining processes were sent SIGTERM.
    Leftovers { cause: ExitCause, since: Now, grace: Duration },
    /// The remaining processes are sent SIGKILL repeatedly.
    Killing { cause: ExitCause, since: Now },
}

/// A run's processes, as found by one scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ScanSummary {
    /// Whether the main process has yet to be reaped.
    pub(super) has_main: bool,
    /// Number of live processes in the main process's group.
    pub(super) group_count: usize,
    /// Total number of live processes.
    pub(super) total_count: usize,
}

/// The next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Do nothing yet.
    Wait,
    /// Send SIGTERM to the remaining processes.
    Terminate,
    /// Send SIGKILL to the remaining processes.
    Kill,
    /// No processes remain.
    Finish,
}

impl Phase {
    /// Starts stopping the run. Returns whether to send SIGINT, which is true at most once per run.
    pub(super) fn stop(&mut self, cause: ExitCause, grace: Duration, now: Now) -> bool {
        match self {
            Self::Running => {
                *self = Self::Interrupted { cause, since: now, grace };
                true
            }
            // Keep the first cause, but let a shorter grace period take precedence.
            Self::Interrupted { since, grace: current_grace, .. }
            | Self::Leftovers { since, grace: current_grace, .. } => {
                *current_grace = (*current_grace).min(now.since(*since) + grace);
                false
            }
            Self::Killing { .. } => false,
        }
    }

    /// Skips straight to SIGKILL because the lease expired too long ago. Returns whether the phase changed.
    pub(super) fn kill(&mut self, now: Now) -> bool {
        let cause = match self {
            Self::Running => ExitCause::Deadline,
            Self::Interrupted { .. } | Self::Leftovers { .. } => self.cause(),
            Self::Killing { .. } => return false,
        };
        *self = Self::Killing { cause, since: now };
        true
    }

    /// Returns the time until SIGINT is resent, which is min(1 s, grace / 2) after the first.
    pub(super) fn until_second_interrupt(&self, now: Now) -> Option<Duration> {
        let Self::Interrupted { since, grace, .. } = self else { return None };
        Some(Duration::from_secs(1).min(*grace / 2).saturating_sub(now.since(*since)))
    }

    /// Whether a full process scan is needed, rather than only checking the main process and the time.
    pub(super) fn needs_scan(&self, has_main: bool, now: Now) -> bool {
        match self {
            Self::Running => !has_main,
            Self::Interrupted { since, grace, .. } => !has_main || now.since(*since) >= *grace,
            Self::Leftovers { .. } | Self::Killing { .. } => true,
        }
    }

    /// Moves to the next phase, if it is time.
    pub(super) fn advance(&mut self, scan: ScanSummary, now: Now) -> Action {
        if !scan.has_main && scan.total_count == 0 {
            return Action::Finish;
        }
        match self {
            Self::Running if !scan.has_main => {
                *self = Self::Leftovers { cause: ExitCause::Natural, since: now, grace: LEFTOVER_GRACE };
                Action::Terminate
            }
            Self::Interrupted { cause, since, grace } | Self::Leftovers { cause, since, grace }
                if now.since(*since) >= *grace =>
            {
                *self = Self::Killing { cause: cause.clone(), since: now };
                Action::Kill
            }
            Self::Interrupted { cause, since, grace } if !scan.has_main && scan.group_count == 0 => {
                let remaining = grace.saturating_sub(now.since(*since)).min(LEFTOVER_GRACE);
                *self = Self::Leftovers { cause: cause.clone(), since: now, grace: remaining };
                Action::Terminate
            }
            Self::Running | Self::Interrupted { .. } | Self::Leftovers { .. } => Action::Wait,
            Self::Killing { .. } => Action::Kill,
        }
    }

    /// Returns the time until the next scan or decision, or `None` if only an event can change the phase.
    pub(super) fn poll_timeout(&self, has_main: bool, now: Now) -> Option<(Duration, &'static str)> {
        /// Interval of scans for remaining processes. A scan reads every process on the machine.
        const SCAN_INTERVAL: Duration = Duration::from_millis(50);
        /// The initial SIGKILL interval. The slow interval applies later, to processes that are stuck in the kernel or
        /// belong to another user.
        const KILL_INTERVAL: Duration = Duration::from_millis(5);
        const SLOW_KILL_INTERVAL: Duration = Duration::from_millis(250);
        match self {
            // Only happens if the scan after the main process exited failed.
            Self::Running => (!has_main).then_some((KILL_INTERVAL, "main process exited")),
            Self::Interrupted { since, grace, .. } if has_main => {
                Some((grace.saturating_sub(now.since(*since)), "grace period expired"))
            }
            Self::Interrupted { since, grace, .. } | Self::Leftovers { since, grace, .. } => {
                Some((grace.saturating_sub(now.since(*since)).min(SCAN_INTERVAL), "scan remaining processes"))
            }
            Self::Killing { .. } if self.is_urgent(now) => Some((KILL_INTERVAL, "kill remaining processes")),
            Self::Killing { .. } => Some((SLOW_KILL_INTERVAL, "retry killing stuck processes")),
        }
    }

    /// Whether to kill in quick rounds, which applies during the first second.
    pub(super) fn is_urgent(&self, now: Now) -> bool {
        matches!(self, Self::Killing { since, .. } if now.since(*since) < Duration::from_secs(1))
    }

    /// Returns why the run exited.
    pub(super) fn cause(&self) -> ExitCause {
        match self {
            Self::Running => ExitCause::Natural,
            Self::Interrupted { cause, .. } | Self::Leftovers { cause, .. } | Self::Killing { cause, .. } => {
                cause.clone()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(10);

    fn at(ms: u64) -> Now {
        Now { mono: Duration::from_millis(ms), boot: Duration::from_millis(ms) }
    }

    fn seen(has_main: bool, group_count: usize, total_count: usize) -> ScanSummary {
        ScanSummary { has_main, group_count, total_count }
    }

    #[test]
    fn a_run_that_exits_naturally_finishes_immediately() {
        let mut phase = Phase::Running;
        assert_eq!(phase.advance(seen(true, 1, 1), at(0)), Action::Wait);
        assert_eq!(phase.advance(seen(false, 0, 0), at(1)), Action::Finish);
        assert_eq!(phase.cause(), ExitCause::Natural);
    }

    #[test]
    fn leftover_processes_are_terminated_then_killed() {
        let mut phase = Phase::Running;
        assert_eq!(phase.advance(seen(false, 1, 2), at(0)), Action::Terminate);
        assert_eq!(phase.advance(seen(false, 1, 2), at(499)), Action::Wait);
        assert_eq!(phase.advance(seen(false, 1, 1), at(500)), Action::Kill);
        assert_eq!(phase.advance(seen(false, 0, 1), at(505)), Action::Kill);
        assert_eq!(phase.advance(seen(false, 0, 0), at(510)), Action::Finish);
        assert_eq!(phase.cause(), ExitCause::Natural);
    }

    #[test]
    fn an_interrupted_run_is_killed_exactly_when_its_grace_period_expires() {
        let mut phase = Phase::Running;
        assert!(phase.stop(ExitCause::Deadline, GRACE, at(0)));
        assert_eq!(phase.advance(seen(true, 1, 1), at(9_999)), Action::Wait);
        assert_eq!(phase.advance(seen(true, 1, 1), at(10_000)), Action::Kill);
        assert_eq!(phase.cause(), ExitCause::Deadline);
    }

    #[test]
    fn the_process_group_keeps_its_grace_period_if_the_wrapper_exits_first() {
        let mut phase = Phase::Running;
        phase.stop(ExitCause::AgentGone, GRACE, at(0));
        assert_eq!(phase.advance(seen(false, 1, 2), at(100)), Action::Wait);
        assert_eq!(phase.advance(seen(false, 0, 1), at(200)), Action::Terminate, "the group is gone, a daemon is left");
        assert_eq!(phase.advance(seen(false, 0, 1), at(700)), Action::Kill);
    }

    #[test]
    fn a_second_stop_sends_no_second_interrupt_and_can_only_shorten() {
        let mut phase = Phase::Running;
        phase.stop(ExitCause::Deadline, GRACE, at(0));
        assert!(!phase.stop(ExitCause::AgentGone, Duration::from_mins(1), at(1_000)));
        assert_eq!(phase.advance(seen(true, 1, 1), at(10_000 - 1)), Action::Wait);
        assert!(!phase.stop(ExitCause::Stop("now".into()), Duration::ZERO, at(2_000)));
        assert_eq!(phase.advance(seen(true, 1, 1), at(2_000)), Action::Kill);
        assert_eq!(phase.cause(), ExitCause::Deadline, "the first cause stays");
    }

    #[test]
    fn an_unkillable_process_is_retried_slowly_for_ever() {
        let mut phase = Phase::Running;
        phase.stop(ExitCause::Deadline, Duration::ZERO, at(0));
        assert_eq!(phase.advance(seen(true, 1, 1), at(0)), Action::Kill);
        assert!(phase.is_urgent(at(999)) && !phase.is_urgent(at(1_000)));
        assert_eq!(phase.advance(seen(true, 1, 1), at(1_000_000)), Action::Kill);
        assert!(phase.poll_timeout(true, at(1_000_000)).is_some_and(|(after, _)| after >= Duration::from_millis(100)));
    }

    #[test]
    fn system_suspend_counts_toward_the_grace_period() {
        let mut phase = Phase::Running;
        phase.stop(ExitCause::Deadline, GRACE, at(0));
        let resumed = Now { boot: Duration::from_hours(1), ..at(1) };
        assert_eq!(phase.advance(seen(true, 1, 1), resumed), Action::Kill);
    }
}
