//! How a task is retried after a failed run, so that a temporarily unreachable device does not stay out of date.
//!
//! The policy is derived from the stored definition, so every leader and `config check` get the same one.

use std::time::Duration;

use super::Trigger;
use crate::definition::TaskSpec;
use crate::definition::spec::RetryLater;

/// The first and the longest delay of the default policy. With one attempt each, a device sees as many logins in the first
/// hour as with three attempts and the stored defaults.
pub(super) const DEFAULT_BASE: Duration = Duration::from_secs(10);
const DEFAULT_CAP: Duration = Duration::from_mins(5);

/// The backoff after which a failed task runs again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backoff {
    /// There is none. The task waits for its next trigger, scheduled run or repeat.
    None,
    /// Nothing is configured and the task is never parked. Its retries come soon, and make one attempt each.
    Default,
    /// The delay grows from `retry_later_base` to `retry_later_cap`.
    Stored,
}

/// When a failed task runs again, with how many attempts, and who is told if that fails too.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    backoff: Backoff,
    stored: RetryLater,
    /// The number of further attempts in a run.
    retries: u32,
    /// The interval at which a command [repeats](TaskSpec::repeats).
    repeat_interval: Option<Duration>,
    /// Whether the task is a command without `retry_later = true`, so that no operator asked for its retries.
    is_unrequested: bool,
    runs_only_on_schedule: bool,
}

/// The failed runs that determine a task's backoff.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailureStreak {
    /// The number of consecutive failed runs.
    pub(super) runs: u32,
    /// How many of them were retries of an earlier one.
    pub(super) retries: u32,
    /// Whether the latest one lost an apply, so that each further run may duplicate resources.
    pub(super) has_lost_apply: bool,
}

impl RetryPolicy {
    /// Derives a task's policy. By default, a task that watches data is retried, except for a command with `retries = 0`,
    /// which may not be safe to repeat.
    pub fn of(spec: &TaskSpec) -> Self {
        let stored = spec.run.retry_later;
        let may_repeat = spec.module().is_some() || spec.retry.retries > 0;
        let backoff = if !stored.enabled.unwrap_or(may_repeat && spec.condition.watches_data()) {
            Backoff::None
        } else if stored.is_default() && spec.park.is_none() {
            Backoff::Default
        } else {
            Backoff::Stored
        };
        Self {
            backoff,
            stored,
            retries: spec.retry.retries,
            repeat_interval: spec.run.drift.filter(|_| spec.repeats()).map(|drift| drift.every),
            is_unrequested: spec.module().is_none() && stored.enabled != Some(true),
            runs_only_on_schedule: spec.runs_only_on_schedule(),
        }
    }

    /// Returns the backoff that the task uses.
    pub fn backoff(self) -> Backoff {
        self.backoff
    }

    /// Whether a failed task runs again without a trigger.
    pub(super) fn is_automatic(self) -> bool {
        self.backoff != Backoff::None || self.repeat_interval.is_some()
    }

    /// Whether a failure needs attention at once, although the task is retried.
    pub(super) fn failure_needs_attention(self) -> bool {
        self.is_unrequested && self.is_automatic()
    }

    /// Whether the previous failure remains the reason that the task is out of sync during a run with this trigger.
    pub(super) fn is_quiet_retry(self, trigger: Trigger) -> bool {
        trigger == Trigger::Retry && self.failure_needs_attention() || self.is_repeat(trigger)
    }

    /// Whether a failed run with this trigger sends a notification if the previous run failed too.
    pub fn notifies_again(self, trigger: Trigger) -> bool {
        !(trigger == Trigger::Retry && self.backoff == Backoff::Default || self.is_quiet_retry(trigger))
    }

    /// Whether a failed run with this trigger counts toward `park_after`.
    pub(super) fn counts_toward_parking(self, trigger: Option<Trigger>) -> bool {
        !(trigger == Some(Trigger::Retry) && self.is_unrequested)
    }

    /// Whether the return of Vault repeats a failed run with this trigger. A schedule may be what keeps the task from
    /// changing a device at other times.
    pub(super) fn follows_vault(self, trigger: Option<Trigger>) -> bool {
        self.stored.enabled == Some(true) || trigger != Some(Trigger::Schedule) && !self.runs_only_on_schedule
    }

    /// Returns how many further attempts an automatic run makes after these failures. A repeat makes none, or a failing
    /// device would see several times the logins of a healthy one.
    pub(super) fn retries_in_run(self, trigger: Trigger, failures: FailureStreak) -> u32 {
        let has_one_attempt = if trigger == Trigger::Retry {
            let is_timed_by_repeat = self.repeat_interval.is_some() && self.delay(failures) == self.repeat_interval;
            self.backoff == Backoff::Default || is_timed_by_repeat
        } else {
            self.is_repeat(trigger) && failures.runs > 0
        };
        if has_one_attempt { 0 } else { self.retries }
    }

    /// Returns the delay after these failures, or `None` if the task waits for its next trigger. Only retries double the
    /// default backoff, so that it stays below the length of the outage however many changes arrive.
    pub(super) fn delay(self, failures: FailureStreak) -> Option<Duration> {
        let (base, cap, doublings) = match self.backoff {
            Backoff::None => return self.repeat_interval,
            Backoff::Default if !failures.has_lost_apply => (DEFAULT_BASE, DEFAULT_CAP, failures.retries),
            Backoff::Default | Backoff::Stored => (self.stored.base, self.stored.cap, failures.runs.saturating_sub(1)),
        };
        let backoff = base.saturating_mul(1 << doublings.min(31)).min(cap);
        Some(self.repeat_interval.map_or(backoff, |interval| interval.min(backoff)))
    }

    fn is_repeat(self, trigger: Trigger) -> bool {
        trigger == Trigger::Drift && self.repeat_interval.is_some()
    }
}
