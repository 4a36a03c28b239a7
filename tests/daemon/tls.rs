//! The API over TLS, with generated CAs.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use reqwest::{Certificate, Client, Identity};
use test_support::certificates::{Use, issue, new_ca};
use test_support::net::is_waiting;
use test_support::{Sandbox, free_port, poll};

const SERVER_ONLY: &str = "tls {\n  cert = \"server.pem\"\n  key = \"server.key\"\n}\n";

#[test]
fn a_tls_enabled_api_rejects_plain_http() {
    let sandbox = sandbox();
    let agent = sandbox.start(SERVER_ONLY);
    assert!(agent.log().contains("tls=true"), "{}", agent.log());
    poll(|| get(agent.addr, "/readyz", Some("ca.pem"), None, &sandbox).ok().filter(|(status, _)| *status == 200));
    assert_eq!(get(agent.addr, "/v1/health", Some("ca.pem"), None, &sandbox), Ok((200, "{}".to_owned())));
    let unknown = get(agent.addr, "/v1/health", Some("other.pem"), None, &sandbox).unwrap_err();
    assert!(unknown.contains("UnknownIssuer"), "{unknown}");

    // A request over plain HTTP does not succeed.
    let mut plain = TcpStream::connect(agent.addr).unwrap();
    plain.write_all(b"GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    drop(plain.read_to_end(&mut answer));
    assert!(!answer.starts_with(b"HTTP/1.1 200"), "{:?}", String::from_utf8_lossy(&answer));
    assert!(agent.stop().success());
}

#[test]
fn clients_must_present_a_certificate_signed_by_the_ca() {
    for authority in ["ca_cert = \"ca.pem\"", "ca_path = \"authorities\""] {
        let sandbox = sandbox();
        let agent = sandbox.start(&format!(
            "tls {{\n  cert = \"server.pem\"\n  key = \"server.key\"\n  verify_incoming = true\n  {authority}\n}}\n"
        ));
        let ask = |identity| get(agent.addr, "/v1/status", Some("ca.pem"), identity, &sandbox);
        assert_eq!(ask(Some("client")).unwrap().0, 200, "{authority}");
        let without = ask(None).unwrap_err();
        assert!(without.to_lowercase().contains("certificaterequired"), "{authority}: {without}");
        assert!(ask(Some("stranger")).is_err(), "{authority}");
    }
}

#[test]
fn a_renewed_certificate_is_served_without_a_restart() {
    let sandbox = sandbox();
    let agent = sandbox.start(SERVER_ONLY);
    let trusting = |ca: &str| get(agent.addr, "/livez", Some(ca), None, &sandbox).is_ok();
    assert!(trusting("ca.pem") && !trusting("other.pem"));
    // Tools replace one file after the other. In between the agent uses the old pair.
    std::fs::copy(sandbox.path("renewed.key"), sandbox.path("server.key")).unwrap();
    assert!(trusting("ca.pem"));
    std::fs::copy(sandbox.path("renewed.pem"), sandbox.path("server.pem")).unwrap();
    assert!(trusting("other.pem") && !trusting("ca.pem"));
    std::fs::remove_file(sandbox.path("server.pem")).unwrap();
    assert!(trusting("other.pem"), "a file that is away changes nothing");
    agent.wait_log("reloaded the API certificate");
    agent.wait_log("API certificate, keeping the old one: the key in ");
}

#[test]
fn a_follower_forwards_to_the_leader_with_or_without_tls() {
    let ports = [(); 3].map(|()| free_port());
    let join = ports.iter().map(|port| format!("\"127.0.0.1:{port}\"")).collect::<Vec<_>>().join(", ");
    let places: Vec<Sandbox> = ports.iter().map(|_| sandbox()).collect();
    let agents: Vec<_> = (0..3)
        .map(|i| {
            // The last one speaks plain HTTP.
            let tls = if i < 2 { SERVER_ONLY } else { "" };
            let gossip = format!("bind = \"127.0.0.1:{}\"\n join = [{join}]\n expect = 3", ports[i]);
            let cluster = format!("high_availability {{\n cluster {{\n gossip {{\n {gossip}\n }}\n }}\n}}\n");
            let task = "task {\n name = \"one\"\n command = [\"true\"]\n}\n";
            places[i].file("agent.hcl", format!("id = \"a{i}\"\nhttp_addr = \"127.0.0.1:0\"\n{tls}{cluster}{task}"));
            places[i].start_with_args(&["start", "-config-file", "agent.hcl"])
        })
        .collect();
    let ask = |i: usize, path: &str| match i {
        2 => Ok(agents[2].call("GET", path, None)),
        i => get(agents[i].addr, path, Some("ca.pem"), None, &places[i]),
    };
    let led = |i: usize| agents[i].log().contains("this agent leads");
    // An agent responds from its local copy until it knows a leader that has loaded the tasks.
    let knows = |i: usize| ask(i, "/leader").is_ok_and(|(status, body)| status == 200 || body.contains(" follows "));
    poll(|| ((0..3).any(led) && (0..3).all(knows)).then_some(()));
    for i in [1, 2, 0] {
        poll(|| {
            ask(i, "/v1/tasks/one").is_ok_and(|(status, body)| status == 200 && body.contains("\"one\"")).then_some(())
        });
    }
    assert_eq!((0..3).filter(|i| led(*i)).count(), 1, "the others were asked as followers");
}

#[test]
fn stalled_handshakes_do_not_delay_other_clients() {
    let sandbox = sandbox();
    let agent = sandbox.start(SERVER_ONLY);
    let resting: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(agent.addr).unwrap()).collect();
    assert_eq!(get(agent.addr, "/livez", Some("ca.pem"), None, &sandbox).unwrap().0, 200);
    assert!(is_waiting(&resting[299]), "the response came before the stalled handshakes timed out");
}

#[test]
fn a_certificate_error_is_reported_with_its_location() {
    let both = |rest: &str| format!("tls {{\n  cert = \"server.pem\"\n  key = \"server.key\"\n{rest}}}\n");
    let pair = |cert: &str, key: &str| format!("tls {{\n  cert = \"{cert}\"\n  key = \"{key}\"\n}}\n");
    let required = "key and cert are required if TLS is enabled on the CTS API";
    for (config, expected, at) in [
        ("tls {\n  cert = \"server.pem\"\n}\n".to_owned(), required, "agent.hcl:1:1"),
        ("tls {\n  enabled = true\n}\n".to_owned(), required, "agent.hcl:1:1"),
        (pair("missing.pem", "server.key"), "missing.pem: No such file or directory", "agent.hcl:2:10"),
        (pair("authorities", "server.key"), "authorities: it is not a regular file", "agent.hcl:2:10"),
        (pair("server.key", "server.key"), "no certificate in PEM format found", "agent.hcl:2:10"),
        (pair("junk.pem", "server.key"), "junk.pem: ", "agent.hcl:2:10"),
        (pair("server.pem", "server.pem"), "no private key in PEM format found", "agent.hcl:3:9"),
        (pair("server.pem", "sealed.key"), "the key needs a passphrase", "agent.hcl:3:9"),
        (pair("server.pem", "client.key"), "does not belong to the certificate", "agent.hcl:2:10"),
        (both("  verify_incoming = true\n"), "`verify_incoming` needs `ca_cert` or `ca_path`", "agent.hcl:4:21"),
        (
            both("  verify_incoming = true\n  ca_cert = \"server.key\"\n"),
            "no certificate in PEM format found",
            "agent.hcl:5:13",
        ),
        (both("  verify_incoming = true\n  ca_path = \"none\"\n"), "none: No such file", "agent.hcl:5:13"),
    ] {
        let sandbox = sandbox();
        sandbox.file("agent.hcl", &config);
        let before = sandbox.names();
        for command in [&["start", "-config-file", "agent.hcl"][..], &["config", "check", "-config-file", "agent.hcl"]]
        {
            let out = sandbox.run(command);
            let said = String::from_utf8_lossy(&out.stdout) + String::from_utf8_lossy(&out.stderr);
            // Long lines are wrapped.
            let said: Vec<&str> = said.split_whitespace().filter(|word| *word != "│").collect();
            let said = said.join(" ");
            assert_eq!(out.status.code(), Some(15), "{config}\n{said}");
            assert!(said.contains(expected) && said.contains(at), "{config}\n{said}");
        }
        assert_eq!(sandbox.names(), before, "nothing was made");
    }
}

#[test]
fn an_unused_certificate_setting_gets_a_warning() {
    let sandbox = sandbox();
    let ca_without_verify = "tls {\n cert = \"server.pem\"\n key = \"server.key\"\n ca_cert = \"ca.pem\"\n}\n";
    let two = "tls {\n cert = \"server.pem\"\n key = \"server.key\"\n verify_incoming = true\n ca_cert = \"ca.pem\"\n \
               ca_path = \"none\"\n}\n";
    for (config, expected) in [
        (ca_without_verify, "client certificates are not requested"),
        (two, "`ca_cert` and `ca_path` are both set: `ca_cert` is used"),
        ("tls {\n enabled = false\n cert = \"none\"\n}\n", "API on http://"),
        (SERVER_ONLY, "API on https://"),
    ] {
        sandbox.file("agent.hcl", config);
        let out = sandbox.run(&["config", "check", "-config-file", "agent.hcl"]);
        let said = String::from_utf8_lossy(&out.stdout);
        assert!(out.status.success() && said.contains(expected), "{said}");
    }
}

/// Returns a directory with the files of a CA (`ca`), its server and client, and an untrusted party.
pub(crate) fn sandbox() -> Sandbox {
    let sandbox = Sandbox::new();
    let ca = new_ca("the authority");
    let other = new_ca("another authority");
    sandbox.file("ca.pem", ca.pem());
    sandbox.file("authorities/ca.pem", ca.pem());
    sandbox.file("authorities/README", "not a certificate\n");
    sandbox.file("other.pem", other.pem());
    let dir = &sandbox.path("");
    issue(dir, &ca, "server", Use::Server);
    issue(dir, &ca, "client", Use::Client);
    issue(dir, &other, "stranger", Use::Client);
    issue(dir, &other, "renewed", Use::Server);
    sandbox.file("junk.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    sandbox.file("sealed.key", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n");
    sandbox
}

/// Sends a request as a client that trusts this CA and presents this certificate.
pub(super) fn get(
    addr: SocketAddr,
    path: &str,
    authority: Option<&str>,
    identity: Option<&str>,
    sandbox: &Sandbox,
) -> Result<(u16, String), String> {
    drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
    let read = |name: &str| std::fs::read(sandbox.path(name)).unwrap();
    let mut builder = Client::builder().timeout(Duration::from_secs(30)).no_proxy();
    if let Some(name) = authority {
        builder = builder.tls_certs_only([Certificate::from_pem(&read(name)).unwrap()]);
    }
    if let Some(name) = identity {
        let pem = [read(&format!("{name}.pem")), read(&format!("{name}.key"))].concat();
        builder = builder.identity(Identity::from_pem(&pem).unwrap());
    }
    let client = builder.build().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let ask = async {
            let answer = client.get(format!("https://localhost:{}{path}", addr.port())).send().await?;
            Ok::<_, reqwest::Error>((answer.status().as_u16(), answer.text().await?))
        };
        ask.await.map_err(|error| format!("{error:?}"))
    })
}
