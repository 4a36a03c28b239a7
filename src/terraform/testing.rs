//! A small HTTP server and an independent HCL parser for this crate's tests.

use hcl_edit::expr::{Expression, ObjectKey};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// The value of a literal that hcl-edit has parsed.
pub(super) fn literal(expression: &Expression) -> Value {
    let key = |key: &ObjectKey| match key {
        ObjectKey::Ident(name) => name.as_str().to_owned(),
        ObjectKey::Expression(key) => literal(key).as_str().unwrap().to_owned(),
    };
    match expression {
        Expression::String(text) => text.as_str().into(),
        Expression::StringTemplate(parts) => {
            parts.iter().map(|part| part.as_literal().unwrap().as_str()).collect::<String>().into()
        }
        Expression::Array(items) => items.iter().map(literal).collect(),
        Expression::Object(items) => items.iter().map(|(name, value)| (key(name), literal(value.expr()))).collect(),
        plain => serde_json::from_str(&plain.to_string()).unwrap(),
    }
}

/// Starts a server that responds based on each request's path and body, one request per connection. Returns its URL.
pub(super) async fn serve(mut respond: impl FnMut(&str, &str) -> (u16, Vec<u8>) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    drop(tokio::task::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::new();
            let (head, length) = loop {
                let mut bytes = [0; 4096];
                let count = stream.read(&mut bytes).await.unwrap_or(0);
                request.extend_from_slice(&bytes[..count]);
                let text = String::from_utf8_lossy(&request).into_owned();
                if let Some((head, _)) = text.split_once("\r\n\r\n") {
                    let length = head.lines().find_map(|line| {
                        let (name, value) = line.split_once(':')?;
                        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
                    });
                    break (head.to_owned(), length.unwrap_or(0));
                }
                if count == 0 {
                    break (text, 0);
                }
            };
            while request.len() < head.len() + 4 + length {
                let mut bytes = [0; 4096];
                match stream.read(&mut bytes).await {
                    Ok(count) if count > 0 => request.extend_from_slice(&bytes[..count]),
                    _ => break,
                }
            }
            let body = String::from_utf8_lossy(request.get(head.len() + 4..).unwrap_or_default()).into_owned();
            let (status, content) = respond(head.split(' ').nth(1).unwrap_or_default(), &body);
            let reply =
                format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", content.len());
            drop(stream.write_all(reply.as_bytes()).await);
            drop(stream.write_all(&content).await);
        }
    }));
    address
}
