//! Parses and formats human-readable times and durations.

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use quorate_base::clock;
pub(super) use quorate_core::time::parse;

/// The current time, and the UTC offset with which a command shows all times.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalTime {
    pub(super) timestamp: Timestamp,
    offset: Offset,
}

impl LocalTime {
    pub(super) fn now() -> Self {
        let now = clock::local();
        Self { timestamp: now.timestamp(), offset: now.offset() }
    }

    /// Parses an RFC 3339 time, and keeps its offset.
    #[cfg(test)]
    pub(super) fn sample(text: &str) -> Self {
        let offset = jiff::fmt::temporal::Pieces::parse(text).unwrap().to_numeric_offset().unwrap();
        Self { timestamp: parse(text).unwrap(), offset }
    }

    /// Returns what the local clock shows at `at`.
    pub(super) fn civil(self, at: Timestamp) -> DateTime {
        self.offset.to_datetime(at)
    }
}

/// Formats a time as `04:00:01` for today, `11-22 04:00:01` for this year, or else with the year.
pub(super) fn format_time(at: Timestamp, now: LocalTime) -> String {
    let at = now.civil(at);
    let today = now.civil(now.timestamp).date();
    let format = match (at.date() == today, at.year() == today.year()) {
        (true, _) => "%H:%M:%S",
        (false, true) => "%m-%d %H:%M:%S",
        (false, false) => "%Y-%m-%d %H:%M:%S",
    };
    at.strftime(format).to_string()
}

/// Formats an RFC 3339 timestamp with [`format_time`]. Other text stays as it is.
pub(super) fn display(timestamp: &str, now: LocalTime) -> String {
    parse(timestamp).map_or_else(|| timestamp.to_owned(), |at| format_time(at, now))
}

/// Formats a duration with its two largest units, such as `3m12s` or `2d4h`. Negative values from clock skew become 0.
pub(super) fn format_duration(delta: SignedDuration) -> String {
    let seconds = delta.as_secs().max(0);
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        3600..86400 => format!("{}h{}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d{}h", seconds / 86400, seconds / 3600 % 24),
    }
}

/// Formats a duration with one unit, such as `90s` or `2h`.
pub(super) fn format_rough(delta: SignedDuration) -> String {
    match delta.as_secs().max(0) {
        seconds @ 0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", delta.as_mins()),
        7200..172_800 => format!("{}h", delta.as_hours()),
        _ => format!("{}d", delta.as_hours() / 24),
    }
}

/// Formats the time since an RFC 3339 timestamp with one unit.
pub(super) fn format_age(timestamp: Option<&str>, now: LocalTime) -> Option<String> {
    Some(format_rough(now.timestamp - parse(timestamp?)?))
}

/// A short duration, with tenths of a second if useful.
pub(super) fn format_elapsed(delta: SignedDuration) -> String {
    let millis = delta.as_millis().max(0);
    match millis {
        0..1000 => format!("{millis}ms"),
        1000..60_000 => format!("{}.{}s", millis / 1000, millis % 1000 / 100),
        _ => format_duration(delta),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_with_at_most_two_units() {
        for (seconds, text) in [(-5, "0s"), (0, "0s"), (59, "59s"), (192, "3m12s"), (7500, "2h5m"), (187_200, "2d4h")] {
            assert_eq!(format_duration(SignedDuration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn short_durations_have_a_finer_unit() {
        for (millis, text) in [(0, "0ms"), (999, "999ms"), (1549, "1.5s"), (59_999, "59.9s"), (61_000, "1m1s")] {
            assert_eq!(format_elapsed(SignedDuration::from_millis(millis)), text);
        }
    }

    #[test]
    fn timestamps_omit_obvious_parts() {
        let now = LocalTime::sample("2026-11-23T04:03:12+01:00");
        let check = |text: &str, expected: &str| assert_eq!(format_time(parse(text).unwrap(), now), expected);
        check("2026-11-23T03:00:01.5Z", "04:00:01");
        check("2026-11-22T22:30:00Z", "11-22 23:30:00");
        check("2025-11-22T22:30:00Z", "2025-11-22 23:30:00");
        assert_eq!(parse("soon"), None);
    }
}
