//! Says how many tasks each agent has prepared, and why not the others.

use std::collections::BTreeMap;

use crate::api::bodies::{MemberHealthBody, StandbyBody};
use crate::cli::color::Style;

/// The most reasons that are shown, and the most names in a list. `-json` has all.
const SHOWN_MAX: usize = 4;

/// The reports of the agents that have something to prepare.
pub(super) fn by_agent(members: &BTreeMap<String, MemberHealthBody>) -> BTreeMap<&str, &StandbyBody> {
    let reports = members.iter().filter_map(|(id, member)| Some((id.as_str(), member.standby.as_ref()?)));
    reports.filter(|(_, report)| report.total() > 0).collect()
}

/// One line with the numbers, and one for each reason.
pub(super) fn lines(members: &BTreeMap<String, MemberHealthBody>) -> Vec<(Style, String)> {
    let mut agents: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut reasons: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for (id, report) in by_agent(members) {
        agents.entry(report.summary()).or_default().push(id);
        for (task, why) in &report.reasons {
            reasons.entry((id, why)).or_default().push(task);
        }
    }
    let numbers: Vec<String> = agents.iter().map(|(summary, ids)| format!("{}: {summary}", listed(ids))).collect();
    let mut lines = Vec::from_iter((!numbers.is_empty()).then(|| (Style::Plain, numbers.join("; "))));
    for ((id, why), tasks) in reasons.iter().take(SHOWN_MAX) {
        lines.push((Style::Warn, format!("{id} is not ready for {}: {why}", listed(tasks))));
    }
    if reasons.len() > SHOWN_MAX {
        lines.push((Style::Warn, format!("`quorate status -json` has all {} reasons", reasons.len())));
    }
    lines
}

fn listed(names: &[&str]) -> String {
    match names.split_at_checked(SHOWN_MAX) {
        Some((first, rest)) if rest.len() > 1 => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
