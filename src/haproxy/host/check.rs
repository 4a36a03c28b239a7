//! Runs `haproxy -c`.

use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::clock::Deadline;
use crate::plan::service::Draft;

const CHECK_LIMIT: Duration = Duration::from_secs(3);

/// Checks the saved file of a draft alone. The user may be unable to read the other files, or their certificates.
pub(crate) fn explain_rejection(draft: &Draft<'_>, deadline: Deadline) -> String {
    let output = run(&draft.backend.path, deadline).unwrap_or_default();
    let place = format!("[{}:", draft.backend.path.display());
    let alerts = output.lines().filter_map(|line| {
        let (number, text) = line.split_once("ALERT")?.1.rsplit_once(&place)?.1.split_once(']')?;
        let (number, text) = (number.parse::<usize>().ok()?, text.trim_start_matches([' ', ':']));
        // Two lines precede the template. A line below it is a server.
        let is_in_template = number <= draft.backend.lines.len();
        Some(if is_in_template { format!("line {}: {text}", number.saturating_sub(2)) } else { text.to_owned() })
    });
    let hints: String = alerts.take(2).collect::<Vec<_>>().join(" ").chars().take(400).collect();
    let rejection =
        format!("HAProxy rejected the reload for {} with {}", draft.backend.name, draft.template.path.display());
    if hints.is_empty() {
        return format!("{rejection}. See HAProxy's log: the fault may also be in haproxy.cfg or in another backend");
    }
    format!("{rejection}, where `haproxy -c` finds: {}. See HAProxy's log", hints.trim_end_matches(['.', ' ']))
}

/// Returns what HAProxy prints about a file, or `None` if it cannot run.
fn run(path: &Path, deadline: Deadline) -> Option<String> {
    let mut search_path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    search_path.push(":/usr/local/sbin:/usr/sbin");
    let mut command = Command::new("haproxy");
    command.arg("-c").arg("-f").arg(path).env_clear().env("PATH", search_path);
    let mut process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().ok()?;
    let mut errors = process.stderr.take()?;
    let output = deadline.at_most(CHECK_LIMIT).wait_for(move || {
        let mut bytes = Vec::new();
        errors.read_to_end(&mut bytes).map(|_| String::from_utf8_lossy(&bytes).into_owned())
    });
    if output.is_err() {
        process.kill().ok()?;
    }
    process.wait().ok()?;
    output.ok()?.ok()
}
