//! Times in responses, in the format of RFC 3339.

use chrono::{DateTime, Local, SecondsFormat, Utc};

/// Formats a time with nanoseconds and this agent's UTC offset, as CTS does.
pub(crate) fn rfc3339_nanos(time: DateTime<Local>) -> String {
    time.to_rfc3339_opts(SecondsFormat::Nanos, true)
}

/// Formats a time in UTC with milliseconds.
pub(crate) fn rfc3339(time: DateTime<Utc>) -> String {
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}
