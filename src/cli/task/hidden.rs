//! `quorate task accept-hidden`: for rights that were taken from Consul's token on purpose.

use clap::Args;
use quorate_api::endpoints::ACCEPT_HIDDEN;

use super::super::address::Address;
use super::super::client::Client;
use super::super::color::clean;
use super::super::confirm::Approval;
use super::super::output::{Failure, print_stdout};
use super::names::one_name;

/// Flags of `task accept-hidden`.
#[derive(Debug, Args)]
pub(in super::super) struct AcceptArgs {
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn accept(args: &AcceptArgs) -> Result<(), Failure> {
    let name = one_name(&args.names, "accept-hidden")?;
    let (client, shown) = (Client::new(&args.address)?, clean(name));
    let question = format!(
        "==> '{shown}', and each task with the same queries, will run without the data that Consul hides\n    from the \
         leader. They will remove what they have made for it. Do you want that?"
    );
    if !args.approval.given(&question, "accepting hidden data for", name)? {
        return Ok(());
    }
    let answer = client.call(ACCEPT_HIDDEN.of(name));
    answer.map_err(|error| Failure::new(format!("unable to accept hidden data for '{shown}'\n{error}")))?;
    print_stdout(&format!("==> '{shown}' goes on with what the leader's token may read\n"))
}
