//! An HTTP server for Terraform: a state backend with a lock at `/state`, and data sources that can hang at `/data/NAME`.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

const EMPTY_STATE: &[u8] = br#"{"version": 4, "serial": 1, "lineage": "x", "outputs": {}, "resources": []}"#;

pub(super) struct Server {
    pub(super) url: String,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    state: Vec<u8>,
    is_locked: bool,
    writes: usize,
    /// The unanswered requests for each data source that hangs.
    held: BTreeMap<String, Vec<TcpStream>>,
}

impl Server {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { url: format!("http://{}", listener.local_addr().unwrap()), shared: Arc::default() };
        let shared = server.shared.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(serve(stream, &shared))));
        server
    }

    pub(super) fn hold(&self, name: &str) {
        self.shared.lock().unwrap().held.insert(name.to_owned(), Vec::new());
    }

    pub(super) fn is_waiting(&self, name: &str) -> bool {
        !self.shared.lock().unwrap().held[name].is_empty()
    }

    pub(super) fn release(&self, name: &str) {
        for stream in self.shared.lock().unwrap().held.remove(name).unwrap() {
            // An interrupted Terraform has closed its connection.
            drop(respond(stream, 200, EMPTY_STATE));
        }
    }

    pub(super) fn is_locked(&self) -> bool {
        self.shared.lock().unwrap().is_locked
    }

    /// The number of requests that locked, unlocked or wrote the state.
    pub(super) fn writes(&self) -> usize {
        self.shared.lock().unwrap().writes
    }
}

fn serve(stream: TcpStream, shared: &Mutex<Shared>) -> io::Result<()> {
    let mut reader = BufReader::new(&stream);
    let head: Vec<String> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let mut words = head.iter().flat_map(|line| line.split(' '));
    let (Some(method), Some(path)) = (words.next(), words.next()) else { return Ok(()) };
    let mut shared = shared.lock().unwrap();
    if let Some(name) = path.strip_prefix("/data/") {
        let Some(waiting) = shared.held.get_mut(name) else { return respond(stream, 200, EMPTY_STATE) };
        waiting.push(stream);
        return Ok(());
    }
    shared.writes += usize::from(method != "GET");
    match method {
        "GET" => return respond(stream, 200, &shared.state),
        "LOCK" if shared.is_locked => return respond(stream, 423, b"{}"),
        "LOCK" | "UNLOCK" => shared.is_locked = method == "LOCK",
        _ => shared.state = body,
    }
    respond(stream, 200, b"")
}

fn respond(mut stream: TcpStream, status: u16, body: &[u8]) -> io::Result<()> {
    write!(stream, "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len())?;
    stream.write_all(body)
}
