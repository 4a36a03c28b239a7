//! Runs `haproxy -c`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use super::clock::Deadline;
use super::files::encode;
use crate::plan::findings::{self, Alert};

/// Has the text during a check. HAProxy does not load it from the directory.
const CHECK_FILE: &str = ".check";
/// HAProxy may wait for DNS.
const CHECK_LIMIT: Duration = Duration::from_secs(10);

/// Implements [`findings::Check`]. The caller must hold the lock on the directory.
pub(crate) fn run(text: &str, directory: &Path, deadline: Deadline) -> Option<Vec<Alert>> {
    // An interrupted check may have left the file.
    drop(fs::remove_file(directory.join(CHECK_FILE)));
    // Only this user can read it, because the text may be a copy of haproxy.cfg.
    let mut file = tempfile::Builder::new().prefix(CHECK_FILE).rand_bytes(0).tempfile_in(directory).ok()?;
    file.write_all(&encode(text)).ok()?;
    let (status, messages) = execute(&[file.path()], deadline)?;
    let alerts = findings::alerts(&messages, &file.path().display().to_string());
    match status.code() {
        // 2 means that the text is valid, but has no frontend.
        Some(0 | 2) => Some(Vec::new()),
        _ if alerts.is_empty() => Some(vec![Alert { line: None, text: format!("`haproxy -c` ends with {status}") }]),
        _ => Some(alerts),
    }
}

/// Returns the messages of a check that finds a fault in these files and directories together.
pub(crate) fn fault_in(paths: &[&Path], deadline: Deadline) -> Option<String> {
    execute(paths, deadline).filter(|(status, _)| !status.success()).map(|(_, messages)| messages)
}

fn execute(paths: &[&Path], deadline: Deadline) -> Option<(ExitStatus, String)> {
    let mut search_path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    search_path.push(":/usr/local/sbin:/usr/sbin");
    let mut command = Command::new("haproxy");
    command.arg("-c").args(paths.iter().flat_map(|path| [Path::new("-f"), path])).env_clear().env("PATH", search_path);
    let mut process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().ok()?;
    let mut errors = process.stderr.take()?;
    let messages = deadline.at_most(CHECK_LIMIT).wait_for(move || {
        let mut bytes = Vec::new();
        errors.read_to_end(&mut bytes).map(|_| String::from_utf8_lossy(&bytes).into_owned())
    });
    if messages.is_err() {
        process.kill().ok()?;
    }
    Some((process.wait().ok()?, messages.ok()?.ok()?))
}
