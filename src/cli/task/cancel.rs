//! `quorate task cancel`: ends the current run of a task and waits for its end.

use std::time::Duration;

use clap::Args;
use quorate_api::bodies::{ClusterTaskBody, ClusterTasksBody};
use quorate_api::endpoints::{CANCEL_TASK, GET_CLUSTER_TASKS};
use quorate_base::clock;
use serde::Deserialize;

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::output::{Failure, print_stdout};
use super::names::one_name;

/// Interval of the requests for the state of the run.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Extra time after the grace of a run: for SIGKILL, the journal, and a failover.
const WAIT_AFTER_GRACE: Duration = Duration::from_secs(30);

/// Flags of `task cancel`.
#[derive(Debug, Args)]
pub(in super::super) struct CancelArgs {
    #[command(flatten)]
    address: Address,
    /// Send SIGKILL at once; Terraform then cannot write its state
    #[arg(long)]
    force: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Cancelled {
    run: Run,
    ends_within: String,
    message: String,
}

#[derive(Debug, Deserialize)]
struct Run {
    id: String,
}

pub(super) fn cancel(args: &CancelArgs) -> Result<(), Failure> {
    let name = one_name(&args.names, "cancel")?;
    let client = Client::new(&args.address)?;
    let shown = clean(name);
    let answer = client.call(CANCEL_TASK.of(name).flag("force", args.force));
    let cancelled: Cancelled = answer
        .and_then(|value| client.typed(&value))
        .map_err(|error| Failure::new(format!("unable to cancel '{shown}'\n{error}")))?;
    print_stdout(&format!("==> Cancelling '{shown}': {}\n", clean(&cancelled.message)))?;
    let limit = grace(&cancelled.ends_within).saturating_add(WAIT_AFTER_GRACE);
    let begun = clock::now().mono;
    while clock::now().mono.saturating_sub(begun) < limit {
        if let Some(outcome) = outcome(&client, name, &cancelled.run.id)? {
            return print_stdout(&format!("==> '{shown}' cancel complete! {outcome}\n"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::new(format!(
        "the run of '{shown}' is cancelled, but has not ended yet\n'task show' shows when it has ended"
    )))
}

/// The outcome of the run; `None`: it still runs, or the outcome is unknown.
fn outcome(client: &Client, name: &str, run: &str) -> Result<Option<String>, Failure> {
    let tasks: ClusterTasksBody = match client.fetch(GET_CLUSTER_TASKS) {
        Ok(tasks) => tasks,
        // The leadership may be changing. The run ends anyway.
        Err(ClientError::Refusal { status, .. }) if status.is_server_error() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    if tasks.stale_since.is_some() {
        return Ok(None);
    }
    if tasks.trials.iter().any(|trial| trial == run) {
        return Ok(None);
    }
    let task = tasks.tasks.iter().find(|task| task.name == name);
    Ok(task.map_or_else(|| Some("The task does not exist any more.".to_owned()), |task| end_of(task, run)))
}

fn end_of(task: &ClusterTaskBody, run: &str) -> Option<String> {
    if let Some(event) = task.events.iter().find(|event| event.id == run) {
        return Some(match event.outcome.as_str() {
            "success" => "The run had already ended successfully.".to_owned(),
            _ => format!("The run ended: {}.", clean(event.error.as_deref().unwrap_or(&event.outcome))),
        });
    }
    let over = !matches!(task.activity.state.as_str(), "running" | "retrying" | "waiting");
    over.then(|| "The run has ended.".to_owned())
}

/// `1m30s`, as the agent writes it.
fn grace(text: &str) -> Duration {
    quorate_core::definition::duration::parse(text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::super::status::samples::sample_tasks;
    use super::*;

    #[test]
    fn the_end_of_a_run_is_its_event_or_that_nothing_runs() {
        let mut tasks = sample_tasks().tasks;
        assert_eq!(end_of(&tasks[3], "8f0c"), None, "it runs");
        assert_eq!(end_of(&tasks[2], "8f0c").as_deref(), Some("The run has ended."));
        let event = &mut tasks[1].events[0];
        (event.outcome, event.error) = ("cancelled".to_owned(), Some("cancelled by a".to_owned()));
        assert_eq!(end_of(&tasks[1], "8f0c").as_deref(), Some("The run ended: cancelled by a."));
        assert_eq!(grace("1m30s"), Duration::from_secs(90));
    }
}
