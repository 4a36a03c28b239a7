//! Renders a task's dependency chain and shows where it is blocked.

use std::collections::BTreeMap;

use chrono::{DateTime, FixedOffset};
use quorate_api::bodies::{ChainLink, SyncState};

use crate::cli::color::Style;
use crate::cli::status::{summary, sync};
use crate::cli::table::{Table, WIDTH, cell, plain};
use crate::cli::view::View;

/// One row for each task, with one arrow for each step from the start of the chain.
pub(super) fn render(chain: &[ChainLink], shown_task: &str, now: DateTime<FixedOffset>, view: View) -> String {
    if chain.is_empty() {
        return String::new();
    }
    let (mut table, mut depths) = (
        Table::new(&["CHAIN", if view.is_terminal { "STATUS" } else { "SYNC" }, "DEPENDS ON"]),
        BTreeMap::<&String, usize>::new(),
    );
    for link in chain {
        let before = link.after.iter().chain(&link.outputs_of).filter_map(|name| depths.get(name)).max();
        let depth = before.map_or(0, |depth| depth + 1);
        depths.insert(&link.name, depth);
        let links = [("after", &link.after), ("outputs of", &link.outputs_of)];
        let links = links.iter().filter(|(_, names)| !names.is_empty());
        let links: Vec<String> = links.map(|(how, names)| format!("{how} {}", names.join(", "))).collect();
        let (is_behind, style) = (link.sync.state != SyncState::InSync, sync::style(&link.sync));
        let state = match &link.summary {
            Some(summary) if view.is_terminal => cell(summary::style(&summary.status), summary.status.label()),
            _ if is_behind => cell(style, link.sync.label()),
            _ => cell(Style::Good, "in sync"),
        };
        table.row(vec![plain("-> ".repeat(depth) + &link.name), state, plain(links.join("; "))]);
        if is_behind && !view.is_terminal {
            table.lines(style, sync::explain(&link.sync, link.next.as_ref(), WIDTH - 4, now));
        } else if let Some(reason) = link.sync.reason.as_ref().filter(|_| link.name != shown_task) {
            let error = link.summary.as_ref().and_then(|summary| summary.error.as_ref());
            let error = error.map(|error| format!(": {error}")).unwrap_or_default();
            let advice = reason.advice(link.next.as_ref());
            table.note(style, &format!("{}{error}", advice.text), usize::MAX);
            table.lines(style, sync::command_lines(&advice));
        }
    }
    if !view.is_terminal {
        summary::add_column(&mut table, chain.iter().map(|link| link.summary.as_ref()));
    }
    format!("\n{}", table.render(view))
}
