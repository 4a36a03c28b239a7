//! `quorate config check` as an operator runs it: what it finds on the machine, and its exit code.

use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;

use test_support::{Sandbox, free_port};

use super::support::script;

const MODULE: &str =
    "task {\n  name = \"net\"\n  module = \"./module\"\n  condition \"schedule\" { cron = \"@daily\" }\n}\n";

#[test]
fn an_argument_that_looks_like_a_secret_is_not_printed() {
    let sandbox = Sandbox::new();
    for (option, is_secret) in [("--password", true), ("--pool", false)] {
        let command = format!("command = [\"echo\", \"{option}\", \"hunter2\"]");
        sandbox.file("a.hcl", MODULE.replace("module = \"./module\"", &command));
        for flags in [&[][..], &["-json"]] {
            let out = sandbox.command(&["config", "check", "-config-file", "a.hcl"]).args(flags).output().unwrap();
            let text = String::from_utf8(out.stdout).unwrap();
            assert_eq!(text.contains("looks like a secret"), is_secret, "{text}");
            assert_eq!(text.contains("hunter2"), !is_secret, "{text}");
        }
    }
}

#[test]
fn config_check_locates_the_terraform_binary() {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", "variable \"services\" {}\n");
    script(&sandbox, "bin/terraform", "#!/bin/sh\necho '{\"terraform_version\":\"1.9.8\"}'\n");
    script(&sandbox, "old/terraform", "#!/bin/sh\necho '{\"terraform_version\":\"0.12.31\"}'\n");
    sandbox.file("none/README", "");
    let command = MODULE.replace("module = \"./module\"", "command = [\"true\"]");
    for (tasks, path, code, expected) in [
        (MODULE, "bin", 0, "driver   Terraform 1.9.8 at "),
        (MODULE, "none", 16, "driver   no terraform or tofu found (searched "),
        (MODULE, "old", 16, "is version 0.12.31, but at least 0.13 is needed"),
        (command.as_str(), "none", 0, "driver   no usable Terraform or OpenTofu found, and no task needs one"),
        ("prt = 1\n", "bin", 15, "did you mean `port`?"),
    ] {
        sandbox.file("a.hcl", tasks);
        let said = |json: &[&str]| {
            let mut command = sandbox.command(&["config", "check", "-config-file", "a.hcl"]);
            let out = command.args(json).env("PATH", sandbox.path(path)).output().unwrap();
            assert_eq!(out.status.code(), Some(code), "{path} {tasks} {out:?}");
            String::from_utf8(out.stdout).unwrap()
        };
        let text = said(&[]);
        assert!(text.contains(expected), "{text}");
        let json: serde_json::Value = serde_json::from_str(&said(&["-json"])).unwrap();
        assert_eq!(json["terraform"]["found"].as_bool(), (code != 15).then_some(path == "bin"), "{json}");
    }
    // The check changes nothing.
    assert_eq!(sandbox.names(), ["a.hcl", "bin", "module", "none", "old"]);
}

#[test]
fn a_module_syntax_error_and_an_unusable_consul_health_check_are_warnings() {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", "variable \"services\" {}\nlocals { a = }\n");
    script(&sandbox, "bin/terraform", "#!/bin/sh\necho '{\"terraform_version\":\"1.9.8\"}'\n");
    sandbox.file("a.hcl", format!("consul {{ address = \"consul.invalid:8500\" }}\n{MODULE}"));
    let mut command = sandbox.command(&["config", "check", "-json", "-config-file", "a.hcl"]);
    let out = command.env("PATH", sandbox.path("bin")).output().unwrap();
    assert!(out.status.success(), "{out:?}");
    let said = String::from_utf8(out.stdout).unwrap();
    for warning in ["module/main.tf has a syntax error", "at line 2", "health check on localhost"] {
        assert!(said.contains(warning), "{warning}: {said}");
    }
    let mut command = sandbox.command(&["config", "check", "-config-file", "a.hcl"]);
    let out = command.env("PATH", sandbox.path("bin")).output().unwrap();
    assert!(out.status.success(), "{out:?}");
    assert!(out.stdout.ends_with(b"A task cannot run here: see `on this machine` above.\n"), "{out:?}");
}

/// The check finds everything that prevents startup, reports the same messages, and changes nothing.
#[test]
fn config_check_finds_every_problem_that_prevents_startup() {
    let sandbox = super::tls::sandbox();
    sandbox.file("file", "a file, no directory\n");
    sandbox.file("taken.sock", "a file, no socket\n");
    sandbox.file("taken/admin.sock", "a file, no socket\n");
    sandbox.file("bad/quorate.redb", "this is no store\n");
    let consul = |inner: &str| format!("consul {{\n  {inner}\n}}\n");
    let secret =
        "terraform_provider \"fw\" {\n  password = \"{{ with secret \\\"kv/fw\\\" }}{{ .Data.p }}{{ end }}\"\n}\n";
    let gossip = |inner: &str| {
        format!("high_availability {{\n cluster {{\n  gossip {{\n   encrypt = \"none\"\n   {inner}\n  }}\n }}\n}}\n")
    };
    // This start makes `owned` the data directory of agent `a1`.
    sandbox.start("data_dir = \"owned\"\n").stop();
    for (config, code, words) in [
        (consul("address = \"ftp://c:8500\""), 15, "the scheme \"ftp\" is unknown"),
        (consul("address = \"unix://\""), 15, "the socket path is missing"),
        (consul("tls {\n ca_cert = \"none.pem\"\n }"), 15, "none.pem: No such file or directory"),
        (consul("tls {\n ca_path = \"owned\"\n }"), 15, "no certificate in PEM format found"),
        (consul("tls {\n cert = \"server.pem\"\n key = \"junk.pem\"\n }"), 15, "no private key in PEM format found"),
        (format!("vault {{\n address = \"ftp://v\"\n}}\n{secret}"), 11, "the scheme \"ftp\" is unknown"),
        (
            format!("vault {{\n address = \"https://v\"\n tls {{\n ca_cert = \"none.pem\"\n }}\n}}\n{secret}"),
            11,
            "none.pem: No such file or directory",
        ),
        (
            "terraform_provider \"fw\" {\n  host = \"{{ key \\\"absent\"\n}\n".to_owned(),
            11,
            "terraform_provider \"fw\"",
        ),
        ("terraform_provider \"fw\" {\n  key = file(\"nope\")\n}\n".to_owned(), 11, "file \"nope\": cannot be read"),
        (consul("token = file(\"nope\")"), 15, "file \"nope\": cannot be read"),
        ("insecure = true\nhttp_addr = \"192.0.2.1:8558\"\n".to_owned(), 15, "listen for HTTP on 192.0.2.1:8558"),
        ("http_addr = \"unix://none/api.sock\"\n".to_owned(), 15, "none does not exist"),
        ("http_addr = \"unix://taken.sock\"\n".to_owned(), 15, "a file exists there that is not a socket"),
        ("data_dir = \"file\"\n".to_owned(), 15, "Not a directory (os error 20)"),
        ("data_dir = \"bad\"\n".to_owned(), 15, "is not a Quorate store"),
        ("id = \"other\"\ndata_dir = \"owned\"\n".to_owned(), 15, "belongs to agent \"a1\", not \"other\""),
        (format!("working_dir = \"file/tasks\"\n{MODULE}"), 15, "the working directory"),
        (gossip("bind = \"192.0.2.1:8559\""), 15, "bind 192.0.2.1:8559 for gossip (UDP)"),
        (format!("http_addr = \"127.0.0.1:1\"\n{}", gossip("bind = \"0.0.0.0:1\"")), 15, "have the same port"),
        ("data_dir = \"taken\"\naccess {}\n".to_owned(), 15, "admin.sock: a file exists"),
        (
            "data_dir = \"owned\"\nhttp_addr = \"unix://owned/admin.sock\"\naccess {}\n".to_owned(),
            15,
            "which is the local administrator socket",
        ),
    ] {
        let address = if config.contains("http_addr") { "" } else { "http_addr = \"127.0.0.1:0\"\n" };
        let id = if config.contains("id = ") { "" } else { "id = \"a1\"\n" };
        let data = if config.contains("data_dir") { "" } else { "data_dir = \"fresh\"\n" };
        sandbox.file("agent.hcl", format!("{id}{address}{data}{config}"));
        sandbox.file("module/main.tf", "variable \"services\" {}\n");
        let before = sandbox.names();
        let said = |command: &[&str]| {
            let out = sandbox.run(&[command, &["-config-file", "agent.hcl"]].concat());
            let said = String::from_utf8_lossy(&out.stdout) + String::from_utf8_lossy(&out.stderr);
            let words: Vec<&str> = said.split_whitespace().collect();
            (out.status.code(), words.join(" "))
        };
        let (check, text) = said(&["config", "check"]);
        assert!(check == Some(15) && text.contains(words), "check: {config}\n{words}\n{text}");
        assert_eq!(sandbox.names(), before, "a check makes nothing");
        let (start, text) = said(&["start"]);
        assert!(start == Some(code) && text.contains(words), "start: {config}\n{words}\n{text}");
    }
}

#[test]
fn config_check_validates_start_flags() {
    let sandbox = Sandbox::new();
    sandbox.file("a.hcl", "id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\n");
    sandbox.file("file", "a file, no directory\n");
    let check = |flags: &[&str]| {
        let out = sandbox.run(&[&["config", "check", "-config-file", "a.hcl"], flags].concat());
        (out.status.code(), String::from_utf8_lossy(&out.stdout).into_owned())
    };
    assert_eq!(check(&[]).0, Some(0));
    let (code, said) = check(&["-data-dir", "file/data", "-log-level", "DEBUG"]);
    assert!(code == Some(15) && said.contains("Not a directory"), "{said}");
    assert_eq!(check(&["-log-level", "LOUD"]).0, Some(15));
}

#[test]
fn problems_that_stop_a_task_are_reported() {
    let sandbox = Sandbox::new();
    sandbox.file("file", "a file, no directory\n");
    let task = |name: &str, more: &str| {
        format!("task {{\n  name = \"{name}\"\n  {more}\n  condition \"schedule\" {{ cron = \"@daily\" }}\n}}\n")
    };
    let tasks = [
        task("fine", "command = [\"true\"]"),
        task("typo", "command = [\"quorate-no-such-program\"]"),
        task("absent", "command = [\"/none/deploy\"]"),
        task("place", "command = [\"true\"]\n  working_dir = \"file/place\""),
        task("user", "command = [\"true\"]\n  run_as = \"quorate-nobody\""),
    ];
    sandbox.file("a.hcl", format!("id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\n{}", tasks.concat()));
    let out = sandbox.run(&["config", "check", "-json", "-config-file", "a.hcl"]);
    assert!(out.status.success(), "the other tasks run: {out:?}");
    let said = String::from_utf8_lossy(&out.stdout);
    for words in [
        "task \\\"typo\\\" cannot run: program \\\"quorate-no-such-program\\\" not found",
        "task \\\"absent\\\" cannot run: program /none/deploy not found",
        "task \\\"place\\\" cannot run: its directory",
        "task \\\"user\\\" cannot run: run_as",
    ] {
        assert!(said.contains(words), "{words}\n{said}");
    }
    assert!(!said.contains("\\\"fine\\\" cannot run"), "{said}");
}

/// The runs of such a task fail. Whether Terraform is installed does not matter here.
#[test]
fn a_module_missing_a_required_input_variable_is_reported() {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", "output \"x\" {\n  value = 1\n}\n");
    sandbox.file("a.hcl", format!("id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\n{MODULE}"));
    let said = || {
        let out = sandbox.run(&["config", "check", "-config-file", "a.hcl"]);
        String::from_utf8_lossy(&out.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let bare = said();
    assert!(
        bare.contains("warning task \"net\" cannot run: module ") && bare.contains("variable \"services\""),
        "{bare}"
    );
    assert!(bare.contains("The configuration is valid, with 1 warning."), "{bare}");
    sandbox.file("module/variables.tf", "variable \"services\" { type = any }\n");
    assert!(said().contains("The configuration is valid."), "{}", said());
}

#[test]
fn config_check_succeeds_while_the_agent_is_running() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start("data_dir = \"data\"\n");
    sandbox.file("same.hcl", format!("id = \"a1\"\nhttp_addr = \"{}\"\ndata_dir = \"data\"\n", agent.addr));
    let out = sandbox.run(&["config", "check", "-config-file", "same.hcl"]);
    let said = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success(), "{said}");
    let note = format!("an agent is running with this data_dir (process ID {})", agent.pid());
    assert!(said.contains(&format!("on this machine\n  note\n      {note}\n\n")), "{said}");
}

#[test]
fn beside_a_running_agent_only_the_addresses_of_other_programs_are_reported() {
    let sandbox = Sandbox::new();
    let gossip = |addr: &str| format!("high_availability {{ cluster {{ gossip {{ bind = \"{addr}\" }} }} }}");
    let own_gossip = format!("127.0.0.1:{}", free_port());
    let agent = sandbox.start(&gossip(&own_gossip));
    let own_api = agent.addr.to_string();
    // Another program has the agent's ports on another address.
    let [other_tcp, other_udp] = [&own_api, &own_gossip].map(|addr| addr.replace("127.0.0.1", "127.0.0.2"));
    let _tcp = TcpListener::bind(&other_tcp).unwrap();
    let _udp = UdpSocket::bind(&other_udp).unwrap();
    let _unix = UnixListener::bind(sandbox.path("other.sock")).unwrap();
    for (api, bind, reported) in [
        (own_api.as_str(), &own_gossip, None),
        (&other_tcp, &own_gossip, Some(other_tcp.as_str())),
        (&own_api.replace("127.0.0.1", "0.0.0.0"), &own_gossip, Some("0.0.0.0")),
        (&own_api, &other_udp, Some(&other_udp)),
        ("unix://other.sock", &own_gossip, Some("other.sock")),
    ] {
        sandbox.file("edited.hcl", format!("id = \"a1\"\ninsecure = true\nhttp_addr = \"{api}\"\n{}", gossip(bind)));
        let out = sandbox.run(&["config", "check", "-json", "-config-file", "edited.hcl"]);
        assert!(out.status.success(), "{out:?}");
        let check: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
        let notes: Vec<String> = check["machine"].as_array().unwrap().iter().map(ToString::to_string).collect();
        assert_eq!(notes.len(), 1 + usize::from(reported.is_some()), "{api} {bind}: {notes:?}");
        assert!(notes[0].contains("an agent is running"), "{notes:?}");
        assert!(reported.is_none_or(|addr| notes[1].contains(addr)), "{notes:?}");
    }
}

#[test]
fn without_a_configured_id_an_agent_uses_the_id_from_its_data_directory() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start("");
    agent.wait_leading();
    assert!(agent.stop().success());
    sandbox.file("agent.hcl", "http_addr = \"127.0.0.1:0\"\n");
    let check = sandbox.run(&["config", "check", "-config-file", "agent.hcl"]);
    let said = String::from_utf8_lossy(&check.stdout);
    assert!(check.status.success() && said.contains("agent    a1,") && said.contains("using the ID"), "{said}");
    let agent = sandbox.start_with_args(&["start", "-config-file", "agent.hcl"]);
    agent.wait_leading();
    assert_eq!(agent.json("/v1/cluster")["observed_by"], "a1");
    agent.wait_log("using the ID from the data directory, a1");
    assert!(agent.stop().success());
}

#[test]
fn only_an_agent_that_may_run_a_task_needs_its_secret_files() {
    let sandbox = Sandbox::new();
    for (executor, is_reported) in [("here", true), ("elsewhere", false)] {
        let config = format!(
            r#"id = "here"
            high_availability {{ cluster {{ executors = "members" gossip {{ bind = "127.0.0.1:{}" }} }} }}
            task {{
              name = "t" command = ["true"] run_on {{ ids = ["{executor}"] }}
              run_env {{ set = {{ TOKEN = file("site-token") }} }}
            }}"#,
            test_support::free_port()
        );
        sandbox.file("a.hcl", config);
        let out = sandbox.command(&["config", "check", "-config-file", "a.hcl"]).output().unwrap();
        assert_eq!(test_support::stdout(&out).contains("cannot run"), is_reported, "{out:?}");
    }
}

#[test]
fn a_reload_logs_the_warnings_of_the_configuration() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start("");
    agent.wait_leading();
    let settings = "command = [\"true\"]\n run_env { set { A = \"{{ with env `hunter2` }}\" } }";
    let task = MODULE.replace("module = \"./module\"", settings);
    sandbox.file("agent.hcl", std::fs::read_to_string(sandbox.path("agent.hcl")).unwrap() + &task);
    assert!(sandbox.run(&["reload", "-http-addr", &format!("http://{}", agent.addr)]).status.success());
    agent.wait_log("`task.run_env.set.A` is used as plain text");
    assert!(!agent.log().contains("hunter2"));
}
