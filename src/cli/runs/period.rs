//! The values of `-since` and `-until`.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};
use quorate_core::definition::duration;
use quorate_core::time;

const DAY: SignedDuration = SignedDuration::from_hours(24);
const NANOSECOND: SignedDuration = SignedDuration::from_nanos(1);
/// A date without a year that is further ahead than this is in an earlier year.
const LOOKAHEAD: SignedDuration = SignedDuration::from_hours(31 * 24);

/// A time as an operator types it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeArg {
    Exact(Timestamp),
    Ago(std::time::Duration),
    /// The latest such local time, and the length of the minute or second that it names.
    OfDay(Time, SignedDuration),
    /// A local date and time, and the length of the day, minute or second that it names.
    Local {
        start: DateTime,
        unit: SignedDuration,
        has_year: bool,
    },
}

impl TimeArg {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        // This also accepts the offsets in the log and in messages, such as `+0000`, ` +01:00` and ` UTC`.
        let exact = time::parse(&text.replace("UTC", "Z").replace(" Z", "Z").replace(" +", "+").replace(" -", "-"));
        let of_day = || parse_time_of_day(text).map(|(time, unit)| Self::OfDay(time, unit));
        let ago = || duration::parse(text).ok().map(Self::Ago);
        exact.map(Self::Exact).or_else(of_day).or_else(|| Self::parse_local(text)).or_else(ago).ok_or(
            "use a local time such as 03:12, 2026-11-23 or \"11-23 03:12:30\", a duration such as 2h, or RFC 3339 such as \
             2026-11-23T03:12:00Z",
        )
    }

    fn parse_local(text: &str) -> Option<Self> {
        let (date, (time, unit)) = match text.split_once([' ', 'T']) {
            Some((date, time)) => (date, parse_time_of_day(time)?),
            None => (text, (Time::MIN, DAY)),
        };
        let has_year = date.matches('-').count() == 2;
        // A leap year has every date.
        let date = Date::strptime("%Y-%m-%d", if has_year { date.to_owned() } else { format!("2000-{date}") }).ok()?;
        (date.year() >= 1970).then(|| Self::Local { start: date.to_datetime(time), unit, has_year })
    }

    fn resolve(self, now: &ZonedDateTime) -> Timestamp {
        let zone = now.time_zone();
        let resolved = match self {
            Self::Exact(time) => return time,
            Self::Ago(delta) => now.timestamp().checked_sub(delta).ok(),
            Self::Local { start, has_year, .. } => {
                let start = if has_year { start } else { in_recent_year(start, now.datetime()) };
                Some(zone.to_timestamp(start).unwrap_or(Timestamp::MAX))
            }
            Self::OfDay(time, _) => {
                let days = std::iter::successors(Some(now.date()), |day| day.yesterday().ok()).take(3);
                days.flat_map(|day| instants(day.to_datetime(time), zone)).filter(|at| *at <= now.timestamp()).max()
            }
        };
        resolved.unwrap_or_default().max(Timestamp::UNIX_EPOCH)
    }

    /// Returns the last instant that the time names, so that `-until 03:12` includes a run at 03:12:09.
    fn resolve_end(self, now: &ZonedDateTime) -> Timestamp {
        match self {
            Self::OfDay(_, unit) => self.resolve(now) + unit - NANOSECOND,
            Self::Local { start, unit, has_year } => {
                let start = if has_year { start } else { in_recent_year(start, now.datetime()) };
                let end = start.saturating_add(unit - NANOSECOND);
                now.time_zone().to_ambiguous_timestamp(end).later().unwrap_or(Timestamp::MAX)
            }
            Self::Exact(_) | Self::Ago(_) => self.resolve(now),
        }
    }
}

/// Parses `03:12` or `03:12:30`, with the length of the minute or second that it names.
fn parse_time_of_day(text: &str) -> Option<(Time, SignedDuration)> {
    let formats = [("%H:%M:%S%.f", SignedDuration::from_secs(1)), ("%H:%M", SignedDuration::from_mins(1))];
    formats.into_iter().find_map(|(format, unit)| Some((Time::strptime(format, text).ok()?, unit)))
}

/// Moves a time into the current year, or into the latest earlier one in which it is not far ahead.
fn in_recent_year(time: DateTime, now: DateTime) -> DateTime {
    let mut times = (1970..=now.year()).rev().filter_map(|year| time.with().year(year).build().ok());
    times.find(|time| *time <= now + LOOKAHEAD).unwrap_or(time)
}

/// Returns the instants of a local time: two if daylight saving time repeats it, and none if it skips it.
fn instants(time: DateTime, zone: &TimeZone) -> impl Iterator<Item = Timestamp> {
    let ambiguous = zone.to_ambiguous_timestamp(time);
    let is_skipped = matches!(ambiguous.offset(), AmbiguousOffset::Gap { .. });
    [ambiguous.earlier(), ambiguous.later()].into_iter().flatten().take(if is_skipped { 0 } else { 2 })
}

/// Resolves `-since` and `-until`. At 03:13, `-since 03:10 -until 03:15` ends in two minutes, not yesterday.
pub(super) fn resolve(since: Option<TimeArg>, until: Option<TimeArg>, now: &ZonedDateTime) -> [Option<Timestamp>; 2] {
    let start = since.map(|since| since.resolve(now));
    let mut end = until.map(|until| until.resolve_end(now));
    if let (Some(start), Some(until @ TimeArg::OfDay(..))) = (start, until)
        && end < Some(start)
        && let Ok(later) = start.checked_add(DAY / 2)
    {
        end = end.max(Some(until.resolve_end(&later.to_zoned_datetime(now.time_zone().clone()))));
    }
    [start, end]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(since: &str, until: &str) -> [String; 2] {
        let now = "2026-11-23T03:13:00+01:00[+01:00]".parse::<ZonedDateTime>().unwrap();
        let [since, until] = [since, until].map(|text| TimeArg::parse(text).ok());
        let format =
            |time: Timestamp| time.to_zoned_datetime(now.time_zone().clone()).strftime("%d %T%:::z").to_string();
        resolve(since, until, &now).map(|time| time.map_or_default(format))
    }

    #[test]
    fn a_time_of_day_is_the_latest_one_and_a_duration_counts_back() {
        assert_eq!(period("03:12", "3:12:30"), ["23 03:12:00+01", "23 03:12:30+01"]);
        assert_eq!(period("03:12", "03:12"), ["23 03:12:00+01", "23 03:12:59+01"]);
        assert_eq!(period("03:14", ""), ["22 03:14:00+01", ""]);
        assert_eq!(period("2d", "2h"), ["21 03:13:00+01", "23 01:13:00+01"]);
        assert_eq!(period("", "2026-11-20T10:00:00Z"), ["", "20 11:00:00+01"]);
        for broken in ["", "yesterday", "25:00", "03", "2026-02-29", "13-01", "26-11-23", "2026-11-23 3", "-2h"] {
            assert!(TimeArg::parse(broken).is_err(), "{broken:?}");
        }
    }

    #[test]
    fn printed_times_and_local_dates_are_accepted() {
        assert_eq!(period("2026-11-22", "2026-11-22"), ["22 00:00:00+01", "22 23:59:59+01"]);
        assert_eq!(period("11-22 15:04:05", "11-22 15:04"), ["22 15:04:05+01", "22 15:04:59+01"]);
        assert_eq!(period("2026-11-22T15:04", "2026-11-22 15:04:05"), ["22 15:04:00+01", "22 15:04:05+01"]);
        assert_eq!(
            period("2026-11-22T15:04:05.000+0200", "2026-11-22 15:04:05 UTC"),
            ["22 14:04:05+01", "22 16:04:05+01"]
        );
        assert_eq!(
            period("2026-11-22 15:04:05 +02:00", "2026-11-22 15:04:05 -0100"),
            ["22 14:04:05+01", "22 17:04:05+01"]
        );
    }

    #[test]
    fn a_date_without_a_year_is_never_far_ahead() {
        let now = "2027-01-04T03:13:00+01:00[+01:00]".parse::<ZonedDateTime>().unwrap();
        for (text, year) in [("01-02", 2027), ("01-31", 2027), ("12-31 23:00", 2026), ("02-29", 2024)] {
            assert_eq!(
                TimeArg::parse(text).unwrap().resolve(&now).strftime("%Y").to_string(),
                year.to_string(),
                "{text}"
            );
        }
    }

    #[test]
    fn a_period_may_end_later_today_but_swapped_times_stay_swapped() {
        assert_eq!(period("03:10", "03:15"), ["23 03:10:00+01", "23 03:15:59+01"]);
        assert_eq!(period("23:50", "00:10"), ["22 23:50:00+01", "23 00:10:59+01"]);
        assert_eq!(period("03:10", "03:05"), ["23 03:10:00+01", "23 03:05:59+01"]);
    }
}
