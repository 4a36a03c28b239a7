//! Parses and formats human-readable times and durations.

use chrono::{DateTime, FixedOffset, TimeDelta};

/// Parses an RFC 3339 timestamp into the time zone of `zone`.
pub(super) fn parse(text: &str, zone: &DateTime<FixedOffset>) -> Option<DateTime<FixedOffset>> {
    DateTime::parse_from_rfc3339(text).ok().map(|at| at.with_timezone(zone.offset()))
}

/// Formats a time as `04:00:01` for today, `11-22 04:00:01` for this year, or else with the year.
pub(super) fn format_time(at: DateTime<FixedOffset>, now: DateTime<FixedOffset>) -> String {
    let matches_now = |format: &str| at.format(format).to_string() == now.format(format).to_string();
    let format = match (matches_now("%Y-%m-%d"), matches_now("%Y")) {
        (true, _) => "%H:%M:%S",
        (false, true) => "%m-%d %H:%M:%S",
        (false, false) => "%Y-%m-%d %H:%M:%S",
    };
    at.format(format).to_string()
}

/// Formats an RFC 3339 timestamp with [`format_time`]. Other text stays as it is.
pub(super) fn display(timestamp: &str, now: DateTime<FixedOffset>) -> String {
    parse(timestamp, &now).map_or_else(|| timestamp.to_owned(), |at| format_time(at, now))
}

/// Formats a duration with its two largest units, such as `3m12s` or `2d4h`. Negative values from clock skew become 0.
pub(super) fn format_duration(delta: TimeDelta) -> String {
    let seconds = delta.num_seconds().max(0);
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        3600..86400 => format!("{}h{}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d{}h", seconds / 86400, seconds / 3600 % 24),
    }
}

/// Formats a duration with one unit, such as `90s` or `2h`.
pub(super) fn format_rough(delta: TimeDelta) -> String {
    match delta.num_seconds().max(0) {
        seconds @ 0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", delta.num_minutes()),
        7200..172_800 => format!("{}h", delta.num_hours()),
        _ => format!("{}d", delta.num_days()),
    }
}

/// Formats the time since an RFC 3339 timestamp with one unit.
pub(super) fn format_age(timestamp: Option<&str>, now: DateTime<FixedOffset>) -> Option<String> {
    Some(format_rough(now - parse(timestamp?, &now)?))
}

/// A short duration, with tenths of a second if useful.
pub(super) fn format_elapsed(delta: TimeDelta) -> String {
    let millis = delta.num_milliseconds().max(0);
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
            assert_eq!(format_duration(TimeDelta::seconds(seconds)), text);
        }
    }

    #[test]
    fn short_durations_have_a_finer_unit() {
        for (millis, text) in [(0, "0ms"), (999, "999ms"), (1549, "1.5s"), (59_999, "59.9s"), (61_000, "1m1s")] {
            assert_eq!(format_elapsed(TimeDelta::milliseconds(millis)), text);
        }
    }

    #[test]
    fn timestamps_omit_obvious_parts() {
        let now = DateTime::parse_from_rfc3339("2026-11-23T04:03:12+01:00").unwrap();
        let check = |text: &str, expected: &str| assert_eq!(format_time(parse(text, &now).unwrap(), now), expected);
        check("2026-11-23T03:00:01.5Z", "04:00:01");
        check("2026-11-22T22:30:00Z", "11-22 23:30:00");
        check("2025-11-22T22:30:00Z", "2025-11-22 23:30:00");
        assert_eq!(parse("soon", &now), None);
    }
}
