//! The `syslog` block: what arrives at the socket.

use std::os::unix::net::UnixDatagram;
use std::sync::mpsc;
use std::time::Duration;

use test_support::Sandbox;

const BLOCK: &str = "syslog {\n  name = \"edge-cts\"\n  facility = \"LOCAL3\"\n  path = \"syslog\"\n}\n";

#[test]
fn every_log_line_is_also_sent_to_syslog() {
    let sandbox = Sandbox::new();
    let receiver = receiver(&sandbox);
    let agent = sandbox.start(BLOCK);
    // Facility LOCAL3 is 19 and severity info is 6: 19 * 8 + 6.
    let form = r"^<158>[A-Z][a-z]{2} [ 123]\d \d\d:\d\d:\d\d edge-cts\[\d+\]: \[INFO\] quorate version=";
    let first = receive(&receiver);
    assert!(regex::Regex::new(form).unwrap().is_match(&first), "{first:?}");
    while !receive(&receiver).contains("] the HTTP API listens") {}
    assert!(agent.log().contains("the HTTP API listens"), "standard error has it too");
    agent.stop();
    while !receive(&receiver).contains("] graceful shutdown") {}
}

#[test]
fn an_unreachable_syslog_is_reported_once_and_reconnected() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start(BLOCK);
    let line = agent.wait_log("syslog is unreachable");
    assert!(line.contains("No such file"), "{line}");
    let receiver = receiver(&sandbox);
    agent.stop();
    while !receive(&receiver).contains("] graceful shutdown") {}
}

/// Reads continuously, like a syslog daemon, because the socket buffers few messages.
fn receiver(sandbox: &Sandbox) -> mpsc::Receiver<String> {
    let socket = UnixDatagram::bind(sandbox.path("syslog")).unwrap();
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut read = vec![0; 16 << 10];
        while let Ok(length) = socket.recv(&mut read) {
            if sender.send(String::from_utf8(read[..length].to_vec()).unwrap()).is_err() {
                return;
            }
        }
    });
    receiver
}

fn receive(receiver: &mpsc::Receiver<String>) -> String {
    receiver.recv_timeout(Duration::from_mins(1)).unwrap()
}
