//! A fake Vault that serves one secret.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use test_support::request::Request;
use test_support::server::{Response, serve_concurrently};

/// Serves `kv/db` with one `password`, to any client with the token.
pub(crate) struct Vault {
    pub(crate) addr: SocketAddr,
    password: Arc<Mutex<String>>,
}

impl Vault {
    pub(crate) fn new(token: &str, password: &str) -> Self {
        let password = Arc::new(Mutex::new(password.to_owned()));
        let (token, shared) = (token.to_owned(), password.clone());
        let addr = serve_concurrently(move |request| respond(request, &token, &shared.lock().unwrap()));
        Self { addr, password }
    }

    pub(crate) fn change(&self, password: &str) {
        password.clone_into(&mut self.password.lock().unwrap());
    }
}

fn respond(request: &Request, token: &str, password: &str) -> Response {
    let has_token = |line: &str| line.to_ascii_lowercase().starts_with("x-vault-token:") && line.ends_with(token);
    match request.path.as_str() {
        _ if !request.raw_head.lines().any(has_token) => Response::json(403, r#"{"errors":["permission denied"]}"#),
        "/v1/kv/db" => Response::json(200, &format!(r#"{{"data":{{"password":"{password}"}}}}"#)),
        _ => Response::json(404, r#"{"errors":[]}"#),
    }
}
