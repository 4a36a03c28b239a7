//! The events of the cluster as server-sent events.

use std::time::Duration;

use bytes::Bytes;
use quorate_agent::handle::ApiResponse;

use super::{Source, StreamOutput, event};
use crate::bodies::{EventBody, EventsBody, Failure};
use crate::handlers::query::form_pairs;
use crate::handlers::time::rfc3339;
use crate::limits;

/// A stream of events.
#[derive(Debug)]
pub(super) struct Events {
    /// The parameters `task` and `kind`, unchanged.
    filter: String,
    after: Option<String>,
    /// Whether the client was notified that there is no leader.
    reported_no_leader: bool,
}

impl Events {
    /// Creates the stream. Returns `None` if the client requested a single JSON response.
    pub(super) fn new(query: &str, last_event_id: Option<&str>) -> Option<Self> {
        let pairs = form_pairs(query);
        let param = |name: &str| pairs.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
        if param("format").is_some_and(|format| format == "json") {
            return None;
        }
        let is_filter = |part: &&str| part.starts_with("task=") || part.starts_with("kind=");
        let filter: String = query.split('&').filter(is_filter).flat_map(|part| ["&", part]).collect();
        let is_event_id =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
        let last_event_id = last_event_id
            .map(|last_event_id| last_event_id.trim().to_owned())
            .filter(|last_event_id| is_event_id(last_event_id));
        Some(Self {
            filter,
            after: last_event_id.or_else(|| param("after").filter(|after| is_event_id(after))),
            reported_no_leader: false,
        })
    }
}

impl Source for Events {
    fn target(&self) -> String {
        let after = self.after.as_ref().map_or_else(String::new, |after| format!("&after={after}"));
        format!("/v1/events?format=json{}{after}", self.filter)
    }

    fn is_sse(&self) -> bool {
        true
    }

    fn handle_chunk(&mut self, body: &[u8], out: &mut StreamOutput) -> Result<(), serde_json::Error> {
        let EventsBody { events, gap, next, .. } = serde_json::from_slice(body)?;
        self.reported_no_leader = false;
        if gap {
            out.chunks.push_back(event("gap", None, &serde_json::json!({"after": self.after})));
        }
        let last_event_id = events.last().and_then(|event| event.id.clone());
        for event_body in &events {
            out.chunks.push_back(event(&event_body.kind, event_body.id.as_deref(), event_body));
        }
        // Send the position even without events, so that the client can continue from there.
        if last_event_id.as_ref() != Some(&next) && self.after.as_ref() != Some(&next) {
            out.chunks.push_back(Bytes::from(format!("id: {next}\n\n")));
        }
        if self.after.replace(next.clone()) == Some(next) {
            out.back_off();
        } else {
            out.poll_delay = limits::STREAM_POLL_MIN;
        }
        Ok(())
    }

    fn handle_error(&mut self, response: &ApiResponse, _: Duration, out: &mut StreamOutput) {
        if response.status < 500 {
            let is_denied = matches!(response.status, 401 | 403);
            let reason = if is_denied {
                "the caller no longer has permission"
            } else {
                "leadership changed: reconnect to the new leader"
            };
            out.chunks.push_back(event("end", None, &serde_json::json!({"why": reason})));
            out.is_finished = true;
            return;
        }
        out.back_off();
        if !std::mem::replace(&mut self.reported_no_leader, true) {
            let error: Option<Failure> = serde_json::from_slice(&response.body).ok();
            let timestamp = rfc3339(quorate_base::clock::wall());
            let (kind, action) = ("leadership".to_owned(), "lost".to_owned());
            let lost_event = EventBody {
                kind,
                what: action,
                at: timestamp,
                why: error.map(|it| it.error.message),
                ..EventBody::default()
            };
            out.chunks.push_back(event(&lost_event.kind, None, &lost_event));
        }
    }

    fn stop(&mut self, out: &mut StreamOutput) {
        out.chunks.push_back(event(
            "end",
            None,
            &serde_json::json!({"why": "this agent is stopping: retry the request"}),
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_stream_resumes_from_the_last_event_id() {
        let events = Events::new("kind=run&after=1-2&x=y&task=a%20b", Some("7-12")).unwrap();
        assert_eq!(events.target(), "/v1/events?format=json&kind=run&task=a%20b&after=7-12");
        assert_eq!(Events::new("after=1-2", Some("x&y")).unwrap().target(), "/v1/events?format=json&after=1-2");
        assert!(Events::new("format=json", None).is_none());
        let mut out =
            StreamOutput { chunks: std::collections::VecDeque::new(), poll_delay: Duration::ZERO, is_finished: false };
        let mut events = Events::new("", None).unwrap();
        let body = br#"{"events":[],"gap":false,"next":"7-3","request_id":"r"}"#;
        events.handle_chunk(body, &mut out).unwrap();
        assert_eq!(
            (events.target(), &out.chunks[0][..]),
            ("/v1/events?format=json&after=7-3".to_owned(), &b"id: 7-3\n\n"[..])
        );
        events.handle_chunk(body, &mut out).unwrap();
        assert_eq!(out.chunks.len(), 1, "it is there already");
        let refused = ApiResponse { status: 503, content_type: String::new(), body: Vec::new() };
        events.handle_error(&refused, Duration::ZERO, &mut out);
        events.handle_error(&refused, Duration::ZERO, &mut out);
        assert_eq!(out.chunks.len(), 2, "leader loss is reported once");
        assert!(out.chunks[1].starts_with(b"event: leadership\ndata: ") && !out.is_finished);
    }
}
