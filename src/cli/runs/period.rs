//! The values of `-since` and `-until`.

use chrono::{DateTime, Datelike, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, TimeZone};
use quorate_core::definition::duration;

/// A date without a year that is further ahead than this is in an earlier year.
const LOOKAHEAD: TimeDelta = TimeDelta::days(31);

/// A time as an operator types it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeArg {
    Exact(DateTime<FixedOffset>),
    Ago(TimeDelta),
    /// The latest such local time, and the length of the minute or second that it names.
    OfDay(NaiveTime, TimeDelta),
    /// A local date and time, and the length of the day, minute or second that it names.
    Local {
        start: NaiveDateTime,
        unit: TimeDelta,
        has_year: bool,
    },
}

impl TimeArg {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let ago = || TimeDelta::from_std(duration::parse(text).ok()?).ok();
        // This also accepts the offsets in the log and in messages, such as `+0000` and ` UTC`.
        let exact = text.parse().ok().map(Self::Exact);
        let of_day = || parse_time_of_day(text).map(|(time, unit)| Self::OfDay(time, unit));
        exact.or_else(of_day).or_else(|| Self::parse_local(text)).or_else(|| ago().map(Self::Ago)).ok_or(
            "use a local time such as 03:12, 2026-11-23 or \"11-23 03:12:30\", a duration such as 2h, or RFC 3339 such as \
             2026-11-23T03:12:00Z",
        )
    }

    fn parse_local(text: &str) -> Option<Self> {
        let (date, (time, unit)) = match text.split_once([' ', 'T']) {
            Some((date, time)) => (date, parse_time_of_day(time)?),
            None => (text, (NaiveTime::MIN, TimeDelta::days(1))),
        };
        let has_year = date.matches('-').count() == 2;
        // A leap year has every date.
        let date: NaiveDate = if has_year { date.parse() } else { format!("2000-{date}").parse() }.ok()?;
        (1970..=9999).contains(&date.year()).then(|| Self::Local { start: date.and_time(time), unit, has_year })
    }

    fn resolve<Zone: TimeZone>(self, now: &DateTime<Zone>) -> DateTime<FixedOffset> {
        let resolved = match self {
            Self::Exact(time) => return time,
            Self::Ago(delta) => now.clone().checked_sub_signed(delta),
            Self::Local { start, has_year, .. } => {
                let start = if has_year { start } else { in_recent_year(start, now.naive_local()) };
                local_times(start, now).min()
            }
            Self::OfDay(time, _) => {
                // A change to or from daylight saving time skips or repeats an hour.
                let days = std::iter::successors(Some(now.date_naive()), NaiveDate::pred_opt).take(3);
                let times = days.map(|day| now.timezone().from_local_datetime(&day.and_time(time)));
                times
                    .flat_map(|local| [local.clone().earliest(), local.latest()])
                    .flatten()
                    .filter(|at| at <= now)
                    .max()
            }
        };
        resolved.map_or_else(DateTime::default, |time| time.fixed_offset()).max(DateTime::<FixedOffset>::default())
    }

    /// Returns the last instant that the time names, so that `-until 03:12` includes a run at 03:12:09.
    fn resolve_end<Zone: TimeZone>(self, now: &DateTime<Zone>) -> DateTime<FixedOffset> {
        match self {
            Self::OfDay(_, unit) => self.resolve(now) + unit - TimeDelta::nanoseconds(1),
            Self::Local { start, unit, has_year } => {
                let start = if has_year { start } else { in_recent_year(start, now.naive_local()) };
                let end = local_times(start + unit - TimeDelta::nanoseconds(1), now).max();
                end.map_or_else(|| self.resolve(now), |end| end.fixed_offset())
            }
            Self::Exact(_) | Self::Ago(_) => self.resolve(now),
        }
    }
}

/// Parses `03:12` or `03:12:30`, with the length of the minute or second that it names.
fn parse_time_of_day(text: &str) -> Option<(NaiveTime, TimeDelta)> {
    let formats = [("%H:%M:%S%.f", TimeDelta::seconds(1)), ("%H:%M", TimeDelta::minutes(1))];
    formats.into_iter().find_map(|(format, unit)| Some((NaiveTime::parse_from_str(text, format).ok()?, unit)))
}

/// Moves a time into the current year, or into the latest earlier one in which it is not far ahead.
fn in_recent_year(time: NaiveDateTime, now: NaiveDateTime) -> NaiveDateTime {
    let mut times = (1970..=now.year()).rev().filter_map(|year| time.with_year(year));
    times.find(|time| *time <= now + LOOKAHEAD).unwrap_or(time)
}

/// Returns the instants of a local time. Daylight saving time repeats one hour, and a time that it skips is an hour later.
fn local_times<Zone: TimeZone>(time: NaiveDateTime, now: &DateTime<Zone>) -> impl Iterator<Item = DateTime<Zone>> {
    let zone = now.timezone();
    let local = zone.from_local_datetime(&time);
    let earliest =
        local.clone().earliest().or_else(|| zone.from_local_datetime(&(time + TimeDelta::hours(1))).earliest());
    earliest.into_iter().chain(local.latest())
}

/// Resolves `-since` and `-until`. At 03:13, `-since 03:10 -until 03:15` ends in two minutes, not yesterday.
pub(super) fn resolve<Zone: TimeZone>(
    since: Option<TimeArg>,
    until: Option<TimeArg>,
    now: &DateTime<Zone>,
) -> [Option<DateTime<FixedOffset>>; 2] {
    let start = since.map(|since| since.resolve(now));
    let mut end = until.map(|until| until.resolve_end(now));
    if let (Some(start), Some(until @ TimeArg::OfDay(..))) = (start, until)
        && end < Some(start)
    {
        let upcoming = until.resolve_end(&(start + TimeDelta::hours(12)).with_timezone(&now.timezone()));
        end = end.max(Some(upcoming));
    }
    [start, end]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(since: &str, until: &str) -> [String; 2] {
        let now = DateTime::parse_from_rfc3339("2026-11-23T03:13:00+01:00").unwrap();
        let [since, until] = [since, until].map(|text| TimeArg::parse(text).ok());
        resolve(since, until, &now).map(|time| time.map_or_default(|time| time.format("%d %T%:::z").to_string()))
    }

    #[test]
    fn a_time_of_day_is_the_latest_one_and_a_duration_counts_back() {
        assert_eq!(period("03:12", "3:12:30"), ["23 03:12:00+01", "23 03:12:30+01"]);
        assert_eq!(period("03:12", "03:12"), ["23 03:12:00+01", "23 03:12:59+01"]);
        assert_eq!(period("03:14", ""), ["22 03:14:00+01", ""]);
        assert_eq!(period("2d", "2h"), ["21 03:13:00+01", "23 01:13:00+01"]);
        assert_eq!(period("", "2026-11-20T10:00:00Z"), ["", "20 10:00:00+00"]);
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
            ["22 15:04:05+02", "22 15:04:05+00"]
        );
    }

    #[test]
    fn a_date_without_a_year_is_never_far_ahead() {
        let now = DateTime::parse_from_rfc3339("2027-01-04T03:13:00+01:00").unwrap();
        for (text, year) in [("01-02", 2027), ("01-31", 2027), ("12-31 23:00", 2026), ("02-29", 2024)] {
            assert_eq!(TimeArg::parse(text).unwrap().resolve(&now).year(), year, "{text}");
        }
    }

    #[test]
    fn a_period_may_end_later_today_but_swapped_times_stay_swapped() {
        assert_eq!(period("03:10", "03:15"), ["23 03:10:00+01", "23 03:15:59+01"]);
        assert_eq!(period("23:50", "00:10"), ["22 23:50:00+01", "23 00:10:59+01"]);
        assert_eq!(period("03:10", "03:05"), ["23 03:10:00+01", "23 03:05:59+01"]);
    }
}
