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

use super::answer::ServerResponse;
use super::forward;
use super::stream::RequestGuard;
use crate::routes::{Operation, Streamed};
use crate::{ApiContext, FollowerRequests, limits};

/// The source of a stream.
pub(crate) trait Source {
    /// Returns the path and query that request the next chunk.
    fn target(&self) -> String;
    /// Whether the stream consists of server-sent events.
    fn is_events(&self) -> bool;
    /// Processes a chunk. Fails if it is not valid.
    fn handle_chunk(&mut self, body: &[u8], out: &mut StreamOutput) -> Result<(), serde_json::Error>;
    /// Handles a failed chunk request, given the time since the last chunk arrived.
    fn handle_refusal(&mut self, response: &ApiResponse, silent: Duration, out: &mut StreamOutput);
    /// Ends the stream because this agent is stopping.
    fn stop(&mut self, out: &mut StreamOutput);
}

/// The chunks to send, and the pause before the next request.
#[derive(Debug)]
pub(crate) struct StreamOutput {
    pub(crate) chunks: VecDeque<Bytes>,
    pub(crate) pause: Duration,
    pub(crate) is_finished: bool,
}

impl StreamOutput {
    /// Doubles the delay after a poll that returned no new data.
    pub(crate) fn back_off(&mut self) {
        self.pause = (self.pause * 2).clamp(limits::STREAM_PAUSE, limits::STREAM_PAUSE_MAX);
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
    asked: &ApiRequest,
) -> Option<(ServerResponse, Option<OpenStream>)> {
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let (path, query) = asked.target.split_once('?').unwrap_or((&asked.target, ""));
    let last = header("last-event-id");
    let source: Box<dyn Source> = match operation.route.stream? {
        Streamed::Log => Box::new(log::Log::new(path, query, header(ACCEPT.as_str()).unwrap_or_default(), last)?),
        Streamed::Events => Box::new(events::Events::new(query, last)?),
        Streamed::Save | Streamed::Restore | Streamed::Wait => return None,
    };
    let (handle, mode, shutdown) = (context.handle.clone(), context.follower_requests, context.shutdown.clone());
    let now = clock::now().mono;
    let out = StreamOutput { chunks: VecDeque::new(), pause: limits::STREAM_PAUSE, is_finished: false };
    // The requests for chunks have no body.
    let request = ApiRequest { body: Vec::new(), ..asked.clone() };
    let mut rest = OpenStream {
        handle,
        mode,
        operation: operation.clone(),
        request,
        source,
        out,
        last_sent: now,
        last_received: now,
        shutdown,
        busy: None,
    };
    let mut response = rest.send_request().await;
    if response.response.status != 200 {
        return Some((response, None));
    }
    if rest.source.is_events() {
        rest.out.chunks.push_back(Bytes::from_static(b"retry: 1000\n\n"));
    }
    rest.source.handle_chunk(&response.response.body, &mut rest.out).ok()?;
    let media = if rest.source.is_events() { "text/event-stream" } else { "text/plain; charset=utf-8" };
    media.clone_into(&mut response.response.content_type);
    response.response.body.clear();
    Some((response, Some(rest)))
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
    busy: Option<RequestGuard>,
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
        busy: Option<RequestGuard>,
    ) -> impl Stream<Item = Result<Bytes, actix_web::Error>> {
        self.busy = busy;
        futures_util::stream::unfold(self, async |mut rest| {
            let chunk = rest.next_chunk().await?;
            Some((Ok(chunk), rest))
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
            let (stops, pause) = (self.shutdown.clone(), self.out.pause);
            let look = async {
                tokio::time::sleep(pause).await;
                self.fetch_next().await;
            };
            let stopped = tokio::select! {
                () = look => false,
                () = stops.cancelled() => true,
            };
            if stopped {
                self.source.stop(&mut self.out);
                self.out.is_finished = true;
                continue;
            }
            if self.source.is_events() && clock::now().mono.saturating_sub(self.last_sent) >= limits::STREAM_KEEPALIVE {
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
            self.source.handle_refusal(&response, now.saturating_sub(self.last_received), &mut self.out);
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
