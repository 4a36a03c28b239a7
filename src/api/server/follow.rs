//! Log and event streams. They poll the current leader chunk by chunk, so they survive a leader change.

mod events;
mod log;

use std::collections::VecDeque;
use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::header::ACCEPT;
use bytes::Bytes;
use futures_util::Stream;
use quorate_agent::handle::{ApiRequest, ApiResponse, Handle};
use quorate_base::clock;
use tokio_util::sync::CancellationToken;

use super::forward;
use super::response::ServerResponse;
use super::stream::RequestGuard;
use crate::routes::{Operation, StreamKind};
use crate::{ApiContext, FollowerRequests, limits};

/// The source of a stream.
pub(crate) trait Source {
    /// Returns the path and query that request the next chunk.
    fn target(&self) -> String;
    /// Whether the stream consists of server-sent events.
    fn is_sse(&self) -> bool;
    /// Processes a chunk. Fails if it is not valid.
    fn handle_chunk(&mut self, body: &[u8], out: &mut StreamOutput) -> Result<(), serde_json::Error>;
    /// Handles a failed chunk request, given the time since the last chunk arrived.
    fn handle_error(&mut self, response: &ApiResponse, since_last_chunk: Duration, out: &mut StreamOutput);
    /// Ends the stream because this agent is stopping.
    fn stop(&mut self, out: &mut StreamOutput);
}

/// The chunks to send, and the pause before the next request.
#[derive(Debug)]
pub(crate) struct StreamOutput {
    pub(crate) chunks: VecDeque<Bytes>,
    pub(crate) poll_delay: Duration,
    pub(crate) is_finished: bool,
}

impl StreamOutput {
    /// Doubles the delay after a poll that returned no new data.
    pub(crate) fn back_off(&mut self) {
        self.poll_delay = (self.poll_delay * 2).clamp(limits::STREAM_POLL_MIN, limits::STREAM_POLL_MAX);
    }
}

/// A server-sent event. Its data is one line, because JSON escapes line breaks.
pub(crate) fn event(kind: &str, id: Option<&str>, body: &impl serde::Serialize) -> Bytes {
    let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
    let body = serde_json::to_string(body).unwrap_or_default();
    Bytes::from(format!("event: {kind}\n{id}data: {body}\n\n"))
}

/// Returns the response head and the open stream with its first chunk, or `None` if the request is not for a stream.
pub(crate) async fn begin(
    request: &HttpRequest,
    context: &ApiContext,
    operation: &Operation,
    api_request: &ApiRequest,
) -> Option<(ServerResponse, Option<OpenStream>)> {
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let (path, query) = api_request.target.split_once('?').unwrap_or((&api_request.target, ""));
    let last_event_id = header("last-event-id");
    let source: Box<dyn Source> = match operation.route.stream? {
        StreamKind::Log => {
            Box::new(log::Log::new(path, query, header(ACCEPT.as_str()).unwrap_or_default(), last_event_id)?)
        }
        StreamKind::Events => Box::new(events::Events::new(query, last_event_id)?),
        StreamKind::Save | StreamKind::Restore | StreamKind::Wait => return None,
    };
    let (handle, mode, shutdown) = (context.handle.clone(), context.follower_requests, context.shutdown.clone());
    let now = clock::now().mono;
    let out = StreamOutput { chunks: VecDeque::new(), poll_delay: limits::STREAM_POLL_MIN, is_finished: false };
    // The requests for chunks have no body.
    let request = ApiRequest { body: Vec::new(), ..api_request.clone() };
    let mut open_stream = OpenStream {
        handle,
        mode,
        operation: operation.clone(),
        request,
        source,
        out,
        last_sent: now,
        last_received: now,
        shutdown,
        request_guard: None,
    };
    let mut response = open_stream.send_request().await;
    if response.response.status != 200 {
        return Some((response, None));
    }
    if open_stream.source.is_sse() {
        open_stream.out.chunks.push_back(Bytes::from_static(b"retry: 1000\n\n"));
    }
    open_stream.source.handle_chunk(&response.response.body, &mut open_stream.out).ok()?;
    let media_type = if open_stream.source.is_sse() { "text/event-stream" } else { "text/plain; charset=utf-8" };
    media_type.clone_into(&mut response.response.content_type);
    response.response.body.clear();
    Some((response, Some(open_stream)))
}

/// An open stream.
pub(crate) struct OpenStream {
    handle: Handle,
    mode: FollowerRequests,
    operation: Operation,
    /// The original request. The caller is checked again for every chunk.
    request: ApiRequest,
    source: Box<dyn Source>,
    out: StreamOutput,
    /// When the client last received data.
    last_sent: Duration,
    /// When a chunk last arrived.
    last_received: Duration,
    shutdown: CancellationToken,
    request_guard: Option<RequestGuard>,
}

impl std::fmt::Debug for OpenStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenStream").field("target", &self.source.target()).finish_non_exhaustive()
    }
}

impl OpenStream {
    /// The body of the response. The connection counts as busy while it exists.
    pub(crate) fn into_stream(
        mut self,
        request_guard: Option<RequestGuard>,
    ) -> impl Stream<Item = Result<Bytes, actix_web::Error>> {
        self.request_guard = request_guard;
        futures_util::stream::unfold(self, async |mut open_stream| {
            let chunk = open_stream.next_chunk().await?;
            Some((Ok(chunk), open_stream))
        })
    }

    async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.out.chunks.pop_front() {
                self.last_sent = clock::now().mono;
                return Some(chunk);
            }
            if self.out.is_finished {
                return None;
            }
            let (shutdown, poll_delay) = (self.shutdown.clone(), self.out.poll_delay);
            let poll = async {
                tokio::time::sleep(poll_delay).await;
                self.fetch_next().await;
            };
            let stopped = tokio::select! {
                () = poll => false,
                () = shutdown.cancelled() => true,
            };
            if stopped {
                self.source.stop(&mut self.out);
                self.out.is_finished = true;
                continue;
            }
            if self.source.is_sse() && clock::now().mono.saturating_sub(self.last_sent) >= limits::STREAM_KEEPALIVE {
                self.out.chunks.push_back(Bytes::from_static(b": still here\n\n"));
            }
        }
    }

    async fn send_request(&self) -> ServerResponse {
        let target = self.source.target();
        forward::resolve(&self.handle, self.mode, &self.operation, ApiRequest { target, ..self.request.clone() }).await
    }

    /// Requests the next chunk.
    async fn fetch_next(&mut self) {
        let response = self.send_request().await.response;
        let now = clock::now().mono;
        if response.status == 200 && self.source.handle_chunk(&response.body, &mut self.out).is_ok() {
            self.last_received = now;
        } else {
            self.source.handle_error(&response, now.saturating_sub(self.last_received), &mut self.out);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_is_one_line_of_data() {
        let text = event("log", Some("3"), &json!({"offset": 0, "text": "a\nb"}));
        assert_eq!(&text[..], b"event: log\nid: 3\ndata: {\"offset\":0,\"text\":\"a\\nb\"}\n\n");
    }
}
