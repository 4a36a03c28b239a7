//! Alerts, dashboard, chart and job refer only to things that exist.

use std::collections::BTreeSet;

use hcl_edit::structure::Body;
use regex::Regex;
use serde_json::Value;
use test_support::files::text_of;

/// Returns the metric names in `text`, without histogram suffixes.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let name = Regex::new(r"\b(?:quorate|process)_[a-z_]+[a-z]").unwrap();
    let ends = ["_bucket", "_sum", "_count"];
    let without = |name: &str| ends.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name).to_owned();
    name.find_iter(text).map(|found| without(found.as_str())).collect()
}

fn known_metrics() -> BTreeSet<String> {
    let page = text_of("docs/metrics.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next().map(str::to_owned));
    let known: BTreeSet<String> = rows.collect();
    assert!(known.len() > 40, "only {known:?} were found: has the page another form?");
    known
}

fn alerts() -> BTreeSet<String> {
    let rules = text_of("deploy/prometheus/alerts.yml");
    let name = |line: &str| line.trim().strip_prefix("- alert: ").map(str::to_owned);
    let names: Vec<String> = rules.lines().filter_map(name).collect();
    let unique: BTreeSet<String> = names.iter().cloned().collect();
    assert!(unique.len() == names.len() && unique.len() > 20, "{names:?}");
    unique
}

#[test]
fn every_metric_of_the_alerts_and_the_dashboard_exists() {
    let known = known_metrics();
    for file in [
        "deploy/prometheus/alerts.yml",
        "deploy/prometheus/alerts_test.yml",
        "deploy/prometheus/alerts_hours_test.yml",
        "deploy/grafana/dashboard.json",
        "docs/operations.md",
    ] {
        let unknown: Vec<String> = metrics_in(&text_of(file)).difference(&known).cloned().collect();
        assert!(unknown.is_empty(), "{file} names what docs/metrics.md has not: {unknown:?}");
    }
}

#[test]
fn every_alert_has_a_test_case_and_a_runbook_section() {
    let (rules, cases, page) = (
        text_of("deploy/prometheus/alerts.yml"),
        text_of("deploy/prometheus/alerts_test.yml") + &text_of("deploy/prometheus/alerts_hours_test.yml"),
        text_of("docs/operations.md"),
    );
    for alert in alerts() {
        assert!(
            cases.contains(&format!("alertname: {alert}\n        exp_alerts:\n")),
            "{alert} has no case in which it fires"
        );
        assert!(
            rules.contains(&format!("runbook: docs/operations.md#{}\n", alert.to_lowercase())),
            "{alert} has no runbook"
        );
        assert!(page.contains(&format!("\n### {alert}\n")), "docs/operations.md does not say what to do about {alert}");
    }
    let told = page.lines().filter_map(|line| line.strip_prefix("### Quorate")).map(|rest| format!("Quorate{rest}"));
    let stale: Vec<String> = told.filter(|name| !alerts().contains(name)).collect();
    assert!(stale.is_empty(), "docs/operations.md has alerts that there are none of: {stale:?}");
}

#[test]
fn every_obstacle_has_a_section_in_the_manual() {
    let page = text_of("docs/troubleshooting.md");
    let sections: BTreeSet<&str> = page.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(sections, quorate_core::task::ObstacleKind::ALL.iter().map(|kind| kind.name()).collect());
}

#[test]
fn the_alerts_name_only_existing_obstacles() {
    let rules = text_of("deploy/prometheus/alerts.yml");
    let matchers = rules.lines().map(str::trim).filter(|line| line.starts_with("reason"));
    let names: BTreeSet<&str> = matchers.flat_map(|line| line.split('"').nth(1).unwrap().split('|')).collect();
    let kinds = quorate_core::task::ObstacleKind::ALL;
    assert!(names.is_subset(&kinds.iter().map(|kind| kind.name()).collect()), "{names:?}");
    let mut intentional = kinds.iter().filter(|kind| kind.self_clearing("").is_intentional());
    assert!(intentional.all(|kind| names.contains(kind.name())), "an intentional wait pages: {names:?}");
}

#[test]
fn the_grafana_dashboard_is_well_formed() {
    let dashboard: Value = serde_json::from_str(&text_of("deploy/grafana/dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let ids: BTreeSet<i64> = panels.iter().map(|panel| panel["id"].as_i64().unwrap()).collect();
    assert!(ids.len() == panels.len() && panels.len() > 20, "an id for each panel");
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let title = panel["title"].as_str().unwrap();
        let targets = panel["targets"].as_array().unwrap();
        assert!(!targets.is_empty(), "{title} shows nothing");
        for target in targets {
            let expression = target["expr"].as_str().unwrap();
            assert!(!metrics_in(expression).is_empty(), "{title}: {expression}");
            assert!(expression.contains("job=\"$job\""), "{title} shows other clusters, too: {expression}");
        }
        let place = &panel["gridPos"];
        assert!(place["x"].as_i64().unwrap() + place["w"].as_i64().unwrap() <= 24, "{title} is wider than the page");
    }
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    let names: Vec<&str> = variables.iter().map(|variable| variable["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["datasource", "job"]);
}

#[test]
fn the_helm_chart_version_matches_the_crate_version() {
    let chart = text_of("deploy/helm/quorate/Chart.yaml");
    let version = env!("CARGO_PKG_VERSION");
    assert!(chart.contains(&format!("\nversion: {version}\n")), "{chart}");
    assert!(chart.contains(&format!("\nappVersion: \"{version}\"\n")), "{chart}");
}

/// Packages, images and charts are named after the version, and `QuorateVersionsDiffer` compares it.
#[test]
fn the_version_is_higher_than_that_of_every_recorded_release() {
    let numbers = |version: &str| version.split(['.', '-']).take(3).map(|it| it.parse().unwrap()).collect::<Vec<u32>>();
    let text = text_of("tests/upgrade/releases.txt");
    let releases: Vec<_> =
        text.lines().filter(|it| !it.starts_with('#')).map(|it| it.split_once(' ').unwrap()).collect();
    for (commit, version) in &releases {
        let is_higher = numbers(env!("CARGO_PKG_VERSION")) > numbers(version);
        assert!(is_higher, "{commit} was released as {version}: raise the version (scripts/release/README.md)");
    }
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/upgrade/surface")).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        let is_listed = name.strip_suffix(".txt").is_none_or(|commit| releases.iter().any(|it| it.0 == commit));
        assert!(is_listed, "tests/upgrade/releases.txt is missing the release of {name}");
    }
}

#[test]
fn the_installation_commands_use_the_current_version() {
    let package = Regex::new(r"(?:quorate[-_:]|quorate v|image\.tag=)(\d+\.\d+\.\d+)").unwrap();
    for page in ["docs/install.md", "docs/upgrading.md"] {
        let text = text_of(page);
        let versions: BTreeSet<&str> = package.captures_iter(&text).map(|it| it.get(1).unwrap().as_str()).collect();
        assert_eq!(versions, [env!("CARGO_PKG_VERSION")].into(), "{page}");
    }
}

/// Nomad itself checks the file in `scripts/release/package-check`, if it is installed.
#[test]
fn the_nomad_job_is_valid_hcl_with_the_required_agent_settings() {
    let source = text_of("deploy/nomad/quorate.nomad.hcl");
    let body: Body = source.parse().unwrap_or_else(|error| panic!("deploy/nomad/quorate.nomad.hcl: {error}"));
    let job = body.get_blocks("job").next().unwrap();
    let group = job.body.get_blocks("group").next().unwrap();
    let task = group.body.get_blocks("task").next().unwrap();
    let string = |body: &Body, key: &str| body.get_attribute(key).unwrap().value.as_str().unwrap().to_owned();
    assert_eq!(string(&task.body, "driver"), "raw_exec");
    assert_eq!(string(&task.body, "kill_signal"), "SIGTERM");
    let update = job.body.get_blocks("update").next().unwrap();
    assert_eq!(update.body.get_attribute("max_parallel").unwrap().value.as_number().unwrap().as_u64(), Some(1));
    let check = group.body.get_blocks("service").next().unwrap().body.get_blocks("check").next().unwrap();
    assert_eq!(string(&check.body, "path"), "/readyz");
    assert_eq!(string(&check.body, "protocol"), "https", "`config init` enables TLS");
    assert!(source.contains(r#"["start", "-config-dir", "/etc/quorate"]"#) && !task.body.has_blocks("template"));
}
