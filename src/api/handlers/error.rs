//! Errors as CTS clients expect them: two shapes of body, chosen by the path.

use actix_web::http::StatusCode;

use crate::agent::handle::ApiResponse;
use crate::api::bodies::{Failure, Message};

/// The `Content-Type` of most answers.
pub(crate) const JSON: &str = "application/json";

/// The shape of an error's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// `{"error":{"message":"..."}}`, for the paths of CTS's first API.
    Plain,
    /// The same with `request_id`.
    WithId,
}

/// An answer with a JSON body.
pub(crate) fn json(status: StatusCode, body: &impl serde::Serialize) -> ApiResponse {
    match serde_json::to_vec(body) {
        Ok(body) => ApiResponse { status: status.as_u16(), content_type: JSON.to_owned(), body },
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot write the answer: {error}")),
    }
}

/// An answer in plain text, with a line end.
pub(crate) fn text(status: StatusCode, body: &str) -> ApiResponse {
    ApiResponse {
        status: status.as_u16(),
        content_type: "text/plain; charset=utf-8".to_owned(),
        body: format!("{body}\n").into_bytes(),
    }
}

/// An error in one of the shapes.
pub(crate) fn error(status: StatusCode, shape: Shape, message: &str, request_id: &str) -> ApiResponse {
    let request_id = (shape == Shape::WithId).then(|| request_id.to_owned());
    json(status, &Failure { error: Message { message: message.to_owned() }, request_id })
}

/// The message in the body of an error.
pub(crate) fn message(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    body["error"]["message"].as_str().map(str::to_owned)
}
