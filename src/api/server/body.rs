//! Reads the body of a request within its limits, chunked or not.

use actix_web::HttpRequest;
use actix_web::http::{StatusCode, header};
use actix_web::web::Payload;
use futures_util::StreamExt;

use crate::api::limits::Body;

/// Why a body is refused, as status and text.
pub(crate) type Refusal = (StatusCode, String);

/// Accepts only the content type for JSON, as CTS does. Pages of other origins cannot send that without permission.
pub(crate) fn is_json(request: &HttpRequest) -> Result<(), Refusal> {
    let said = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media = said.split(';').next().unwrap_or_default().trim();
    if media.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    let why =
        format!("request body has an error: header Content-Type has unexpected value {said:?}: send application/json");
    Err((StatusCode::BAD_REQUEST, why))
}

/// The whole body, within its limits.
pub(crate) async fn read(request: &HttpRequest, mut payload: Payload, limit: Body) -> Result<Vec<u8>, Refusal> {
    let announced =
        request.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if announced.is_some_and(|length| length > limit.bytes as u64) {
        return Err(too_large(limit));
    }
    let gather = async {
        let mut body = Vec::new();
        while let Some(chunk) = payload.next().await {
            let chunk =
                chunk.map_err(|error| (StatusCode::BAD_REQUEST, format!("cannot read the request's body: {error}")))?;
            if body.len() + chunk.len() > limit.bytes {
                return Err(too_large(limit));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    };
    match tokio::time::timeout(limit.within, gather).await {
        Ok(outcome) => outcome,
        Err(_) => {
            Err((StatusCode::REQUEST_TIMEOUT, format!("the request's body did not arrive within {:?}", limit.within)))
        }
    }
}

fn too_large(limit: Body) -> Refusal {
    (StatusCode::PAYLOAD_TOO_LARGE, format!("the request's body may have {} bytes at most", limit.bytes))
}
