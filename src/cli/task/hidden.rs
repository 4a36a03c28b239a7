//! `quorate task accept-hidden`: confirms that the Consul token's permissions were reduced on purpose.

use clap::Args;
use quorate_api::endpoints::ACCEPT_HIDDEN;

use super::super::address::Address;
use super::super::client::Client;
use super::super::color::clean;
use super::super::confirm::Approval;
use super::super::output::{Failure, print_stdout};
use super::names::single_task_name;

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
    let name = single_task_name(&args.names, "accept-hidden")?;
    let (client, display_name) = (Client::new(&args.address)?, clean(name));
    let question = format!(
        "==> '{display_name}', and each task with the same queries, will run without the data that Consul hides\n    from the leader. Resources created from that data will be removed. Do you want to continue?"
    );
    if !args.approval.confirm_task(&question, "accepting hidden data for", name)? {
        return Ok(());
    }
    let response = client.call(ACCEPT_HIDDEN.with_path_param(name));
    response.map_err(|error| Failure::new(format!("unable to accept hidden data for '{display_name}'\n{error}")))?;
    print_stdout(&format!("==> '{display_name}' will continue with the data that the leader's token can read\n"))
}
