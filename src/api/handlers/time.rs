//! Times in responses, in the format of RFC 3339.

use jiff::civil::DateTime;
use jiff::{SignedDuration, Timestamp};
use quorate_base::clock;

/// Formats a time with nanoseconds and this agent's UTC offset, as CTS does.
pub(crate) fn rfc3339_nanos(time: Timestamp) -> String {
    let offset = clock::zone().to_offset(time);
    if offset.is_zero() { format!("{time:.9}") } else { format!("{:.9}", time.display_with_offset(offset)) }
}

/// Formats a time in UTC with milliseconds.
pub(crate) fn rfc3339(time: Timestamp) -> String {
    format!("{time:.3}")
}

/// Formats Unix seconds like [`rfc3339`]. A certificate without an expiry has the last second of 9999, which is beyond
/// [`Timestamp::MAX`].
pub(crate) fn rfc3339_of_seconds(seconds: i64) -> String {
    format!("{:.3}Z", DateTime::constant(1970, 1, 1, 0, 0, 0, 0).saturating_add(SignedDuration::from_secs(seconds)))
}
