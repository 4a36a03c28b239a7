//! The UI behind a proxy that adds a path prefix.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use test_support::server::accept_concurrently;

use crate::browser::Browser;
use crate::site::{assert_quiet, open_gate, page, run_of, site};

/// Removes `/net/quorate` from the path and forwards the request, one on each connection.
fn proxy(agent: SocketAddr) -> SocketAddr {
    accept_concurrently(move |client| pass(client, agent))
}

fn pass(mut client: TcpStream, agent: SocketAddr) -> std::io::Result<()> {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") {
        client.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let lines = head.lines().filter(|line| !line.to_lowercase().starts_with("connection:")).collect::<Vec<_>>();
    let head = lines.join("\r\n").replacen(" /net/quorate/", " /", 1);
    let mut server = TcpStream::connect(agent)?;
    write!(server, "{}\r\nConnection: close\r\n\r\n", head.trim_end())?;
    let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
    std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    std::io::copy(&mut server, &mut client)?;
    client.shutdown(std::net::Shutdown::Both)
}

#[test]
fn the_ui_works_under_a_path_prefix() {
    let site = site(1, "");
    let run = run_of(&site, None, "talk");
    let at = format!("http://{}/net/quorate/", proxy(site[0].addr));
    let browser = Browser::start();
    browser.go(&at);
    browser.wait_for("Standalone");
    assert!(browser.url().starts_with(&format!("{at}ui/")), "{}", browser.url());
    browser.go(&format!("{at}ui/#/runs/{run}"));
    browser.wait_for("first green line");
    browser.press("Cancel run");
    browser.press("Yes, cancel run");
    browser.wait_for("canceled by ");
    assert_quiet(&browser, &[at]);
    assert_ne!(browser.url(), page(&site, 0, ""), "the browser did not bypass the proxy");
    open_gate(&site);
}
