//! Several files, directories and flags; and what `config check` prints.

use std::collections::BTreeMap;
use std::path::PathBuf;

use proptest::prelude::*;
use quorate::config::{self, Check, Overrides};

use super::{KEY, load, text};

#[test]
fn a_directory_is_read_in_lexical_order_without_recursion() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("written");
    write("b.json", r#"{"id": "from-b", "port": 1}"#);
    write("a.hcl", "id = \"from-a\"\ntask {\n name = \"one\"\n command = [\"a\"]\n}");
    write("c.hcl", "task {\n name = \"two\"\n command = [\"a\"]\n}");
    write("d.txt", "not = [ this");
    write("empty.hcl", " \n");
    std::fs::create_dir(dir.path().join("deeper.hcl")).expect("made");
    std::fs::write(dir.path().join("deeper.hcl/x.hcl"), "no = 1").expect("written");
    let load = |source: &str| {
        config::load(&[PathBuf::from(source)], &Overrides::default(), &BTreeMap::new(), "host", dir.path())
    };
    let settings = load(".").expect("good");
    assert_eq!((settings.id.as_str(), settings.api.addr.tcp().unwrap().port()), ("from-b", 1));
    let names: Vec<&str> = settings.tasks.iter().map(|task| task.name.as_str()).collect();
    assert_eq!(names, ["one", "two"]);

    let first = |source: &str| load(source).expect_err("refused").diagnostics[0].to_string();
    assert_eq!(first("empty.hcl"), "error: no configuration files found in empty.hcl");
    assert_eq!(first("d.txt"), "error: no configuration files found in d.txt");
    assert_eq!(first("gone.hcl"), "error: failed to read gone.hcl: No such file or directory (os error 2)");
    assert_eq!(first("/dev/null"), "error: unknown filetype: /dev/null is neither a file nor a directory");
    let none = config::load(&[], &Overrides::default(), &BTreeMap::new(), "host", dir.path());
    assert_eq!(none.expect_err("refused").diagnostics[0].to_string(), "error: no config file provided");
}

#[test]
fn blocks_of_several_files_merge_field_by_field() {
    let ha = |gossip: &str| format!("high_availability {{ cluster {{ gossip {{ {gossip} }} }} }}");
    let (a, b) = (ha("expect = 1 settle = \"20s\""), ha(&format!("settle = \"30s\" encrypt = \"{KEY}\"")));
    let a = a + "\nterraform_provider \"x\" {}\ndriver \"terraform\" { log = true }";
    let b = b + "\nterraform_provider \"y\" {}\ndriver \"terraform\" { persist_log = true }";
    let files: [(&str, &[u8]); 2] = [("a.hcl", a.as_bytes()), ("b.hcl", b.as_bytes())];
    let settings = load(&files, &Overrides::default()).expect("good");
    let cluster = settings.cluster.expect("a cluster");
    assert_eq!(cluster.cluster.timing.lease.settle.as_secs(), 30);
    assert_eq!(cluster.keys.len(), 1);
    assert_eq!(settings.terraform.providers.len(), 2);
    assert!(settings.terraform.persist_log);
    assert!(settings.terraform.log, "an earlier file's value in the same block stays");
}

#[test]
fn a_syntax_error_in_one_file_causes_no_errors_in_other_files() {
    let good = r#"high_availability { cluster { gossip { join = ["10.0.0.1"] } } }"#;
    let files: [(&str, &[u8]); 2] = [("a.hcl", good.as_bytes()), ("b.hcl", b"high_availability {")];
    let report = load(&files, &Overrides::default()).expect_err("refused");
    assert_eq!(report.diagnostics.len(), 1, "{report}");
}

#[test]
fn a_bad_flag_is_underlined_on_the_command_line() {
    let flags = Overrides {
        gossip_addr: Some("everywhere".to_owned()),
        join: vec!["10.0.0.1".to_owned()],
        expect: Some(1),
        ..Overrides::default()
    };
    let report = config::load(&[], &flags, &BTreeMap::new(), "host", std::path::Path::new("/"));
    let report = report.expect_err("refused");
    assert_eq!(
        report.diagnostics[0].to_string(),
        "command line:1:28: error: `bind` \"everywhere\" has an invalid IP address \"everywhere\""
    );
}

#[test]
fn config_check_summarizes_the_effective_configuration() {
    let config = r#"
id = "cts-01"
data_dir = "/var/lib/quorate"
working_dir = "/var/lib/quorate/tasks"
high_availability {
  cluster {
    name = "edge"
    gossip {
      join   = ["127.0.0.1:8559", "127.0.0.1:8569", "127.0.0.1:8579"]
      expect = 3
    }
  }
}
client_type = "test"
task {
  name = "render-haproxy"
  command = ["/opt/render", "--out", "x"]
  condition "members" {}
}
task {
  name = "nightly"
  command = ["/opt/backup"]
  enabled = false
  condition "schedule" {
    cron     = "0 3 * * *"
    timezone = "Asia/Tokyo"
  }
}"#;
    let check = Check::new(&text("a.hcl", config));
    let days = regex::Regex::new(r"\d{4}-\d\d-\d\d").unwrap();
    assert_eq!(
        days.replace_all(&check.render(false, 100), "DAY"),
        r#"  ⚠ `client_type` has no effect
    ╭─[a.hcl:14:1]
 13 │ }
 14 │ client_type = "test"
    · ─────┬─────
    ·      ╰── a CTS development option
 15 │ task {
    ╰────

agent    cts-01, API on http://127.0.0.1:8558
         data in /var/lib/quorate
         tasks in /var/lib/quorate/tasks
cluster  edge, gossip on 127.0.0.1:8559 (not encrypted)
         advertises 127.0.0.1:8559
         bootstraps with 3 agents, joins 127.0.0.1:8559, 127.0.0.1:8569, 127.0.0.1:8579
         leader election requires a quorum: survives the loss of 1 of the initial voters
         tasks, events and Terraform state are on the disk of each agent, in plain text (see at_rest)
         profile lan: lease 840ms, settle 10s
tasks    render-haproxy  members change      /opt/render --out x
         nightly         schedule 0 3 * * *  /opt/backup (disabled)
                         in Asia/Tokyo
                         next: DAY 03:00:00+09:00, DAY 03:00:00+09:00, DAY 03:00:00+09:00

The configuration is valid, with 1 warning.
"#
    );
    let json = serde_json::to_value(&check).expect("JSON");
    assert_eq!(json["ok"], true);
    assert_eq!(json["summary"]["cluster"]["expect"], 3);
    assert_eq!(json["summary"]["cluster"]["detection"], "1.05s");
    assert_eq!(json["diagnostics"][0]["line"], 14);

    let bad = serde_json::to_value(Check::new(&text("a.hcl", "prot = 1"))).expect("JSON");
    assert_eq!((&bad["ok"], &bad["summary"]), (&false.into(), &serde_json::Value::Null));
    assert_eq!(bad["diagnostics"][0]["help"], "did you mean `port`?");
}

/// Text that is nearly a configuration gets much further into the parser than noise.
fn nearly() -> impl Strategy<Value = String> {
    let words = [
        "task",
        "condition",
        "\"schedule\"",
        "\"members\"",
        "high_availability",
        "cluster",
        "gossip",
        "timing",
        "driver",
        "\"terraform\"",
        "backend",
        "name",
        "module",
        "command",
        "join",
        "expect",
        "bind",
        "encrypt",
        "settle",
        "grant",
        "probe_period",
        "buffer_period",
        "min",
        "terraform_provider",
        "variables",
        "services",
        "port",
        "=",
        "=",
        "=",
        "{",
        "{",
        "{",
        "}",
        "}",
        "}",
        "[",
        "]",
        ",",
        "\n",
        "\"5s\"",
        "\"x\"",
        "\"${a}\"",
        "\"{{ env \\\"X\\\" }}\"",
        "0",
        "3",
        "-1",
        "1e9",
        "99999999999",
        "true",
        "null",
        "<<E\n",
        "\nE\n",
        "#",
        "/*",
        "\"ü",
        "\\",
    ];
    proptest::collection::vec(proptest::sample::select(words.to_vec()), 0..60).prop_map(|words| words.join(" "))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_do_not_cause_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400), json in any::<bool>()) {
        let name = if json { "a.json" } else { "a.hcl" };
        let loaded = load(&[(name, &bytes)], &Overrides::default());
        prop_assert!(!Check::new(&loaded).render(true, 80).is_empty());
    }

    #[test]
    fn nearly_valid_hcl_does_not_cause_a_panic(config in nearly()) {
        prop_assert!(!Check::new(&text("a.hcl", &config)).render(false, 80).is_empty());
    }

    #[test]
    fn arbitrary_json_does_not_cause_a_panic(key in "[a-z_]{1,12}", value in "[\\[\\]{}:,\"a-z0-9. \\\\]{0,60}") {
        let config = format!("{{\"{key}\": {value}}}");
        prop_assert!(!Check::new(&text("a.json", &config)).render(false, 80).is_empty());
    }

    #[test]
    fn arbitrary_flags_do_not_cause_a_panic(id in ".{0,80}", addr in ".{0,30}", join in ".{0,60}", expect in any::<u16>()) {
        let flags = Overrides {
            id: Some(id), http_addr: Some(addr.clone()), gossip_addr: Some(addr.clone()), advertise: Some(addr),
            join: vec![join], expect: Some(expect), ..Overrides::default()
        };
        prop_assert!(!Check::new(&load(&[], &flags)).render(false, 80).is_empty());
    }
}
