//! The `task` commands over TLS and mutual TLS: CTS's scenarios CommandTLS and CommandMTLS. No Terraform: the tasks are
//! commands.

use std::process::Output;

use test_support::certificates::self_signed;
use test_support::{Agent, Sandbox, poll};

use super::tls::sandbox;

const SERVER: &str = "tls {\n  cert = \"server.pem\"\n  key = \"server.key\"\n}\n";
const MUTUAL: &str =
    "tls {\n  cert = \"server.pem\"\n  key = \"server.key\"\n  verify_incoming = true\n  ca_cert = \"ca.pem\"\n}\n";
const TASK: &str =
    "task {\n  name = \"NAME\"\n  command = [\"true\"]\n  condition \"schedule\" { cron = \"0 0 1 1 *\" }\n}\n";
const IDENTITY: [&str; 2] = ["-client-cert=client.pem", "-client-key=client.key"];

#[test]
fn every_command_supports_tls_with_a_ca_file_or_directory() {
    for (server, identity) in [(SERVER, &[][..]), (MUTUAL, &IDENTITY[..])] {
        let sandbox = sandbox();
        sandbox.file("task.hcl", TASK.replace("NAME", "made"));
        let agent = start(&sandbox, server);
        for trust in ["-ca-cert=ca.pem", "-ca-path=authorities"] {
            for command in [
                &["task", "disable"][..],
                &["task", "enable", "-auto-approve"],
                &["task", "create", "-auto-approve", "-task-file=task.hcl"],
                &["task", "delete", "-auto-approve"],
                &["task", "list"],
            ] {
                let name: &[&str] = match command[1] {
                    "create" | "list" => &[],
                    "delete" => &["made"],
                    _ => &["there"],
                };
                let out = ask(&sandbox, &agent, &[command, &[trust], identity, name].concat(), &[]);
                assert!(out.status.success(), "{trust} {command:?}: {out:?}");
            }
        }
        // Environment variables work too, including the newer names.
        let env = [("CTS_CACERT", "ca.pem"), ("CTS_CLIENT_CERT", "client.pem"), ("CTS_CLIENT_KEY", "client.key")];
        assert!(ask(&sandbox, &agent, &["task", "list"], &env).status.success());
        let env = [("QUORATE_CAPATH", "authorities"), env[1], env[2]];
        assert!(ask(&sandbox, &agent, &["members"], &env).status.success());
    }
}

#[test]
fn tls_errors_match_cts_wording() {
    let sandbox = sandbox();
    let agent = start(&sandbox, SERVER);
    let refused = |args: &[&str], env: &[(&str, &str)], words: &str| {
        for command in
            [&["task", "enable", "-auto-approve"][..], &["task", "disable"], &["task", "delete", "-auto-approve"]]
        {
            let out = ask(&sandbox, &agent, &[command, args, &["there"]].concat(), env);
            let said = String::from_utf8_lossy(&out.stderr);
            assert_eq!(out.status.code(), Some(11), "{command:?}: {out:?}");
            assert!(said.contains(words), "{command:?} {args:?}: {said}");
        }
    };
    let untrusted = "signed by unknown authority";
    refused(&["-ca-cert=other.pem"], &[], untrusted);
    refused(&["-ca-cert=other.pem"], &[("CTS_CACERT", "ca.pem")], untrusted);
    refused(&[], &[("CTS_CACERT", "other.pem")], untrusted);
    refused(&["-ca-cert=missing.pem"], &[], "missing.pem: No such file");
    refused(&["-ca-cert=server.key"], &[], "no certificate in PEM format found");
    let plain = format!("-http-addr=http://localhost:{}", agent.addr.port());
    refused(&[&plain], &[], "sent an HTTP request to an HTTPS server");
    // A flag overrides the environment. Without verification any server is trusted.
    for (args, env) in [
        (&["-ca-cert=ca.pem"][..], &[("CTS_CACERT", "other.pem")][..]),
        (&["-ssl-verify=false"], &[("CTS_SSL_VERIFY", "true")]),
        (&[], &[("CTS_SSL_VERIFY", "false")]),
    ] {
        let out = ask(&sandbox, &agent, &[&["task", "list"], args].concat(), env);
        assert!(out.status.success(), "{args:?}: {out:?}");
    }
    assert!(ask(&sandbox, &agent, &["task", "list", "-ca-cert=ca.pem"], &[]).status.success());
}

#[test]
fn a_missing_or_untrusted_client_certificate_gets_a_clear_error() {
    let sandbox = sandbox();
    let agent = start(&sandbox, MUTUAL);
    let said = |identity: &[&str], env: &[(&str, &str)]| {
        let out = ask(&sandbox, &agent, &[&["task", "list", "-ca-cert=ca.pem"], identity].concat(), env);
        (out.status.code(), String::from_utf8_lossy(&out.stderr).into_owned())
    };
    for _ in 0..20 {
        let (code, text) = said(&[], &[]);
        assert!(code == Some(11) && text.contains("certificate required"), "{text}");
    }
    let untrusted = ["-client-cert=stranger.pem", "-client-key=stranger.key"];
    let own = [("CTS_CLIENT_CERT", "client.pem"), ("CTS_CLIENT_KEY", "client.key")];
    for env in [&[][..], &own] {
        let (code, text) = said(&untrusted, env);
        assert!(code == Some(11) && text.contains("does not trust the client's certificate"), "{text}");
    }
    assert_eq!(said(&[], &own).0, Some(0));
    let (code, text) = said(&IDENTITY[..1], &[]);
    assert!(code == Some(11) && text.contains("without -client-key"), "{text}");
}

#[test]
fn tls_to_an_agent_without_it_is_reported() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    let out = ask(&sandbox, &agent, &["task", "list", "-ca-cert=ca.pem"], &[]);
    let said = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.code() == Some(11) && said.contains("HTTP response to HTTPS client"), "{said}");
}

#[test]
fn a_trusted_self_signed_ca_certificate_is_accepted_as_a_leaf() {
    let sandbox = sandbox();
    for name in ["server", "client", "stranger"] {
        self_signed(&sandbox.path(""), name);
    }
    sandbox.file("ca.pem", std::fs::read(sandbox.path("server.pem")).unwrap());
    std::fs::create_dir_all(sandbox.path("clients")).unwrap();
    for authority in ["ca_cert = \"client.pem\"", "ca_path = \"clients\""] {
        sandbox.file("clients/one.pem", std::fs::read(sandbox.path("client.pem")).unwrap());
        let agent = start(&sandbox, &MUTUAL.replace("ca_cert = \"ca.pem\"", authority));
        let said = |authority: &str, identity: &[&str]| {
            let out = ask(&sandbox, &agent, &[&["task", "list", authority], identity].concat(), &[]);
            (out.status.code(), String::from_utf8_lossy(&out.stderr).into_owned())
        };
        assert_eq!(said("-ca-cert=ca.pem", &IDENTITY).0, Some(0), "{authority}");
        // Both sides reject the same name with a different key.
        let (code, text) = said("-ca-cert=stranger.pem", &IDENTITY);
        assert!(code == Some(11) && text.contains("certificate signed by unknown authority"), "{text}");
        let (code, text) = said("-ca-cert=ca.pem", &["-client-cert=stranger.pem", "-client-key=stranger.key"]);
        assert!(code == Some(11) && text.contains("does not trust the client's certificate"), "{text}");
        // With TLS 1.3, the rejection races with the request. hyper 1.12 then sometimes leaves the request waiting.
        for _ in 0..10 {
            let (code, text) = said("-ca-cert=ca.pem", &[]);
            assert!(code == Some(11) && text.contains("certificate required"), "{text}");
        }
    }
}

#[test]
fn every_command_reports_a_protocol_mismatch() {
    let sandbox = sandbox();
    sandbox.file("task.hcl", TASK.replace("NAME", "made"));
    let beside = Sandbox::new();
    let (sealed, plain) = (start(&sandbox, SERVER), beside.start(""));
    let to_sealed = format!("-http-addr=http://localhost:{}", sealed.addr.port());
    let to_plain = format!("-http-addr=https://localhost:{}", plain.addr.port());
    for command in [
        &["status"][..],
        &["members"],
        &["leave"],
        &["step-down"],
        &["reload"],
        &["task", "list"],
        &["task", "show", "there"],
        &["task", "create", "-auto-approve", "-task-file=task.hcl"],
        &["task", "enable", "-auto-approve", "there"],
        &["task", "disable", "there"],
        &["task", "delete", "-auto-approve", "there"],
        &["task", "run", "there"],
        &["state", "list"],
    ] {
        let position = command.iter().position(|word| word.starts_with('-') || *word == "there");
        for (address, words) in [
            (to_sealed.as_str(), "sent an HTTP request to an HTTPS server"),
            (to_plain.as_str(), "gave HTTP response to HTTPS client"),
        ] {
            let mut args = command.to_vec();
            args.splice(
                position.unwrap_or(command.len())..position.unwrap_or(command.len()),
                [address, "-ca-cert=ca.pem"],
            );
            let out = sandbox.run(&args);
            let said = String::from_utf8_lossy(&out.stderr);
            assert!(!out.status.success() && said.contains(words), "{args:?}: {out:?}");
        }
    }
}

#[test]
fn a_protocol_mismatch_with_consul_is_reported() {
    let sandbox = sandbox();
    let beside = Sandbox::new();
    // These servers are agents, not Consul, which makes no difference here.
    let (sealed, plain) = (sandbox.start(SERVER), beside.start(""));
    for (port, tls, words) in [
        (sealed.addr.port(), "", "sent an HTTP request to an HTTPS server"),
        (plain.addr.port(), "tls {\n enabled = true\n }", "gave HTTP response to HTTPS client"),
    ] {
        sandbox.file("once.hcl", format!("id = \"once\"\nconsul {{\n address = \"localhost:{port}\"\n {tls}\n}}\n"));
        let out = sandbox.run(&["start", "-once", "-config-file", "once.hcl"]);
        let said = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.code() == Some(15) && said.contains(words), "{said}");
    }
}

#[test]
fn downloads_use_the_same_certificate_verification() {
    let sandbox = sandbox();
    self_signed(&sandbox.path(""), "server");
    // An agent's API has no releases, but its certificate is checked first.
    let agent = sandbox.start(SERVER);
    sandbox.file("module/main.tf", "variable \"services\" {}\n");
    let task = TASK.replace("NAME", "net").replace("command = [\"true\"]", "module = \"./module\"");
    let version = "driver \"terraform\" {\n  version = \"1.9.8\"\n}\n";
    sandbox.file("once.hcl", format!("id = \"once\"\n{version}{task}"));
    for (trusted, words) in [("server.pem", "404 Not Found"), ("other.pem", "certificate signed by unknown authority")]
    {
        let mut command = sandbox.command(&["start", "-once", "-config-file", "once.hcl"]);
        command.env("QUORATE_RELEASES_URL", format!("https://localhost:{}", agent.addr.port()));
        let out = command.env("PATH", "/none").env("SSL_CERT_FILE", sandbox.path(trusted)).output().unwrap();
        let said = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.code() == Some(16) && said.contains(words), "{trusted}: {said}");
    }
}

fn start(sandbox: &Sandbox, server: &str) -> Agent {
    let agent = sandbox.start(&format!("{server}{}", TASK.replace("NAME", "there")));
    // The agent lists tasks before it becomes the leader, but can only change them afterward.
    let all = [&["task", "disable", "-ca-cert=ca.pem"], &IDENTITY[..], &["there"]].concat();
    poll(|| ask(sandbox, &agent, &all, &[]).status.success().then_some(()));
    // The first run of the task may still be active, and then the task cannot be enabled.
    let all = [&["task", "show", "-json", "-ca-cert=ca.pem"], &IDENTITY[..], &["there"]].concat();
    poll(|| {
        let shown: serde_json::Value = serde_json::from_slice(&ask(sandbox, &agent, &all, &[]).stdout).ok()?;
        (shown["activity"]["state"] == "idle").then_some(())
    });
    agent
}

fn ask(sandbox: &Sandbox, agent: &Agent, args: &[&str], env: &[(&str, &str)]) -> Output {
    let mut command = sandbox.command(args);
    command.env("CTS_ADDRESS", format!("https://localhost:{}", agent.addr.port()));
    command.envs(env.iter().copied()).stdin(std::process::Stdio::null()).output().unwrap()
}
