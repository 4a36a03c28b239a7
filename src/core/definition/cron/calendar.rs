//! The days and times of day of a schedule, without a time zone.

use std::collections::BTreeSet;

use jiff::civil::{Date, DateTime, Time, Weekday};
use serde::Serialize;

/// The earliest supported year.
pub(super) const YEAR_MIN: u32 = 1970;
/// The latest supported year.
pub(super) const YEAR_MAX: u32 = 2099;

/// A set of small numbers, one bit each.
pub(super) type Mask = u64;

/// The parsed fields. Agents of different releases compare the hash of their JSON, so keep the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Calendar {
    pub(super) seconds: Mask,
    pub(super) minutes: Mask,
    pub(super) hours: Mask,
    pub(super) months: Mask,
    pub(super) month_days: MonthDays,
    pub(super) week_days: WeekDays,
    /// `None` matches every year.
    pub(super) years: Option<BTreeSet<u32>>,
}

/// The day-of-month field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct MonthDays {
    /// `*` or `?` is among the entries.
    pub(super) any: bool,
    pub(super) days: Mask,
    /// `15W`: bit 15.
    pub(super) nearest_workdays: Mask,
    pub(super) last: bool,
    pub(super) last_workday: bool,
}

/// The day-of-week field; Sunday is bit 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct WeekDays {
    /// `*` or `?` is among the entries.
    pub(super) any: bool,
    pub(super) days: Mask,
    /// `5L`: bit 5.
    pub(super) last: Mask,
    /// `5#2` sets bit 5 of the second mask.
    pub(super) nth: [Mask; 5],
}

impl Calendar {
    /// Whether the hour field matches every hour.
    pub(super) fn matches_every_hour(&self) -> bool {
        (0..24).all(|hour| has_bit(self.hours, hour))
    }

    /// Returns the first matching second at or after `from`, or `None` if there is none up to [`YEAR_MAX`].
    pub(super) fn at_or_after(&self, from: DateTime) -> Option<DateTime> {
        let mut date = from.date();
        let mut time = Some(from.time());
        loop {
            let year = u32::try_from(date.year()).ok()?.max(YEAR_MIN);
            let matching_year = self.years.as_ref().map_or(Some(year), |years| years.range(year..).next().copied())?;
            if matching_year > YEAR_MAX {
                return None;
            }
            let year_start = Date::new(i16::try_from(matching_year).ok()?, 1, 1).ok()?;
            if date < year_start {
                date = year_start;
                time = None;
            }
            if !has_bit(self.months, date.month()) {
                date = date.last_of_month().tomorrow().ok()?;
                time = None;
                continue;
            }
            if self.matches_day(date)
                && let Some(matching_time) = self.time_at_or_after(time.unwrap_or(Time::MIN))
            {
                return Some(date.to_datetime(matching_time));
            }
            date = date.tomorrow().ok()?;
            time = None;
        }
    }

    fn time_at_or_after(&self, from: Time) -> Option<Time> {
        let hour = from.hour();
        let minute = from.minute();
        let second = from.second();
        let first_minute = next_set_bit(self.minutes, 0)?;
        let first_second = next_set_bit(self.seconds, 0)?;
        if has_bit(self.hours, hour) {
            if has_bit(self.minutes, minute)
                && let Some(second) = next_set_bit(self.seconds, second)
            {
                return Time::new(hour, minute, second, 0).ok();
            }
            if let Some(minute) = next_set_bit(self.minutes, minute + 1) {
                return Time::new(hour, minute, first_second, 0).ok();
            }
        }
        Time::new(next_set_bit(self.hours, hour + 1)?, first_minute, first_second, 0).ok()
    }

    /// Whether `date` matches. As in Vixie cron, if both day fields are restricted, either may match.
    fn matches_day(&self, date: Date) -> bool {
        match (self.month_days.any, self.week_days.any) {
            (true, true) => true,
            (true, false) => self.week_days.matches(date),
            (false, true) => self.month_days.matches(date),
            (false, false) => self.week_days.matches(date) || self.month_days.matches(date),
        }
    }
}

impl MonthDays {
    fn matches(&self, date: Date) -> bool {
        let last_day = date.days_in_month();
        has_bit(self.days, date.day())
            || (self.last && date.day() == last_day)
            || (self.last_workday && nearest_workday(date, last_day) == Some(date.day()))
            || (1..=last_day)
                .any(|day| has_bit(self.nearest_workdays, day) && nearest_workday(date, day) == Some(date.day()))
    }
}

impl WeekDays {
    fn matches(&self, date: Date) -> bool {
        let weekday = date.weekday().to_sunday_zero_offset();
        let week = usize::try_from((date.day() - 1) / 7).unwrap_or(usize::MAX);
        has_bit(self.days, weekday)
            || (has_bit(self.last, weekday) && date.day() + 7 > date.days_in_month())
            || self.nth.get(week).is_some_and(|days| has_bit(*days, weekday))
    }
}

/// Returns the working day nearest to `day` within the month of `date`.
fn nearest_workday(date: Date, day: i8) -> Option<i8> {
    let target = date.with().day(day).build().ok()?;
    Some(match target.weekday() {
        Weekday::Saturday if day == 1 => 3,
        Weekday::Saturday => day - 1,
        Weekday::Sunday if day == date.days_in_month() => day - 2,
        Weekday::Sunday => day + 1,
        _ => day,
    })
}

fn has_bit(mask: Mask, value: i8) -> bool {
    (mask >> value) & 1 == 1
}

fn next_set_bit(mask: Mask, from: i8) -> Option<i8> {
    (from..64).find(|value| has_bit(mask, *value))
}
