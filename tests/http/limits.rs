//! Request and connection limits, and requests that the API rejects.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate::agent::access::Authorizer;
use quorate::api::{self, FollowerRequests};
use test_support::eventually;
use test_support::net::is_waiting;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{ApiServer, exchange, follower, handle, settings};

#[test]
fn the_body_size_limit_also_applies_to_chunked_requests() {
    let agent = ApiServer::leading();
    let mebibyte = 1 << 20;
    let fits = format!("{{\"enabled\":true}}{}", " ".repeat(mebibyte - 16));
    assert_eq!(agent.call("PATCH", "/v1/tasks/nope", &fits).status, 404, "exactly the limit is read");
    let announced =
        format!("PATCH /v1/tasks/nope HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", mebibyte + 1);
    assert_eq!(exchange(agent.addr, announced.as_bytes()).status, 413);
    let mut chunked =
        b"PATCH /v1/tasks/nope HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
    for _ in 0..17 {
        chunked.extend_from_slice(b"10000\r\n");
        chunked.extend_from_slice(&vec![b' '; 0x10000]);
        chunked.extend_from_slice(b"\r\n");
    }
    assert_eq!(exchange(agent.addr, &chunked).status, 413);
}

#[test]
fn a_client_that_sends_its_whole_body_first_gets_the_rejection() {
    // This is more than the kernel buffers.
    let body = " ".repeat(32 << 20);
    let sized = format!("Content-Length: {}\r\n\r\n{body}", body.len());
    let chunked = format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
    let (leader, follower, guarded) = (ApiServer::leading(), ApiServer::following(), super::access::guarded_for_runs());
    for (agent, request, status, message) in [
        (&leader, "POST /v1/tasks/web/deploy", 413, "exceeds the limit of"),
        (&follower, "POST /v1/tasks/web/deploy", 413, "exceeds the limit of"),
        (&leader, "PATCH /v1/tasks/web", 413, "exceeds the limit of"),
        (&guarded, "POST /v1/tasks/web/deploy", 401, "token"),
        (&guarded, "PUT /v1/snapshot", 401, "token"),
    ] {
        for rest in [&sized, &chunked] {
            let mut stream = TcpStream::connect(agent.addr).unwrap();
            write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{rest}").expect(request);
            let mut response = String::new();
            stream.read_to_string(&mut response).expect(request);
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(message), "{response}");
        }
    }
}

#[test]
fn ambiguous_lengths_are_refused() {
    let agent = ApiServer::leading();
    let head = "PATCH /v1/tasks/web HTTP/1.1\r\nHost: localhost\r\n";
    for headers in [
        "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "Transfer-Encoding: gzip, chunked\r\n",
        "Content-Length: +5\r\n",
    ] {
        let answer = exchange(agent.addr, format!("{head}{headers}\r\n0\r\n\r\n").as_bytes());
        assert_eq!(answer.status, 400, "{headers}");
    }
}

#[test]
fn unknown_host_headers_and_cross_origin_requests_are_rejected() {
    let agent = ApiServer::leading();
    let ask = |line: &str, headers: &str| exchange(agent.addr, format!("{line}\r\n{headers}\r\n").as_bytes()).status;
    assert_eq!(ask("GET /v1/status HTTP/1.1", "Host: localhost:8558\r\n"), 200);
    assert_eq!(ask("GET /v1/status HTTP/1.1", "Host: [::1]:8558\r\n"), 200);
    assert_eq!(ask("GET /v1/status HTTP/1.1", "Host: allowed.example\r\n"), 200);
    assert_eq!(ask("GET /v1/status HTTP/1.1", "Host: rebound.example\r\n"), 403);
    assert_eq!(ask("GET http://rebound.example/v1/status HTTP/1.1", "Host: localhost\r\n"), 403);
    assert_eq!(ask("GET /v1/status HTTP/1.1", ""), 400);
    assert_eq!(ask("GET /v1/status HTTP/1.0", "Connection: close\r\n"), 200);
    assert_eq!(ask("POST /v1/cluster/leave HTTP/1.1", "Host: localhost\r\nOrigin: http://evil.example\r\n"), 403);
}

#[test]
fn five_hundred_slow_clients_do_not_delay_the_others() {
    // Both ends of the sockets are in this process.
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, raised).unwrap();
    let agent = ApiServer::following();
    let mut slow: Vec<TcpStream> = (0..500).map(|_| TcpStream::connect(agent.addr).unwrap()).collect();
    for client in &mut slow {
        client.write_all(b"G").unwrap();
    }
    assert_eq!(agent.get("/livez").status, 200);
    let last = slow.last_mut().unwrap();
    assert!(is_waiting(last), "the response came before the slow clients timed out");
    eventually("a client that trickles bytes is disconnected", || last.write_all(b"E").is_err() || !is_waiting(last));
}

#[test]
fn an_address_in_use_error_includes_the_address() {
    let agent = ApiServer::following();
    let (handle, _ends) = handle(follower(), Authorizer::allow_all());
    let settings = settings(agent.addr, FollowerRequests::Forward);
    let (_forward, forwarded) = mpsc::channel(1);
    let error = api::serve(&settings, handle, forwarded, CancellationToken::new()).unwrap_err();
    assert!(error.to_string().contains(&agent.addr.to_string()), "{error}");
}
