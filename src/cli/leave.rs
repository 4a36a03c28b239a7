//! `quorate leave` and `quorate force-leave`.

use std::io::{BufRead as _, IsTerminal as _};

use clap::Args;
use quorate_api::bodies::{Cluster, ForceLeaveWanted, Left};
use quorate_api::endpoints::{FORCE_LEAVE, GET_CLUSTER, LEAVE};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};

use super::address::Address;
use super::client::Client;
use super::color::clean;
use super::confirm::Approval;
use super::output::{Failure, pretty, print_stdout};

/// Flags of `leave`.
#[derive(Debug, Args)]
pub(super) struct LeaveArgs {
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
}

/// Flags of `force-leave`.
#[derive(Debug, Args)]
pub(super) struct ForceLeaveArgs {
    #[command(flatten)]
    approval: Approval,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    address: Address,
    /// ID of the member to remove
    #[arg(value_name = "ID")]
    id: String,
}

pub(super) fn run_leave(args: &LeaveArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address.pinned())?;
    if !args.approval.is_automatic() && !has_no_input() && !confirm_leave(&client, &args.approval)? {
        return Ok(());
    }
    let value = with_context(client.call(LEAVE), "unable to leave")?;
    let departure: Left = client.deserialize(&value)?;
    print_stdout(&if args.json {
        pretty(&value)
    } else {
        format!(
            "==> {} has left the cluster and is shutting down\n{}",
            clean(&departure.left),
            remaining_voters(&departure)
        )
    })
}

pub(super) fn run_force_leave(args: &ForceLeaveArgs) -> Result<(), Failure> {
    let (client, id) = (Client::new(&args.address)?, clean(&args.id));
    let question = format!(
        "==> Do you want to remove '{id}' from the cluster?\n     - The member must be down. It loses its vote, and a learner may be promoted.\n     - If it restarts, it joins as a learner.\n"
    );
    if !args.approval.confirm(&question, &format!("removing '{id}'"), &format!("removing '{id}' from the cluster"))? {
        return Ok(());
    }
    let response = client.send(FORCE_LEAVE, &json!(ForceLeaveWanted { member: args.id.clone() }));
    let value = with_context(response, &format!("unable to remove '{id}'"))?;
    let departure: Left = client.deserialize(&value)?;
    print_stdout(&if args.json {
        pretty(&value)
    } else {
        format!("==> {id} was removed\n{}", remaining_voters(&departure))
    })
}

/// Describes the remaining voters and the failure tolerance after a member leaves.
fn remaining_voters(departure: &Left) -> String {
    let Some(tolerance) = departure.losses_survived else { return String::new() };
    let warning = departure.warning.as_ref().map_or_default(|text| format!("==> Warning: {}\n", clean(text)));
    format!(
        "    Voters: {}; the cluster {}\n{warning}",
        clean(&departure.voters.join(", ")),
        failure_tolerance(tolerance)
    )
}

/// Describes the failure tolerance, as a phrase that follows "the cluster".
pub(super) fn failure_tolerance(tolerance: usize) -> String {
    match tolerance {
        0 => "survives no more failures".to_owned(),
        1 => "survives 1 more failure".to_owned(),
        _ => format!("survives {tolerance} more failures"),
    }
}

/// Whether standard input is empty and not a terminal. Scripts that predate the prompt run this way, so it is skipped.
fn has_no_input() -> bool {
    let input = std::io::stdin();
    // A program at the other end of a pipe may wait for the question before it answers.
    let max_wait = Timespec { tv_sec: 1, tv_nsec: 0 };
    !input.is_terminal()
        && poll(&mut [PollFd::new(&input, PollFlags::IN)], Some(&max_wait)).is_ok_and(|ready| ready > 0)
        && input.lock().fill_buf().is_ok_and(<[u8]>::is_empty)
}

/// Prompts for confirmation. Shows the agent's ID, in case the address points to the wrong agent.
fn confirm_leave(client: &Client, approval: &Approval) -> Result<bool, Failure> {
    let cluster: Cluster = client.deserialize(&with_context(client.call(GET_CLUSTER), "unable to leave")?)?;
    let agent = clean(&cluster.observed_by);
    let tolerance = cluster.details.as_ref().and_then(|it| it.losses_survived.zip(it.losses_survived_after_leave));
    let tolerance_warning =
        tolerance.filter(|(before, after)| after < before).map_or_else(String::new, |(before, after)| {
            format!("     - The cluster's failure tolerance will drop from {before} to {after}.\n")
        });
    let question = format!(
        "==> Do you want to permanently remove '{agent}' from the cluster?\n     - The agent gives up its vote and shuts down.\n     - To stop it temporarily and keep its vote, stop its process instead.\n{tolerance_warning}"
    );
    approval.confirm(&question, &format!("removing '{agent}'"), &format!("removing '{agent}' from the cluster"))
}

pub(super) fn with_context(
    outcome: Result<Value, super::client_error::ClientError>,
    context: &str,
) -> Result<Value, Failure> {
    outcome.map_err(|error| Failure::new(format!("{context}\n{error}")))
}
