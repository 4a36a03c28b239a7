//! `quorate task outputs`: prints a task's Terraform outputs.

use clap::Args;
use quorate_api::bodies::{OutputBody, OutputsBody};
use quorate_api::endpoints::GET_OUTPUTS;
use quorate_core::definition::spec::REDACTED;

use super::names::single_task_name;
use crate::cli::address::Address;
use crate::cli::client::Client;
use crate::cli::color::clean;
use crate::cli::output::{Failure, pretty, print_stdout};

/// Flags of `task outputs`.
#[derive(Debug, Args)]
pub(in crate::cli) struct OutputsArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

/// Prints each output as `name = value`, with the value as JSON.
pub(super) fn outputs(args: &OutputsArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "outputs")?;
    let client = Client::new(&args.address)?;
    let value = client.call(GET_OUTPUTS.with_path_param(name))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    let OutputsBody { outputs, .. } = client.deserialize(&value)?;
    let format_output = |(name, OutputBody { value, sensitive })| {
        clean(&format!("{name} = {}", if sensitive { REDACTED.to_owned() } else { value.to_string() })) + "\n"
    };
    let text: String = outputs.into_iter().map(format_output).collect();
    print_stdout(if text.is_empty() { "The module has no outputs.\n" } else { &text })
}
