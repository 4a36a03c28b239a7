//! Feeds arbitrary bytes to the API as a request, for `fuzz/` and `tests/fuzz_brief.rs`.

use quorate_agent::handle::{ApiRequest, Caller};
use quorate_core::definition::duration;
use quorate_core::state::StateMetadata;

use super::handlers::query::{flag, form_pairs};
use super::handlers::{executors, patch};
use super::routes::Operation;

/// Parses a request: the method, a space, the target, a line break and the body. Returns whether any parser accepted
/// the body.
pub fn request(bytes: &[u8]) -> bool {
    let line_end = bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len());
    let (head, body) = bytes.split_at(line_end);
    let body = body.get(1..).unwrap_or_default();
    let Ok(head) = std::str::from_utf8(head) else { return false };
    let (method, target) = head.split_once(' ').unwrap_or(("GET", head));
    let (method, target) = (method.to_owned(), target.to_owned());
    let request = ApiRequest { method, target, body: Vec::new(), request_id: String::new(), caller: Caller::unknown() };
    let operation = Operation::from_forwarded(&request);
    let call = operation.call(&request);
    let query = call.query;
    for (_, value) in form_pairs(query) {
        drop(duration::parse(&value));
    }
    drop((operation.required_permission(), call.task()));
    drop(flag(call.query, "force"));
    drop(patch::run_mode(form_pairs(query).into_iter().map(|(_, value)| value)));
    drop(executors::parse_request(body));
    patch::parse_enabled(body).is_ok() | StateMetadata::parse(body).is_ok()
}
