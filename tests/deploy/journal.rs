//! Priorities for the systemd journal. As in systemd, `JOURNAL_STREAM` has the device and inode of standard error.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use test_support::{ApiSite, until};

/// Causes a warning at startup, and keeps a run active.
const CONFIG: &str = r#"
client_type = "test"
task {
  name    = "wait"
  command = ["sh", "-c", "echo waiting; exec sleep 600"]
}
"#;

/// Creates the file, and returns its value for `JOURNAL_STREAM`.
fn stream(path: &Path) -> String {
    let metadata = File::options().create(true).append(true).open(path).unwrap().metadata().unwrap();
    format!("{}:{}", metadata.dev(), metadata.ino())
}

/// Returns the log of an agent that is killed during a run. `journal` is the file that `JOURNAL_STREAM` refers to.
fn log_of_crash(format: &str, journal: Option<&Path>) -> String {
    let mut site = ApiSite::new(1, &format!("log_format = \"{format}\"\n{CONFIG}"));
    let stream = stream(journal.unwrap_or(&site[0].log_file()));
    site[0].env.extend([("JOURNAL_STREAM".to_owned(), stream)]);
    site[0].start();
    until("the run has started", || {
        test_support::stdout(&site.quorate(0, None, &["task", "logs", "wait"])).contains("waiting")
    });
    site[0].wait_log("the HTTP API listens");
    site[0].signal(Signal::KILL);
    site[0].wait_log("quorate guardian: the agent");
    site[0].log()
}

fn line_with<'a>(log: &'a str, text: &str) -> &'a str {
    log.lines().find(|line| line.contains(text)).unwrap_or_else(|| panic!("no {text:?} in {log}"))
}

#[test]
fn each_line_of_the_agent_and_its_guardian_has_its_priority() {
    for (format, start) in [("text", "2"), ("json", "{")] {
        let log = log_of_crash(format, None);
        assert!(line_with(&log, "client_type").starts_with(&format!("<4>{start}")), "{log}");
        assert!(line_with(&log, "the HTTP API listens").starts_with(&format!("<6>{start}")), "{log}");
        assert!(line_with(&log, "quorate guardian").starts_with("<4>quorate guardian: the agent"), "{log}");
        assert!(log.lines().all(|line| line.starts_with('<')), "{log}");
    }
}

#[test]
fn a_redirected_log_has_no_priorities() {
    let journal = tempfile::NamedTempFile::new().unwrap();
    let log = log_of_crash("text", Some(journal.path()));
    assert!(log.contains("client_type") && !log.lines().any(|line| line.starts_with('<')), "{log}");
}

#[test]
fn every_line_of_a_startup_error_is_an_error_and_is_otherwise_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let (log, other) = (dir.path().join("log"), dir.path().join("other"));
    std::fs::write(dir.path().join("bad.hcl"), "log_levl = \"info\"\n").unwrap();
    for flag in ["-config-file=bad.hcl", "-no-such-flag"] {
        let stderr_with = |journal: &Path| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
            command.args(["start", flag]).current_dir(dir.path()).stderr(File::create(&log).unwrap());
            assert!(!command.env("JOURNAL_STREAM", stream(journal)).status().unwrap().success());
            std::fs::read_to_string(&log).unwrap()
        };
        let plain = stderr_with(&other);
        assert!(plain.lines().count() > 1 && !plain.contains("<3>"), "{plain}");
        let expected: Vec<String> = plain.lines().map(|line| format!("<3>{line}")).collect();
        assert_eq!(stderr_with(&log).lines().collect::<Vec<_>>(), expected);
    }
}
