//! `quorate state move` and `state delete`: the state of a task that was renamed or removed.

use clap::Args;
use quorate_api::bodies::{States, TaskState};
use quorate_api::endpoints::{DELETE_STATE, GET_STATE_HISTORY, GET_STATES, MOVE_STATE};

use super::super::address::Address;
use super::super::client::Client;
use super::super::color::clean;
use super::super::confirm::Approval;
use super::super::output::{Failure, pretty, print_stderr, print_stdout};

/// Flags of `state move`.
#[derive(Debug, Args)]
pub(in crate::cli) struct MoveArgs {
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Output in JSON format. The prompt goes to standard error
    #[arg(long)]
    json: bool,
    /// Old name of the task
    #[arg(value_name = "OLD NAME")]
    from: String,
    /// New name of the task
    #[arg(value_name = "NEW NAME")]
    to: String,
}

/// Flags of `state delete`.
#[derive(Debug, Args)]
pub(in crate::cli) struct DeleteArgs {
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Output in JSON format. The prompt goes to standard error
    #[arg(long)]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    task: String,
}

pub(super) fn move_state(args: &MoveArgs) -> Result<(), Failure> {
    let client = Client::without_timeout(&args.address)?;
    let (from, to) = (clean(&args.from), clean(&args.to));
    let destination = client.fetch::<TaskState>(GET_STATE_HISTORY.with_path_param(&args.to));
    let question = format!(
        "==> '{to}' has a state. Do you want to replace it with the state of '{from}'?\n     - This fails if the existing state has resources of its own.\n"
    );
    let would_overwrite = destination.is_ok_and(|destination| destination.state.current.is_some());
    if would_overwrite
        && !args.approval.confirm_plan("", &question, &format!("moving the state of '{from}'"), args.json)?
    {
        return Ok(());
    }
    let response = client
        .call(MOVE_STATE.with_path_param(&args.from).with("to", &args.to))
        .map_err(|error| Failure::new(format!("unable to move the state of '{from}'\n{error}")))?;
    if let Some(warning) = response["warning"].as_str() {
        print_stderr(&format!("==> Warning: {}", clean(warning)));
    }
    print_stdout(&if args.json {
        pretty(&response)
    } else {
        format!("==> The state of '{from}' was moved to '{to}'\n")
    })
}

pub(super) fn delete(args: &DeleteArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let task = clean(&args.task);
    let to_failure = |error| Failure::new(format!("unable to delete the state of '{task}'\n{error}"));
    let history = client.call(GET_STATE_HISTORY.with_path_param(&args.task)).map_err(to_failure)?;
    let state = client.deserialize::<TaskState>(&history)?.state;
    let question = format!(
        "==> Do you want to delete the state of '{task}' with all its versions?\n     - This cannot be undone; 'quorate state pull {task}' prints a copy.\n     - Its resources are not destroyed, and will no longer be managed by any task.\n"
    );
    // If there is no state, skip the prompt and let the agent report that.
    let exists = !state.versions.is_empty()
        || !state.errored.is_empty()
        || client.fetch::<States>(GET_STATES).is_ok_and(|list| list.states.iter().any(|it| it.task == args.task));
    if exists && !args.approval.confirm_plan("", &question, &format!("deleting the state of '{task}'"), args.json)? {
        return Ok(());
    }
    let response = client.call(DELETE_STATE.with_path_param(&args.task)).map_err(to_failure)?;
    print_stdout(&if args.json { pretty(&response) } else { format!("==> The state of '{task}' was deleted\n") })
}
