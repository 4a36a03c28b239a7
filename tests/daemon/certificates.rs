//! Key and signature types, with OpenSSL as the CA and the peer.

use std::net::TcpStream;
use std::process::{Command, Stdio};

use test_support::programs::{stderr, stdout};
use test_support::{Running, Sandbox, eventually, free_port};

const P224: &str = "ec -pkeyopt ec_paramgen_curve:P-224";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
/// Lets OpenSSL use weak keys.
const LAX: &str = "-cipher DEFAULT@SECLEVEL=0";

#[test]
fn the_client_accepts_the_same_certificates_as_cts_and_explains_rejections() {
    // OpenSSL responds with a connection status page.
    const ACCEPTED: &str = "unexpected response from";
    for (authority, key, digest, flags, expected) in [
        (P384, P384, "sha512", "", ACCEPTED),
        (P521, P521, "sha512", "", ACCEPTED),
        (P521, P521, "sha256", "-tls1_2 -groups P-521", ACCEPTED),
        (P384, "rsa:2048", "sha256", "", ACCEPTED),
        (P384, "rsa:1024", "sha256", "", "less than 2048 bits"),
        ("rsa:1024", P384, "sha256", "", "less than 2048 bits"),
        (P384, P384, "sha1", "", "such as SHA-1"),
        (P224, P384, "sha256", "", "the curve P-224"),
        (P384, P224, "sha256", "", "it needs an RSA"),
        (P384, P384, "sha256", "-tls1_1", "neither TLS 1.2 nor"),
        (P384, P384, "sha256", "-tls1_2 -Verify 1", "certificate required"),
    ] {
        let sandbox = with_authority(authority);
        issue(&sandbox, "server", key, digest);
        let (_server, address) = serve(&sandbox, &format!("-www {flags}"));
        let said = stderr(&sandbox.run(&["status", "-http-addr", &address, "-ca-cert", "ca.pem"]));
        assert!(said.contains(expected), "{authority}, {key}, {digest}, {flags}: {said}");
    }
}

#[test]
fn the_api_accepts_p521_and_logs_why_it_rejects_a_client_certificate() {
    let sandbox = with_authority(P521);
    for (name, key) in [("server", P521), ("client", P521), ("weak", "rsa:1024")] {
        issue(&sandbox, name, key, "sha512");
    }
    let agent =
        sandbox.start(r#"tls { cert = "server.pem" key = "server.key" verify_incoming = true ca_cert = "ca.pem" }"#);
    let line = format!(
        "members -http-addr https://{} -ca-cert ca.pem -client-cert client.pem -client-key client.key",
        agent.addr
    );
    let listed = sandbox.run(&line.split(' ').collect::<Vec<_>>());
    assert!(listed.status.success(), "{}", stderr(&listed));
    openssl(&sandbox, &format!("s_client -quiet -connect {} -cert weak.pem -key weak.key {LAX}", agent.addr))
        .output()
        .unwrap();
    agent.wait_log("less than 2048 bits");
}

#[test]
fn a_redirect_from_https_to_http_is_not_followed() {
    let sandbox = with_authority(P384);
    issue(&sandbox, "server", P384, "sha256");
    let plain = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let answer = format!(
        "HTTP/1.0 307 Standby\r\nlocation: http://{}/\r\ncontent-length: 0\r\n\r\n",
        plain.local_addr().unwrap()
    );
    sandbox.file("v1/sys/internal/ui/mounts/kv", answer);
    let (_server, address) = serve(&sandbox, "-HTTP");
    let vault =
        format!(r#"vault {{ address = "{address}" token = "t" renew_token = false tls {{ ca_cert = "ca.pem" }} }}"#);
    let task = r#"task { name = "t" command = ["true"] policy { retries = 0 } run_env { set { A = "{{ with secret \"kv\" }}{{ end }}" } } }"#;
    sandbox.start(&format!("{vault}\n{task}")).wait_log("redirects from https to http://127.0.0.1");
    plain.set_nonblocking(true).unwrap();
    assert!(plain.accept().is_err(), "nobody has connected without TLS");
}

#[test]
fn status_warns_about_an_expiring_certificate_until_it_is_renewed() {
    let sandbox = with_authority(P384);
    issue(&sandbox, "server", P384, "sha256");
    let sign = |days: u32| {
        make(
            &sandbox,
            &format!("x509 -req -in request -CA ca.pem -CAkey ca.key -days {days} -extfile names -out server.pem"),
        );
    };
    sign(3);
    let _agent = sandbox.start(r#"tls { cert = "server.pem" key = "server.key" } access { default = "deny" }"#);
    // Avoid TLS, so that no handshake makes the agent check its certificate files.
    let socket = format!("unix://{}", sandbox.path("quorate-data/admin.sock").display());
    let status = || stdout(&sandbox.run(&["status", "-http-addr", &socket]));
    eventually("status warns", || status().contains(" quorate config init -out DIR -renew\n"));
    sign(90);
    eventually("the warning ends", || {
        let shown = status();
        shown.contains("a1 is healthy") && !shown.contains("-renew")
    });
}

fn openssl(sandbox: &Sandbox, line: &str) -> Command {
    let mut command = Command::new("openssl");
    command.args(line.split_whitespace()).current_dir(sandbox.path(""));
    command
}

fn make(sandbox: &Sandbox, line: &str) {
    let made = openssl(sandbox, line).output().unwrap();
    assert!(made.status.success(), "{line}: {}", stderr(&made));
}

fn with_authority(key: &str) -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.file("names", "subjectAltName = IP:127.0.0.1\n");
    make(&sandbox, &format!("req -x509 -nodes -newkey {key} -subj /CN=authority -keyout ca.key -out ca.pem"));
    sandbox
}

fn issue(sandbox: &Sandbox, name: &str, key: &str, digest: &str) {
    make(sandbox, &format!("req -nodes -newkey {key} -subj /CN={name} -keyout {name}.key -out request"));
    make(
        sandbox,
        &format!(
            "x509 -req -in request -CA ca.pem -CAkey ca.key -CAcreateserial -{digest} -extfile names -out {name}.pem"
        ),
    );
}

/// Starts a server, and returns its URL.
fn serve(sandbox: &Sandbox, flags: &str) -> (Running, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let mut command =
        openssl(sandbox, &format!("s_server -accept {address} -cert server.pem -key server.key {LAX} {flags}"));
    let server = Running::logging(command.stdin(Stdio::piped()), None, &sandbox.path("openssl.log"));
    eventually("the server listens", || TcpStream::connect(&address).is_ok());
    (server, format!("https://{address}"))
}
