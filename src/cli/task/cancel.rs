//! `quorate task cancel`: cancels a task's active run and waits for it to exit.

use std::time::Duration;

use clap::Args;
use quorate_api::bodies::{ActivityState, ClusterTaskBody, ClusterTasksBody};
use quorate_api::endpoints::{CANCEL_TASK, GET_CLUSTER_TASKS};
use quorate_base::clock;
use quorate_core::task::report::RunResult;
use serde::Deserialize;

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::output::{Failure, print_stdout};
use super::names::single_task_name;

/// The polling interval for the run's status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Extra time after the grace period, to allow for SIGKILL, the journal write and a failover.
const WAIT_AFTER_GRACE: Duration = Duration::from_secs(30);

/// Flags of `task cancel`.
#[derive(Debug, Args)]
pub(in super::super) struct CancelArgs {
    #[command(flatten)]
    address: Address,
    /// Send SIGKILL immediately. Terraform will not be able to save its state
    #[arg(long)]
    force: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct CancelResponse {
    run: Run,
    ends_within: String,
    message: String,
}

#[derive(Debug, Deserialize)]
struct Run {
    id: String,
}

pub(super) fn cancel(args: &CancelArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "cancel")?;
    let client = Client::new(&args.address)?;
    let display_name = clean(name);
    let response = client.call(CANCEL_TASK.with_path_param(name).flag("force", args.force));
    let cancellation: CancelResponse = response
        .and_then(|value| client.deserialize(&value))
        .map_err(|error| Failure::new(format!("unable to cancel '{display_name}'\n{error}")))?;
    print_stdout(&format!("==> Canceling '{display_name}': {}\n", clean(&cancellation.message)))?;
    let limit = parse_grace(&cancellation.ends_within).saturating_add(WAIT_AFTER_GRACE);
    let started_at = clock::now().mono;
    while clock::now().mono.saturating_sub(started_at) < limit {
        if let Some(outcome) = fetch_outcome(&client, name, &cancellation.run.id)? {
            return print_stdout(&format!("==> '{display_name}' cancel complete! {outcome}\n"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::new(format!(
        "the run of '{display_name}' was canceled, but has not exited yet\nuse 'task show' to check its status"
    )))
}

/// Describes the run's outcome. Returns `None` if the run is still active or the outcome is unknown.
fn fetch_outcome(client: &Client, name: &str, run_id: &str) -> Result<Option<String>, Failure> {
    let tasks: ClusterTasksBody = match client.fetch(GET_CLUSTER_TASKS) {
        Ok(tasks) => tasks,
        // A leader change may be in progress. The run is terminated regardless.
        Err(ClientError::Api { status, .. }) if status.is_server_error() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    if tasks.stale_since.is_some() {
        return Ok(None);
    }
    if tasks.trials.iter().any(|trial| trial == run_id) {
        return Ok(None);
    }
    let task = tasks.tasks.iter().find(|task| task.name == name);
    Ok(task.map_or_else(|| Some("The task no longer exists.".to_owned()), |task| describe_outcome(task, run_id)))
}

fn describe_outcome(task: &ClusterTaskBody, run_id: &str) -> Option<String> {
    if let Some(event) = task.events.iter().find(|event| event.id == run_id) {
        return Some(match event.outcome.known() {
            Some(RunResult::Success) => "The run had already finished successfully.".to_owned(),
            _ => format!("The run ended: {}.", clean(event.error.as_deref().unwrap_or(event.outcome.as_str()))),
        });
    }
    let has_ended =
        !task.activity.state.is_any(&[ActivityState::Running, ActivityState::Retrying, ActivityState::Waiting]);
    // A held task waits for its release, not for this run.
    let is_held = task.activity.state == ActivityState::Waiting && task.is_held();
    (has_ended || is_held).then(|| "The run finished.".to_owned())
}

/// Parses a grace period from the agent, such as `1m30s`.
fn parse_grace(text: &str) -> Duration {
    quorate_core::definition::duration::parse(text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::super::status::samples::sample_tasks;
    use super::*;

    #[test]
    fn a_cancelled_run_is_finished_when_it_has_an_event_or_the_task_is_idle() {
        let mut tasks = sample_tasks().tasks;
        assert_eq!(describe_outcome(&tasks[3], "8f0c"), None, "it runs");
        assert_eq!(describe_outcome(&tasks[2], "8f0c").as_deref(), Some("The run finished."));
        let event = &mut tasks[1].events[0];
        (event.outcome, event.error) = (RunResult::Cancelled.into(), Some("cancelled by a".to_owned()));
        assert_eq!(describe_outcome(&tasks[1], "8f0c").as_deref(), Some("The run ended: cancelled by a."));
        assert_eq!(parse_grace("1m30s"), Duration::from_secs(90));
    }
}
