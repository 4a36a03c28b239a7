//! Reads a request body within its limits, chunked or not.

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::error::PayloadError;
use actix_web::http::{StatusCode, header};
use actix_web::web::Payload;
use futures_util::StreamExt;

use crate::limits::{self, BodyLimits};

/// Why a body is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("request body has an error: header Content-Type has unexpected value {0:?}: send application/json")]
    NotJson(String),
    #[error("failed to read the request body: {0}")]
    Unreadable(PayloadError),
    /// The body exceeds this many bytes.
    #[error("the request body exceeds the limit of {0} bytes")]
    TooLarge(usize),
    #[error("the request body did not arrive within {0:?}")]
    TimedOut(Duration),
}

impl BodyError {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::NotJson(_) | Self::Unreadable(_) => StatusCode::BAD_REQUEST,
            Self::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TimedOut(_) => StatusCode::REQUEST_TIMEOUT,
        }
    }
}

/// Accepts only the content type for JSON, as CTS does. Pages of other origins cannot send that without permission.
pub(crate) fn require_json(request: &HttpRequest) -> Result<(), BodyError> {
    let content_type =
        request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if media_type.eq_ignore_ascii_case("application/json") {
        Ok(())
    } else {
        Err(BodyError::NotJson(content_type.to_owned()))
    }
}

/// Reads the whole body, enforcing the size limit and timeout.
pub(crate) async fn read(
    request: &HttpRequest,
    payload: &mut Payload,
    limit: BodyLimits,
) -> Result<Vec<u8>, BodyError> {
    let content_length =
        request.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if content_length.is_some_and(|length| length > limit.max_bytes as u64) {
        return Err(BodyError::TooLarge(limit.max_bytes));
    }
    let read_chunks = async {
        let mut body = Vec::new();
        while let Some(chunk) = payload.next().await {
            let chunk = chunk.map_err(BodyError::Unreadable)?;
            if body.len() + chunk.len() > limit.max_bytes {
                return Err(BodyError::TooLarge(limit.max_bytes));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    };
    tokio::time::timeout(limit.timeout, read_chunks).await.unwrap_or(Err(BodyError::TimedOut(limit.timeout)))
}

/// Reads the rest of a rejected body, for as long as it keeps arriving within its timeout. A client that is still
/// sending would see a connection reset instead of the response.
pub(super) async fn discard(mut payload: Payload, limit: BodyLimits) {
    let read_chunks =
        async { while let Ok(Some(Ok(_))) = tokio::time::timeout(limits::DISCARD_IDLE, payload.next()).await {} };
    drop(tokio::time::timeout(limit.timeout, read_chunks).await);
}
