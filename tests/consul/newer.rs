//! A proxy that rewrites an old Consul's responses to match 1.11 and later.
//!
//! - Responses report ACL filtering, unless the request had no token. That includes a prefix whose only keys are
//!   explicitly denied.
//! - A service query without `near` fails, because it would use the streaming backend, which hides a restore.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;
use test_support::server::accept_concurrently;

use super::agent::ROOT;

/// The proxy, which runs until the test process exits.
pub(crate) struct Newer {
    pub(crate) port: u16,
}

impl Newer {
    /// Starts a proxy for the Consul at this port, with one upstream connection per client connection.
    pub(crate) fn before(consul: u16) -> Self {
        Self { port: accept_concurrently(move |client| forward(client, consul)).port() }
    }
}

fn forward(client: TcpStream, consul: u16) -> io::Result<()> {
    let (mut client, mut server) = (BufReader::new(client), BufReader::new(TcpStream::connect(("127.0.0.1", consul))?));
    loop {
        let mut request = Message::read(&mut client)?;
        request.disable_compression();
        let target = request.first.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if path.starts_with("/v1/health/service/") && !query.split('&').any(|pair| pair == "near=_agent") {
            let first = "HTTP/1.1 500 Internal Server Error".to_owned();
            Message { first, headers: Vec::new(), body: "`near` is missing".into() }.write(client.get_mut())?;
            continue;
        }
        request.write(server.get_mut())?;
        let mut answer = Message::read(&mut server)?;
        if answer.header("x-consul-index").is_some() && request.header("x-consul-token").is_some() {
            let query: Vec<_> = query.split('&').filter(|pair| !pair.starts_with("index=")).collect();
            let first = format!("GET {path}?{} HTTP/1.1", query.join("&"));
            let mut whole = Message { first, headers: request.headers.clone(), body: Vec::new() };
            whole.set("x-consul-token", ROOT);
            whole.write(server.get_mut())?;
            if Message::read(&mut server)?.entries() > answer.entries() {
                answer.set("x-consul-results-filtered-by-acls", "true");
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
