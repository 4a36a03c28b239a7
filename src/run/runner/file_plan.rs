//! The plan of a task with templates: a heading for each file that would change, and its indented diff.

use std::time::Duration;

use quorate_cluster::text::abbreviate;
use similar::TextDiff;

use super::destinations::Change;

const INDENT: &str = "  ";
/// The maximum number of diff lines for each file, and of characters in each line.
const LINES_MAX: usize = 200;
const LINE_MAX: usize = 500;
/// The timeout after which the diff algorithm accepts a non-minimal result.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);
const READABLE_BY_OTHERS: u32 = 0o004;

/// Describes the change of one file. `redact` removes the run's other secrets before any line is shortened.
pub(super) fn describe(change: &Change<'_>, redact: impl Fn(&str) -> String) -> String {
    let Change { old, new, new_mode, .. } = change;
    let old_mode = old.as_ref().map_or(*new_mode, |old| old.mode);
    let old_text = String::from_utf8_lossy(old.as_ref().map_or_default(|old| old.bytes.as_slice()));
    let mut lines = vec![heading(if old.is_some() { "update" } else { "create" }, change.name())];
    lines.extend((old_mode != *new_mode).then(|| format!("mode {old_mode:04o} -> {new_mode:04o}")));
    if new.is_secret {
        lines.push("(not shown, because its template reads secrets)".to_owned());
    } else if old_mode & new_mode & READABLE_BY_OTHERS == 0 {
        lines.push("(not shown, because other users cannot read the file)".to_owned());
    } else {
        let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&*old_text, new.text.as_str());
        let text = redact(&diff.unified_diff().context_radius(2).missing_newline_hint(false).to_string());
        lines.extend(text.lines().take(LINES_MAX).map(|line| abbreviate(line, LINE_MAX)));
        let omitted = text.lines().skip(LINES_MAX).count();
        lines.extend((omitted > 0).then(|| format!("(and {omitted} more lines)")));
    }
    lines.join(&format!("\n{INDENT}"))
}

/// Replaces the diff of one file in a plan with a note.
pub fn hide_diff(plan: &str, destination: &str, note: &str) -> String {
    let headings = ["create", "update"].map(|action| heading(action, destination));
    let mut lines = Vec::new();
    let mut is_hidden = false;
    for line in plan.lines() {
        if is_hidden && line.starts_with(INDENT) {
            continue;
        }
        is_hidden = headings.iter().any(|heading| heading == line);
        lines.push(if is_hidden { format!("{line}\n{INDENT}{note}") } else { line.to_owned() });
    }
    lines.join("\n")
}

fn heading(action: &str, destination: &str) -> String {
    format!("{action} {destination}:")
}
