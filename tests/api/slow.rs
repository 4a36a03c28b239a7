//! Clients that are slow on purpose, against a single agent.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use test_support::{Site, Task, eventually};

use super::sockets::{ask, connect, metric};

const HOME: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// Much longer than any agent timeout.
const LIMIT: Duration = Duration::from_mins(3);

fn single(more: &str) -> Site {
    let mut site = Site::new(1, "calm", "10s", vec![Task::once("once")]);
    more.clone_into(&mut site.shape.more);
    site.bootstrap();
    site
}

fn ended(addr: SocketAddr, why: &str) -> f64 {
    let text = ask(HOME, addr, "/metrics").unwrap_or_default();
    metric(&text, &format!("quorate_http_connections_ended_total{{reason=\"{why}\"}} ")).unwrap_or_default()
}

/// Calls `look` repeatedly until the peer closes the connection.
fn until_ended(stream: &mut TcpStream, mut look: impl FnMut(&mut TcpStream) -> std::io::Result<bool>) {
    let begun = Instant::now();
    stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    loop {
        match look(stream) {
            Ok(true) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Ok(false) | Err(_) => return,
        }
        assert!(begun.elapsed() < LIMIT, "a slow client was kept for {LIMIT:?}");
    }
}

#[test]
fn a_client_that_reads_responses_byte_by_byte_is_disconnected() {
    let site = single("");
    let addr = site[0].addr;
    let mut stream = connect(HOME, addr, Some(4096)).unwrap();
    // Responses of about 100 KiB each, more than any buffer holds.
    for _ in 0..100 {
        stream.write_all(b"GET /openapi.json HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    }
    // The client can read from its kernel buffer long after the close, so query the agent instead.
    let begun = Instant::now();
    while ended(addr, "slow-reader") < 1.0 {
        assert!(begun.elapsed() < LIMIT, "a slow client was kept for {LIMIT:?}");
        assert_eq!(stream.read(&mut [0]).unwrap(), 1);
        std::thread::sleep(Duration::from_millis(100));
    }
    site.end();
}

#[test]
fn the_header_timeout_also_applies_to_the_second_request_on_a_connection() {
    let site = single("");
    let addr = site[0].addr;
    let mut stream = connect(HOME, addr, None).unwrap();
    stream.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut first = [0; 12];
    stream.read_exact(&mut first).unwrap();
    assert_eq!(&first, b"HTTP/1.1 200");
    until_ended(&mut stream, |stream| {
        stream.write_all(b"G")?;
        Ok(stream.read(&mut [0; 512])? > 0)
    });
    eventually("it is counted as slow", || ended(addr, "slow-head") >= 1.0);
    site.end();
}

#[test]
fn an_unread_body_does_not_keep_a_connection() {
    let site = single("");
    for framing in ["content-length: 1000000000", "transfer-encoding: chunked"] {
        let mut stream = connect(HOME, site[0].addr, None).unwrap();
        write!(stream, "POST /livez HTTP/1.1\r\nhost: localhost\r\n{framing}\r\n\r\n").unwrap();
        until_ended(&mut stream, |stream| {
            stream.write_all(b"1\r\nx\r\n")?;
            Ok(stream.read(&mut [0; 512])? > 0)
        });
    }
    site.end();
}

#[test]
fn only_headers_above_the_size_limit_are_rejected() {
    let site = single("");
    let send = |size: usize| {
        let mut stream = connect(HOME, site[0].addr, None).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        write!(stream, "GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n").unwrap();
        // The agent may respond and close the connection before the whole request is sent.
        let _refused = write!(stream, "x-long: {}\r\n\r\n", "a".repeat(size));
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).map(|()| String::from_utf8_lossy(&answer).into_owned())
    };
    assert_eq!(send(30 << 10).unwrap(), "HTTP/1.1 200");
    let refused = send(100 << 10);
    assert!(refused.as_ref().ok().is_none_or(|answer| answer == "HTTP/1.1 431"), "{refused:?}");
    assert_eq!(send(30 << 10).unwrap(), "HTTP/1.1 200");
    site.end();
}

#[test]
fn idle_connections_are_evicted_at_the_connection_limit() {
    let site = single("\nlimits { http_max_conns = 8 http_max_conns_per_client = 4 }\n");
    let addr = site[0].addr;
    let mut idle: Vec<TcpStream> = (0..20).map(|_| connect(HOME, addr, None).unwrap()).collect();
    assert!(ask(HOME, addr, "/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200 ")));
    until_ended(&mut idle[0], |stream| Ok(stream.read(&mut [0])? > 0));
    assert!(ended(addr, "evicted") >= 16.0, "{}", ended(addr, "evicted"));
    site[0].wait_log("the API reached its connection limit");
    site.end();
}
