//! CTS configurations with deprecated options, Enterprise options, and options that behave differently in Quorate.

use std::collections::BTreeMap;
use std::fs;

use quorate::config::{self, Check, Overrides};
use quorate::definition::spec::{Condition, ModuleInput};

use super::{check, text};

/// The output of `config check` for one file.
fn checked(config: &str) -> Check {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("module")).unwrap();
    fs::write(dir.path().join("a.hcl"), config).unwrap();
    config::check(&["a.hcl".into()], &Overrides::default(), &BTreeMap::new(), "host", dir.path())
}

#[test]
fn deprecated_cts_keys_still_work_and_are_listed() {
    let config = r#"license_path = "x"
service {
  name = "web"
  id   = "edge-web"
  datacenter = "dc1"
}
task {
  name     = "list"
  source   = "module/x"
  services = ["edge-web", "api"]
}
task {
  name   = "input"
  module = "module/x"
  source_input "consul-kv" { path = "x" }
  condition "catalog-services" {
    regexp = "web.*"
    source_includes_var = false
  }
}
"#;
    let settings = text("a.hcl", config).unwrap_or_else(|report| panic!("{report}"));
    let Condition::Services { services, .. } = &settings.tasks[0].condition else { panic!("{:?}", settings.tasks[0]) };
    assert!(format!("{services:?}").contains("dc1"), "{services:?}");
    let Condition::CatalogServices { use_as_module_input, .. } = &settings.tasks[1].condition else { panic!("no") };
    assert!(!use_as_module_input);
    assert!(matches!(settings.tasks[1].inputs[..], [ModuleInput::ConsulKv(_)]));

    let check = checked(config);
    assert!(check.ok);
    let old: Vec<String> = check
        .diagnostics
        .iter()
        .filter(|finding| finding.deprecated)
        .map(|finding| format!("{}: {}", finding.line.unwrap(), finding.message))
        .collect();
    assert_eq!(
        old,
        [
            "2: `service` blocks are deprecated",
            "9: `source` is the old name of `module`",
            "10: `services` in a task is deprecated",
            "15: `source_input` is the old name of `module_input`",
            "18: `source_includes_var` is the old name of `use_as_module_input`",
            "1: no license is needed",
        ]
    );
    assert!(check.diagnostics.iter().filter(|it| it.deprecated).all(|it| it.help.is_some()), "each says what to write");
}

#[test]
fn enterprise_options_are_reported_clearly() {
    check(
        &[("a.hcl", "driver \"terraform-cloud\" {\n  organization = \"acme\"\n}\n")],
        r#"
  × `driver "terraform-cloud"` is not supported: it is a HashiCorp service
   ╭─[a.hcl:1:8]
 1 │ driver "terraform-cloud" {
   ·        ────────┬────────
   ·                ╰── CTS Enterprise only
 2 │   organization = "acme"
   ╰────
  help: use `driver "terraform"`, which runs Terraform or OpenTofu on the agents

1 error in the configuration"#,
    );
    let license = text("a.hcl", "license {\n  path = \"x\"\n  auto_retrieval {\n    enabled = true\n  }\n}").unwrap();
    assert_eq!(license.metadata.warnings[0].to_string(), "a.hcl:1:1: note: no license is needed");
    let cloud = "task { name = \"t\" module = \"m/x\" condition \"members\" {} terraform_version = \"1.5.0\" }";
    let said = text("a.hcl", cloud).expect_err("refused").to_string();
    assert!(said.contains("terraform_version"), "{said}");
    // In Quorate the block defines a cluster, and the agents store its data.
    let storage =
        "high_availability { cluster { name = \"x\" storage \"consul\" { parent_path = \"cts\" } gossip {} } }";
    let settings = text("a.hcl", storage).unwrap();
    assert_eq!(settings.cluster.unwrap().cluster.name, "x");
    assert!(settings.metadata.warnings.iter().any(|it| it.message.contains("state is replicated by the agents")));
}

#[test]
fn each_difference_from_cts_has_a_location_and_a_fix() {
    let config = r#"port = 8558
buffer_period {
  min = "10s"
}
consul {
  kv_path = "mine/"
}
task {
  name   = "edge"
  module = "./module"
  condition "services" {
    regexp = "web.*"
  }
  module_input "consul-kv" {
    path = "x"
  }
}
high_availability {
  cluster {
    gossip {}
  }
}
"#;
    let check = checked(config);
    assert!(check.ok, "{:?}", check.diagnostics);
    let told: Vec<(Option<usize>, &str)> =
        check.differences.iter().map(|it| (it.line, it.message.split([':', ',']).next().unwrap())).collect();
    assert_eq!(
        told,
        [
            (Some(1), "the API listens on 127.0.0.1"),
            (None, told[1].1),
            (Some(3), "`max` is four times `min`"),
            (Some(5), "the agent keeps retrying while Consul is unavailable"),
            (Some(8), "task edge runs on every health change of a service that matches its regexp"),
            (Some(8), "KV values are passed verbatim to the module of task edge"),
        ]
    );
    assert!(told[1].1.starts_with("tasks"));
    assert!(check.differences.iter().all(|it| it.help.is_some()));
    let state = check
        .diagnostics
        .iter()
        .find(|it| it.message.contains("copies any state that CTS or a single agent left in Consul"))
        .unwrap();
    assert_eq!(state.severity, "note");
    let shown = check.render(false, 100);
    let expected = "different from CTS
  a.hcl:3:3
      `max` is four times `min`, as CTS documents it: CTS itself uses 20 s
      -> to match CTS, set max = \"20s\"
  a.hcl:8:1
";
    assert!(shown.contains(expected), "{shown}");
    assert_eq!(shown.matches("Some defaults differ from CTS: see docs/cts-differences.md").count(), 1, "{shown}");
    assert!(shown.lines().all(|line| line.chars().count() <= 110), "{shown}");
}

#[test]
fn a_native_configuration_reports_no_differences_from_cts() {
    let ours = "http_addr = \"127.0.0.1:1\"\ndata_dir = \"d\"\ntask {\n  name = \"x\"\n  command = [\"true\"]\n  condition \
                \"schedule\" { cron = \"@daily\" }\n}\n";
    let check = checked(ours);
    assert!(check.differences.is_empty(), "{:?}", check.differences);
    assert!(!check.render(false, 100).contains("CTS"));
}
