//! Tests of the keys for delegated runs.

use std::collections::BTreeMap;

use quorate_core::definition::spec::{Executors, RunOn};

use super::{bad, good};
use crate::check::Check;

fn shared(top: &str, task: &str) -> String {
    format!(
        "{top}\nhigh_availability {{ cluster {{ executors = \"members\" gossip {{}} }} }}\n\
         task {{\n name = \"t\"\n command = [\"true\"]\n condition \"members\" {{}}\n {task}\n}}"
    )
}

fn warnings(text: &str) -> Vec<String> {
    good(text).metadata.warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn only_the_leader_executes_runs_by_default() {
    let settings = good("max_parallel = 3");
    assert_eq!((settings.runs.executors, settings.runs.executor.capacity), (Executors::Leader, 3));
    assert!(settings.runs.executor.labels.is_empty());
}

#[test]
fn executor_labels_capacity_and_run_on_settings_are_parsed() {
    let labels = BTreeMap::from([("site".to_owned(), "fra".to_owned()), ("rack".to_owned(), "r7/b".to_owned())]);
    let text = shared(
        "capacity = 4\nlabels = { site = \"fra\" rack = \"r7/b\" }",
        "run_on { labels = { site = \"fra\" } ids = [\"a1\", \"a2\"] spread = true }",
    );
    let settings = good(&text);
    assert_eq!(settings.metadata.warnings, Vec::new());
    assert_eq!((settings.runs.executors, settings.runs.executor.capacity), (Executors::Members, 4));
    assert_eq!(settings.runs.executor.labels, labels);
    let expected = RunOn {
        labels: BTreeMap::from([("site".to_owned(), "fra".to_owned())]),
        ids: ["a1", "a2"].map(str::to_owned).into(),
        spread: true,
    };
    assert_eq!(settings.tasks[0].run.run_on, expected);
    let summary = Check::new(&Ok(settings)).render(false, 100);
    assert!(summary.contains("members execute runs: this agent takes 4 runs at a time, labels rack=r7/b site=fra\n"));
    assert!(summary.contains("on labels site=fra, ids a1 a2, on the member with the fewest runs\n"), "{summary}");
}

#[test]
fn json_gives_the_same_settings() {
    let text = r#"{"labels": {"site": "fra"}, "capacity": 2,
        "high_availability": {"cluster": {"executors": "members", "gossip": {}}},
        "task": {"name": "t", "command": ["true"], "run_on": {"labels": {"site": "fra"}, "ids": ["a1"]}}}"#;
    let env = BTreeMap::new();
    let settings = super::load_text("x.json", text, &super::Overrides::default(), &env, "host", "/srv".as_ref());
    let settings = settings.unwrap_or_else(|report| panic!("{report}"));
    assert_eq!(settings.runs.executor.labels["site"], "fra");
    assert_eq!(settings.tasks[0].run.run_on.to_string(), "labels site=fra, ids a1");
}

#[test]
fn capacity_is_capped_at_the_guardian_limit() {
    assert_eq!(good(&shared("max_parallel = 200", "")).runs.executor.capacity, 64);
    for capacity in ["0", "65"] {
        let found = bad(&shared(&format!("capacity = {capacity}"), ""));
        assert!(found[0].contains("`capacity` must be a number from 1 to 64"), "{found:?}");
    }
}

#[test]
fn a_requirement_that_no_member_can_meet_is_refused() {
    for (task, why) in [
        ("run_on { labels = {} }", "`labels` in `run_on` is empty"),
        ("run_on { ids = [] }", "`ids` in `run_on` is empty"),
        ("run_on { ids = [\"a 1\"] }", "\"a 1\" in `run_on.ids` is not a valid ID"),
        ("run_on { labels = { site = \"\" } }", "the label \"site\" cannot have the value \"\""),
        ("run_on { labels = { \"s te\" = \"x\" } }", "\"s te\" is not a valid label name"),
        ("run_on { labels = { site = \"{{ env \\\"X\\\" }}\" } }", "cannot have the value"),
        ("run_on { label = { site = \"x\" } }", "unknown key `label` in `task.run_on`"),
        ("run_on { spread = \"often\" }", "`spread` must be true or false"),
    ] {
        let found = bad(&shared("", task)).join("\n");
        assert!(found.contains(why), "{task}: {found}");
    }
    let many: Vec<String> = (0..33).map(|n| format!("l{n} = \"x\"")).collect();
    let found = bad(&shared(&format!("labels = {{ {} }}", many.join(" ")), ""));
    assert!(found[0].contains("at most 32 `labels`"), "{found:?}");
    assert!(bad(&shared("labels = { site = \"a b\" }", ""))[0].contains("cannot have the value \"a b\""));
    assert!(warnings(&shared("", "run_on {}"))[0].contains("`run_on` is empty"));
}

#[test]
fn the_executor_mode_is_validated_and_members_mode_requires_quorum() {
    let cluster = |inner: &str| format!("high_availability {{ cluster {{ {inner} }} }}");
    let found = bad(&cluster("executors = \"member\" gossip {}"));
    assert!(found[0].contains("invalid `executors` value \"member\""), "{found:?}");
    let found = bad(&cluster("executors = \"members\" gossip { leadership = \"alive\" }")).join("\n");
    assert!(found.contains("`executors = \"members\"` needs `leadership = \"quorum\"`"), "{found}");
    let found = bad(&cluster("executors = \"members\"")).join("\n");
    assert!(found.contains("this agent cannot discover the others"), "{found}");
}

#[test]
fn the_cluster_version_can_be_pinned_to_a_supported_version() {
    let cluster = |inner: &str| format!("high_availability {{ cluster {{ {inner} gossip {{}} }} }}");
    let version = |inner: &str| good(&cluster(inner)).cluster.expect("a cluster").cluster.version;
    assert_eq!((version("version = 11"), version("")), (11, quorate_cluster::version::NEWEST));
    for wrong in ["version = 0", "version = 10", "version = 200"] {
        assert!(bad(&cluster(wrong))[0].contains("cluster `version` must be 11 to"), "{wrong}");
    }
}

#[test]
fn settings_without_effect_are_reported() {
    let text = "capacity = 2\nlabels = { a = \"b\" }\ntask {\n name = \"t\"\n command = [\"true\"]\n run_on { spread = true }\n}";
    let found = warnings(text);
    for name in ["capacity", "labels", "run_on"] {
        let said = format!("`{name}` has no effect: the leader executes all runs");
        assert!(found.iter().any(|finding| finding.contains(&said)), "{name}: {found:?}");
    }
}

#[test]
fn only_an_agent_that_may_run_a_task_warns_about_a_missing_provider_block() {
    use crate::task_warnings::{for_configured, for_sent};

    for (executors, run_on, warns) in [
        ("members", r#"ids = ["b"]"#, false),
        ("members", r#"labels = { site = "ams" }"#, false),
        ("members", r#"ids = ["a", "b"]"#, true),
        ("members", r#"labels = { site = "fra" }"#, true),
        ("members", "spread = true", true),
        ("leader", r#"ids = ["b"]"#, true),
    ] {
        let settings = good(&format!(
            r#"id = "a" labels = {{ site = "fra" }}
            high_availability {{ cluster {{ executors = "{executors}" gossip {{}} }} }}
            task {{ name = "t" module = "org/m/fw" providers = ["fw.edge"] run_on {{ {run_on} }} }}"#
        ));
        let spec = &settings.tasks[0];
        for warnings in [for_configured("t", &settings), for_sent(spec, &settings)] {
            assert_eq!(warnings.concat().contains("fw.edge"), warns, "{executors}, {run_on}: {warnings:?}");
        }
    }
}

#[test]
fn a_written_max_parallel_gets_a_note_where_it_replaces_the_default_limits() {
    let has_note = |config: &str| format!("{:?}", good(config).metadata.warnings).contains("one limit for all devices");
    assert_eq!(["max_parallel = 8", "", &shared("max_parallel = 8", "")].map(has_note), [true, false, false]);
}
