//! Tests from text to settings or diagnostics.

use std::time::Duration;

use quorate_cluster::settings::{LeadershipMode, Profile};
use quorate_core::definition::spec::{Buffer, Condition, Work};

use super::*;

mod consul;
mod dialects;
mod executors;
mod releases;
mod role;
mod shell;
mod telemetry;
mod typing;
mod values;
mod variable_text;
mod witness;

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

pub(super) fn over(text: &str, overrides: &Overrides) -> Result<Settings, Report> {
    let env = BTreeMap::from([("FW".to_owned(), "s3cret".to_owned())]);
    load_text("test.hcl", text, overrides, &env, "host", Path::new("/srv"))
}

pub(super) fn good(text: &str) -> Settings {
    over(text, &Overrides::default()).unwrap_or_else(|report| panic!("{report}"))
}

/// The findings, one per line.
pub(super) fn bad(text: &str) -> Vec<String> {
    let report = over(text, &Overrides::default()).expect_err("refused");
    report.diagnostics.iter().map(ToString::to_string).collect()
}

fn gossip(inner: &str) -> String {
    format!("high_availability {{ cluster {{ gossip {{ {inner} }} }} }}")
}

fn task(inner: &str) -> String {
    format!("task {{\n name = \"t\"\n {inner}\n}}")
}

fn without_warnings(settings: Settings) -> Settings {
    Settings { metadata: Metadata { warnings: Vec::new(), ..settings.metadata }, ..settings }
}

#[test]
fn two_slashes_in_the_path_of_a_module_get_a_warning_with_the_form_that_works() {
    let warnings = |module: &str| format!("{:?}", good(&task(&format!("module = {module:?}"))).metadata.warnings);
    assert!(warnings("./dir//sub").contains("file:///srv/dir//sub"), "{}", warnings("./dir//sub"));
    for plain in ["./dir/sub", "./dir//", "file:///srv/dir//sub"] {
        assert!(!warnings(plain).contains("two slashes"), "{plain}");
    }
}

#[test]
fn a_task_that_needs_more_than_the_pinned_cluster_version_gets_a_warning() {
    let ordered = r#"task { name = "fw" command = ["a"] condition "services" { names = ["web"] } }
        task { name = "lb" command = ["a"] after = ["fw"] order_only = true condition "services" { names = ["web"] } }"#;
    for (pin, waits) in [("version = 11", true), ("version = 12", false), ("", false)] {
        let cluster = format!("high_availability {{ cluster {{ {pin} gossip {{ bind = \"127.0.0.1\" }} }} }}");
        let warnings = format!("{:?}", good(&format!("{cluster}\n{ordered}")).metadata.warnings);
        assert_eq!(warnings.contains("waits for cluster version 12"), waits, "{warnings}");
    }
}

#[test]
fn per_service_needs_instances_whose_health_no_filter_tests() {
    let with = |blocks: &str| task(&format!("command = [\"a\"]\n per_service = true\n {blocks}"));
    let blocks = r#"condition "services" { names = ["web", "api"] } condition "services" { regexp = "db" }"#;
    let spec = good(&with(blocks)).tasks.remove(0);
    assert_eq!(format!("{:?}", spec.queries()).matches("includes_failing: true").count(), 3);
    let needs_condition = "`per_service` needs a `condition \"services\"`";
    let tests_status = "`per_service` cannot be used with a `filter` on `Checks.Status`";
    assert_named(&[
        (with(""), needs_condition),
        (with(r#"condition "consul-kv" { path = "a" } module_input "services" { names = ["web"] }"#), needs_condition),
        (with(r#"condition "services" { names = ["web"] filter = "Checks.Status != critical" }"#), tests_status),
        (with(r#"condition "services" { regexp = "" filter = "Checks.Status == passing" }"#), tests_status),
    ]);
    let pinned = "high_availability { cluster { version = 12 gossip { bind = \"127.0.0.1\" } } }";
    let warnings = format!("{:?}", good(&format!("{pinned}\n{}", with(blocks))).metadata.warnings);
    assert!(warnings.contains("waits for cluster version 13"), "{warnings}");
}

#[test]
fn a_minimum_of_zero_gets_no_warning_on_a_task_without_services() {
    for (min, has_warning) in [(0, false), (1, true)] {
        let text =
            task(&format!("command = [\"a\"]\n min_instances = {min}\n condition \"consul-kv\" {{ path = \"a\" }}"));
        assert_eq!(format!("{:?}", good(&text).metadata.warnings).contains("has no effect"), has_warning);
    }
}

#[test]
fn only_guard_mode_keep_changes_a_definition() {
    let guarded =
        |mode: &str| task(&format!("command = [\"a\"]\n condition \"services\" {{ names = [\"web\"] }}\n {mode}"));
    let spec = |mode: &str| good(&guarded(&format!("min_instances = 2\n {mode}"))).tasks.remove(0);
    assert_eq!(spec("guard_mode = \"block\""), spec(""));
    assert!(spec("guard_mode = \"keep\"").run.keeps_instances && !spec("").run.keeps_instances);
    assert_named(&[(guarded("guard_mode = \"Keep\""), "invalid `guard_mode` value \"Keep\"")]);
    let warnings = format!("{:?}", good(&guarded("guard_mode = \"keep\"")).metadata.warnings);
    assert!(!warnings.contains("guard_mode"), "it applies to the default guard: {warnings}");
}

#[test]
fn a_command_gets_a_warning_only_for_settings_without_effect() {
    let watching = "command = [\"a\"]\n condition \"services\" { names = [\"web\"] }";
    for (settings, warning) in [
        ("skip_unchanged = true", ""),
        ("skip_unchanged = false", ""),
        ("run_env { set { TF_CLI_ARGS = \"-refresh=false\" } }", ""),
        ("drift { every = \"1m\" action = \"correct\" }", ""),
        ("policy { retry_later_cap = \"5m\" }", "alone makes this task's backoff 1m to 5m"),
        ("policy { retry_later_cap = \"5m\" retry_later_base = \"1m\" }", ""),
        ("policy { retry_later_cap = \"5m\" retry_later = true }", ""),
        ("policy { retry_later_cap = \"1h\" }", "needs `retry_later = true`"),
        ("policy { retry_later_base = \"60s\" }", "needs `retry_later = true`"),
        ("policy { retry_later_base = \"1m\" retry_later = true }", ""),
        ("policy { retry_later_base = \"1m\" park_after = 3 }", ""),
        ("policy { retry_later_cap = \"5m\" retries = 0 }", "does not run again automatically"),
    ] {
        let warnings = good(&task(&format!("{watching}\n {settings}"))).metadata.warnings;
        assert_eq!(warnings.len(), usize::from(!warning.is_empty()), "{settings}: {warnings:?}");
        assert!(format!("{warnings:?}").contains(warning), "{settings}: {warnings:?}");
    }
}

#[test]
fn changes_weights_and_refresh_are_rejected_where_they_cannot_work() {
    let (command, module) = ("command = [\"a\"]", "module = \"a/b/c\"");
    let services = |more: &str| format!("condition \"services\" {{ names = [\"web\"] {more} }}");
    for (work, setting, condition, error) in [
        (module, "changes = true", services(""), "`changes` needs a task with a `command`"),
        (command, "changes = true", String::new(), "`changes` needs a `services` input"),
        (command, "changes = true", services("use_as_module_input = false"), "`changes` needs a `services` input"),
        (command, "refresh = false", services(""), "`refresh` needs a task with a `module`"),
        (command, "", services("inventory = \"cmdb\" weights = true"), "`weights` is for Consul"),
    ] {
        let findings = bad(&task(&format!("{work}\n {setting}\n {condition}")));
        assert!(findings.concat().contains(error), "{findings:?}");
    }
    let with = |settings: &str| good(&task(&format!("{module}\n {settings}")));
    assert_eq!(with(&format!("changes = false refresh = true {}", services("weights = false"))), with(&services("")));
    let warnings = with("run_env { set { TF_CLI_ARGS_apply = \"-refresh=false\" } }").metadata.warnings;
    assert!(format!("{warnings:?}").contains("set `refresh = false` in the task"), "{warnings:?}");
}

#[test]
fn the_documented_default_is_the_default() {
    let documented = good(DEFAULT);
    assert_eq!(documented.metadata.warnings, Vec::new());
    assert_eq!(documented, good("# nothing"));
}

#[test]
fn notification_secrets_are_read_from_the_environment_and_hidden_from_runs() {
    let text = "notify \"ops\" {\n webhook = \"https://x/{{ env \\\"FW\\\" }}\"\n secret = \"{{ env \\\"FW\\\" }}\"\n}";
    let settings = good(text);
    let quorate_report::notify::Transport::Webhook { url, secret, .. } = &settings.reporting.notify[0].transport else {
        panic!("a webhook")
    };
    assert_eq!((url.expose(), secret.clone()), ("https://x/s3cret", Some("s3cret".into())));
    assert!(settings.metadata.env_names.agent_secrets.contains("FW"), "no run sees it");
    assert!(!format!("{:?}", settings.reporting.notify).contains("s3cret"));
}

#[test]
fn the_documented_cluster_is_the_default_cluster() {
    let on: Vec<&str> = DEFAULT.lines().map(|line| line.trim_prefix("#:")).collect();
    let mut expected = good(&gossip(""));
    expected.runs.max_parallel = Some(8);
    expected.blocks.has_buffer_period = true;
    let mut documented = good(&on.join("\n"));
    let notes = std::mem::take(&mut documented.metadata.warnings);
    assert!(matches!(&notes[..], [note] if note.message.contains("one limit for all devices")), "{notes:?}");
    assert_eq!(documented, expected);
}

#[test]
fn an_empty_configuration_gives_a_single_agent_on_loopback() {
    let settings = good("# nothing");
    assert_eq!(settings.id.as_str(), "cts-host");
    assert_eq!(settings.api.addr, HTTP_ADDR.into());
    assert_eq!(settings.data_dir, Path::new("/srv/quorate-data"));
    assert_eq!(settings.cluster, None);
    assert!(settings.tasks.is_empty());
}

#[test]
fn the_design_doc_example_is_parsed() {
    let text = format!(
        r#"
        id       = "cts-01"
        http_addr = "127.0.0.1:8558"
        data_dir = "quorate-data"
        high_availability {{
          cluster {{
            name = "edge"
            gossip {{
              bind       = "0.0.0.0:8559"
              advertise  = "10.0.0.1:8559"
              join       = ["10.0.0.3", "10.0.0.2:8559", "cts-01.example.com:8559", "10.0.0.2:8559"]
              expect     = 3
              leadership = "alive"
              profile    = "calm"
              settle     = "20s"
              encrypt    = "{KEY}"
            }}
          }}
          instance {{ address = "cts-01.example.com" }}
          follower_requests = "redirect"
        }}
        task {{
          name    = "render-haproxy"
          command = ["./render", "--out", "/etc/haproxy/backends.cfg"]
          condition "members" {{}}
        }}"#
    );
    let settings = good(&text);
    let ha = settings.cluster.clone().expect("a cluster");
    assert_eq!(ha.cluster.name, "edge");
    assert_eq!(ha.cluster.seeds, ["10.0.0.2:8559", "10.0.0.3:8559", "cts-01.example.com:8559"]);
    assert_eq!((ha.cluster.expect, ha.cluster.mode, ha.profile), (3, LeadershipMode::Alive, Profile::Calm));
    assert_eq!(ha.cluster.timing.lease.settle, Duration::from_secs(20));
    assert_eq!(ha.advertise.map(|addr| addr.to_string()).as_deref(), Some("10.0.0.1:8559"));
    assert_eq!(ha.keys[0].bytes()[..3], [0, 1, 2]);
    assert_eq!(ha.follower_requests, FollowerRequests::Redirect);
    assert!(!format!("{settings:?}").contains("AAEC"));
    let [task] = settings.tasks.as_slice() else { panic!("one task") };
    assert_eq!(task.condition, Condition::Members { use_as_module_input: true });
    assert_eq!(
        task.work,
        Work::Command { argv: ["/srv/render", "--out", "/etc/haproxy/backends.cfg"].map(str::to_owned).to_vec() }
    );
    assert_eq!(task.working_dir, Path::new("/srv/sync-tasks/render-haproxy"));
}

#[test]
fn hcl_and_json_produce_the_same_settings() {
    let hcl = r#"
        driver "terraform" { log = "true" backend "local" { path = "x" } }
        terraform_provider "local" {}
        terraform_provider "aws" { alias = "east" region = "r1" assume { role = "x" } task_env { "K" = "{{ env \"FW\" }}" } }
        task { name = "fw" module = "registry/fw" providers = "aws.east" condition "schedule" { cron = "@daily" } }"#;
    let json = r#"{
        "driver": {"terraform": {"log": 1, "backend": {"local": {"path": "x"}}}},
        "terraform_provider": [{"local": {}}, {"aws": {"alias": "east", "region": "r1", "assume": {"role": "x"},
            "task_env": {"K": "{{ env \"FW\" }}"}}}],
        "task": [{"name": "fw", "module": "registry/fw", "providers": ["aws.east"],
            "condition": {"schedule": {"cron": "@daily"}}}]}"#;
    let env = BTreeMap::from([("FW".to_owned(), "s3cret".to_owned())]);
    let json = load_text("test.json", json, &Overrides::default(), &env, "host", Path::new("/srv"));
    let hcl = good(hcl);
    assert_eq!(hcl.terraform.providers[1].task_env["K"], "{{ env \"FW\" }}", "answered at start, not here");
    assert_eq!(hcl.terraform.providers[1].id(), "aws.east");
    assert!(hcl.terraform.log);
    assert_eq!(without_warnings(json.expect("good")), without_warnings(hcl));
}

#[test]
fn runs_have_a_default_timeout_that_can_be_changed_or_disabled() {
    let timeout = |inner: &str| good(&task(inner)).tasks[0].timeout.map(|timeout| timeout.as_secs());
    assert_eq!(timeout("command = [\"true\"]"), Some(600));
    assert_eq!(timeout("module = \"a/b/c\""), Some(3600));
    assert_eq!(timeout("module = \"a/b/c\"\n timeout = \"90s\""), Some(90));
    assert_eq!(timeout("command = [\"true\"]\n timeout = \"0s\""), None);
}

#[test]
fn a_buffer_period_resolves_as_in_cts() {
    let s = Duration::from_secs;
    let members = "command = [\"a\"]\n condition \"members\" {}\n";
    for (text, expected) in [
        (task(members), Some((5, 20))),
        (task(&format!("{members} buffer_period {{}}")), Some((5, 20))),
        (task(&format!("{members} buffer_period {{ enabled = false }}")), None),
        (task(&format!("{members} buffer_period {{ enabled = true }}")), Some((5, 20))),
        (task(&format!("{members} buffer_period {{ min = \"10s\" }}")), Some((10, 40))),
        (task(&format!("{members} buffer_period {{ max = \"2s\" }}")), Some((5, 5))),
        (task(&format!("{members} buffer_period {{ min = \"0s\" }}")), Some((0, 0))),
        (task(members) + "\nbuffer_period { min = \"10s\" }", Some((10, 40))),
        (task(members) + "\nbuffer_period { min = \"30s\" max = \"20s\" }", Some((30, 30))),
        (task(members) + "\nbuffer_period { enabled = false }", None),
        (
            task(&format!("{members} buffer_period {{ max = \"60s\" }}")) + "\nbuffer_period { enabled = false }",
            Some((5, 60)),
        ),
        (
            task(&format!("{members} buffer_period {{ enabled = true }}")) + "\nbuffer_period { min = \"7s\" }",
            Some((7, 28)),
        ),
        (task("command = [\"a\"]\n condition \"schedule\" { cron = \"* * * * *\" }"), None),
    ] {
        let expected = expected.map(|(min, max)| Buffer { min: s(min), max: s(max) });
        assert_eq!(good(&text).tasks[0].buffer, expected, "{text}");
    }
}

#[test]
fn the_command_line_wins_over_the_file() {
    let flags = Overrides {
        id: Some("cts-09".to_owned()),
        http_addr: Some("127.0.0.1:9000".to_owned()),
        gossip_addr: Some("127.0.0.1:9001".to_owned()),
        join: vec!["127.0.0.1:9002,127.0.0.1:9003".to_owned(), "127.0.0.1:9001".to_owned()],
        expect: Some(3),
        profile: Some("local".to_owned()),
        ..Overrides::default()
    };
    let text = format!("id = \"a\"\nport = 1\nlog_level = \"warn\"\n{}", gossip("join = [\"x:1\"] settle = \"30s\""));
    let settings = over(&text, &flags).expect("good");
    assert_eq!((settings.id.as_str(), settings.api.addr.tcp().unwrap().port()), ("cts-09", 9000));
    assert_eq!(settings.reporting.log.level, LogLevel::Warn);
    let ha = settings.cluster.expect("a cluster");
    assert_eq!(ha.cluster.seeds, ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"]);
    assert_eq!((ha.bind.port(), ha.profile), (9001, Profile::Local));
    assert_eq!(ha.cluster.timing.lease.settle, Duration::from_secs(30));
    // The flags also work without any file.
    let alone = load(&[], &flags, &BTreeMap::new(), "host", Path::new("/srv")).expect("good");
    assert_eq!(alone.cluster.expect("a cluster").cluster.seeds.len(), 3);
}

#[test]
fn the_lease_follows_the_probe_and_suspicion_settings() {
    let settings = good(&gossip("timing { suspect_to_down = \"1s\" probe_period = \"300ms\" }"));
    let timing = settings.cluster.expect("a cluster").cluster.timing;
    assert_eq!(timing.lease.grant, Duration::from_millis(1_040), "four fifths, as in the profile");
    assert_eq!(timing.lease.renew, Duration::from_millis(260));
}

#[test]
fn gossip_binds_to_loopback_by_default_unless_encrypt_is_set() {
    let bind = |inner: &str| good(&gossip(inner)).cluster.expect("a cluster");
    assert_eq!(bind("").bind.to_string(), "127.0.0.1:8559");
    assert_eq!(bind("").advertise, Some(bind("").bind));
    let open = bind(&format!("encrypt = \"{KEY}\""));
    assert_eq!((open.bind.to_string().as_str(), open.advertise), ("0.0.0.0:8559", None));
    assert_eq!(bind("encrypt = \"none\"").bind.to_string(), "0.0.0.0:8559");
}

#[test]
fn variables_must_be_terraform_constants() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("a.tfvars"), "zone = \"dmz\"\nlist = [1, -2]\nkeep = { a = true }\n")
        .expect("written");
    let text = format!(
        "task {{ name = \"t\" module = \"m/x\" condition \"members\" {{}} variable_files = [\"{}\"] variables {{ zone = \"\\\"lan\\\"\" n = 5 }} }}",
        dir.path().join("a.tfvars").display()
    );
    let settings = good(&text);
    let Work::Terraform(work) = &settings.tasks[0].work else { panic!("terraform") };
    let expected = [("keep", "{ a = true }"), ("list", "[1, -2]"), ("n", "5"), ("zone", "\"lan\"")];
    assert_eq!(work.variables, expected.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
    std::fs::write(dir.path().join("a.tfvars"), "zone = upper(\"x\")\n").expect("written");
    assert!(bad(&text)[0].ends_with("a.tfvars:1:8: error: variable `zone` is not a constant"));
    std::fs::write(dir.path().join("a.tfvars"), "zone = \n").expect("written");
    assert!(bad(&text)[0].contains("not a valid variable file"));
    assert_eq!(bad(&task("module = \"x/y\"\n condition \"members\" {}\n variables = { z = \"[dmz]\" }")).len(), 2);
    std::fs::write(dir.path().join("a.tfvars"), "a = 1\na = 2\n").expect("written");
    assert!(bad(&text)[0].ends_with("a.tfvars:2:5: error: variable `a` is set twice in one file"));
}

#[test]
fn all_errors_in_a_file_are_reported_together() {
    let found = bad(
        "prot = 1\nlog_level = \"loud\"\nbuffer_period { min = \"5 s\" max = -1 }\ntask { name = \"1\" command = \"ls -l\" condition \"schedule\" {} }",
    );
    assert_eq!(
        found,
        [
            "test.hcl:1:1: error: unknown key `prot` at the top level",
            "test.hcl:2:13: error: invalid `log_level` value \"loud\"",
            "test.hcl:3:23: error: `min` is not a duration: \"5 s\"",
            "test.hcl:3:35: error: `max` has no unit: \"-1\"",
            "test.hcl:4:15: error: \"1\" is not a valid task name",
            "test.hcl:4:29: error: `command` must be a list: the program, then its arguments",
            "test.hcl:4:47: error: `cron` is required for a schedule",
        ]
    );
}

/// Checks that each configuration's first error is the expected one.
fn assert_named(cases: &[(String, &str)]) {
    for (text, expected) in cases {
        let found = bad(text);
        assert!(found[0].ends_with(&format!("error: {expected}")), "{text}\n{found:#?}");
    }
}

#[test]
fn cluster_errors_are_reported() {
    assert_named(&[
        (
            gossip("bind = \"0.0.0.0\""),
            "`bind` 0.0.0.0:8559 is reachable from other machines, but there is no gossip encryption key",
        ),
        (gossip("expect = 1 join = [\"10.0.0.1\"]"), "10.0.0.1:8559 cannot be reached from 127.0.0.1:8559"),
        (gossip("encrypt = \"none\" join = [\"10.0.0.1\"]"), "`expect` is required when `join` lists another agent"),
        (gossip("contacts = [\"a:1\"]"), "`contacts` needs `join`"),
        (gossip("contacts = [\"a:0\"]"), "`contacts` \"a:0\" must not use port 0"),
        (gossip("join = [\"a:1\", \"b:1\"] expect = 1"), "`expect` is less than the number of seeds in `join`"),
        (gossip("expect = 0"), "`expect` must be 1 or more"),
        (gossip("encrypt = \"AAAA\""), "the gossip encryption key must be 32 bytes in base64"),
        (gossip("encrypt_file = \"/nowhere\""), "failed to read /nowhere: No such file or directory (os error 2)"),
        (gossip("profile = \"lann\""), "invalid `profile` value \"lann\""),
        (gossip("timing { grant = \"2s\" }"), "the timers are inconsistent"),
        (gossip("settle = \"3s\""), "the timers are inconsistent"),
        (
            "high_availability { cluster { name = \"x\" } }".to_owned(),
            "`high_availability` without `gossip`: this agent cannot discover the others",
        ),
        (
            gossip("") + "\ndriver \"terraform\" { backend \"local\" {} }",
            "backend \"local\" stores Terraform state on the agent that ran the task: the next leader would start \
             without it and create everything again",
        ),
        (
            gossip("") + "\ndriver \"terraform\" { backend \"local\" { workspace_dir = \"state\" } }",
            "backend \"local\" stores Terraform state on the agent that ran the task: the next leader would start \
             without it and create everything again",
        ),
    ]);
    let loop_back = "join = [\"127.0.0.1:8559\"]";
    assert!(over(&gossip(loop_back), &Overrides::default()).is_ok(), "joining oneself needs no `expect`");
    let by_name = loop_back.replace("127.0.0.1", "localhost");
    assert!(over(&gossip(&by_name), &Overrides::default()).is_ok(), "by name neither");
}

#[test]
fn task_errors_are_reported() {
    assert_named(&[
        (task("command = [\"a\"]\n policy { cap = \"1s\" base = \"2s\" }"), "`cap` (1s) is below `base` (2s)"),
        (
            task("command = [\"a\"]\n approval = \"always\""),
            "`approval` needs a task with a `module`: a command has no plan",
        ),
        (
            task("command = [\"a\"]\n policy { command = [\"p\"] }"),
            "`command` needs a task with a `module`: a command has no plan",
        ),
        (
            task("command = [\"a\"]\n drift { every = \"1h\" }"),
            "`drift` needs a task with a `module`: a command cannot report what it would change",
        ),
        (
            task("command = [\"a\"]\n drift { every = \"1h\" action = \"correct\" }"),
            "`drift` on a command needs a `condition` that watches services, keys or members",
        ),
        (task("module = \"m/x\"\n policy { lost_apply = \"stop\" }"), "invalid `lost_apply` value \"stop\""),
        (task("module = \"m/x\"\n drift {}"), "`drift` needs `every`"),
        (task("module = \"m/x\"\n drift { every = \"1s\" }"), "`every` in `drift` must be at least 10s"),
        (task("module = \"m/x\"\n drift { every = \"1h\" action = \"x\" }"), "invalid `drift.action` value \"x\""),
        (task("module = \"m/x\"\n approval = \"perhaps\""), "invalid `approval` value \"perhaps\""),
        (task("module = \"m/x\"\n policy { command = [] }"), "`command` in `policy` must specify a program"),
        (task("module = \"m/x\"\n policy { retry_later_base = \"0s\" }"), "`retry_later_base` must be more than zero"),
        (task("command = [\"a\"]\n policy { park_after = 0 }"), "`park_after` must be 1 or more"),
        (task("command = [\"a\"]\n policy { park_cap = \"1h\" }"), "`park_base` and `park_cap` need `park_after`"),
        (task("command = [\"a\"]\n module = \"./m\""), "a task runs a `module` or a `command`, not both"),
        (task("description = \"x\""), "module for the task is required"),
        (task("command = []"), "`command` must specify a program"),
        (
            task("command = [\"a\"]\n services = [\"web\"]\n condition \"services\" { regexp = \"\" }"),
            "the task's `services` and its condition \"services\" both specify services",
        ),
        (task("command = [\"a\"]\n condition { cron = \"x\" }"), "`condition` needs a label"),
        (
            task("command = [\"a\"]\n condition \"services\" { names = [\"web\"] regexp = \"x\" }"),
            "regexp and names fields cannot both be configured",
        ),
        (task("command = [\"a\"]\n condition \"shedule\" {}"), "unsupported condition type: shedule"),
        (
            task("command = [\"a\"]\n condition \"members\" {}\n condition \"schedule\" { cron = \"@daily\" }"),
            "expected only one item in hcl condition but got 2",
        ),
        (
            task("command = [\"a\"]\n condition \"members\" {}\n module_input \"members\" {}"),
            "condition and module_input variable type must be unique",
        ),
        (
            task("command = [\"a\"]\n condition \"schedule\" { cron = \"* * *\" }"),
            "`cron` \"* * *\" is not a schedule: missing field(s): a schedule has at least 5 (minute hour day-of-month month day-of-week), this one has 3",
        ),
        (task("module = \"{{ key \\\"x\\\" }}\""), "templates are not supported here"),
        (task("module = \"a/b\"\n providers = [\"x\", \"x.y\"]"), "only one provider instance per task"),
        (
            task("command = [\"a\"]") + "\n" + &task("command = [\"a\"]").replace("\"t\"", "\"T\""),
            "duplicate task name: T",
        ),
    ]);
}

#[test]
fn errors_in_other_blocks_are_reported() {
    assert_named(&[
        (
            "driver \"terraform-cloud\" {}".to_owned(),
            "`driver \"terraform-cloud\"` is not supported: it is a HashiCorp service",
        ),
        ("task {}\n".repeat(20_001), "a file can have at most 20000 `task` blocks"),
        (format!("task = [{}]", "0,".repeat(20_001)), "a file can have at most 20000 `task` blocks"),
        ("driver { log = true }".to_owned(), "`driver` needs a label"),
        ("driver \"terraform\" { backend \"s4\" {} }".to_owned(), "unsupported Terraform backend by Sync \"s4\""),
        ("driver \"terraform\" { version = \"1.9\" }".to_owned(), "`version` \"1.9\" is not an exact version"),
        ("driver \"terraform\" { version = \"0.12.31\" }".to_owned(), "Terraform 0.12.31 is not supported"),
        ("provider \"x\" {}".to_owned(), "unknown key `provider` at the top level"),
        ("terraform_provider { a = 1 }".to_owned(), "missing provider name"),
        ("terraform_provider \"a\" {}\nterraform_provider \"a\" {}".to_owned(), "duplicate provider configuration: a"),
        (
            "terraform_provider \"a\" { p = \"{{ with secret \\\"x\\\" }}{{ end }}\" }".to_owned(),
            "detected dynamic configuration using Vault: missing Vault configuration",
        ),
        ("notify \"a\" {}".to_owned(), "`notify` needs `webhook` or `command`"),
        ("notify \"a\" { webhook = \"ftp://x\" }".to_owned(), "`webhook` in `notify` is not a valid address"),
        ("notify \"a\" { command = [\"x\"] on = [\"failures\"] }".to_owned(), "invalid `notify.on` value \"failures\""),
        ("notify \"a\" { command = [] }".to_owned(), "`command` in `notify` must specify a program"),
        (
            "notify \"a\" { command = [\"x\"] webhook = \"http://x\" }".to_owned(),
            "a `notify` block takes either `webhook` or `command`, not both",
        ),
        ("notify \"a b\" { command = [\"x\"] }".to_owned(), "\"a b\" is not a valid name for a `notify` block"),
        (r#"target "a" { check = "10.0.0.5" }"#.to_owned(), "a target's `check` has no port"),
        (r#"target "a" { check = "https://fw:443" }"#.to_owned(), "a target's `check` must not be a URL"),
        (
            r#"target "a" { check = ":443" }"#.to_owned(),
            "a target's `check` has an invalid host name or IP address \"\"",
        ),
        (r#"target "a" { check = "fw:0" }"#.to_owned(), "a target's `check` must not use port 0"),
        ("max_parallel = 0".to_owned(), "`max_parallel` must be 1 or more"),
        (
            "consul { service_registration { default_check { address = \"x\" } } }".to_owned(),
            "default check address must include scheme (http or https)",
        ),
        ("consul {}\nconsul {}".to_owned(), "only one 'consul' block can be configured"),
        ("port = 99999".to_owned(), "`port` must be a whole number from 0 to 65535, found a number"),
        (
            "port = 1\nhttp_addr = \"127.0.0.1:2\"".to_owned(),
            "`port` 1 and `http_addr` 127.0.0.1:2 specify different ports",
        ),
        (
            "http_addr = \"0.0.0.0\"\ntls { cert = \"a\" key = \"b\" }".to_owned(),
            "`cert` /srv/a: No such file or directory (os error 2)",
        ),
        ("http_addr = \"0.0.0.0\"".to_owned(), "the API would listen on 0.0.0.0:8558 without authentication"),
        (
            "http_addr = \"[::]:1\"\naccess { default = \"write\" }".to_owned(),
            "the API would listen on [::]:1 without authentication",
        ),
        ("access { default = \"allow\" }".to_owned(), "invalid `default` value \"allow\""),
        ("access { open = [\"/v1/status\"] }".to_owned(), "\"/v1/status\" cannot be left open"),
        ("access { by_certificates \"x\" {} }".to_owned(), "unknown key `by_certificates` in `access`"),
        ("syslog { facility = \"LOCAL8\" }".to_owned(), "invalid `facility` value \"LOCAL8\""),
        ("syslog { name = \"a b\" }".to_owned(), "`name` \"a b\" is not a valid syslog tag"),
        (
            "id = \"a b\"".to_owned(),
            "`id` \"a b\" is not valid: an ID may contain only letters, digits, `.`, `_` and `-`, found ' '",
        ),
        ("task \"t\" { name = \"t\" command = [\"a\"] }".to_owned(), "`task` takes no label"),
        (
            "consul { token = \"{{ env \\\"T\\\" }}\" }".to_owned(),
            "consul, `token`: the agent's environment has no variable T: set it, or use `envOrDefault` if it is optional",
        ),
        ("port = \"{{ env \\\"T\\\" }}\"".to_owned(), "templates are not supported here"),
    ]);
}

#[test]
fn settings_without_effect_yet_are_reported() {
    for (text, expected) in [
        ("client_type = \"test\"".to_owned(), "test.hcl:1:1: warning: `client_type` has no effect"),
        ("service { name = \"web\" }".to_owned(), "test.hcl:1:1: warning: `service` blocks are deprecated"),
        (
            "license { path = \"x\" auto_retrieval { enabled = true } }".to_owned(),
            "test.hcl:1:1: note: no license is needed",
        ),
        (
            "high_availability { cluster { storage \"consul\" { session_ttl = \"30s\" } gossip {} } }".to_owned(),
            "test.hcl:1:39: warning: `storage \"consul\"` has no effect: state is replicated by the agents",
        ),
        (
            "http_addr = \"0.0.0.0\"\ninsecure = true".to_owned(),
            "test.hcl:1:13: warning: the API listens on 0.0.0.0:8558 without authentication",
        ),
        (
            gossip("") + "driver \"terraform\" { backend \"local\" { workspace_dir = \"/mnt/state\" } }",
            "test.hcl:1:75: warning: backend \"local\" in a cluster needs a directory that all agents share",
        ),
        (
            "driver \"terraform\" { backend \"http\" { address = \"http://x\" } }".to_owned(),
            "test.hcl:1:30: warning: backend \"http\" needs a server of your own: the agents do not serve it",
        ),
        ("buffer_period { min = 5 }".to_owned(), "test.hcl:1:23: warning: `min` has no unit: 5 means 5 nanoseconds"),
    ] {
        let found: Vec<_> = good(&text).metadata.warnings.iter().map(ToString::to_string).collect();
        assert_eq!(found, [expected], "{text}");
    }
}

#[test]
fn a_provider_for_which_cts_uses_another_block_gets_a_warning() {
    let aliased = r#"terraform_provider "fw" { alias = "fra" }"#;
    let plain = r#"terraform_provider "fw" {}"#;
    for (blocks, provider, warns) in [
        ([aliased, ""], "fw", true),
        ([aliased, plain], "fw", true),
        ([plain, aliased], "fw", false),
        ([aliased, plain], "fw.fra", false),
    ] {
        let text = format!(r#"{} task {{ name = "t" module = "a/b/c" providers = [{provider:?}] }}"#, blocks.join(" "));
        let warnings = good(&text).metadata.warnings;
        let help: Vec<_> = warnings.iter().filter_map(|warning| warning.help.as_deref()).collect();
        assert_eq!(
            help.iter().any(|help| help.contains(r#"CTS would use the first block, "fw.fra""#)),
            warns,
            "{text}"
        );
    }
}

#[test]
fn targets_and_windows_are_compared_by_their_resolved_values() {
    let digests = |text: &str| good(text).blocks.digests();
    let window = |keys: &str| format!(r#"window "w" {{ cron = "0 22 * * 6" duration = "1h" {keys} }}"#);
    let target = |keys: &str| format!(r#"target "t" {{ {keys} }}"#);
    let utc = window(r#"timezone = "UTC""#);
    for (one, other, are_equal) in [
        (target(r#"min_interval = "1s" check = "a:22""#), target(r#"min_interval = "1000ms" max_parallel = 1"#), true),
        (target(""), target("max_parallel = 2"), false),
        (target(""), target(r#"min_interval = "1s""#), false),
        (utc.clone(), utc.replace("1h", "60m").replace("* 6", "* SAT").replace("UTC", "Etc/UTC"), true),
        (utc.clone(), window("") + r#" timezone = "UTC""#, true),
        (utc.clone(), window("") + r#" timezone = "Europe/London""#, false),
        (utc.clone(), utc.replace("1h", "2h"), false),
        (utc.clone(), utc.replace("* 6", "* 5,6"), false),
    ] {
        assert_eq!(digests(&one) == digests(&other), are_equal, "{one} and {other}");
    }
    let hashes: Vec<String> = digests(&(utc + &target(""))).into_values().map(String::from).collect();
    assert_eq!(
        hashes,
        ["d121310162eb11c09993e3ca4357d8f4", "0ede610bb880d19eb5796f429660614b"],
        "agents of different releases compare these"
    );
}

#[test]
fn a_cron_error_points_to_the_invalid_field() {
    let found = bad(&task("command = [\"a\"]\n condition \"schedule\" { cron = \"0 3 * ! *\" }"));
    assert_eq!(
        found,
        [
            "test.hcl:4:39: error: `cron` \"0 3 * ! *\" is not a schedule: syntax error in month field: '!' at column 7: expected *, 1 to 12, a name, a range a-b, a step */n"
        ]
    );
}

#[test]
fn secrets_do_not_reach_a_diagnostic() {
    let text =
        format!("high_availability {{\n cluster {{\n gossip {{\n  encrypt = \"{KEY}x\"\n  exspect = 1\n }}\n}}\n}}");
    let rendered = over(&text, &Overrides::default()).expect_err("refused").to_string();
    assert!(rendered.contains("encrypt = \"***"), "{rendered}");
    assert!(!rendered.contains("AAEC"), "{rendered}");
    let rendered = over(&format!("encrypt = {KEY}"), &Overrides::default()).expect_err("refused").to_string();
    assert!(!rendered.contains("AAEC"), "{rendered}");
}

#[test]
fn other_local_users_are_trusted_only_if_the_configuration_says_so() {
    use quorate_base::socket_owner::TrustedUsers::{All, RootAndSelf};
    for (text, expected) in [
        ("", RootAndSelf),
        ("http_addr = \"[::1]:8558\"", RootAndSelf),
        ("access { enabled = false }", RootAndSelf),
        ("insecure = true", All),
        ("access { default = \"write\" }", All),
        ("http_addr = \"unix:///run/api.sock\"", All),
    ] {
        assert_eq!(good(text).api.trusted_users, expected, "{text}");
    }
    let key = "encrypt = \"q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQq83vEjRWeJA=\"";
    for (text, expected) in [("", RootAndSelf), ("encrypt = \"none\"", All), (key, All)] {
        let cluster = good(&gossip(&format!("expect = 1\n{text}"))).cluster.unwrap();
        assert_eq!(cluster.trusted_users, expected, "{text}");
    }
}

#[test]
fn the_token_of_an_inventory_is_hidden_from_runs() {
    for block in [
        "nomad { token = env(\"FW\") }",
        "kubernetes { address = \"https://k8s.test\" token = env(\"FW\") }",
        "http_sd { url = \"https://sd.test\" authorization = \"Token {{ env \\\"FW\\\" }}\" }",
    ] {
        let settings = good(&format!("inventory \"a\" {{ {block} }}"));
        assert!(settings.metadata.env_names.agent_secrets.contains("FW"), "{block}");
    }
}
