//! Checks the metrics and alerts with promtool. Install it with `scripts/fetch/promtool`, or set `PROMTOOL`.

use std::io::Write as _;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use test_support::files::{repository, text_of};
use test_support::programs::fetch;
use test_support::until;

use super::agent::Service;

const TASK: &str = r#"
audit { file = "audit.log" }
access { default = "write" }
task {
  name    = "web"
  command = ["true"]
  condition "schedule" { cron = "* * * * * * *" }
}
"#;

fn promtool() -> Command {
    let mut command = Command::new(fetch("promtool", &[]));
    command.current_dir(repository().join("deploy/prometheus"));
    command
}

#[track_caller]
fn succeeds(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    assert!(output.status.success(), "{command:?}: {said}");
    said
}

#[test]
fn agent_metrics_pass_promtool_check() {
    let agent = Service::start(TASK, &[]);
    assert!(agent.quorate(&["ready", "-wait", "2m"]).0, "{}", agent.log());
    until("a run has ended", || {
        agent.metrics().contains("quorate_runs_finished_total{task=\"web\",outcome=\"success\"}")
    });
    until("its result is published", || agent.metrics().contains("quorate_task_last_run_success{task=\"web\"} "));
    let text = agent.metrics();
    for line in
        ["quorate_task_last_run_success{task=\"web\"} 1", "quorate_readiness_check_passed{check=\"majority\"} 1"]
    {
        assert!(text.lines().any(|found| found == line), "no line {line}: {text}");
    }
    let check = |text: &str| {
        let mut command = promtool();
        command.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    assert_eq!(check(&text), (true, String::new()), "{text}");
    let (ok, said) = check("# TYPE quorate_wrong counter\nquorate_wrong 1\n");
    assert!(!ok && said.contains("_total"), "promtool looks at what it is given: {said}");
}

#[test]
fn dashboard_queries_are_valid_promql() {
    let dashboard: Value = serde_json::from_str(&text_of("deploy/grafana/dashboard.json")).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["targets"].as_array());
    let rule = |(number, target): (usize, &Value)| {
        let expression = target["expr"].as_str().unwrap().replace("$job", "quorate-edge");
        json!({"record": format!("dashboard:{number}"), "expr": expression})
    };
    let mut rules: Vec<Value> = targets.flatten().enumerate().map(rule).collect();
    assert!(rules.len() > 20, "{rules:?}");
    // JSON is YAML.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("dashboard.yml");
    let write = |rules: &[Value]| {
        std::fs::write(&file, json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string()).unwrap();
    };
    write(&rules);
    succeeds(promtool().args(["check", "rules"]).arg(&file));
    rules.push(json!({"record": "dashboard:wrong", "expr": "rate(quorate_epoch)"}));
    write(&rules);
    assert!(!promtool().args(["check", "rules"]).arg(&file).output().unwrap().status.success());
}

#[test]
fn alert_rules_are_valid_and_pass_their_promtool_tests() {
    succeeds(promtool().args(["check", "rules", "alerts.yml"]));
    let said = succeeds(promtool().args(["test", "rules", "alerts_test.yml", "alerts_hours_test.yml"]));
    assert!(said.contains("SUCCESS"), "{said}");
}
