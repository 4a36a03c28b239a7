//! A single agent's socket, certificates, limits and rejected configurations.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use quorate::access::Secret;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use test_support::api_site::text;
use test_support::certificates::{Ca, Use, issue, new_ca};
use test_support::{ApiSite, binary, stderr, stdout, until};

const TASK: &str = "task {\n  name = \"web-1\"\n  command = [\"true\"]\n}\n";

#[test]
fn access_control_is_off_without_an_access_block() {
    let mut site = ApiSite::new(1, TASK);
    site.bootstrap();
    assert_eq!(site.call(0, "GET", "/v1/status", None).0, 200);
    assert_eq!(site.call(0, "GET", "/v1/status", Some("whatever")).0, 200, "nobody looks at tokens");
    assert_eq!(site.call(0, "POST", "/v1/tasks/web-1/run", None).0, 202);
    assert!(site[0].dir.join("data/admin.sock").exists());
    let refused = site.quorate(0, None, &["token", "create", "-role", "admin"]);
    assert!(stderr(&refused).contains("access control is off: add an `access` block"), "{}", stderr(&refused));
    site[0].wait_log("other local users may read");
}

#[test]
fn the_local_administrator_always_has_access_by_the_socket() {
    let mut site = ApiSite::new(1, &format!("access {{ default = \"read\" }}\n{TASK}"));
    site.bootstrap();
    let socket = site[0].dir.join("data/admin.sock");
    let meta = socket.metadata().unwrap();
    assert!(meta.file_type().is_socket() && meta.permissions().mode() & 0o777 == 0o600, "{meta:?}");
    // Wrong tokens lock the loopback address.
    for byte in 0..10 {
        let guess = Secret::new([byte; 32]).reveal();
        assert_eq!(site.call(0, "GET", "/v1/status", Some(&guess)).0, 401, "{byte}");
    }
    let guess = Secret::new([99; 32]).reveal();
    assert_eq!(site.call(0, "GET", "/v1/status", Some(&guess)).0, 429);
    assert_eq!(site.call(0, "GET", "/v1/status", None).0, 200, "without a token nothing is guessed");
    for words in [&["token", "bootstrap"][..], &["token", "create", "-role", "read"], &["task", "run", "web-1"]] {
        let output = site.admin(0, words);
        assert!(output.status.success(), "{output:?}");
    }
    site[0].wait_log("too many invalid tokens from this address");
    // A wrong token in the environment does not lock out the administrator.
    let address = format!("-http-addr=unix://{}", socket.display());
    let output = site.quorate(0, Some(&guess), &["token", "list", &address]);
    assert!(output.status.success() && stdout(&output).contains("the first token (bootstrap)"), "{output:?}");
    assert!(site[0].stop().success());
    assert!(!socket.exists(), "a clean stop takes it away");
}

/// Waits for the cleanup, which runs every minute.
#[test]
fn expired_tokens_are_removed_and_the_last_use_is_recorded_by_the_hour() {
    let mut site = ApiSite::new(1, "access {}\n");
    site.bootstrap();
    let output = site.admin(0, &["token", "bootstrap"]);
    let root = stdout(&output).trim().to_owned();
    let (_, brief) = site.create(0, &root, &["-role", "read", "-ttl", "1s"]);
    until("the expired token is gone and the use is written down", || {
        let output = site.admin(0, &["token", "list", "-json"]);
        let list: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let tokens = list["tokens"].as_array().unwrap();
        let used = tokens.iter().find_map(|token| token["last_used"].as_str());
        let is_hour = used.is_some_and(|at| at.ends_with(":00:00Z"));
        is_hour && tokens.iter().all(|token| token["accessor"] != brief.as_str())
    });
}

/// A client's certificate with this common name.
fn client(dir: &Path, authority: &Ca, name: &str) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    fs::write(dir.join(format!("{name}.pem")), params.signed_by(&key, authority).unwrap().pem()).unwrap();
    fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
}

#[test]
fn the_probes_of_the_helm_chart_pass_with_a_tls_block() {
    let tls = r#"tls { cert = "server.pem" key = "server.key" verify_incoming = true ca_cert = "server.pem" }"#;
    let mut site = ApiSite::new(1, &format!("{tls}\naccess {{}}\n"));
    test_support::certificates::self_signed(&site[0].dir, "server");
    let chart = test_support::files::text_of("deploy/helm/quorate/templates/statefulset.yaml");
    let chart = chart.replace("/var/lib/quorate/data", site[0].data().to_str().unwrap());
    let probes =
        chart.lines().filter_map(|line| line.trim().strip_prefix("exec: {command: [quorate, ")?.strip_suffix("]}"));
    let probes: Vec<Vec<&str>> =
        probes.map(|probe| probe.split(", ").map(|word| word.trim_matches('"')).collect()).collect();
    assert_eq!(probes.len(), 2);
    let passes = |probe: &Vec<&str>| test_support::quorate(probe).output().unwrap().status.success();
    assert!(!probes.iter().any(passes), "no agent is running");
    site[0].start();
    until("both probes pass", || probes.iter().all(passes));
}

#[test]
fn a_client_certificate_maps_to_a_role() {
    let text = "tls {\n  cert = \"server.pem\"\n  key = \"server.key\"\n  verify_incoming = true\n  ca_cert = \"ca.pem\"\n}\n\
                access {\n  open = []\n  by_certificate \"ops-*\" { role = \"admin\" }\n  \
                by_certificate \"ci\" { role = \"operate\" tasks = [\"web-*\"] }\n}\n";
    let mut site = ApiSite::new(1, &format!("{text}{TASK}"));
    let home = site[0].dir.clone();
    let ca = new_ca("the authority");
    fs::write(home.join("ca.pem"), ca.pem()).unwrap();
    issue(&home, &ca, "server", Use::Server);
    for name in ["ops-1", "ci", "someone"] {
        client(&home, &ca, name);
    }
    site[0].start();
    let ask = |name: &str, words: &[&str]| {
        let mut command = Command::new(binary());
        command.args(words).current_dir(&home).env_remove("QUORATE_TOKEN");
        command.arg(format!("-http-addr=https://localhost:{}", site[0].addr.port()));
        command.args(["-ca-cert=ca.pem", &format!("-client-cert={name}.pem"), &format!("-client-key={name}.key")]);
        command.output().unwrap()
    };
    until("the agent leads", || ask("ops-1", &["task", "run", "web-1"]).status.success());
    assert!(ask("ops-1", &["token", "create", "-role", "read"]).status.success());
    assert!(ask("ci", &["task", "disable", "web-1"]).status.success());
    let refused = ask("ci", &["token", "list"]);
    assert!(stderr(&refused).contains("certificate ci has the operate role for tasks web-*"), "{}", stderr(&refused));
    let refused = ask("someone", &["members"]);
    assert!(
        stderr(&refused).contains("403") && stderr(&refused).contains("certificate someone has no role"),
        "{refused:?}"
    );
    let shown = stdout(&ask("someone", &["token", "show"]));
    assert!(shown.is_empty(), "{shown}");
}

fn check(place: &ApiSite, config: &str) -> (Option<i32>, String) {
    fs::write(place.dir.path().join("c.hcl"), config).unwrap();
    let output = Command::new(binary())
        .args(["config", "check", "-json", "-config-file", "c.hcl"])
        .current_dir(place.dir.path())
        .output()
        .unwrap();
    (output.status.code(), stdout(&output))
}

#[test]
fn an_api_open_to_the_network_must_be_configured_explicitly() {
    let site = ApiSite::new(1, "");
    let port = site[0].addr.port();
    let open = format!("id = \"a1\"\nhttp_addr = \"0.0.0.0:{port}\"\n");
    let (code, said) = check(&site, &open);
    assert!(code == Some(15) && said.contains("would listen on 0.0.0.0"), "{code:?} {said}");
    assert!(said.contains("insecure = true"), "{said}");
    let start = Command::new(binary()).args(["start", "-config-file", "c.hcl"]).current_dir(site.dir.path()).output();
    let start = start.unwrap();
    assert_eq!(start.status.code(), Some(15), "{start:?}");
    assert!(!site.dir.path().join("quorate-data").exists(), "nothing was started");
    let (code, said) = check(&site, &format!("{open}access {{ default = \"write\" }}\n"));
    assert!(code == Some(15) && said.contains("would listen on 0.0.0.0"), "{code:?} {said}");
    let (code, said) = check(&site, &format!("{open}access {{}}\n"));
    assert!(code == Some(0) && said.contains("tokens are sent in plain text"), "{code:?} {said}");
    let (code, said) = check(&site, &format!("{open}insecure = true\n"));
    assert!(code == Some(0) && said.contains("without authentication"), "{code:?} {said}");
}

#[test]
fn an_open_api_is_reported_at_the_start_and_in_the_status() {
    let mut site = ApiSite::new(1, TASK);
    let port = site[0].addr.port();
    let config = format!("id = \"a1\"\nhttp_addr = \"0.0.0.0:{port}\"\ninsecure = true\ndata_dir = \"data\"\n{TASK}");
    fs::write(site[0].config(), config).unwrap();
    site.bootstrap();
    site[0].wait_log("INSECURE: any client that can reach the API can run and change everything");
    let status = stdout(&site.quorate(0, None, &["status"]));
    assert!(status.contains("\nALARM") && status.contains("insecure = true"), "{status}");
    let (_, cluster) = site.call(0, "GET", "/v1/cluster", None);
    assert_eq!(cluster["details"]["access"]["insecure"], true);
    assert!(text(&cluster["alarms"][0]).contains("insecure = true"));
}

/// A denied client can retry indefinitely, which must not push other entries out of the audit log.
#[test]
fn audit_entries_for_denied_requests_are_rate_limited_and_counted() {
    let access =
        "access {\n  default = \"deny\"\n  open = [\"/leader\", \"/metrics\"]\n}\naudit { file = \"audit.log\" }\n";
    let mut site = ApiSite::new(1, &format!("{access}{TASK}"));
    site.bootstrap();
    for _ in 0..300 {
        assert_eq!(site.call(0, "GET", "/v1/status", None).0, 401);
    }
    let output = site.admin(0, &["token", "bootstrap"]);
    assert!(output.status.success(), "{output:?}");
    let trail = || fs::read_to_string(site[0].dir.join("audit.log")).unwrap();
    until("the change is there", || trail().contains("token.bootstrap"));
    // A new minute may have begun once in between.
    let lines = trail().matches("\"status\":401").count();
    assert!((60..=120).contains(&lines), "{lines} lines of 300 refusals");
    let metrics = site.call(0, "GET", "/metrics", None).1;
    let counted = text(&metrics).lines().find_map(|line| {
        line.strip_prefix("quorate_audit_refusals_counted_total ").and_then(|count| count.parse::<usize>().ok())
    });
    assert_eq!(counted, Some(300 - lines));
    site[0].wait_log("too many rejected requests from this address");
}
