//! Cron schedules in CTS's dialect: parses them, and finds the next moment in any time zone.
//!
//! | fields | meaning |
//! |---|---|
//! | 5 | minute hour day-of-month month day-of-week; second 0, every year |
//! | 6 | the same and **year** |
//! | 7 | **second**, then as 6; further fields are ignored |
//!
//! A field is a list (`,`) of `*`, `?` (the same), a value, a range `a-b`, and any of these with a step (`*/10`, `5/10`
//! runs to the end of the field, `a-b/10`). Months and weekdays have names, short or full, in any case. Weekdays are 0 to
//! 7, both ends Sunday. Days of the month know `L` (the last), `LW` (the last working day) and `15W` (the working day
//! nearest to the 15th, never in another month); days of the week know `5L` (the last Friday) and `5#2` (the second).
//! `@yearly @annually @monthly @weekly @daily @hourly` are shorthands. Years run from 1970 to 2099.
//!
//! When both day fields are restricted (anything but `*` and `?`; `*/2` restricts), a day matches if **either** does.
//! For CTS's parser a range that runs backwards is empty. Here it is an error.
//!
//! # When clocks change
//!
//! A schedule is in the time of its [`Zone`], or else in local time. So an hour can come twice or not at all.
//!
//! - If the schedule names hours (`30 2 * * *`), a repeated moment counts only the first time. A skipped moment comes
//!   once, at the first moment after the gap.
//! - If the hour is `*` (`*/10 * * * *`), the schedule continues at the same pace through a repeated
//!   hour and over a gap.
//!
//! # Not here
//!
//! Clocks that somebody sets: `tasks.rs` handles that.

mod calendar;
mod doubt;
mod field;
#[cfg(test)]
mod tests;
mod upcoming;
mod zone;

use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::str::FromStr;

use chrono::{DateTime, FixedOffset, Offset as _, TimeZone};

use calendar::Calendar;
pub use doubt::{ScheduleWarning, doubts, with_second_first};
pub use field::weekdays_that_cts_misreads;
pub use upcoming::Upcoming;
pub use zone::Zone;

/// In seconds. No zone has moved its clocks by more, or twice within it.
const DAY: i64 = 24 * 60 * 60;

/// Why a text is not a schedule. Nothing changed; the text must be corrected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    /// Fewer than five fields.
    #[error(
        "missing field(s): a schedule has at least 5 (minute hour day-of-month month day-of-week), this one has {found}"
    )]
    MissingFields {
        /// The number of fields.
        found: usize,
    },
    /// A field that the dialect does not know.
    #[error("syntax error in {field} field: '{text}' at column {}: {hint}", .at.start + 1)]
    Syntax {
        /// Which field.
        field: &'static str,
        /// The entry of its list that is wrong.
        text: String,
        /// Its position in the schedule, in bytes.
        at: Range<usize>,
        /// How to fix it.
        hint: String,
    },
    /// `@something` that is not known.
    #[error("unknown shorthand '{text}': use @yearly, @annually, @monthly, @weekly, @daily or @hourly")]
    Shorthand {
        /// As written.
        text: String,
        /// Where, in bytes.
        at: Range<usize>,
    },
    /// The program does not know the time zone.
    #[error("unknown time zone {0:?}")]
    Zone(String),
}

impl CronError {
    /// The bytes of the schedule that are wrong, for an underline; `None` when it is the whole.
    pub fn span(&self) -> Option<Range<usize>> {
        match self {
            Self::Syntax { at, .. } | Self::Shorthand { at, .. } => Some(at.clone()),
            Self::MissingFields { .. } | Self::Zone(_) => None,
        }
    }
}

/// A schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cron {
    text: String,
    calendar: Calendar,
    /// `None`: local time.
    zone: Option<Zone>,
}

impl Cron {
    /// Reads a schedule in local time.
    pub fn parse(text: &str) -> Result<Self, CronError> {
        Self::in_zone(text, None)
    }

    /// Reads a schedule in the zone with this name; `None`: in local time.
    pub fn in_zone(text: &str, zone: Option<&str>) -> Result<Self, CronError> {
        let zone = zone.map(|name| Zone::named(name).ok_or_else(|| CronError::Zone(name.to_owned()))).transpose()?;
        Ok(Self { text: text.trim().to_owned(), calendar: field::calendar(text)?, zone })
    }

    /// As written.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The first time of the schedule after `after`, whose zone is the local one. `None`: there is none.
    pub fn next_after<Tz: TimeZone>(&self, after: &DateTime<Tz>) -> Option<DateTime<Tz>> {
        let local = after.timezone();
        let next = self.next(after.timestamp(), &|at| self.offset(&local, at))?;
        Some(DateTime::from_timestamp(next, 0)?.with_timezone(&local))
    }

    /// All times after `after`, as the clocks of the schedule's zone show them.
    pub fn times_after<Tz: TimeZone>(&self, after: &DateTime<Tz>) -> impl Iterator<Item = DateTime<FixedOffset>> {
        std::iter::successors(self.next_after(after), |at| self.next_after(at)).map(|at| self.shown(&at))
    }

    /// A time as the clocks of the schedule's zone show it.
    pub fn shown<Tz: TimeZone>(&self, at: &DateTime<Tz>) -> DateTime<FixedOffset> {
        let offset = self.offset(&at.timezone(), at.timestamp()).try_into().ok().and_then(FixedOffset::east_opt);
        offset.map_or_else(|| at.fixed_offset(), |offset| at.with_timezone(&offset))
    }

    /// The seconds by which the schedule's clocks are ahead of UTC.
    fn offset(&self, local: &impl TimeZone, at: i64) -> i64 {
        let of_local = || {
            let at = DateTime::from_timestamp(at, 0).unwrap_or_default().naive_utc();
            local.offset_from_utc_datetime(&at).fix().local_minus_utc()
        };
        i64::from(self.zone.as_ref().map_or_else(of_local, |zone| zone.offset(at)))
    }

    /// Walks from one change of the clocks to the next. It asks only for the offset at an instant, which has one answer.
    /// Times are seconds since 1970.
    fn next(&self, after: i64, offset_at: &dyn Fn(i64) -> i64) -> Option<i64> {
        let names_hours = !self.calendar.every_hour();
        let mut from = after + 1;
        let mut offset = offset_at(after);
        loop {
            let local = DateTime::from_timestamp(from + offset, 0)?.naive_utc();
            let local = self.calendar.at_or_after(local)?.and_utc().timestamp();
            let found = local - offset;
            let horizon = (local - offset).min(from + DAY);
            if let Some(change) = first_change(from..=horizon, offset, offset_at) {
                from = change;
                offset = offset_at(change);
                if names_hours && local < change + offset {
                    return Some(change);
                }
            } else if found > horizon {
                // A change can matter only on the last two days before the time.
                from = horizon.max(found - 2 * DAY);
                offset = offset_at(from);
            } else {
                let before = offset_at(found - DAY);
                let is_second_pass = before > offset && offset_at(local - before) == before;
                if !(names_hours && is_second_pass) {
                    return Some(found);
                }
                from = found + 1;
            }
        }
    }
}

impl fmt::Display for Cron {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Cron {
    type Err = CronError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text)
    }
}

/// The first second of at most a day at which the offset is another one.
fn first_change(within: RangeInclusive<i64>, offset: i64, offset_at: &dyn Fn(i64) -> i64) -> Option<i64> {
    let (mut first, mut last) = within.into_inner();
    if offset_at(last) == offset {
        return None;
    }
    while first < last {
        let middle = first + (last - first) / 2;
        if offset_at(middle) == offset { first = middle + 1 } else { last = middle }
    }
    Some(first)
}
