//! Reads the output of `ansible-playbook` and `ansible`, which report a failure on standard output.

use quorate_cluster::collections::Collect as _;
use serde_json::Value;

/// Returns the last failure that counts, and the number of other hosts that failed. `lines` has each JSON object on one
/// line.
pub(super) fn cause(lines: &[String]) -> Option<(String, usize)> {
    let recap = recap(lines);
    let mut failures: Vec<(&str, String)> = Vec::new();
    for line in lines {
        if line.trim() == "...ignoring" {
            failures.pop();
        }
        failures.extend(failure(line));
    }
    // A playbook may have rescued a failure. Without a playbook, there is no recap.
    failures.retain(|(host, _)| recap.is_empty() || recap.contains(&(host, true)));
    let failed_hosts = failures.iter().map(|(host, _)| *host).collect_set();
    Some((failures.pop()?.1, failed_hosts.len() - 1))
}

/// Whether Ansible failed on a host, whichever format its results have.
pub(super) fn has_failed(lines: &[String]) -> bool {
    recap(lines).iter().any(|(_, has_failed)| *has_failed) || cause(lines).is_some()
}

/// Returns the hosts in the `PLAY RECAP`, each with whether it failed. Terraform may have wrapped its lines.
fn recap(lines: &[String]) -> Vec<(&str, bool)> {
    let words: Vec<&str> = lines.iter().flat_map(|line| line.split_whitespace()).collect();
    let hosts = words.windows(6).filter_map(|words| {
        let [host, ":", _, _, unreachable, failed] = words else { return None };
        Some((*host, [unreachable.strip_prefix("unreachable=")?, failed.strip_prefix("failed=")?] != ["0", "0"]))
    });
    hosts.collect()
}

/// Reads a line such as `fatal: [lb]: FAILED! => {..}`, and returns the host and a description.
fn failure(line: &str) -> Option<(&str, String)> {
    let (heading, result) = line.split_once(" => {")?;
    let host = if let Some((_, rest)) = heading.split_once("fatal: [").or_else(|| heading.split_once("failed: [")) {
        rest.split([']', ' ']).next()?
    } else {
        let (before, _) =
            heading.rsplit_once(" | ").filter(|(_, verdict)| ["FAILED!", "UNREACHABLE!"].contains(verdict))?;
        before.rsplit(' ').next()?
    };
    let verdict = if heading.ends_with("UNREACHABLE!") { "is unreachable" } else { "failed" };
    let result = format!("{{{result}");
    let fields = serde_json::Deserializer::from_str(&result).into_iter::<Value>().next().and_then(Result::ok);
    let details = ["msg", "stderr"].into_iter().filter_map(|key| fields.as_ref()?[key].as_str());
    let details: Vec<&str> = details.filter(|text| !text.is_empty()).collect();
    Some((host, format!("{host} {verdict}: {}", if details.is_empty() { result.clone() } else { details.join(": ") })))
}
