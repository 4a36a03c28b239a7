//! `admin/env`: the shell variables that point the CLI at the cluster.

use std::path::Path;

use quorate_cluster::collections::Sort as _;
use quorate_core::state::shell_quote;

const ADDRESS: &str = "export QUORATE_HTTP_ADDR=";
const ALL_ADDRESSES: &str = "export QUORATE_HTTP_ADDRS=";

/// Renders a new environment file from the URLs of all `agents`.
pub(super) fn create(agents: &[String], ca_path: &Path) -> String {
    format!(
        "# Source this file in your shell, and also set QUORATE_TOKEN. Any agent can serve \
         requests.\n{ADDRESS}{}\n{ALL_ADDRESSES}{}\nexport QUORATE_CACERT={}\n",
        shell_quote(agents.first().map_or("", String::as_str)),
        quote_list(agents),
        shell_quote(&ca_path.to_string_lossy())
    )
}

/// Updates the agent list, preserving the operator's edits. `QUORATE_HTTP_ADDR` changes only if it points to a removed
/// agent: one that the file lists, or one of `initial_members` if the file has no list.
pub(super) fn update(text: &str, agents: &[String], initial_members: &[String]) -> String {
    let Some(first_agent) = agents.first() else { return text.to_owned() };
    let existing_list = text.lines().find_map(|line| assigned_value(line, ALL_ADDRESSES));
    let previous: Vec<String> =
        existing_list.map_or_else(|| initial_members.to_vec(), |list| list.split(',').map(str::to_owned).collect());
    let was_removed = |url: &str| previous.iter().any(|it| it == url) && agents.iter().all(|it| it != url);
    // Preserve the order, so that the command is idempotent.
    let mut ordered = agents.to_vec();
    ordered.stable_sort_by_key(|url| previous.iter().position(|it| it == url).unwrap_or(usize::MAX));
    let list_line = format!("{ALL_ADDRESSES}{}", quote_list(&ordered));
    let update_line = |line: &str| {
        if line.starts_with(ALL_ADDRESSES) {
            list_line.clone()
        } else if assigned_value(line, ADDRESS).is_some_and(was_removed) {
            format!("{ADDRESS}{}", shell_quote(first_agent))
        } else {
            line.to_owned()
        }
    };
    let mut lines: Vec<String> = text.lines().map(update_line).collect();
    lines.extend(existing_list.is_none().then_some(list_line));
    lines.join("\n") + "\n"
}

fn quote_list(urls: &[String]) -> String {
    let list = urls.join(",");
    if urls.iter().all(|url| shell_quote(url) == *url) { list } else { shell_quote(&list) }
}

fn assigned_value<'a>(line: &'a str, assignment: &str) -> Option<&'a str> {
    Some(line.strip_prefix(assignment)?.trim_end().trim_matches(['\'', '"']))
}
