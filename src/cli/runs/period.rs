//! The values of `-since` and `-until`.

use chrono::{DateTime, FixedOffset, NaiveTime, TimeDelta, TimeZone};
use quorate_core::definition::duration;

/// A time as an operator types it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeArg {
    Exact(DateTime<FixedOffset>),
    Ago(TimeDelta),
    /// The latest such local time, and the length of the minute or second that it names.
    OfDay(NaiveTime, TimeDelta),
}

impl TimeArg {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let of_day = |format, unit| NaiveTime::parse_from_str(text, format).map(|time| Self::OfDay(time, unit));
        let of_day = of_day("%H:%M:%S", TimeDelta::seconds(1)).or_else(|_| of_day("%H:%M", TimeDelta::minutes(1)));
        let ago = || TimeDelta::from_std(duration::parse(text).ok()?).ok();
        let exact = DateTime::parse_from_rfc3339(text);
        exact.map(Self::Exact).or(of_day).ok().or_else(|| ago().map(Self::Ago)).ok_or(
            "use a time of day such as 03:12 or 03:12:30, a duration such as 2h, or RFC 3339 such as 2026-11-23T03:12:00Z",
        )
    }

    fn resolve<Zone: TimeZone>(self, now: &DateTime<Zone>) -> DateTime<FixedOffset> {
        let resolved = match self {
            Self::Exact(time) => return time,
            Self::Ago(delta) => now.clone().checked_sub_signed(delta),
            Self::OfDay(time, _) => {
                // A change to or from daylight saving time skips or repeats an hour.
                let days = now.date_naive().iter_days().rev().take(3);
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
            Self::Exact(_) | Self::Ago(_) => self.resolve(now),
        }
    }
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
        resolve(since, until, &now)
            .map(|time| time.map(|time| time.format("%d %T%:::z").to_string()).unwrap_or_default())
    }

    #[test]
    fn a_time_of_day_is_the_latest_one_and_a_duration_counts_back() {
        assert_eq!(period("03:12", "3:12:30"), ["23 03:12:00+01", "23 03:12:30+01"]);
        assert_eq!(period("03:12", "03:12"), ["23 03:12:00+01", "23 03:12:59+01"]);
        assert_eq!(period("03:14", ""), ["22 03:14:00+01", ""]);
        assert_eq!(period("2d", "2h"), ["21 03:13:00+01", "23 01:13:00+01"]);
        assert_eq!(period("", "2026-11-20T10:00:00Z"), ["", "20 10:00:00+00"]);
        for broken in ["", "yesterday", "25:00", "03", "2026-11-23", "-2h"] {
            assert!(TimeArg::parse(broken).is_err(), "{broken:?}");
        }
    }

    #[test]
    fn a_period_may_end_later_today_but_swapped_times_stay_swapped() {
        assert_eq!(period("03:10", "03:15"), ["23 03:10:00+01", "23 03:15:59+01"]);
        assert_eq!(period("23:50", "00:10"), ["22 23:50:00+01", "23 00:10:59+01"]);
        assert_eq!(period("03:10", "03:05"), ["23 03:10:00+01", "23 03:05:59+01"]);
    }
}
