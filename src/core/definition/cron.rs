//! Parses cron schedules in CTS's dialect, and finds the next scheduled time in any time zone.
//!
//! | fields | meaning |
//! |---|---|
//! | 5 | minute hour day-of-month month day-of-week; second 0, every year |
//! | 6 | those five, then **year** |
//! | 7 | **second**, then those six; further fields are ignored |
//!
//! A field is a comma-separated list. Each entry is `*`, its synonym `?`, a value or a range `a-b`, with an optional
//! step (`*/10`, `a-b/10`, or `5/10`, which runs to the field's maximum). Months and weekdays accept short or full
//! names, case-insensitively. Weekdays are 0 to 7, where both 0 and 7 are Sunday. Day-of-month supports `L` (the last
//! day), `LW` (the last working day) and `15W` (the working day nearest to the 15th, within the same month).
//! Day-of-week supports `5L` (the last Friday) and `5#2` (the second Friday).
//! `@yearly @annually @monthly @weekly @daily @hourly` are shorthands. Years range from 1970 to 2099.
//!
//! When both day fields are restricted (anything but `*` and `?`, including `*/2`), a day matches if **either** does. A
//! reversed range is an error, whereas CTS treats it as empty.
//!
//! # Daylight saving time
//!
//! A schedule is evaluated in its [`Zone`], or in local time by default, so an hour can be repeated or skipped.
//!
//! - If the schedule specifies hours (`30 2 * * *`), a repeated time fires only on its first occurrence. A skipped time
//!   fires once, immediately after the gap.
//! - If the hour is `*` (`*/10 * * * *`), the schedule keeps its interval through a repeated hour and across a gap.
//!
//! System clock adjustments are handled in `task/timers.rs`.
//!
//! # Why not `croner`
//!
//! `croner` 5.1.3 drops a skipped time if the gap ends on a day that does not match, such as `30 23 * * SAT` in
//! `America/Nuuk` on March 27, 2027. It also differs from CTS: it rejects `0 0 * * SUNDAY`, counts the year step in
//! `0 0 1 1 * */3` from 0 instead of 1970, and matches every day for `0 0 14 * 5,*`. An adapter that translates the
//! fields and the time zones exceeds 100 lines, without the warnings or a DST fix.

mod calendar;
mod field;
#[cfg(test)]
mod tests;
mod upcoming;
mod warnings;
mod zone;

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use calendar::Calendar;
pub use field::weekdays_that_cts_misreads;
pub use upcoming::Upcoming;
pub use warnings::{ScheduleWarning, convert_seconds_first, schedule_warnings};
pub use zone::Zone;

use crate::time::UTC;

/// No time zone has shifted by more than a day, or twice within one.
const DAY: SignedDuration = SignedDuration::from_hours(24);
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// Why a cron expression is invalid.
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
    /// A field has invalid syntax.
    #[error("syntax error in {field} field: '{text}' at column {}: {hint}", .at.start + 1)]
    Syntax {
        /// The field name.
        field: &'static str,
        /// The invalid list entry.
        text: String,
        /// The entry's byte range in the expression.
        at: Range<usize>,
        /// A suggested fix.
        hint: String,
    },
    /// An unknown `@` shorthand.
    #[error("unknown shorthand '{text}': use @yearly, @annually, @monthly, @weekly, @daily or @hourly")]
    Shorthand {
        /// The shorthand as written.
        text: String,
        /// The shorthand's byte range in the expression.
        at: Range<usize>,
    },
    /// The time zone is unknown.
    #[error("unknown time zone {0:?}")]
    Zone(String),
}

impl CronError {
    /// Returns the byte range to underline, or `None` if the error applies to the whole expression.
    pub fn span(&self) -> Option<Range<usize>> {
        match self {
            Self::Syntax { at, .. } | Self::Shorthand { at, .. } => Some(at.clone()),
            Self::MissingFields { .. } | Self::Zone(_) => None,
        }
    }
}

/// A parsed cron schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cron {
    text: String,
    calendar: Calendar,
    /// `None` means local time.
    zone: Option<Zone>,
}

impl Cron {
    /// Parses a schedule in local time.
    pub fn parse(text: &str) -> Result<Self, CronError> {
        Self::in_zone(text, None)
    }

    /// Parses a schedule in the named time zone, or in local time if `zone` is `None`.
    pub fn in_zone(text: &str, zone: Option<&str>) -> Result<Self, CronError> {
        let zone =
            zone.map(|name| Zone::from_name(name).ok_or_else(|| CronError::Zone(name.to_owned()))).transpose()?;
        Ok(Self { text: text.trim().to_owned(), calendar: field::parse_calendar(text)?, zone })
    }

    /// Returns the expression as written.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns a value that is the same for two spellings of a schedule, or of its time zone. The zone is represented by
    /// its daily offsets in one fixed year, so that the value does not depend on when it is computed. Local time counts as UTC.
    pub(crate) fn resolved(&self) -> impl serde::Serialize {
        const START_OF_2026: Timestamp = Timestamp::constant(1_767_225_600, 0);
        let offsets = (0..365).map(|day| self.zone_or(&UTC).to_offset(START_OF_2026 + DAY * day).seconds());
        (&self.calendar, offsets.collect::<Vec<_>>())
    }

    /// Returns the schedule's time zone, or `local_zone` if it has none.
    pub fn zone_or<'a>(&'a self, local_zone: &'a TimeZone) -> &'a TimeZone {
        self.zone.as_ref().map_or(local_zone, Zone::rules)
    }

    /// Returns all scheduled times after `after`.
    pub fn times_after(&self, after: Timestamp, local_zone: &TimeZone) -> impl Iterator<Item = Timestamp> {
        std::iter::successors(self.next_after(after, local_zone), |at| self.next_after(*at, local_zone))
    }

    /// Returns the first scheduled time after `after`, if any. The search steps through the zone's transitions, and only
    /// looks up the offset at an instant, which is never ambiguous.
    pub fn next_after(&self, after: Timestamp, local_zone: &TimeZone) -> Option<Timestamp> {
        let zone = self.zone_or(local_zone);
        let has_fixed_hours = !self.calendar.matches_every_hour();
        let mut search_start = Timestamp::from_second(after.as_second() + 1).ok()?;
        let mut offset = zone.to_offset(after);
        loop {
            let local = self.calendar.at_or_after(offset.to_datetime(search_start))?;
            let candidate = offset.to_timestamp(local).ok()?;
            let search_end = candidate.min(search_start + DAY);
            if let Some(transition) = first_transition(zone, search_start, search_end, offset) {
                search_start = transition;
                offset = zone.to_offset(transition);
                if has_fixed_hours && local < offset.to_datetime(transition) {
                    return Some(transition);
                }
            } else if candidate > search_end {
                // Only transitions in the two days before the scheduled time matter.
                search_start = search_end.max(candidate - DAY * 2);
                offset = zone.to_offset(search_start);
            } else if has_fixed_hours && zone.to_timestamp(local).ok()? < candidate {
                // This is the second occurrence of a repeated time.
                search_start = candidate + SECOND;
            } else {
                return Some(candidate);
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

/// Returns the first second from `start` to `end` at which the zone's offset differs from `offset`.
fn first_transition(zone: &TimeZone, start: Timestamp, end: Timestamp, offset: Offset) -> Option<Timestamp> {
    let mut transitions = zone.following(start - SECOND).take_while(|transition| transition.timestamp() <= end);
    transitions.find(|transition| transition.offset() != offset).map(|transition| transition.timestamp())
}
