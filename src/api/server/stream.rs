//! Wraps a connection to record its activity in the listener's table and reject oversized request heads.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_base::clock;
use quorate_peer::keepalive::enable_keepalive;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;

use super::connections::{Id, Phase, Table};
use super::presence::{DISCONNECT_GRACE, Presence};
use crate::limits;

/// The response to a request whose head is too long.
const HEAD_TOO_LARGE_RESPONSE: &[u8] =
    b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// An accepted connection, with or without TLS.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Local(UnixStream),
}

impl Stream {
    pub(super) fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(stream) => Some(stream),
            Self::Tls(stream) => Some(stream.get_ref().0),
            Self::Local(_) => None,
        }
    }
}

/// A connection's table entry, available to handlers as connection data.
#[derive(Debug, Clone)]
pub(crate) struct TableEntry {
    table: Rc<RefCell<Table>>,
    id: Id,
    /// Whether the head of the next request is being read.
    in_head: Rc<Cell<bool>>,
    pub(super) presence: Presence,
}

impl TableEntry {
    pub(crate) fn new(table: Rc<RefCell<Table>>, id: Id) -> Self {
        Self { table, id, in_head: Rc::new(Cell::new(true)), presence: Presence::default() }
    }

    fn now() -> Duration {
        clock::now().mono
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.table.borrow_mut().set_phase(self.id, phase, Self::now());
    }

    fn phase(&self) -> Option<Phase> {
        self.table.borrow().phase(self.id)
    }

    /// Marks the connection as busy until the returned value is dropped.
    pub(crate) fn begin_request(&self) -> RequestGuard {
        self.in_head.set(false);
        self.set_phase(Phase::ReadRequest);
        RequestGuard(self.clone())
    }
}

/// A request in progress.
#[derive(Debug)]
pub(crate) struct RequestGuard(TableEntry);

impl RequestGuard {
    /// Marks the request as a fully received write.
    pub(crate) fn mark_as_write(&self) {
        self.0.set_phase(Phase::WriteRequest);
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.in_head.set(true);
        self.0.set_phase(Phase::Idle);
    }
}

/// A connection that records its activity in the table.
#[derive(Debug)]
pub(crate) struct TrackedStream {
    stream: Stream,
    table_entry: TableEntry,
    head: HeadScanner,
    /// Whether the table records that the client is not reading.
    is_blocked: bool,
    /// Whether the kernel probes the client, as [`Presence::is_watched`] asks.
    has_keepalive: bool,
}

impl TrackedStream {
    pub(crate) fn new(stream: Stream, table_entry: TableEntry) -> Self {
        table_entry.set_phase(Phase::New);
        Self { stream, table_entry, head: HeadScanner::default(), is_blocked: false, has_keepalive: false }
    }

    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(crate) fn table_entry(&self) -> &TableEntry {
        &self.table_entry
    }

    /// Processes received bytes. Fails if the head is too long.
    fn on_received(&mut self, bytes: &[u8]) -> Result<(), ()> {
        if !self.table_entry.in_head.get() {
            return Ok(());
        }
        if matches!(self.table_entry.phase(), Some(Phase::New | Phase::Idle)) {
            self.head = HeadScanner::default();
            self.table_entry.set_phase(Phase::Head);
        }
        let is_complete = self.head.feed(bytes);
        if is_complete {
            self.table_entry.in_head.set(false);
        }
        if self.head.bytes > limits::HEAD_BYTES { Err(()) } else { Ok(()) }
    }

    /// Records an I/O error. A timeout means that the kernel dropped the connection (see `set_keepalive`).
    fn record_error(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::TimedOut {
            self.table_entry.table.borrow_mut().mark_timed_out(self.table_entry.id);
            self.table_entry.presence.record_timed_out();
        }
    }

    fn enable_keepalive_if_watched(&mut self) {
        if self.table_entry.presence.is_watched()
            && !std::mem::replace(&mut self.has_keepalive, true)
            && let Some(stream) = self.stream.tcp()
        {
            enable_keepalive(stream, DISCONNECT_GRACE);
        }
    }

    fn record_write(&mut self, outcome: &Poll<io::Result<usize>>, buffer_len: usize) {
        let blocked = match outcome {
            Poll::Pending => true,
            Poll::Ready(Ok(written)) if *written == buffer_len => false,
            Poll::Ready(Ok(_)) => return,
            Poll::Ready(Err(error)) => return self.record_error(error),
        };
        if std::mem::replace(&mut self.is_blocked, blocked) != blocked {
            self.table_entry.table.borrow_mut().set_blocked(self.table_entry.id, blocked, TableEntry::now());
        }
    }
}

impl Drop for TrackedStream {
    /// If the agent closed the connection, the kernel discards the data that the client has not read.
    fn drop(&mut self) {
        self.table_entry.presence.record_closed();
        if self.table_entry.phase().is_none()
            && let Some(stream) = self.stream.tcp()
        {
            let _ignored = sockopt::set_socket_linger(stream, Some(Duration::ZERO));
        }
    }
}

/// Measures a request head (the request line and headers) as it arrives.
#[derive(Debug, Default)]
struct HeadScanner {
    bytes: usize,
    last_bytes: [u8; 4],
}

impl HeadScanner {
    /// Counts bytes up to the empty line that ends the head. Returns whether that line has arrived.
    fn feed(&mut self, bytes: &[u8]) -> bool {
        for byte in bytes {
            self.bytes += 1;
            self.last_bytes = [self.last_bytes[1], self.last_bytes[2], self.last_bytes[3], *byte];
            // A line may end without the carriage return.
            if matches!(self.last_bytes, [b'\r', b'\n', b'\r', b'\n'] | [.., b'\n', b'\n']) {
                return true;
            }
        }
        false
    }
}

impl AsyncRead for TrackedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled_before = buf.filled().len();
        let outcome = match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Local(stream) => Pin::new(stream).poll_read(cx, buf),
        };
        if let Poll::Ready(Err(error)) = &outcome {
            self.record_error(error);
        }
        let new_bytes = buf.filled().get(filled_before..).unwrap_or_default();
        if outcome.is_ready() && new_bytes.is_empty() && buf.remaining() > 0 {
            self.table_entry.presence.record_closed();
        }
        if !new_bytes.is_empty() && self.on_received(new_bytes).is_err() {
            buf.set_filled(filled_before);
            // Nothing else is being written, because the request has not begun. Do not wait if the response cannot be
            // sent immediately.
            let _ignored = self.as_mut().poll_write(cx, HEAD_TOO_LARGE_RESPONSE);
            let _ignored = self.as_mut().poll_flush(cx);
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, "the request's head is too long")));
        }
        outcome
    }
}

impl AsyncWrite for TrackedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Stream::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Stream::Local(stream) => Pin::new(stream).poll_write(cx, buf),
        };
        self.record_write(&outcome, buf.len());
        outcome
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The server flushes each time it has polled a handler.
        self.enable_keepalive_if_watched();
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Local(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Local(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_headers_is_detected_across_any_chunk_boundary() {
        let text = b"GET / HTTP/1.1\r\nhost: a\r\n\r\nbody";
        for cut in 0..text.len() {
            let mut head = HeadScanner::default();
            let is_complete = head.feed(&text[..cut]) || head.feed(&text[cut..]);
            assert!(is_complete, "{cut}");
            assert_eq!(head.bytes, text.len() - 4, "{cut}");
        }
        assert!(HeadScanner::default().feed(b"GET / HTTP/1.1\nhost: a\n\n"));
        assert!(!HeadScanner::default().feed(b"GET / HTTP/1.1\r\nhost: a\r\n"));
    }
}
