//! The top of `status`: the tasks that need a person. Tasks with the same problem share one paragraph.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use chrono::{DateTime, FixedOffset};

use super::super::color::{Color, Style, clean};
use super::super::table::{WIDTH, wrap};
use super::{INDENT, StatusOutput, holds, sync};
use crate::api::bodies::{ClusterTaskBody, SyncBody};

/// No paragraph begins after this many lines, so that the cluster stays on the screen.
const LINES_MAX: usize = 10;
/// The tasks that a paragraph names.
const NAMED_MAX: usize = 3;

/// Whether a task is behind, and a person should look at it.
pub(super) fn is_urgent(task: &ClusterTaskBody) -> bool {
    let is_chosen = sync::reason(task).is_some_and(|reason| reason.chosen);
    sync::behind(task).is_some_and(|sync| sync.needs_person || sync.overdue || !is_chosen && error(task).is_some())
}

/// Such as `160 of 200 in sync, 40 behind (38 failed, 2 guard)`. `None`: the agent does not know.
pub(super) fn summary(tasks: &[ClusterTaskBody]) -> Option<String> {
    tasks.first()?.sync.as_ref()?;
    let behind = tasks.iter().filter_map(sync::behind).count();
    let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
    for reason in tasks.iter().filter_map(sync::reason) {
        *reasons.entry(&reason.name).or_default() += 1;
    }
    let reasons: Vec<String> = reasons.iter().map(|(name, count)| format!("{count} {name}")).collect();
    let rest = if behind == 0 { String::new() } else { format!(", {behind} behind ({})", reasons.join(", ")) };
    let drifted = tasks.iter().filter_map(|task| task.drift.as_ref()?.found.as_ref()).count();
    let drift = if drifted == 0 { String::new() } else { format!("; {drifted} with drift") };
    Some(format!("{} of {} in sync{rest}{drift}", tasks.len() - behind, tasks.len()))
}

/// The paragraphs, each after an empty line. Empty if nothing needs a person.
pub(super) fn render(tasks: &[ClusterTaskBody], now: DateTime<FixedOffset>, color: Color) -> String {
    let behind = groups(tasks).into_iter().map(|group| (group.len(), paragraph(&group, now, color)));
    let held = tasks.iter().map(|task| (1, holds(std::slice::from_ref(task), color)));
    let (mut screen, mut left_out) = (StatusOutput { text: String::new(), color }, 0);
    for (count, text) in behind.chain(held).filter(|(_, text)| !text.is_empty()) {
        if screen.text.lines().count() < LINES_MAX {
            screen.text.push_str(&text);
        } else {
            left_out += count;
        }
    }
    if left_out > 0 {
        screen.line(
            "More",
            Style::Bad,
            &format!("{left_out} more to look at: `quorate task list` has each with its reason"),
        );
    }
    screen.text
}

type Group<'a> = Vec<(&'a ClusterTaskBody, &'a SyncBody)>;

/// Problems that only a person can end come first, then the larger groups. The oldest task leads its group.
fn groups(tasks: &[ClusterTaskBody]) -> Vec<Group<'_>> {
    let mut groups: BTreeMap<_, Group<'_>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| is_urgent(task)) {
        let (Some(behind), Some(reason)) = (sync::behind(task), sync::reason(task)) else { continue };
        let words = |text| without_name(text, &task.name);
        groups.entry((&reason.name, words(&reason.text), error(task).map(words))).or_default().push((task, behind));
    }
    let mut groups: Vec<Group<'_>> = groups.into_values().collect();
    for group in &mut groups {
        group.sort_by_key(|(_, sync)| sync.since.as_deref());
    }
    groups.sort_by_key(|group| Reverse((group[0].1.needs_person, group.len())));
    groups
}

/// The words of a text, but for the name of its task.
fn without_name<'a>(text: &'a str, name: &str) -> Vec<&'a str> {
    text.split(|it: char| !it.is_alphanumeric() && it != '-' && it != '_').filter(|word| *word != name).collect()
}

/// The line that says most about the failure of the newest run: Terraform's first error, or else the last line.
fn error(task: &ClusterTaskBody) -> Option<&str> {
    let newest = task.events.iter().find(|run| run.outcome != "interrupted")?;
    let mut lines = last_attempt(newest.error.as_deref().filter(|_| !newest.success)?).lines().map(str::trim);
    lines.clone().find(|line| line.starts_with("Error: ")).or_else(|| lines.rfind(|line| !line.is_empty()))
}

/// As in CTS, the error of a run with retries quotes that of each attempt, the newest first.
fn last_attempt(error: &str) -> &str {
    let Some((_, rest)) = error.strip_prefix("retry attempt #").and_then(|it| it.split_once(" failed '")) else {
        return error;
    };
    rest.split_once("': retry attempt #").map_or(rest.strip_suffix('\'').unwrap_or(rest), |(newest, _)| newest)
}

fn paragraph(group: &Group<'_>, now: DateTime<FixedOffset>, color: Color) -> String {
    let ((first, behind), width) = (group[0], WIDTH - INDENT);
    let mut lines = sync::explain(&format!("{} is ", first.name), behind, width, now);
    lines.extend(error(first).into_iter().flat_map(|error| wrap(&format!("Last error: {}", clean(error)), width, 2)));
    if let [_, others @ ..] = &group[..]
        && !others.is_empty()
    {
        let names: Vec<&str> = others.iter().take(NAMED_MAX).map(|(task, _)| task.name.as_str()).collect();
        let more = others.len() - names.len();
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        lines.extend(wrap(&clean(&format!("The same for {}{more}", names.join(", "))), width, usize::MAX));
    }
    let is_held = sync::reason(first).is_some_and(|reason| reason.name == "held");
    let mut screen = StatusOutput { text: "\n".to_owned(), color };
    screen.lines(if is_held { "Held" } else { "Behind" }, sync::style(behind), &lines);
    screen.text
}
