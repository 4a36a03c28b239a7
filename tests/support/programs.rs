//! Finds the programs that tests start: ours, and those that the scripts fetch.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

use crate::files::repository;

/// Variables that could point a test at real servers if inherited from a developer's shell.
const NOT_INHERITED: [&str; 9] = [
    "CONSUL_HTTP_ADDR",
    "CONSUL_HTTP_TOKEN",
    "CONSUL_TOKEN",
    "CTS_ADDRESS",
    "QUORATE_HTTP_ADDR",
    "QUORATE_HTTP_ADDRS",
    "QUORATE_TOKEN",
    "QUORATE_TOKEN_FILE",
    "VAULT_ADDR",
];

/// Returns this build's `quorate` binary. Cargo provides the path; otherwise it is above `deps`, which contains the
/// test binary.
pub fn binary() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        let default_path = || std::env::current_exe().unwrap().parent().unwrap().with_file_name("quorate");
        let path = std::env::var_os("CARGO_BIN_EXE_quorate").map_or_else(default_path, PathBuf::from);
        assert!(path.is_file(), "{} is missing: set CARGO_BIN_EXE_quorate to the program", path.display());
        path
    });
    &PATH
}

/// Returns a command without stdin or inherited server settings, and with Terraform's version check disabled.
pub fn isolated(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    for name in NOT_INHERITED {
        command.env_remove(name);
    }
    command.env("CHECKPOINT_DISABLE", "1").stdin(Stdio::null());
    command
}

/// `quorate ARGS..`, [`isolated`].
pub fn quorate(args: &[&str]) -> Command {
    let mut command = isolated(binary());
    command.args(args);
    command
}

/// `quorate keygen`.
pub fn new_key() -> String {
    capture_stdout(&mut quorate(&["keygen"]))
}

/// The path that `scripts/fetch/TOOL ARGS..` prints.
pub fn fetch(tool: &str, args: &[&str]) -> PathBuf {
    capture_stdout(Command::new(repository().join(format!("scripts/fetch/{tool}"))).args(args)).into()
}

pub fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The line that a command prints. The command must succeed.
pub(crate) fn capture_stdout(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "this test needs {command:?}: {}", stderr(&output));
    stdout(&output).trim().to_owned()
}

/// A `quorate` command whose wall clock is set with a `FAKETIME` value, such as `2026-03-28 12:00:00` or `-700d`.
///
/// The library is loaded directly. The `faketime` program fails if a killed process with its ID left files in /dev/shm.
pub fn quorate_at(time: &str) -> Command {
    let library = crate::agent::faketime();
    assert!(library.exists(), "this test needs {}: install the package faketime", library.display());
    let mut command = isolated(binary());
    command.env("LD_PRELOAD", library).envs([("FAKETIME", time), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
    command
}
