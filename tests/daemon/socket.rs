//! The API on a Unix socket: who may use it, how commands reach it, and when its file is created and removed.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;

use test_support::{Agent, Sandbox, poll};

const TASK: &str =
    "task {\n  name = \"there\"\n  command = [\"true\"]\n  condition \"schedule\" { cron = \"0 0 1 1 *\" }\n}\n";

fn begin(sandbox: &Sandbox) -> Agent {
    sandbox.start_with_args(&["start", "-config-file", "agent.hcl"])
}

#[test]
fn commands_find_an_agent_by_its_socket() {
    let sandbox = Sandbox::new();
    sandbox.file("agent.hcl", format!("id = \"a1\"\nhttp_addr = \"unix://api.sock\"\n{TASK}"));
    let socket = sandbox.path("api.sock");
    let address = format!("unix://{}", socket.display());
    let running = begin(&sandbox);
    let meta = socket.metadata().unwrap();
    assert!(meta.file_type().is_socket() && meta.permissions().mode() & 0o777 == 0o600, "{meta:?}");

    let flag = format!("-http-addr={address}");
    poll(|| sandbox.run(&["task", "disable", &flag, "there"]).status.success().then_some(()));
    let out = sandbox.run(&["task", "list", &flag]);
    assert!(out.status.success() && String::from_utf8_lossy(&out.stdout).contains("there"), "{out:?}");
    for (name, args) in [("CTS_ADDRESS", &["status"][..]), ("QUORATE_HTTP_ADDR", &["members"])] {
        let out = sandbox.command(args).env(name, &address).output().unwrap();
        assert!(out.status.success() && String::from_utf8_lossy(&out.stdout).contains("a1"), "{out:?}");
    }
    // Any client that supports Unix sockets works, with any host name.
    let mut stream = UnixStream::connect(&socket).unwrap();
    stream.write_all(b"GET /v1/health HTTP/1.1\r\nHost: any.example\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");

    // A second agent does not take the socket away.
    sandbox.file("second.hcl", format!("id = \"a2\"\ndata_dir = \"second\"\nhttp_addr = \"{address}\"\n"));
    let out = sandbox.run(&["start", "-config-file", "second.hcl"]);
    let said = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.code() == Some(15) && said.contains("another process listens on it"), "{said}");
    assert!(sandbox.run(&["task", "list", &flag]).status.success());

    // A killed agent leaves its socket behind, and the next one replaces it.
    running.kill();
    assert!(socket.exists());
    let out = sandbox.run(&["task", "list", &flag]);
    let said = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.code() == Some(11) && said.contains(&format!("no agent is listening at {address}")), "{said}");
    let again = begin(&sandbox);
    poll(|| sandbox.run(&["task", "list", &flag]).status.success().then_some(()));

    // An agent that stops removes its socket.
    assert!(again.stop().success());
    assert!(!socket.exists());
    let said = sandbox.run(&["task", "list", &flag]);
    assert!(String::from_utf8_lossy(&said.stderr).contains("No such file or directory"), "{said:?}");
}

#[test]
fn check_and_start_report_socket_errors() {
    let sandbox = super::tls::sandbox();
    let tls = "tls {\n  cert = \"server.pem\"\n  key = \"server.key\"\n}\n";
    for (config, words) in [
        (format!("http_addr = \"unix:///run/x.sock\"\n{tls}"), "a Unix socket uses plain HTTP"),
        ("http_addr = \"unix://\"\n".to_owned(), "`http_addr` has no valid socket path"),
        (format!("http_addr = \"unix:///{}\"\n", "x".repeat(120)), "the system allows 107"),
    ] {
        sandbox.file("agent.hcl", &config);
        for command in [&["start"][..], &["config", "check"]] {
            let out = sandbox.run(&[command, &["-config-file", "agent.hcl"]].concat());
            let said = String::from_utf8_lossy(&out.stdout) + String::from_utf8_lossy(&out.stderr);
            assert!(out.status.code() == Some(15) && said.contains(words), "{config}: {said}");
        }
    }
}
