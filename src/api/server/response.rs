//! The response to a request, with the data for its headers.

use std::time::Duration;

use actix_web::http::StatusCode;
use jiff::Timestamp;
use quorate_agent::handle::ApiResponse;

/// Default for `Retry-After`: a failover takes about this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A response with its retry and staleness metadata.
#[derive(Debug)]
pub(crate) struct ServerResponse {
    pub(crate) response: ApiResponse,
    pub(crate) retry_after: Option<Duration>,
    /// For a response from the local replica: when that data was last current.
    pub(crate) stale_since: Option<Timestamp>,
}

impl From<ApiResponse> for ServerResponse {
    fn from(response: ApiResponse) -> Self {
        let retry_after = (response.status == StatusCode::SERVICE_UNAVAILABLE.as_u16()).then_some(RETRY_AFTER);
        Self { response, retry_after, stale_since: None }
    }
}
