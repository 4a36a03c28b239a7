//! Reads HTTP requests, for the small servers of tests.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpStream;

#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    pub path: String,
    /// The first line and the headers in lower case, each on a line.
    pub head: String,
    /// The first line and the headers as the client sent them.
    pub raw_head: String,
    pub body: Vec<u8>,
}

impl Request {
    /// Reads the next request from a client that waits for each response. Returns `None` if the connection closes
    /// first.
    pub fn read(stream: &TcpStream) -> Option<Self> {
        let (mut reader, mut raw_head) = (BufReader::new(stream), String::new());
        while !raw_head.ends_with("\r\n\r\n") {
            reader.read_line(&mut raw_head).ok().filter(|length| *length > 0)?;
        }
        let mut words = raw_head.split(' ').map(str::to_owned);
        let (method, path) = (words.next()?, words.next()?);
        let head = raw_head.trim_end().replace('\r', "").to_ascii_lowercase() + "\n";
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(Some(0), |length| length.parse().ok())?];
        reader.read_exact(&mut body).ok()?;
        Some(Self { method, path, head, raw_head, body })
    }

    /// The body as text, with invalid UTF-8 replaced.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Method and path.
    pub fn line(&self) -> String {
        format!("{} {}", self.method, self.path)
    }
}
