//! Implements `scripts/sim --scenario`.

use std::fs::File;
use std::io::Write as _;
use std::process::Command;

/// Whether to run this scenario: `SIM_SCENARIO` is its name, or is not set.
///
/// Also appends the name to the file `SIM_KNOWN_SCENARIOS`, if that variable is set. No test knows the scenarios of the
/// others, so `scripts/sim` uses that file to detect a name that selected nothing.
pub(crate) fn is_selected(scenario: &str) -> bool {
    if let Some(path) = std::env::var_os("SIM_KNOWN_SCENARIOS") {
        let mut file = File::options().append(true).open(path).unwrap();
        writeln!(file, "{scenario}").unwrap();
    }
    std::env::var_os("SIM_SCENARIO").is_none_or(|requested| requested == scenario)
}

/// Runs `scripts/sim` with this test binary in place of a new build. Returns its exit code and error output.
fn run_script(arguments: &str) -> (Option<i32>, String) {
    let cargo = r#"cargo() { while [ "$1" != -- ]; do shift; done; shift; "$SIMULATOR" "$@"; }"#;
    let output = Command::new("bash")
        .arg("-c")
        .arg(format!("{cargo}; export -f cargo; ../../scripts/sim {arguments}"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("SIMULATOR", std::env::current_exe().unwrap())
        .output()
        .unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn the_script_fails_and_lists_the_scenarios_if_a_name_selects_nothing() {
    for (arguments, expected) in [
        ("--scenario thre", "  three\n"),
        ("--scenario cluster --seed 7", "  cluster-rollout\n"),
        ("--scenario cluster-rollout --search", "  agent-revisions\n"),
        ("--scenario three --calm 1", "have no scenarios"),
        ("--scenario", "scripts/sim --scenario three"),
    ] {
        let (code, errors) = run_script(arguments);
        assert_eq!(code, Some(2), "{arguments}: {errors}");
        assert!(errors.contains(expected), "{arguments}: {errors}");
    }
    let (code, errors) = run_script("--scenario three --seeds 1 --from 1");
    assert_eq!(code, Some(0), "{errors}");
}
