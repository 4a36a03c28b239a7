//! Targets, windows and task dependencies.

use std::collections::BTreeMap;
use std::path::Path;

use quorate::config::{self, Check, Overrides};

const BLOCKS: &str = r#"
    target "fw-1" { min_interval = "30s" }
    window "night" { cron = "0 22 * JAN MON-THU 2090"  duration = "4h"  timezone = "Europe/Berlin" }
    task { name = "fw"  module = "a/b/c"  targets = ["fw-1"]  condition "services" { names = ["web"] } }
"#;

#[test]
fn config_check_prints_upcoming_window_times() {
    let checked = check(&task(r#"after = ["fw"]  only_in = ["night"]"#), &[]);
    let text = checked.render(false, 100);
    assert!(checked.ok && text.contains("after fw; only in night"), "{text}");
    assert!(text.contains("from 2090-01-02 22:00:00+01:00 until 2090-01-03 02:00:00+01:00"), "{text}");
}

#[test]
fn each_rollout_config_error_is_reported_with_its_location() {
    let window = |keys: &str| format!("window \"w\" {{ cron = \"0 1 * * *\"  {keys} }}");
    let cycle = task(r#"after = ["u"]"#) + r#"task { name = "u"  command = ["true"]  after = ["t"] }"#;
    let gap = task(r#"after = ["fw"]"#)
        + r#"task { name = "lb"  command = ["true"]  after = ["t"]  condition "services" { names = ["web"] } }"#;
    let input = r#"condition "members" {}  module_input "services" { names = ["web"] }"#;
    for (text, is_ok, expected) in [
        (task(r#"targets = ["fw1"]"#), false, "there is no target \"fw1\""),
        (task(r#"never_in = ["day"]"#), false, "there is no window \"day\""),
        (task(r#"after = ["FW"]"#), false, "task 'FW', which does not exist"),
        (task(r#"module_input "outputs" { tasks = ["x"] }"#), false, "task 'x', which does not exist"),
        (task(r#"module_input "outputs" {}"#), false, "needs `tasks`"),
        (task("parallelism = 0"), false, "must be 1 or more"),
        (task("outputs = true"), false, "needs a task with a `module`"),
        (gap, true, "as soon as 'fw' has it, even if 't' has not run"),
        (task(r#"remove_within = "5s""#), true, "has no effect"),
        (task(r#"order_only = true  condition "services" { names = ["web"] }"#), false, "`order_only` needs `after`"),
        (task("order_only = true  after = []"), false, "`order_only` needs `after`"),
        (task(r#"order_only = true  after = ["fw"]"#), false, "needs a `condition \"services\"`"),
        (task(&format!(r#"order_only = true  after = ["fw"]  {input}"#)), false, "needs a `condition \"services\"`"),
        (cycle, false, "t after u after t"),
        (r#"target "fw-1" {}"#.to_owned(), false, "two `target` blocks"),
        (r#"target "b" { max_parallel = 0 }"#.to_owned(), false, "must be 1 or more"),
        (window(r#"duration = "1h""#), false, "needs `timezone`"),
        (window(r#"duration = "0s"  timezone = "UTC""#), false, "must be at least 1s"),
        (task(r#"only_in = ["night"]  never_in = ["night"]"#), true, "the windows of task t have no opening"),
        (r#"run_env { set { TF_CLI_ARGS_apply = "-parallelism=1" } }"#.to_owned(), true, "has no effect"),
    ] {
        let Check { ok, diagnostics, .. } = check(&text, &[]);
        let found = diagnostics.iter().filter(|it| it.message.contains(expected) && it.line == Some(5));
        assert_eq!((ok, found.count()), (is_ok, 1), "{text}: {diagnostics:?}");
    }
}

#[test]
fn flags_for_terraform_in_the_environment_get_a_warning() {
    let checked = check("", &[("TF_CLI_ARGS_apply", "-parallelism=1")]);
    assert!(checked.ok && checked.diagnostics.iter().any(|it| it.message.starts_with("TF_CLI_ARGS_apply")));
}

fn task(keys: &str) -> String {
    format!("task {{ name = \"t\"  command = [\"true\"]  {keys} }} ")
}

fn check(more: &str, env: &[(&str, &str)]) -> Check {
    let env: BTreeMap<_, _> = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let text = format!("{BLOCKS}{more}");
    Check::new(&config::load_text("a.hcl", &text, &Overrides::default(), &env, "host", Path::new("/srv")))
}
