//! Connects through a proxy to a server whose TLS server name differs from its host.
//!
//! reqwest would ask the proxy for the server name, and accepts no custom connector. So for each such connection it
//! gets a single-use proxy on the loopback, which asks the real proxy for the server's address. TLS stays end to end.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use reqwest::Url;
use rustls::ClientConfig;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tower::{BoxError, Service as _};

use crate::runtime;

const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);
const KEEPALIVE: Duration = Duration::from_secs(15);
const REQUEST_BYTES_MAX: u64 = 4096;

/// The tunnels of one HTTP client.
pub(super) struct Tunnels {
    /// The TLS configuration for `https://` proxies.
    tls: Arc<ClientConfig>,
    last_error: Mutex<Option<BoxError>>,
}

impl Tunnels {
    pub(super) fn new(mut tls: ClientConfig) -> Arc<Self> {
        tls.alpn_protocols.clear();
        Arc::new(Self { tls: Arc::new(tls), last_error: Mutex::default() })
    }

    /// Returns the URL of a proxy that carries one connection through `proxy` to `server`.
    pub(super) fn open(self: &Arc<Self>, proxy: Url, server: Url) -> String {
        self.listen(proxy, server).unwrap_or_else(|error| {
            *self.last_error.lock() = Some(error);
            // Port 0 fails the connection. Without a URL, reqwest would bypass the proxy.
            "http://127.0.0.1:0".to_owned()
        })
    }

    /// Replaces the client's connection error with the reason why its tunnel closed, if there is one.
    pub(super) fn explain(&self, error: BoxError) -> BoxError {
        self.last_error.lock().take().unwrap_or(error)
    }

    fn listen(self: &Arc<Self>, proxy: Url, server: Url) -> Result<String, BoxError> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        // The password keeps other local users from borrowing our proxy credentials.
        let mut password = [0; 16];
        aws_lc_rs::rand::fill(&mut password)?;
        let credentials = format!("quorate:{}", URL_SAFE_NO_PAD.encode(password));
        let url = format!("http://{credentials}@{}", listener.local_addr()?);
        let this = Arc::clone(self);
        runtime::spawn(async move {
            if let Ok(Some(client)) = tokio::time::timeout(ACCEPT_TIMEOUT, accept(listener, &credentials)).await {
                this.forward(client, &proxy, &server).await;
            }
        });
        Ok(url)
    }

    async fn forward(&self, mut client: TcpStream, proxy: &Url, server: &Url) {
        let connect_result = tokio::select! {
            connect_result = self.connect(proxy, server) => connect_result,
            // The client sends nothing before our response, so it has given up.
            _ = client.read_u8() => return,
        };
        match connect_result {
            Ok(upstream) => {
                if client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.is_ok() {
                    let (mut from_server, mut to_server) = tokio::io::split(TokioIo::new(upstream));
                    let (mut from_client, mut to_client) = client.split();
                    tokio::select! {
                        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
                        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
                    }
                }
            }
            Err(error) => *self.last_error.lock() = Some(error),
        }
    }

    async fn connect(&self, proxy: &Url, server: &Url) -> Result<MaybeHttpsStream<TokioIo<TcpStream>>, BoxError> {
        let server = server.as_str().parse()?;
        let proxy =
            Matcher::builder().all(proxy.as_str()).build_lossy().intercept(&server).ok_or("invalid proxy URL")?;
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE));
        if proxy.uri().scheme_str() == Some("socks5h") {
            let mut socks = SocksV5::new(proxy.uri().clone(), tcp);
            if let Some((user, password)) = proxy.raw_auth() {
                socks = socks.with_auth(user.to_owned(), password.to_owned());
            }
            return Ok(MaybeHttpsStream::Http(socks.call(server).await?));
        }
        let mut tunnel = Tunnel::new(proxy.uri().clone(), HttpsConnector::from((tcp, Arc::clone(&self.tls))));
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        Ok(tunnel.call(server).await?)
    }
}

/// Accepts one connection and reads its `CONNECT` request, which must carry `credentials`.
async fn accept(listener: TcpListener, credentials: &str) -> Option<TcpStream> {
    let (mut client, _) = listener.accept().await.ok()?;
    client.set_nodelay(true).ok()?;
    let mut reader = BufReader::new((&mut client).take(REQUEST_BYTES_MAX));
    let mut request = String::new();
    while reader.read_line(&mut request).await.ok()? > "\r\n".len() {}
    request.contains(&STANDARD.encode(credentials)).then_some(client)
}
