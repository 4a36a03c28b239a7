//! Wall-clock time: what the rest of the product needs in addition to `jiff`.

use std::time::Duration;

use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{Timestamp, TimestampDisplayWithOffset};

/// The local time zone of tests and simulations, and of windows without a `timezone`.
pub static UTC: TimeZone = TimeZone::UTC;

/// Parses an RFC 3339 time. A [`Timestamp`] ends 26 hours before the year 9999 does, so the last day, which often stands
/// for "never", becomes [`Timestamp::MAX`].
pub fn parse(text: &str) -> Option<Timestamp> {
    // RFC 3339 allows any number of fractional digits, and `jiff` nine.
    let (seconds, fraction) = text.split_at(text.find('.').map_or(text.len(), |dot| dot + 1));
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
    let text = [seconds, &fraction[..digits.min(9)], &fraction[digits..]].concat();
    let pieces = Pieces::parse(&text).ok().filter(|pieces| pieces.date().year() >= 0)?;
    let time = pieces.date().to_datetime(pieces.time()?);
    Some(pieces.to_numeric_offset()?.to_timestamp(time).unwrap_or(Timestamp::MAX))
}

/// Returns the time from `start` to `end`, or zero if a clock was set back in between.
pub fn elapsed(start: Timestamp, end: Timestamp) -> Duration {
    Duration::try_from(end - start).unwrap_or_default()
}

/// Displays a time in RFC 3339 format with a zone's offset, which is `+00:00` for UTC. The formatter's precision is the
/// number of fractional digits.
pub fn in_zone(time: Timestamp, zone: &TimeZone) -> TimestampDisplayWithOffset {
    time.display_with_offset(zone.to_offset(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_an_offset_and_may_be_the_last_second_of_9999() {
        let second = |text| parse(text).map(Timestamp::as_second);
        for text in ["1970-01-01T01:01:00+01:00", "1970-01-01t00:01:00.5z", "1970-01-01 00:01:00-00:00"] {
            assert_eq!(second(text), Some(60), "{text}");
        }
        for text in ["", "1970-01-01", "1970-01-01T00:01:00", "1970-02-30T00:00:00Z", "-009999-01-01T00:00:00Z"] {
            assert_eq!(second(text), None, "{text}");
        }
        assert_eq!(parse("9999-12-31T23:59:59Z"), Some(Timestamp::MAX));
    }

    #[test]
    fn digits_below_a_nanosecond_are_ignored() {
        assert_eq!(parse("1970-01-01T01:00:00.123456789987+01:00").map(Timestamp::as_nanosecond), Some(123_456_789));
    }
}
