//! Shows what `task run -override-guard` would remove.

use quorate_api::bodies::{CauseBody, RemovalBody};
use quorate_api::endpoints::GET_REMOVAL;
use quorate_core::task::ChangedKind;

use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::color::clean;

/// Returns `None` if the leader has release 0.9.0, which takes the path for a task name. The override itself reports a missing
/// permission.
pub(super) fn fetch(client: &Client, task: &str) -> Result<Option<RemovalBody>, ClientError> {
    match client.fetch(GET_REMOVAL.with_path_param(task)) {
        Err(ClientError::Api { status, .. })
            if matches!(status.as_u16(), 400 | 403 | 404) && super::fetch_task(client, task)?.is_some() =>
        {
            Ok(None)
        }
        response => response.map(Some),
    }
}

/// Describes a removal in lines without indentation.
pub(super) fn describe(task: &str, removal: Option<&RemovalBody>) -> String {
    let Some(RemovalBody { entries, total, ends_wait, .. }) = removal else {
        return format!(
            "The leader does not list what the override removes. See `quorate task inspect {}`.",
            clean(task)
        );
    };
    let mut lines = vec![match total {
        0 => "The override removes nothing.".to_owned(),
        1 => "The override removes 1 entry:".to_owned(),
        _ => format!("The override removes {total} entries:"),
    }];
    lines.extend(entries.iter().map(|entry| format!("  - {}", clean(&describe_entry(entry)))));
    match total.saturating_sub(entries.len()) {
        0 => {}
        count if entries.is_empty() => lines.push(format!("  {count} that this leader cannot name")),
        count => lines.push(format!("  and {count} more")),
    }
    if *ends_wait {
        lines.push(
            "It ends the wait for the entries that Consul lost, also for other tasks with the same query.".to_owned(),
        );
    }
    lines.join("\n")
}

fn describe_entry(CauseBody { kind, name, address, .. }: &CauseBody) -> String {
    match address {
        Some(address) => format!("{name} {address}"),
        None if kind == ChangedKind::Key.as_str() => format!("key {name}"),
        None => format!("service {name}"),
    }
}
