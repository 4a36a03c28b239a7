//! Change windows. They are a function of the wall clock, so nothing is stored and every leader computes the same
//! result.

use std::time::Duration;

use jiff::Timestamp;

use crate::definition::Cron;
use crate::time::UTC;

/// The maximum number of openings to search for an allowed time, because `never_in` may cover all of them.
const MAX_SEARCH_STEPS: usize = 2_000;

/// A `window` block: a change window that opens on a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Window {
    /// The schedule on which the window opens, including its time zone.
    pub cron: Cron,
    /// How long the window stays open, regardless of daylight saving time changes.
    pub duration: Duration,
}

impl Window {
    /// Returns the start and end of the current and future openings as of `at`.
    pub fn openings(&self, at: Timestamp) -> impl Iterator<Item = (Timestamp, Timestamp)> {
        std::iter::successors(self.next_opening(at), |(_, end)| self.next_opening(*end))
    }

    /// Returns the first opening that closes after `at`.
    fn next_opening(&self, at: Timestamp) -> Option<(Timestamp, Timestamp)> {
        let start = self.cron.next_after(at.checked_sub(self.duration).ok()?, &UTC)?;
        Some((start, start.checked_add(self.duration).ok()?))
    }
}

/// The windows of one task, with their names.
#[derive(Debug)]
pub struct TaskWindows<'a> {
    pub(super) only_in: Vec<(&'a String, &'a Window)>,
    pub(super) never_in: Vec<(&'a String, &'a Window)>,
}

/// Why and until when a task's windows block it from applying.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClosedWindow {
    /// A human-readable reason that identifies the window.
    pub reason: String,
    /// The earliest time at which the task might apply, or `None` if it never can.
    pub until: Option<Timestamp>,
    /// Whether the task may apply at `until`. If `false`, the search gave up at that time.
    pub is_exact: bool,
}

impl TaskWindows<'_> {
    /// Returns why the task may not apply at `now`, or `None` if it may.
    pub fn blocked_at(&self, now: Timestamp) -> Option<ClosedWindow> {
        let reason = match self.active_blackout(now) {
            Some((name, _)) => format!("the task never applies in window '{name}', which is open"),
            None if self.allowed_from(now) == Some(now) => return None,
            None => {
                let names: Vec<String> = self.only_in.iter().map(|(name, _)| format!("'{name}'")).collect();
                format!("the task applies only in window {}", names.join(" or "))
            }
        };
        let mut cursor = now;
        for _ in 0..MAX_SEARCH_STEPS {
            let Some(allowed_at) = self.allowed_from(cursor) else {
                return Some(ClosedWindow { reason, until: None, is_exact: false });
            };
            let Some((_, end)) = self.active_blackout(allowed_at) else {
                return Some(ClosedWindow { reason, until: Some(allowed_at), is_exact: true });
            };
            cursor = end;
        }
        Some(ClosedWindow { reason, until: Some(cursor), is_exact: false })
    }

    /// When one of the windows next opens or closes.
    pub fn next_change(&self, now: Timestamp) -> Option<Timestamp> {
        let spans = self.only_in.iter().chain(&self.never_in).filter_map(|(_, window)| window.next_opening(now));
        spans.map(|(start, end)| if start > now { start } else { end }).min()
    }

    /// Returns the first time at or after `at` that `only_in` allows.
    fn allowed_from(&self, at: Timestamp) -> Option<Timestamp> {
        if self.only_in.is_empty() {
            return Some(at);
        }
        self.only_in.iter().filter_map(|(_, window)| Some(window.next_opening(at)?.0.max(at))).min()
    }

    /// Returns a `never_in` window that is open at `at`, and when it closes.
    fn active_blackout(&self, at: Timestamp) -> Option<(&String, Timestamp)> {
        let spans = self.never_in.iter().filter_map(|(name, window)| Some((*name, window.next_opening(at)?)));
        spans.filter(|(_, (start, _))| *start <= at).map(|(name, (_, end))| (name, end)).max_by_key(|(_, end)| *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::Rollout;
    use crate::rollout::RolloutBlocks;

    #[test]
    fn a_window_includes_its_start_and_excludes_its_end() {
        let opens = |now| closed(&["night"], &[], now).map(|closed| closed.until.unwrap());
        assert_eq!(opens("2027-01-04T21:59:59.9+01:00"), Some(time("2027-01-04T22:00:00+01:00")));
        assert_eq!(opens("2027-01-04T22:00:00+01:00"), None);
        assert_eq!(opens("2027-01-08T01:59:59.9+01:00"), None, "Thursday's window reaches into Friday");
        assert_eq!(opens("2027-01-08T02:00:00+01:00"), Some(time("2027-01-11T22:00:00+01:00")));
        assert_eq!(opens("2027-03-26T12:00:00+01:00"), Some(time("2027-03-29T22:00:00+02:00")), "summer time");
    }

    #[test]
    fn never_in_takes_precedence_and_any_only_in_window_allows_a_run() {
        let frozen = closed(&["night"], &["new-year"], "2027-01-04T23:00:00+01:00").unwrap();
        assert_eq!((frozen.until, frozen.is_exact), (Some(time("2027-01-06T00:00:00+01:00")), true));
        assert!(frozen.reason.contains("'new-year'"), "{}", frozen.reason);
        assert_eq!(closed(&["night", "new-year"], &[], "2027-01-02T12:00:00+01:00"), None);
    }

    #[test]
    fn a_task_may_have_no_upcoming_open_window() {
        let now = "2027-01-04T12:00:00+01:00";
        assert_eq!(closed(&["past"], &[], now).unwrap().until, None);
        assert!(!closed(&["night"], &["night"], now).unwrap().is_exact);
        assert_eq!(closed(&[], &["past"], now), None);
    }

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn closed(only_in: &[&str], never_in: &[&str], now: &str) -> Option<ClosedWindow> {
        let all = [("night", "0 22 * * MON-THU", 4), ("new-year", "0 0 1 1 *", 120), ("past", "0 0 1 1 * 2020", 1)];
        let windows = all.map(|(name, cron, hours)| {
            let cron = Cron::in_zone(cron, Some("Europe/Berlin")).unwrap();
            (name.to_owned(), Window { cron, duration: Duration::from_hours(hours) })
        });
        let names = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect();
        let task = Rollout { only_in: names(only_in), never_in: names(never_in), ..Rollout::default() };
        RolloutBlocks { windows: windows.into(), ..RolloutBlocks::default() }.task_windows(&task).blocked_at(time(now))
    }
}
