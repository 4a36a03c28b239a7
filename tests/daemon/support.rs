//! Shared test code.

use std::path::PathBuf;
use std::process::Command;

use test_support::Sandbox;

/// Writes an executable file. Another process does it: a child of another test could inherit the open file from this
/// one, and a file that is open for writing cannot be executed.
pub(crate) fn script(sandbox: &Sandbox, name: &str, text: &str) -> PathBuf {
    const WRITE: &str = r#"mkdir -p "${1%/*}" && printf %s "$2" > "$1" && chmod 755 "$1""#;
    let path = sandbox.path(name);
    assert!(Command::new("sh").args(["-c", WRITE, "sh"]).arg(&path).arg(text).status().unwrap().success());
    path
}
