//! The CLI resends a request that an agent rejected because it cannot write its required audit trail.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::Value;
use test_support::{ApiSite, quorate, stderr, stdout, until};

const CONFIG: &str = r#"
access { default = "write" }
audit { file = "audit.log" required = true }
"#;

/// Returns a running site and its bootstrap token.
fn start(agents: usize) -> (ApiSite, String) {
    let mut site = ApiSite::new(agents, CONFIG);
    site.bootstrap();
    let token = stdout(&site.admin(0, &["token", "bootstrap"])).trim().to_owned();
    (site, token)
}

fn fill_audit_disk(site: &ApiSite, agent: usize) {
    let link = site[agent].dir.join("full");
    std::os::unix::fs::symlink("/dev/full", &link).unwrap();
    fs::rename(link, site[agent].dir.join("audit.log")).unwrap();
    site[agent].signal(Signal::HUP);
    until("the agent cannot audit", || {
        site.call(agent, "POST", "/v1/tasks/none/run", None).1.to_string().contains("No space left")
    });
}

/// Counts the successful requests with this action in an agent's audit trail.
fn audited(site: &ApiSite, agent: usize, action: &str) -> usize {
    let text = fs::read_to_string(site[agent].dir.join("audit.log")).unwrap();
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["action"] == action && line["status"] == 200).count()
}

fn command(site: &ApiSite, token: &str, line: &str) -> Command {
    let urls = [0, 1, 2].map(|agent| format!("http://{}", site[agent].addr));
    let mut command = quorate(&line.split(' ').collect::<Vec<_>>());
    command.env("QUORATE_HTTP_ADDR", &urls[0]).env("QUORATE_HTTP_ADDRS", urls.join(","));
    command.env("QUORATE_TOKEN", token).current_dir(site.dir.path());
    command
}

#[test]
fn requests_succeed_once_while_any_agent_can_audit_them() {
    let (site, token) = start(3);
    let run = |line: &str| command(&site, &token, line).output().unwrap();
    fs::write(site.dir.path().join("web.hcl"), r#"task { name = "web" command = ["true"] }"#).unwrap();

    fill_audit_disk(&site, 0);
    for (line, action) in [
        ("task deploy -auto-approve -task-file web.hcl", "task.deploy"),
        ("pause -reason incident", "cluster.pause"),
        ("snapshot save backup", "snapshot.save"),
    ] {
        let output = run(line);
        assert!(output.status.success() && stderr(&output).contains("cannot write its audit trail"), "{output:?}");
        assert_eq!(audited(&site, 1, action) + audited(&site, 2, action), 1, "{line}");
    }
    for line in ["reload", "leave -auto-approve", "snapshot save -stale local"] {
        assert!(stderr(&run(line)).contains("nothing was done"), "{line}");
    }

    // Another disk fills between the preflight check and the upload.
    let mut restore = command(&site, &token, "snapshot restore backup").stdin(Stdio::piped()).spawn().unwrap();
    until("the snapshot is checked", || (1..3).any(|agent| audited(&site, agent, "snapshot.check") == 1));
    let (second, last) = if audited(&site, 1, "snapshot.check") == 1 { (1, 2) } else { (2, 1) };
    fill_audit_disk(&site, second);
    restore.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    assert!(restore.wait().unwrap().success());
    assert_eq!(audited(&site, last, "snapshot.restore"), 1);

    fill_audit_disk(&site, last);
    let output = run("resume");
    assert!(output.status.code() == Some(11) && stderr(&output).contains("nothing was done"), "{output:?}");
}

#[test]
fn the_rejection_of_a_slow_upload_reaches_the_client() {
    let (site, token) = start(1);
    fill_audit_disk(&site, 0);
    let (mut stream, chunk, chunks) = (TcpStream::connect(site[0].addr).unwrap(), vec![0; 1 << 20], 20);
    let headers = format!("authorization: Bearer {token}\r\ncontent-length: {}", chunks * chunk.len());
    write!(stream, "PUT /v1/snapshot HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n\r\n").unwrap();
    // The upload outlasts the time for which the server keeps a finished connection open.
    for _ in 0..chunks {
        stream.write_all(&chunk).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains("nothing was done"), "{response}");
}
