use std::collections::BTreeSet;

use test_support::request::Request;
use test_support::server::{Recorder, Response};

use super::super::settings::Settings;
use super::*;
use crate::consul::settings::{Tls, Transport};

#[tokio::test]
async fn a_kv_v1_secret_is_read_with_token_and_namespace() {
    let vault = Vault::start();
    let client = Client::connect(&Settings { namespace: "team".to_owned(), ..vault.settings() }).await.unwrap();
    let response = client.read("kv/fw").await.unwrap().body;
    assert_eq!(response["data"]["password"], "hunter2");
    let asked = vault.requests();
    assert_eq!(asked.last().unwrap().0, "GET /v1/kv/fw HTTP/1.1");
    let headers = asked.last().unwrap().1.to_lowercase();
    assert!(headers.contains("x-vault-token: s.root") && headers.contains("x-vault-namespace: team"), "{headers}");
    assert!(headers.contains("x-vault-request: true"), "{headers}");
}

#[tokio::test]
async fn a_kv_v2_path_may_omit_the_data_segment() {
    let vault = Vault::start();
    let client = Client::connect(&vault.settings()).await.unwrap();
    for path in ["secret/fw", "/secret/data/fw", "secret/fw?version=2"] {
        assert_eq!(client.read(path).await.unwrap().body["data"]["data"]["token"], "t", "{path}");
    }
    let asked: Vec<_> =
        vault.requests().into_iter().map(|(line, _)| line).filter(|line| !line.contains("mounts")).collect();
    assert_eq!(asked[0], "GET /v1/secret/data/fw HTTP/1.1");
    assert_eq!(asked[2], "GET /v1/secret/data/fw?version=2 HTTP/1.1");
}

#[tokio::test]
async fn a_wrapping_token_is_unwrapped_before_anything_is_read() {
    let vault = Vault::start();
    let settings = Settings { token: "s.wrap".into(), unwrap_token: true, ..vault.settings() };
    let client = Client::connect(&settings).await.unwrap();
    client.read("kv/fw").await.unwrap();
    let asked = vault.requests();
    assert!(asked[0].0.starts_with("PUT /v1/sys/wrapping/unwrap") && asked[0].1.contains("s.wrap"));
    assert!(asked.last().unwrap().1.contains("s.root"));
}

#[tokio::test]
async fn errors_give_the_reason_without_leaking_the_token() {
    let vault = Vault::start();
    let client = Client::connect(&Settings { token: "s.other".into(), ..vault.settings() }).await.unwrap();
    let error = client.read("kv/fw").await.unwrap_err();
    assert!(matches!(error, VaultError::Rejected { status: 403, .. }), "{error}");
    assert!(error.to_string().contains("permission denied") && !error.to_string().contains("s.other"), "{error}");
    assert!(!format!("{client:?}").contains("s.other"));
    let client = Client::connect(&vault.settings()).await.unwrap();
    assert!(matches!(client.read("kv/none").await, Err(VaultError::NotFound(_))));
    assert!(matches!(client.read("kv/deleted").await, Err(VaultError::NotFound(_))));
    assert!(matches!(client.read("kv/odd").await, Err(VaultError::InvalidResponse { .. })));
    let error = client.read("kv/tls").await.unwrap_err().to_string();
    assert!(error.contains("an HTTP request to an HTTPS server"), "{error}");
    let error = client.read("kv/huge").await.unwrap_err().to_string();
    assert!(error.contains("exceeds 1 MiB"), "{error}");
}

#[tokio::test]
async fn a_sealed_vault_is_retried_and_an_unreachable_one_is_reported() {
    let vault = Vault::start();
    let client = Client::connect(&vault.settings()).await.unwrap();
    assert_eq!(client.read("kv/sealed").await.unwrap().body["data"]["x"], 1, "the second answer counts");
    let away = Settings { address: "http://127.0.0.1:9".to_owned(), ..vault.settings() };
    let error = Client::connect(&away).await.unwrap().read("kv/fw").await.unwrap_err().to_string();
    assert!(error.starts_with("cannot reach Vault at http://127.0.0.1:9"), "{error}");
}

#[tokio::test]
async fn unix_socket_addresses_are_supported() {
    let vault = Vault::start();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("vault.sock");
    let (listener, target) = (tokio::net::UnixListener::bind(&socket).unwrap(), vault.server.addr);
    drop(tokio::task::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = tokio::net::TcpStream::connect(target).await.unwrap();
            drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
        }
    }));
    let address = format!("unix://{}", socket.display());
    let settings = Settings { address: address.clone(), ..vault.settings() };
    Client::check(&settings).unwrap();
    let client = Client::connect(&settings).await.unwrap();
    assert_eq!(client.read("kv/fw").await.unwrap().body["data"]["password"], "hunter2");
    let away = Settings { address: "unix:///no/such.sock".to_owned(), ..vault.settings() };
    let error = Client::connect(&away).await.unwrap().read("kv/fw").await.unwrap_err().to_string();
    assert!(error.starts_with("cannot reach Vault at unix:///no/such.sock"), "{error}");
}

#[tokio::test]
async fn invalid_address_and_tls_settings_are_errors() {
    let vault = Vault::start();
    let wrong = Settings { address: "nowhere".to_owned(), ..vault.settings() };
    assert!(Client::connect(&wrong).await.unwrap_err().to_string().contains("nowhere"));
    let tls = Tls { ca_cert: Some("/no/such.pem".into()), ..Tls::default() };
    let error = Client::connect(&Settings { tls, ..vault.settings() }).await.unwrap_err().to_string();
    assert!(error.contains("/no/such.pem"), "{error}");
}

#[tokio::test]
async fn the_answers_show_whether_a_secret_without_a_lease_is_dynamic() {
    let client = Client::connect(&Vault::start().settings()).await.unwrap();
    for path in ["plugin/new", "plugin/token", "plugin/code"] {
        assert!(client.read(path).await.unwrap().is_dynamic, "{path}");
    }
    for path in ["plugin/rotated", "kv/token"] {
        assert!(!client.read(path).await.unwrap().is_dynamic, "{path}");
    }
}

/// A mock server for the documented endpoints, with one request per connection.
struct Vault {
    server: Recorder,
}

impl Vault {
    fn start() -> Self {
        let mut seen = BTreeSet::new();
        Self { server: Recorder::start(move |request| answer(request, !seen.insert(request.line()))) }
    }

    /// Returns the first line and the headers of each request.
    fn requests(&self) -> Vec<(String, String)> {
        let requests = self.server.requests();
        let heads = requests.iter().map(|request| request.raw_head.split_once("\r\n").unwrap());
        // The token is looked up in the background, at any time.
        heads.filter(|(line, _)| !line.contains("lookup-self")).map(|(line, rest)| (line.into(), rest.into())).collect()
    }

    fn settings(&self) -> Settings {
        Settings {
            token_file: None,
            address: self.server.url(),
            namespace: String::new(),
            token: "s.root".into(),
            unwrap_token: false,
            renew_token: false,
            tls: Tls::default(),
            transport: Transport::default(),
        }
    }
}

fn answer(request: &Request, again: bool) -> Response {
    let (path, (_, headers)) = (request.path.as_str(), request.raw_head.split_once("\r\n").unwrap());
    let ok = |body: Value| Response::new(200, body.to_string());
    if path == "/v1/sys/wrapping/unwrap" && headers.contains("s.wrap") {
        return ok(json!({"auth": {"client_token": "s.root"}}));
    }
    if !headers.contains("s.root") {
        return Response::new(403, json!({"errors": ["permission denied"]}).to_string());
    }
    match path {
        path if path.starts_with("/v1/sys/internal/ui/mounts/secret/") => {
            ok(json!({"data": {"path": "secret/", "type": "kv", "options": {"version": "2"}}}))
        }
        path if path.starts_with("/v1/sys/internal/ui/mounts/plugin/") => {
            ok(json!({"data": {"path": "plugin/", "type": "unheard-of", "options": null}}))
        }
        "/v1/plugin/new" => ok(json!({"data": {"key": again.to_string()}})),
        "/v1/plugin/token" | "/v1/kv/token" => ok(json!({"data": {"token": "t", "token_ttl": 3599}})),
        "/v1/plugin/code" => ok(json!({"data": {"code": "123456"}})),
        "/v1/plugin/rotated" => ok(json!({"data": {"password": "p", "ttl": 60 - u8::from(again)}})),
        path if path.starts_with("/v1/sys/internal/ui/mounts/") => {
            ok(json!({"data": {"path": "kv/", "type": "kv", "options": {"version": "1"}}}))
        }
        "/v1/kv/fw" => ok(json!({"data": {"password": "hunter2"}})),
        "/v1/secret/data/fw" | "/v1/secret/data/fw?version=2" => {
            ok(json!({"data": {"data": {"token": "t"}, "metadata": {}}}))
        }
        "/v1/kv/deleted" => ok(json!({"data": {"data": null}})),
        "/v1/kv/tls" => Response::new(400, "Client sent an HTTP request to an HTTPS server.\n"),
        "/v1/kv/odd" => ok(json!([])),
        "/v1/kv/huge" => Response::new(200, "x".repeat(RESPONSE_MAX + 1)),
        "/v1/kv/sealed" if again => ok(json!({"data": {"x": 1}})),
        "/v1/kv/sealed" => Response::new(503, json!({"errors": ["Vault is sealed"]}).to_string()),
        _ => Response::new(404, json!({"errors": []}).to_string()),
    }
}
