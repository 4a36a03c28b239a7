//! HTTP requests of tests, each on a connection of its own, in the network namespace of the calling thread.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use reqwest::header::HeaderMap;
use reqwest::{Client, Method, redirect};

/// Status, headers and the whole body.
pub type RawResponse = (u16, HeaderMap, String);

static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    // reqwest wants settings for TLS, although no request here uses it.
    let tls_config =
        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions that ring has")
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
    let builder = Client::builder().no_proxy().redirect(redirect::Policy::none()).pool_max_idle_per_host(0);
    builder.tls_backend_preconfigured(tls_config).build().expect("a client")
});

/// Sends a request with an optional JSON body. Returns `None` if there was no complete response within `timeout`.
pub fn send(
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    body: Option<String>,
    timeout: Duration,
) -> Option<RawResponse> {
    let method = Method::from_bytes(method.as_bytes()).expect("a method");
    let mut request = CLIENT.request(method, url).timeout(timeout);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request = match body {
        Some(body) => request.header("content-type", "application/json").body(body),
        None => request.header("content-length", 0),
    };
    let exchange = async {
        let response = request.send().await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Ok::<_, reqwest::Error>((status, headers, response.text().await?))
    };
    let wait = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(exchange)
    };
    // This needs a thread of its own, because the caller may be asynchronous itself.
    std::thread::scope(|scope| scope.spawn(wait).join()).expect("no panic").ok()
}
