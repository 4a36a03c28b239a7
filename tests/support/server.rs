//! Mock HTTP servers. Each listens on a new loopback port until the test process exits.
//!
//! Most tests need [`serve`] or a [`Recorder`]. Proxies and servers that withhold responses use [`accept`] or
//! [`accept_concurrently`]. Handlers are boxed, so that the thread code is compiled only once.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use reqwest::StatusCode;

use crate::request::Request;

/// The response of a mock server. By default, it tells the client to close the connection.
#[derive(Debug)]
#[must_use]
pub struct Response {
    status: u16,
    headers: Vec<String>,
    body: Vec<u8>,
    keep_alive: bool,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Vec::new(), body: body.into(), keep_alive: false }
    }

    /// Creates a response with the JSON content type.
    pub fn json(status: u16, body: &str) -> Self {
        Self::new(status, body).header("content-type", "application/json")
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push(format!("{name}: {value}\r\n"));
        self
    }

    /// Keeps the connection open for another request. Use [`serve_concurrently`], or it blocks all other connections.
    pub fn keep_alive(self) -> Self {
        Self { keep_alive: true, ..self }
    }

    pub fn write(&self, mut stream: &TcpStream) -> io::Result<()> {
        let (status, headers) = (StatusCode::from_u16(self.status).unwrap(), self.headers.concat());
        let connection = if self.keep_alive { "" } else { "connection: close\r\n" };
        let head = format!("HTTP/1.1 {status}\r\n{headers}{connection}content-length: {}\r\n\r\n", self.body.len());
        stream.write_all(&[head.as_bytes(), &self.body].concat())
    }
}

/// Starts a server that handles one connection at a time.
pub fn serve(mut handler: impl FnMut(&Request) -> Response + Send + 'static) -> SocketAddr {
    accept(move |stream| respond(&stream, &mut handler))
}

/// Starts a server with a thread for each connection, so the handler may block.
pub fn serve_concurrently(handler: impl Fn(&Request) -> Response + Send + Sync + 'static) -> SocketAddr {
    accept_concurrently(move |stream| respond(&stream, &mut &handler))
}

/// Passes one connection at a time to the handler. Ignores its errors, because a client may disconnect at any time.
pub fn accept(handler: impl FnMut(TcpStream) -> io::Result<()> + Send + 'static) -> SocketAddr {
    listen(Box::new(handler))
}

/// Like [`accept`], with a thread for each connection.
pub fn accept_concurrently(handler: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static) -> SocketAddr {
    listen_concurrently(Arc::new(handler))
}

fn listen(mut handler: Box<dyn FnMut(TcpStream) -> io::Result<()> + Send>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(handler(stream))));
    addr
}

fn listen_concurrently(handler: Arc<dyn Fn(TcpStream) -> io::Result<()> + Send + Sync>) -> SocketAddr {
    accept(move |stream| {
        let handler = Arc::clone(&handler);
        thread::spawn(move || handler(stream));
        Ok(())
    })
}

fn respond(stream: &TcpStream, handler: &mut dyn FnMut(&Request) -> Response) -> io::Result<()> {
    while let Some(request) = Request::read(stream) {
        let response = handler(&request);
        response.write(stream)?;
        if !response.keep_alive {
            break;
        }
    }
    Ok(())
}

/// A server like [`serve`] that records each request after the handler returns and before the response is sent.
#[derive(Debug)]
pub struct Recorder {
    pub addr: SocketAddr,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Recorder {
    pub fn start(mut handler: impl FnMut(&Request) -> Response + Send + 'static) -> Self {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        let addr = serve(move |request| {
            let response = handler(request);
            recorded.lock().unwrap().push(request.clone());
            response
        });
        Self { addr, requests }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// Returns the recorded requests, oldest first.
    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    pub fn clear(&self) {
        self.requests.lock().unwrap().clear();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::time::Duration;

    use super::*;

    fn send(addr: SocketAddr, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    #[test]
    fn a_complete_request_is_recorded_and_its_connection_is_closed() {
        let server = Recorder::start(|request| Response::new(404, request.text()).header("a", "b"));
        drop(send(server.addr, "PUT /incomplete HTTP/1.1\r\nContent-Length: 2\r\n\r\nh"));
        let response = io::read_to_string(send(server.addr, "PUT /A HTTP/1.1\r\nContent-Length: 2\r\n\r\nhi")).unwrap();
        assert_eq!(response, "HTTP/1.1 404 Not Found\r\na: b\r\nconnection: close\r\ncontent-length: 2\r\n\r\nhi");
        let [request] = server.requests().try_into().unwrap();
        assert_eq!(request.raw_head, "PUT /A HTTP/1.1\r\nContent-Length: 2\r\n\r\n");
        server.clear();
        assert!(server.requests().is_empty());
    }

    #[test]
    fn a_handler_error_does_not_stop_the_server() {
        let addr = accept(|mut stream| stream.write_all(b"hi").and(Err(io::ErrorKind::BrokenPipe.into())));
        for _ in 0..2 {
            assert_eq!(io::read_to_string(send(addr, "")).unwrap(), "hi");
        }
    }

    #[test]
    fn a_concurrent_server_keeps_several_connections_alive() {
        let addr = serve_concurrently(|_| Response::new(200, "").keep_alive());
        let (first, second) = (send(addr, ""), send(addr, ""));
        for mut stream in [&second, &first, &second] {
            stream.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
            let expected = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
            assert_eq!(io::read_to_string(stream.take(expected.len() as u64)).unwrap(), expected);
        }
    }
}
