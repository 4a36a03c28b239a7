//! An HTTP server for Terraform: a state backend with a lock at `/state`, and data sources that can hang at `/data/NAME`.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::sync::{Arc, Mutex};

use test_support::request::Request;
use test_support::server::{Response, accept};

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
        let shared = Arc::<Mutex<Shared>>::default();
        let served = shared.clone();
        Self { url: format!("http://{}", accept(move |stream| serve(stream, &served))), shared }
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
            drop(Response::new(200, EMPTY_STATE).write(&stream));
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
    let Some(Request { method, path, body, .. }) = Request::read(&stream) else { return Ok(()) };
    let mut shared = shared.lock().unwrap();
    if let Some(name) = path.strip_prefix("/data/") {
        let Some(waiting) = shared.held.get_mut(name) else { return Response::new(200, EMPTY_STATE).write(&stream) };
        waiting.push(stream);
        return Ok(());
    }
    shared.writes += usize::from(method != "GET");
    match method.as_str() {
        "GET" => return Response::new(200, shared.state.clone()).write(&stream),
        "LOCK" if shared.is_locked => return Response::new(423, b"{}").write(&stream),
        "LOCK" | "UNLOCK" => shared.is_locked = method == "LOCK",
        _ => shared.state = body,
    }
    Response::new(200, b"").write(&stream)
}
