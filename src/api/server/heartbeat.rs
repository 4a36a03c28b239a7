//! Wraps slow responses and streams with heartbeats, for clients that ask for it ([`crate::heartbeat`]).

use std::error::Error;
use std::future::ready;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use actix_web::body::MessageBody as _;
use actix_web::http::{Method, header};
use actix_web::{FromRequest as _, HttpRequest, HttpResponse, dev, web};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::stale::STALE_HEADER;
use crate::heartbeat::{BEAT, Frame, HEADER, Head, MEDIA_TYPE, VERSION};

/// The heartbeat interval, short enough for an idle timeout of one second.
const INTERVAL: Duration = Duration::from_millis(500);

type BodyResult<T> = Result<T, Box<dyn Error>>;

/// Whether the client accepts a wrapped response.
pub(super) fn is_requested(http: &HttpRequest) -> bool {
    http.headers().get(HEADER).is_some_and(|value| value == VERSION) && http.method() != Method::HEAD
}

/// Calls `respond`, and wraps its response unless that is complete within [`INTERVAL`].
pub(super) async fn keep_alive<F>(
    http: &HttpRequest,
    payload: web::Payload,
    respond: impl FnOnce(web::Payload) -> F,
) -> HttpResponse
where
    F: Future<Output = HttpResponse> + 'static,
{
    let upload_done = CancellationToken::new();
    let mut payload = hold_until_read(payload, upload_done.clone().drop_guard());
    let mut response = match web::Payload::from_request(http, &mut payload).await {
        Ok(payload) => Box::pin(respond(payload)),
        Err(error) => return error.into(),
    };
    let heartbeat_due = async {
        // A proxy may stop sending the request body when the response begins.
        upload_done.cancelled().await;
        tokio::time::sleep(INTERVAL).await;
    };
    let (head, body) = tokio::select! {
        biased;
        response = &mut response => response.into_parts(),
        () = heartbeat_due => return wrap(response),
    };
    match body.try_into_bytes() {
        Ok(bytes) => head.set_body(bytes).map_into_boxed_body(),
        Err(stream) => wrap(ready(head.set_body(stream))),
    }
}

/// Drops `guard` when the payload is read to its end or discarded.
fn hold_until_read(payload: web::Payload, guard: DropGuard) -> dev::Payload {
    let mut guard = Some(guard);
    let on_eof = stream::poll_fn(move |_| {
        drop(guard.take());
        Poll::Ready(None)
    });
    dev::Payload::Stream { payload: payload.chain(on_eof).boxed_local() }
}

fn wrap(response: impl Future<Output = HttpResponse> + 'static) -> HttpResponse {
    HttpResponse::Accepted()
        .content_type(MEDIA_TYPE)
        .insert_header((header::CACHE_CONTROL, "no-store, no-transform"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        // Otherwise nginx buffers the heartbeats, and the connection in front of it stays silent.
        .insert_header(("x-accel-buffering", "no"))
        .streaming(with_heartbeats(stream::once(response).flat_map(frames).boxed_local()))
}

fn frames(response: HttpResponse) -> impl Stream<Item = BodyResult<Frame>> {
    let head = Head { status: response.status().as_u16(), stale: response.headers().contains_key(STALE_HEADER) };
    let mut body = response.into_body();
    let data = stream::poll_fn(move |cx| Pin::new(&mut body).poll_next(cx)).map_ok(Frame::Data);
    stream::iter([Ok(Frame::Head(head))]).chain(data).chain(stream::iter([Ok(Frame::End)]))
}

fn with_heartbeats(frames: LocalBoxStream<'static, BodyResult<Frame>>) -> impl Stream<Item = BodyResult<Bytes>> {
    let chunks = frames.map_ok(|frame| stream::iter(frame.encode().map(BodyResult::Ok))).try_flatten();
    stream::unfold(chunks, async |mut chunks| {
        let chunk = timeout(INTERVAL, chunks.next()).await.unwrap_or(Some(Ok(BEAT)))?;
        Some((chunk, chunks))
    })
}
