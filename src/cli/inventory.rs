//! `quorate inventory`: shows and refreshes inventories.

use clap::{Args, Subcommand};
use quorate_api::bodies::{InventoryBody, UnmatchedNameBody};
use quorate_api::endpoints::{GET_INVENTORY, REFRESH_INVENTORY};
use serde_json::{Map, Value, json};

use super::address::Address;
use super::client::Client;
use super::color::clean;
use super::output::{Failure, pretty, print_stdout};
use super::table::{Table, plain};
use super::time;
use super::view::View;
use crate::cli::time::LocalTime;

/// Subcommands of `inventory`.
#[derive(Debug, Subcommand)]
pub(super) enum InventoryCommand {
    /// Show the service instances from an inventory (a non-Consul source) and when it was last polled successfully
    Show(InventoryArgs),
    /// Poll an inventory immediately and wait for the result
    Refresh(InventoryArgs),
}

/// Flags of `inventory show` and `inventory refresh`.
#[derive(Debug, Args)]
pub(super) struct InventoryArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Name of the inventory block in the configuration
    #[arg(value_name = "NAME")]
    name: String,
}

pub(super) fn run(command: &InventoryCommand) -> Result<(), Failure> {
    let (InventoryCommand::Show(args) | InventoryCommand::Refresh(args)) = command;
    // The inventory's own timeout limits a poll.
    let client = Client::without_timeout(&args.address)?;
    let endpoint = if matches!(command, InventoryCommand::Show(_)) { GET_INVENTORY } else { REFRESH_INVENTORY };
    let mut body: InventoryBody = client.fetch(endpoint.with_path_param(&args.name))?;
    while let Some(cursor) = body.next {
        let page: InventoryBody = client.fetch(GET_INVENTORY.with_path_param(&args.name).with("after", cursor))?;
        body.instances.get_or_insert_default().extend(page.instances.unwrap_or_default());
        body.next = page.next;
    }
    print_stdout(&if args.json { pretty(&json!(body)) } else { render(&body) })
}

fn render(body: &InventoryBody) -> String {
    let (name, now) = (clean(&body.name), LocalTime::now());
    let mut text = match body.last_answer.as_ref().and_then(|polled_at| time::parse(polled_at)) {
        Some(polled_at) => {
            let plural = if body.count == 1 { "" } else { "s" };
            format!(
                "Inventory '{name}' has {} instance{plural}. Last answer: {}\n",
                body.count,
                time::format_time(polled_at, now)
            )
        }
        None => format!("Inventory '{name}' has not responded yet.\n"),
    };
    if let Some(error) = &body.error {
        text.extend(["The last poll failed: ", &clean(error), "\n"]);
    }
    for warning in &body.warnings {
        text.extend(["Warning: ", &clean(warning), "\n"]);
    }
    if let Some(instances) = body.instances.as_ref().filter(|list| !list.is_empty()) {
        text.extend(["\n", &instance_table(instances)]);
    }
    if !body.left_out.is_empty() {
        text.extend(["\n", &skipped_table(body)]);
    }
    text
}

fn skipped_table(body: &InventoryBody) -> String {
    let mut table = Table::new(&["LEFT OUT", "REASON"]);
    for it in &body.left_out {
        table.row(vec![plain(&it.entry), plain(&it.reason)]);
    }
    let text = table.render(View::detect());
    match body.left_out_count.saturating_sub(body.left_out.len()) {
        0 => text,
        omitted => format!("{text}and {omitted} more\n"),
    }
}

fn instance_table(instances: &[Map<String, Value>]) -> String {
    let mut table = Table::new(&["SERVICE", "ID", "ADDRESS", "PORT", "STATUS", "NODE"]);
    for instance in instances {
        let cells = ["name", "id", "address", "port", "status", "node"].map(|field| match instance.get(field) {
            Some(Value::String(text)) => plain(text),
            other => plain(other.map_or_default(ToString::to_string)),
        });
        table.row(cells.into());
    }
    table.render(View::detect())
}

/// Returns the `task show` warning for names that match nothing, or an empty string if there are none.
pub(super) fn unmatched_warning(names: &[UnmatchedNameBody]) -> String {
    let describe = |it: &UnmatchedNameBody| {
        let suggestion = it.nearest.as_ref().map_or_default(|name| format!(" (did you mean {name:?}?)"));
        format!("{:?} matches nothing in inventory {:?}{suggestion}", it.name, it.inventory)
    };
    names.iter().map(describe).collect::<Vec<_>>().join("; ")
}
