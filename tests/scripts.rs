//! Wraps each check script in a test, so that one runner schedules and reports everything.
//!
//! `cargo test` skips this binary. `scripts/test --only 'binary(scripts)'` installs its prerequisites and runs it.

use std::process::{Command, Stdio};

use test_support::files::repository;
use test_support::programs::binary;

/// Runs a shell command in the repository, with `QUORATE` set to this build's binary.
#[track_caller]
fn passes(line: &str) {
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(repository()).env("QUORATE", binary()).stdin(Stdio::null());
    let status = shell.status().expect("a shell starts");
    assert!(status.success(), "{line}: {status}");
}

#[test]
fn demo() {
    passes("scripts/demo --quiet");
    passes("DEMO_TERRAFORM= scripts/demo --quiet");
}

#[test]
fn haproxy_example() {
    passes("examples/haproxy/run --quiet");
}

#[test]
fn haproxy_guide() {
    passes("scripts/suites/haproxy");
}

#[test]
fn haproxy_catalog() {
    passes("scripts/suites/haproxy --catalog");
}

#[test]
fn failover_drill() {
    passes("scripts/suites/haproxy --drill");
}

#[test]
fn nginx_guide() {
    passes("scripts/suites/nginx");
}

#[test]
fn site_example() {
    passes("examples/site/run");
}

#[test]
fn pools_example() {
    passes("examples/pools/run");
}

#[test]
fn pipeline() {
    passes("scripts/suites/pipeline");
}

#[test]
fn write_a_task() {
    passes("scripts/suites/write-a-task");
}

#[test]
fn guides() {
    passes("scripts/suites/guides");
}

#[test]
fn inventories() {
    passes("scripts/suites/inventories http-sd");
}

#[test]
fn shared_http_backend() {
    passes("scripts/suites/backends shared-http");
}

#[test]
fn packages() {
    passes(r#"scripts/package --programs "${QUORATE%/*}" --out "${QUORATE%/*/*}/dist" --check"#);
}

#[test]
fn readme() {
    let dist = tempfile::tempdir().expect("a directory");
    let dist = dist.path().display();
    passes(&format!(r#"scripts/package --programs "${{QUORATE%/*}}" --out '{dist}' --only-deb"#));
    passes(&format!("scripts/release/cluster-check '{dist}'/*.deb"));
}

#[test]
fn compose() {
    passes("scripts/compose-test");
}

#[test]
fn dependencies() {
    passes("scripts/deny");
}

#[test]
fn surface_of_releases() {
    passes(r#"python3 -B tests/upgrade/surface.py check "$QUORATE""#);
}

#[test]
fn data_of_releases() {
    passes(r#"python3 -B tests/upgrade/stored.py check "$QUORATE""#);
}

#[test]
fn shell_lints() {
    passes("scripts/lint/scripts shell");
}

#[test]
fn python_lints() {
    passes("scripts/lint/scripts python");
}

#[test]
fn javascript_lints() {
    passes("scripts/lint/scripts javascript");
}

#[test]
fn workflow_lints() {
    passes("scripts/lint/scripts workflows");
}

#[test]
fn documentation_site() {
    passes("scripts/docs");
}
