//! Checks that the commands and flags in `docs/maintenance.md` exist. Their behavior is tested elsewhere.

use std::collections::BTreeSet;
use std::process::Command;

use test_support::files::text_of;

/// Returns the `quorate` invocations in the page's shell blocks, without comments.
fn calls(page: &str) -> Vec<String> {
    let mut calls = Vec::new();
    let mut inside = false;
    let mut begun = String::new();
    for line in page.lines() {
        if let Some(kind) = line.trim_start().strip_prefix("```") {
            inside = kind == "sh";
            continue;
        }
        if !inside {
            continue;
        }
        begun.push_str(line.split(" #").next().unwrap().trim());
        if let Some(open) = begun.strip_suffix('\\') {
            begun = open.to_owned();
            continue;
        }
        calls.extend(std::mem::take(&mut begun).split(['|', ';']).flat_map(|part| part.split("&&")).filter_map(call));
    }
    calls
}

/// Returns the invocation, starting at the binary name.
fn call(part: &str) -> Option<String> {
    let words: Vec<&str> = part.split_whitespace().collect();
    let at = words.iter().position(|word| *word == "quorate" || *word == "./quorate")?;
    // Not `systemctl restart quorate` and the like.
    let before =
        words[..at].iter().all(|word| word.contains('=') || ["sudo", "-u", "quorate", "until", "do"].contains(word));
    (before && at + 1 < words.len()).then(|| words[at + 1..].join(" "))
}

/// Returns the help for a command such as `task logs` or `status`.
fn help(words: &[&str]) -> Option<String> {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate")).args(words).arg("-help").output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn commands_and_flags_in_the_operations_guide_exist() {
    let page = ["docs/maintenance.md", "docs/install.md", "docs/keys.md", "docs/access.md", "docs/production.md"]
        .map(text_of)
        .concat();
    let calls = calls(&page);
    assert!(calls.len() > 35, "only {calls:#?} were found");
    let groups = ["task", "state", "token", "config", "keyring", "snapshot"];
    let mut wrong = BTreeSet::new();
    for call in calls {
        let words: Vec<&str> = call.split_whitespace().collect();
        let depth = if groups.contains(&words[0]) { 2 } else { 1 };
        if words.len() < depth || words[0] == "keygen" || words[0] == "version" {
            if words.len() < depth {
                wrong.insert(format!("{call}: it lacks a word"));
            }
            continue;
        }
        let Some(help) = help(&words[..depth]) else {
            wrong.insert(format!("{call}: there is no such command"));
            continue;
        };
        for flag in words[depth..].iter().filter(|word| word.starts_with('-') && word.len() > 1) {
            let name = flag.trim_start_matches('-').split('=').next().unwrap();
            let known = help.contains(&format!("--{name} "))
                || help.contains(&format!("--{name}\n"))
                || help.contains(&format!("--{name}["));
            if !known && !help.contains(&format!("--{name}]")) {
                wrong.insert(format!("{call}: -{name} is not one of its flags"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// `scripts/suites/production` runs this job in a real Prometheus.
#[test]
fn the_prometheus_job_has_the_scheme_and_ca_of_a_generated_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut init = Command::new(env!("CARGO_BIN_EXE_quorate"));
    init.args(["config", "init", "-out", "edge", "edge-2=10.0.0.2"]).current_dir(&dir);
    assert!(init.output().unwrap().status.success());
    let env = std::fs::read_to_string(dir.path().join("edge/admin/env")).unwrap();
    let page = text_of("docs/monitoring.md");
    let value = |key: &str| page.split_once(key).unwrap().1.split(['\n', '}', '"']).next().unwrap();
    assert!(env.contains(&format!("QUORATE_HTTP_ADDR={}://{}\n", value("scheme: "), value("targets: [\""))), "{env}");
    let copy = page.lines().find(|line| line.starts_with("scp ") && line.ends_with(value("ca_file: "))).unwrap();
    let ca = env.lines().find(|line| line.contains("QUORATE_CACERT=")).unwrap();
    assert!(ca.contains(copy.split(' ').nth(1).unwrap()), "{ca}: {copy}");
}
