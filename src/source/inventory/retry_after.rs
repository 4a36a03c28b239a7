//! Reads how long an overloaded server wants its clients to wait.

use std::time::Duration;

use jiff::Timestamp;
use reqwest::StatusCode;
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};

/// Limits a requested delay, so that a wrong value causes neither a busy loop nor a long outage.
pub(super) fn clamp_delay(seconds: u64) -> Duration {
    Duration::from_secs(seconds).clamp(Duration::from_secs(1), Duration::from_mins(5))
}

/// The delay in the `Retry-After` header of a 429 or 5xx response. A date is relative to the server's clock, if known.
pub(super) fn from_response(status: StatusCode, headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    if status != StatusCode::TOO_MANY_REQUESTS && !status.is_server_error() {
        return None;
    }
    let text = |name| headers.get(name)?.to_str().ok();
    let date = |name| Some(jiff::fmt::rfc2822::parse(text(name)?).ok()?.timestamp().as_second());
    let seconds_until_date = || u64::try_from(date(RETRY_AFTER)? - date(DATE).unwrap_or(now.as_second())).ok();
    text(RETRY_AFTER)?.parse().ok().or_else(seconds_until_date).map(clamp_delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_and_dates_are_read_within_bounds() {
        let minute = "Thu, 01 Jan 1970 00:01:00 GMT";
        for (status, value, date, expected) in [
            (429, "7", "", Some(7)),
            (503, "0", "", Some(1)),
            (500, "18446744073709551615", "", Some(300)),
            (429, minute, "", Some(60)),
            (429, minute, "Thu, 01 Jan 1970 00:00:50 GMT", Some(10)),
            (429, minute, "Thu, 01 Jan 1970 00:02:00 GMT", None),
            (429, "-1", "", None),
            (404, "7", "", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap()), (DATE, date.parse().unwrap())]);
            let delay = from_response(StatusCode::from_u16(status).unwrap(), &headers, Timestamp::UNIX_EPOCH);
            assert_eq!(delay, expected.map(Duration::from_secs), "{status} {value} {date}");
        }
    }
}
