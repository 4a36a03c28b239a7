//! A proxy that rewrites an old Consul's responses to match 1.11 and later.
//!
//! - Blocking service queries use the streaming backend: they report no known leader, never report ACL filtering, and
//!   encode some empty values differently.
//! - Other responses report ACL filtering, unless the request had no token. That includes a prefix whose only keys are
//!   explicitly denied.
//! - A stream without a token can keep stale permissions, because Consul finds a changed token's streams by its secret.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use test_support::server::accept_concurrently;

use super::agent::ROOT;

/// The proxy, which runs until the test process exits.
pub(crate) struct Newer {
    pub(crate) port: u16,
    streams: Arc<Streams>,
}

#[derive(Default)]
struct Streams {
    /// The number of responses that contained instances.
    answers: AtomicUsize,
    /// A token with the permissions that the anonymous token had when the streams started.
    old_rights: OnceLock<&'static str>,
}

impl Newer {
    /// Starts a proxy for the Consul at this port, with one upstream connection per client connection.
    pub(crate) fn before(consul: u16) -> Self {
        let streams = Arc::<Streams>::default();
        let shared = Arc::clone(&streams);
        Self { port: accept_concurrently(move |client| forward(client, consul, &shared)).port(), streams }
    }

    /// Returns how many streaming responses contained instances.
    pub(crate) fn streamed(&self) -> usize {
        self.streams.answers.load(Ordering::Relaxed)
    }

    /// Gives anonymous streams this token's permissions, regardless of what the anonymous token may read now.
    pub(crate) fn keep_rights_of_streams(&self, token: &'static str) {
        self.streams.old_rights.set(token).unwrap();
    }
}

fn forward(client: TcpStream, consul: u16, streams: &Streams) -> io::Result<()> {
    let (mut client, mut server) = (BufReader::new(client), BufReader::new(TcpStream::connect(("127.0.0.1", consul))?));
    loop {
        let mut request = Message::read(&mut client)?;
        request.disable_compression();
        let is_stream = request.first.starts_with("GET /v1/health/service/") && request.first.contains("index=");
        if let (true, None, Some(token)) = (is_stream, request.header("x-consul-token"), streams.old_rights.get()) {
            request.set("x-consul-token", token);
        }
        request.write(server.get_mut())?;
        let mut answer = Message::read(&mut server)?;
        let target = request.first.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if answer.header("x-consul-index").is_some() {
            if is_stream {
                answer.set("x-consul-knownleader", "false");
                answer.set("x-consul-query-backend", "streaming");
                answer.body = String::from_utf8_lossy(&answer.body).replace("\"Meta\":null", "\"Meta\":{}").into();
                streams.answers.fetch_add(usize::from(answer.entries() > 0), Ordering::Relaxed);
            } else {
                answer.set("x-consul-query-backend", "blocking-query");
                if request.header("x-consul-token").is_some() {
                    let query: Vec<_> = query.split('&').filter(|pair| !pair.starts_with("index=")).collect();
                    let first = format!("GET {path}?{} HTTP/1.1", query.join("&"));
                    let mut whole = Message { first, headers: request.headers.clone(), body: Vec::new() };
                    whole.set("x-consul-token", ROOT);
                    whole.write(server.get_mut())?;
                    if Message::read(&mut server)?.entries() > answer.entries() {
                        answer.set("x-consul-results-filtered-by-acls", "true");
                    }
                }
            }
        }
        answer.write(client.get_mut())?;
    }
}

/// A request or response. Header names are lowercase.
pub(crate) struct Message {
    pub(crate) first: String,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Message {
    pub(crate) fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Self> {
        let mut message = Self { first: line(stream)?, headers: Vec::new(), body: Vec::new() };
        while let Some((name, value)) = line(stream)?.split_once(':') {
            message.headers.push((name.to_lowercase(), value.trim().to_owned()));
        }
        if message.header("transfer-encoding").is_none() {
            let length = message.header("content-length").map_or(0, |length| length.parse().unwrap());
            stream.take(length).read_to_end(&mut message.body)?;
            return Ok(message);
        }
        loop {
            let length = u64::from_str_radix(&line(stream)?, 16).unwrap();
            stream.take(length).read_to_end(&mut message.body)?;
            line(stream)?;
            if length == 0 {
                return Ok(message);
            }
        }
    }

    pub(crate) fn write(&self, stream: &mut TcpStream) -> io::Result<()> {
        let headers = self.headers.iter().filter(|(name, _)| name != "transfer-encoding" && name != "content-length");
        let headers: Vec<String> = headers.map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!("{}\r\n{}content-length: {}\r\n\r\n", self.first, headers.concat(), self.body.len());
        stream.write_all(&[head.as_bytes(), &self.body].concat())
    }

    /// Asks for a response that a proxy can read and rewrite.
    pub(crate) fn disable_compression(&mut self) {
        self.set("accept-encoding", "identity");
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.headers.retain(|(known, _)| known != name);
        self.headers.push((name.to_owned(), value.to_owned()));
    }

    fn entries(&self) -> usize {
        match serde_json::from_slice(&self.body) {
            Ok(Value::Array(all)) => all.len(),
            Ok(Value::Object(all)) => all.len(),
            _ => 0,
        }
    }
}

fn line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    if stream.read_line(&mut line)? == 0 {
        Err(io::ErrorKind::UnexpectedEof.into())
    } else {
        Ok(line.trim().to_owned())
    }
}
