//! Message priorities for the systemd journal.
//!
//! The journal stores each line of a service's standard error as `info`, unless the line starts with a priority such as
//! `<4>`, which it removes (`sd-daemon(3)`). systemd sets `JOURNAL_STREAM` to the device and inode of that stream. Child
//! processes inherit the variable even if their output is redirected, so it counts only if it matches standard error.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::io::{self, Write as _};
use std::sync::OnceLock;

const VARIABLE: &str = "JOURNAL_STREAM";

/// A syslog severity (RFC 5424, section 6.2.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Problems that need attention now.
    Error = 3,
    /// Problems that can wait.
    Warning = 4,
    /// Normal events.
    Info = 6,
    /// Details for debugging.
    Debug = 7,
}

impl From<tracing::Level> for Priority {
    fn from(level: tracing::Level) -> Self {
        match level {
            tracing::Level::ERROR => Self::Error,
            tracing::Level::WARN => Self::Warning,
            tracing::Level::INFO => Self::Info,
            _ => Self::Debug,
        }
    }
}

/// The name and value of `JOURNAL_STREAM` if standard error is the journal. Pass it to a helper process that shares
/// standard error.
pub fn variable() -> Option<(&'static str, &'static str)> {
    static STREAM: OnceLock<Option<String>> = OnceLock::new();
    let find = || {
        let expected = std::env::var_os(VARIABLE)?;
        let stat = rustix::fs::fstat(io::stderr()).ok()?;
        Some(format!("{}:{}", stat.st_dev, stat.st_ino)).filter(|stream| expected == stream.as_str())
    };
    Some((VARIABLE, STREAM.get_or_init(find).as_deref()?))
}

/// Prepares whole lines for standard error: each gets the priority if that is the journal. Otherwise nothing changes.
pub fn with_priority(priority: Priority, lines: &[u8]) -> Cow<'_, [u8]> {
    if variable().is_none() {
        return Cow::Borrowed(lines);
    }
    let mut prefixed = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        prefixed.extend([b'<', b'0' + priority as u8, b'>']);
        prefixed.extend(line);
    }
    Cow::Owned(prefixed)
}

/// Prints whole lines to standard error in one write. Errors are ignored.
pub fn print(priority: Priority, lines: &str) {
    drop(io::stderr().write_all(&with_priority(priority, lines.as_bytes())));
}

/// Reports panics as errors if standard error is the journal. Call it before other panic hooks are added.
pub fn report_panics() {
    if variable().is_none() {
        return;
    }
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        print(Priority::Error, &format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            print(Priority::Error, &format!("stack backtrace:\n{backtrace}"));
        }
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;
    use std::process::Command;

    use super::*;

    /// The test runs itself as a child process, which panics.
    #[test]
    fn every_line_of_a_panic_is_an_error() {
        if std::env::var_os("QUORATE_TEST_PANIC").is_some() {
            report_panics();
            panic!("first\nsecond");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        let metadata = file.as_file().metadata().unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "journal::tests::every_line_of_a_panic_is_an_error", "--nocapture"])
            .envs([("QUORATE_TEST_PANIC", "1"), ("RUST_BACKTRACE", "0"), ("RUST_LIB_BACKTRACE", "0")])
            .env(VARIABLE, format!("{}:{}", metadata.dev(), metadata.ino()))
            .stderr(file.reopen().unwrap())
            .output()
            .unwrap();
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert!(!output.status.success());
        assert!(text.starts_with("<3>thread '") && text.contains(":\n<3>first\n<3>second\n"), "{text}");
    }
}
