//! Renders a task's dependency chain and shows where it is blocked.

use std::collections::BTreeMap;

use quorate_api::bodies::ChainLink;

use crate::cli::status::{summary, sync};
use crate::cli::table::{Table, cell, plain};
use crate::cli::view::View;

/// One row for each task, with one arrow for each step from the start of the chain.
pub(super) fn render(chain: &[ChainLink], shown_task: &str, view: View) -> String {
    if chain.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["CHAIN", "STATUS", "DEPENDS ON"]);
    let mut depths = BTreeMap::<&String, usize>::new();
    for link in chain {
        let before = link.after.iter().chain(&link.outputs_of).filter_map(|name| depths.get(name)).max();
        let depth = before.map_or(0, |depth| depth + 1);
        depths.insert(&link.name, depth);
        let links = [("after", &link.after), ("outputs of", &link.outputs_of)];
        let links = links.iter().filter(|(_, names)| !names.is_empty());
        let links: Vec<String> = links.map(|(how, names)| format!("{how} {}", names.join(", "))).collect();
        let state = cell(summary::style(&link.summary.status), link.summary.status.label());
        table.row(vec![plain("-> ".repeat(depth) + &link.name), state, plain(links.join("; "))]);
        if let Some(reason) = link.sync.reason.as_ref().filter(|_| link.name != shown_task) {
            let style = sync::style(&link.sync);
            let error = link.summary.error.as_ref().map_or_default(|error| format!(": {error}"));
            let advice = &reason.advice;
            table.note(style, &format!("{}{error}", advice.reason), usize::MAX);
            table.lines(style, sync::step_lines(advice));
        }
    }
    format!("\n{}", table.render(view))
}
