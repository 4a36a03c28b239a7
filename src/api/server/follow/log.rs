//! The log of a run, as text or as server-sent events.

use std::time::Duration;

use bytes::Bytes;
use quorate_agent::handle::ApiResponse;
use serde_json::json;

use super::{Source, StreamOutput, event};
use crate::bodies::{LogMarker, LogPiece};
use crate::handlers::query::form_pairs;
use crate::limits;

/// How many trailing bytes are compared to detect that two logs differ.
const TAIL_MAX: usize = 256;

/// The parameters of a log stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogQuery {
    /// Whether to send server-sent events instead of plain text.
    is_sse: bool,
    /// Continue to the end of the run.
    follow: bool,
    /// Start at this byte.
    offset: u64,
}

impl LogQuery {
    /// Parses the parameters. Returns `None` if they are invalid or request a single JSON chunk.
    fn parse(query: &str, accept: &str, last_event_id: Option<&str>) -> Option<Self> {
        let mut params = Self { is_sse: accept.contains("text/event-stream"), follow: false, offset: 0 };
        for (key, value) in form_pairs(query) {
            match key.as_str() {
                "format" if value == "json" => return None,
                "follow" => params.follow = matches!(value.as_str(), "" | "true" | "1"),
                "offset" => params.offset = value.parse().ok()?,
                _ => {}
            }
        }
        // A client that reconnects sends its last position.
        if let Some(last_event_id) = last_event_id.and_then(|last_event_id| last_event_id.trim().parse().ok()) {
            params.offset = last_event_id;
        }
        Some(params)
    }
}

/// The stream of a log.
#[derive(Debug)]
pub(super) struct Log {
    path: String,
    params: LogQuery,
    next_offset: u64,
    /// The end of the text at the first request: without `follow`, the stream ends there.
    end_offset: Option<u64>,
    /// The last bytes before `next_offset`.
    tail: String,
    /// A new leader's log length, if it is shorter than the client's. The leader receives the rest again if the run
    /// continues.
    leader_log_len: Option<u64>,
}

impl Log {
    /// Creates the stream. Returns `None` if the client did not request one.
    pub(super) fn new(path: &str, query: &str, accept: &str, last_event_id: Option<&str>) -> Option<Self> {
        let params = LogQuery::parse(query, accept, last_event_id)?;
        Some(Self {
            path: path.to_owned(),
            params,
            next_offset: params.offset,
            end_offset: None,
            tail: String::new(),
            leader_log_len: None,
        })
    }

    /// Returns the offset of the next chunk. Rereading the tail verifies that a lagging leader received the same text.
    fn offset(&self) -> u64 {
        self.next_offset - self.leader_log_len.map_or(0, |_| self.tail.len() as u64)
    }

    /// Returns the part of a chunk that the client is missing, or `None` if the stream must poll again.
    fn reconcile_chunk(&mut self, mut chunk: LogPiece, out: &mut StreamOutput) -> Option<LogPiece> {
        let (is_leader_behind, is_requested_offset) = (chunk.bytes < self.next_offset, chunk.offset == self.offset());
        if is_leader_behind && self.params.follow && !chunk.over {
            self.leader_log_len = Some(chunk.bytes);
            return None;
        }
        let leader_log_len = self.leader_log_len.take();
        if is_leader_behind || leader_log_len.is_some() && is_requested_offset && !chunk.text.starts_with(&self.tail) {
            let stored_len = leader_log_len.unwrap_or(chunk.bytes).min(chunk.bytes);
            out.chunks.push_back(self.lost_marker(stored_len));
            (self.next_offset, self.tail) = (stored_len, String::new());
            return None;
        }
        if leader_log_len.is_some() && is_requested_offset {
            (chunk.offset, chunk.text) = (self.next_offset, chunk.text.split_off(self.tail.len()));
        }
        if chunk.offset != self.next_offset {
            self.tail.clear();
        }
        self.tail.push_str(&chunk.text);
        self.tail = self.tail.split_off(self.tail.ceil_char_boundary(self.tail.len().saturating_sub(TAIL_MAX)));
        Some(chunk)
    }

    /// Ends the stream, with a reason if the log is incomplete.
    fn end(&self, reason: Option<&str>, out: &mut StreamOutput) {
        out.is_finished = true;
        if self.params.is_sse {
            out.chunks.push_back(event("end", None, &json!({"why": reason})));
        } else if let Some(reason) = reason {
            out.chunks.push_back(Bytes::from(LogMarker::Truncated(reason).to_string()));
        }
    }

    /// Builds the marker for log output that the client received but the failed leader never stored.
    fn lost_marker(&self, stored_len: u64) -> Bytes {
        let bytes = self.next_offset - stored_len;
        if self.params.is_sse {
            return event("lost", Some(&stored_len.to_string()), &json!({"bytes": bytes}));
        }
        Bytes::from(LogMarker::Lost(bytes).to_string())
    }

    fn omitted_marker(&self, bytes: u64) -> Bytes {
        if self.params.is_sse {
            return event("left-out", None, &json!({"bytes": bytes}));
        }
        Bytes::from(LogMarker::Omitted(bytes).to_string())
    }
}

impl Source for Log {
    fn target(&self) -> String {
        format!("{}?format=json&offset={}", self.path, self.offset())
    }

    fn is_sse(&self) -> bool {
        self.params.is_sse
    }

    fn handle_chunk(&mut self, body: &[u8], out: &mut StreamOutput) -> Result<(), serde_json::Error> {
        let Some(chunk) = self.reconcile_chunk(serde_json::from_slice(body)?, out) else {
            out.poll_delay = limits::STREAM_POLL_MIN;
            return Ok(());
        };
        self.next_offset = chunk.next;
        let end_offset = *self.end_offset.get_or_insert(chunk.bytes);
        if chunk.left_out > 0 {
            out.chunks.push_back(self.omitted_marker(chunk.left_out));
        }
        let length = chunk.text.len();
        if length > 0 {
            out.chunks.push_back(if self.params.is_sse {
                let body = json!({"offset": chunk.offset, "text": chunk.text});
                event("log", Some(&chunk.next.to_string()), &body)
            } else {
                Bytes::from(chunk.text)
            });
        }
        if chunk.over || !self.params.follow && (length == 0 || chunk.next >= end_offset) {
            self.end(None, out);
        } else if length == 0 {
            out.back_off();
        } else {
            // After a full chunk, more output may be ready. Otherwise wait briefly.
            out.poll_delay = if self.params.follow && length < 4096 { limits::STREAM_POLL_MIN } else { Duration::ZERO };
        }
        Ok(())
    }

    fn handle_error(&mut self, response: &ApiResponse, since_last_chunk: Duration, out: &mut StreamOutput) {
        match response.status {
            // There is no leader, or a new one. The next leader has the stored part of the log, or at least writes how
            // the run ended.
            404 | 500.. if since_last_chunk < limits::LOG_LEADER_TIMEOUT => out.poll_delay = limits::STREAM_POLL_MAX,
            500.. => self.end(Some("there is no leader to provide the rest"), out),
            404 => {
                self.end(Some("the agent that executed the run is lost, and its part of the log was not stored"), out);
            }
            401 | 403 => self.end(Some("the caller no longer has permission"), out),
            _ => self.end(Some("leadership changed: reconnect to the new leader"), out),
        }
    }

    fn stop(&mut self, out: &mut StreamOutput) {
        self.end(Some("this agent is stopping: retry the request"), out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a client gets while the leaders have these logs, one after the other. Only the last one is complete.
    fn followed(logs: &[&str]) -> String {
        let mut stream = Log::new("/log", "follow", "", None).unwrap();
        let mut out = StreamOutput { chunks: [].into(), poll_delay: Duration::ZERO, is_finished: false };
        for place in (0..logs.len()).chain([logs.len() - 1; 2]) {
            let (log, over) = (logs[place], place == logs.len() - 1);
            let offset = log.len().min(stream.offset().try_into().unwrap());
            let piece = json!({
                "run": "", "task": "", "offset": offset, "left_out": 0, "text": log[offset..], "next": log.len(),
                "bytes": log.len(), "over": over, "request_id": "",
            });
            if !out.is_finished {
                stream.handle_chunk(piece.to_string().as_bytes(), &mut out).unwrap();
            }
        }
        assert!(out.is_finished);
        out.chunks.iter().map(|chunk| String::from_utf8_lossy(chunk)).collect()
    }

    #[test]
    fn following_a_log_across_failover_does_not_duplicate_output() {
        assert_eq!(followed(&["ab", "abcd", "a", "", "abcde", "abcdef"]), "abcdef");
        assert_eq!(followed(&["abcd", "", "abcdef"]), "abcdef");
    }

    #[test]
    fn an_interrupted_run_log_shows_a_lost_output_marker_before_its_final_text() {
        let lost = "\n[... the agent that ran it was lost: the last 3 bytes above are not stored ...]\n";
        assert_eq!(followed(&["abcd", "a", "a end"]), format!("abcd{lost} end"));
        assert_eq!(followed(&["abcd", "a", "a."]), format!("abcd{lost}."));
        assert_eq!(followed(&["abcd", "a"]), format!("abcd{lost}"));
    }

    #[test]
    fn options_are_read_from_the_query_and_the_headers() {
        let of = |query: &str, accept: &str, last_event_id| LogQuery::parse(query, accept, last_event_id);
        let plain = LogQuery { is_sse: false, follow: false, offset: 0 };
        assert_eq!(of("", "*/*", None), Some(plain));
        assert_eq!(of("follow&offset=7", "*/*", None), Some(LogQuery { follow: true, offset: 7, ..plain }));
        assert_eq!(of("follow=false", "", None), Some(plain));
        let events = LogQuery { is_sse: true, follow: true, offset: 9 };
        assert_eq!(of("follow=true&offset=7", "text/event-stream", Some("9")), Some(events));
        assert_eq!(of("format=json&offset=7", "", None), None);
        assert_eq!(of("offset=x", "", None), None, "the handler reports the error");
    }
}
