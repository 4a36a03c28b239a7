//! Computes diffs for display: the changed lines of a module, and the changed parts of a long value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::handle::{Handle, Message};
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::text::{Keep, abbreviate, truncate};
use quorate_core::registry::TaskRevision;
use quorate_core::revision::RevisionContent;
use quorate_terraform::revision::packed_configuration;
use similar::TextDiff;

use crate::bodies::FileDiff;

/// Values up to this many bytes are shown in full.
const VALUE_MAX: usize = 200;
/// The characters that are shown on each side of a changed part.
const CONTEXT_LEN: usize = 20;
/// The maximum size in bytes of a line, or of a value's changed parts.
const LINE_MAX: usize = 1000;
/// The maximum number of diff lines per revision.
const LINES_MAX: usize = 500;
/// The timeout after which the diff algorithm accepts a non-minimal result.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

/// Diffs the Terraform files and templates of two revisions. The diff may contain secrets, so it requires `admin`.
pub(super) async fn diff_modules(handle: &Handle, from: &Arc<TaskRevision>, to: &Arc<TaskRevision>) -> Vec<FileDiff> {
    let Some((before, after)) = from.module.as_ref().zip(to.module.as_ref()) else { return Vec::new() };
    if before.code_digest() == after.code_digest() {
        return Vec::new();
    }
    let read_module = |revision: &Arc<TaskRevision>| {
        let revision = revision.clone();
        handle.send(|reply| Message::ReadModule(revision, reply))
    };
    let task = to.spec.name.clone();
    match tokio::try_join!(read_module(from), read_module(to)) {
        Ok((from, to)) => runtime::spawn_blocking(move || diff_contents(&task, &from, &to)).await,
        Err(error) => vec![FileDiff { file: "module".to_owned(), lines: vec![format!("(not compared: {error})")] }],
    }
}

fn diff_contents(task: &str, from: &RevisionContent, to: &RevisionContent) -> Vec<FileDiff> {
    let [from, to] = [(from, to), (to, from)].map(|(content, other)| changed_packages(task, content, other));
    let files: BTreeSet<&String> = from.keys().chain(to.keys()).collect_set();
    let mut line_budget = LINES_MAX;
    let mut diffs = Vec::new();
    for file in files.into_iter().filter(|file| from.get(*file) != to.get(*file)) {
        if line_budget == 0 {
            diffs.push(FileDiff {
                file: file.clone(),
                lines: vec!["(this and the remaining files are omitted)".to_owned()],
            });
            break;
        }
        let [old, new] = [&from, &to].map(|texts| texts.get(file).map_or("", String::as_str));
        let text = TextDiff::configure()
            .timeout(DIFF_TIMEOUT)
            .diff_lines(old, new)
            .unified_diff()
            .context_radius(2)
            .to_string();
        let mut lines: Vec<String> = text.lines().take(line_budget).map(|line| abbreviate(line, LINE_MAX)).collect();
        line_budget -= lines.len();
        let omitted_lines = text.lines().count() - lines.len();
        if omitted_lines > 0 {
            lines.push(format!("(and {omitted_lines} more lines)"));
        }
        diffs.push(FileDiff { file: file.clone(), lines });
    }
    diffs
}

/// Returns the Terraform files and templates of the packages in `content` that differ in `other`, by display name.
fn changed_packages(task: &str, content: &RevisionContent, other: &RevisionContent) -> BTreeMap<String, String> {
    let mut texts = BTreeMap::new();
    for (key, packed) in &content.packages {
        if other.packages.get(key).is_some_and(|other| other != packed) {
            let package = if key == task { "module".to_owned() } else { format!("module {key}") };
            let files = packed_configuration(packed).unwrap_or_default();
            texts.extend(files.into_iter().map(|(path, text)| (format!("{package}/{path}"), text)));
        }
    }
    texts
}

/// Shortens the values of a key before and after a change, so that what differs stays visible.
pub(super) fn diff_values(from: Option<&String>, to: Option<&String>) -> [Option<String>; 2] {
    match (from, to) {
        (Some(from), Some(to)) if from.len().max(to.len()) > VALUE_MAX => changed_parts(from, to).map(Some),
        _ => [from, to].map(|text| text.map(|text| abbreviate(text, VALUE_MAX))),
    }
}

/// Replaces long common sections of two strings with an ellipsis.
fn changed_parts(from: &str, to: &str) -> [String; 2] {
    let [old, new] = [from, to].map(|text| {
        let words = text.split_inclusive([',', ' ', '\n']);
        words.flat_map(|word| split_chunks(word, 2 * CONTEXT_LEN)).collect::<Vec<&str>>()
    });
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_slices(&old, &new);
    let mut excerpts = [String::new(), String::new()];
    for operation in diff.ops() {
        let parts = [old[operation.old_range()].concat(), new[operation.new_range()].concat()];
        let is_unchanged = parts[0] == parts[1];
        for (excerpt, part) in excerpts.iter_mut().zip(parts) {
            if is_unchanged && part.len() > 3 * CONTEXT_LEN {
                let head = truncate(&part, CONTEXT_LEN, Keep::Start);
                let tail = truncate(&part, CONTEXT_LEN, Keep::End);
                excerpt.extend([head, "…", tail]);
            } else {
                excerpt.push_str(&abbreviate(&part, LINE_MAX / 2));
            }
        }
    }
    excerpts.map(|text| abbreviate(&text, LINE_MAX))
}

/// Splits a string into chunks of at most `max_bytes` bytes.
fn split_chunks(mut text: &str, max_bytes: usize) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (chunk, rest) = text.split_at(text.floor_char_boundary(max_bytes));
        text = rest;
        (!chunk.is_empty()).then_some(chunk)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_part_of_a_long_value_is_shown() {
        let list = (0..200).map(|n| format!("10.20.{n}.0/24")).collect::<Vec<_>>().join(",");
        let [from, to] = changed_parts(&list, &(list.replace("10.20.70.0/24,", "") + ",0.0.0.0/0"));
        assert!(from.contains("10.20.70.0/24") && !to.contains("10.20.70.0/24"), "{from}");
        assert!(to.ends_with(",0.0.0.0/0") && to.len() < VALUE_MAX, "{to}");
        let word = "é".repeat(2000);
        let [from, to] = changed_parts(&format!("{word}old{word}"), &format!("{word}new{word}"));
        assert!(from.contains("old") && to.contains("new"), "{from} {to}");
    }
}
