//! Follows a requested run until it finishes or needs an operator, including across leader changes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::Endpoint;
use quorate_api::bodies::{ActivityState, ClusterTaskBody, ClusterTasksBody, NextBody, OpenEnum, RunBody, Runs};
use quorate_api::endpoints::{GET_CLUSTER_TASKS, GET_RUNS};
use quorate_base::clock;
use quorate_core::task::report::RunResult;
use quorate_core::task::{ObstacleKind, Trigger};
use serde_json::Value;

use super::logs;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::color::{clean, clean_lines};
use crate::cli::interrupt::InterruptWarning;
use crate::cli::output::{Failure, print_stderr};
use crate::cli::status::sync;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to keep following a run while no leader responds.
pub(super) const OUTAGE_MAX: Duration = Duration::from_mins(1);
/// The maximum number of consecutive polls that find the task idle with no result. A restore, for example, drops
/// requests.
const IDLE_POLLS_MAX: u32 = 50;

/// A run that the leader has accepted.
pub(super) struct RequestedRun {
    pub(super) response: Value,
    _interrupt_warning: InterruptWarning,
}

impl RequestedRun {
    /// Sends the request for a run of this task.
    pub(super) fn send(client: &Client, name: &str, endpoint: Endpoint) -> Result<Self, ClientError> {
        Ok(Self { response: client.call(endpoint)?, _interrupt_warning: InterruptWarning::new(name) })
    }
}

/// Whether a run does the task's regular work.
pub(super) fn is_regular(run: &RunBody) -> bool {
    !matches!(
        run.trigger.as_deref().and_then(Trigger::parse),
        Some(Trigger::DriftCheck | Trigger::Terraform | Trigger::Destroy)
    )
}

/// Whether a run has a final outcome. An interrupted run does not, because it is retried.
pub(super) fn is_finished(run: &RunBody) -> bool {
    run.outcome.is_some() && !run.has_outcome(RunResult::Interrupted)
}

/// Waits for the run that serves the request.
pub(super) fn follow(
    client: &Client,
    name: &str,
    requested_run: &RequestedRun,
    print_logs: bool,
) -> Result<RunBody, Failure> {
    let (mut printed_logs, mut last_wait_reason, mut idle_polls) = (BTreeSet::new(), None, 0);
    let mut deadline = clock::now().mono + OUTAGE_MAX;
    let to_failure = |reason: String| Failure::new(format!("the run of '{}' was requested, but {reason}", clean(name)));
    loop {
        // The task is read first: if it was idle, the list has every run up to then.
        let poll_result = fetch_task(client, name)
            .and_then(|task| Ok((task, fetch_runs(client, name, requested_run.response["request"].as_str())?)));
        let (task, runs) = match poll_result {
            Ok((task, Runs { stale_since: None, runs, .. })) => (task, runs),
            _ if clock::now().mono < deadline
                && !poll_result.as_ref().is_err_and(ClientError::is_connection_refused) =>
            {
                client.try_another_agent();
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            Ok(_) => return Err(to_failure("its result is unknown\nthe cluster has no leader".to_owned())),
            Err(error) => return Err(to_failure(format!("its result is unknown\n{error}"))),
        };
        let Some(task) = task else { return Err(to_failure("the task no longer exists".to_owned())) };
        let matching_run =
            runs.iter().rfind(|run| is_finished(run)).or_else(|| runs.iter().find(|run| run.outcome.is_none()));
        let finished_run = matching_run.filter(|run| is_finished(run));
        if let Some(run) =
            matching_run.filter(|run| print_logs && run.log.is_some() && printed_logs.insert(run.id.clone()))
        {
            // Report the result even if the log cannot be read.
            if let Err(failure) = logs::print_log(client, &run.id, name, true) {
                failure.print_stderr();
            }
        }
        deadline = clock::now().mono + OUTAGE_MAX;
        idle_polls = if task.activity.state == ActivityState::Idle { idle_polls + 1 } else { 0 };
        match (finished_run, task.activity.state.known()) {
            (Some(run), _) => return Ok(run.clone()),
            (None, Some(ActivityState::Idle)) if !task.enabled => {
                return Err(to_failure("the task was disabled".to_owned()));
            }
            (None, Some(ActivityState::Idle)) if idle_polls > IDLE_POLLS_MAX => {
                return Err(to_failure("no run matches the request: see 'task show'".to_owned()));
            }
            (None, Some(ActivityState::Waiting)) => {
                let reason = describe(&task).or(task.activity.why).unwrap_or_default();
                let reason = clean_lines(&reason);
                if task.next.as_ref().is_some_and(NextBody::ends_wait) {
                    return Err(to_failure(format!("it needs an operator. The request stays pending\n{reason}")));
                }
                if last_wait_reason.as_ref() != Some(&reason) {
                    print_stderr(&format!("==> Task '{}' is pending: {}", clean(name), reason.replace('\n', "\n    ")));
                    last_wait_reason = Some(reason);
                }
            }
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Formats why a task waits, and the commands that end the wait.
fn describe(task: &ClusterTaskBody) -> Option<String> {
    let advice = task.next_advice()?;
    Some(format!("{}: {}", advice.cause.as_ref()?, sync::with_steps(&advice)))
}

/// Fails if a task's latest revision is still rejected after the given run. In that case the previous revision serves
/// the request, so this waits for that run first.
pub(super) fn check_not_rejected(client: &Client, name: &str, attempted_run: &RunBody) -> Result<(), Failure> {
    loop {
        let Some(task) = fetch_task(client, name)? else { return Ok(()) };
        let Some(rejection) = task.obstacles.iter().find(|it| it.name == ObstacleKind::RevisionRejected) else {
            return Ok(());
        };
        let runs = fetch_runs(client, name, None)?.runs;
        // A run has a revision only if the revision is valid.
        let serving_run = if attempted_run.revision.is_some() {
            Some(attempted_run)
        } else {
            runs.iter().take_while(|run| run.id != attempted_run.id).filter(|run| is_finished(run)).last()
        };
        let is_stuck = task.obstacles.iter().any(|it| it != rejection && (it.chosen || it.command.is_some()));
        if serving_run.is_some()
            || task.activity.state == ActivityState::Idle
            || task.activity.state == ActivityState::Waiting && is_stuck
        {
            let result = serving_run.and_then(|run| run.outcome.as_ref()).map_or("it has not run", OpenEnum::as_str);
            return Err(Failure::new(format!(
                "the latest revision of '{}' was rejected and not applied\n{}\nThe run with the earlier \
                 revision: {result}",
                clean(name),
                rejection.text
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn fetch_runs(client: &Client, name: &str, handle: Option<&str>) -> Result<Runs, ClientError> {
    client.fetch(GET_RUNS.with("limit", 1000).with("task", name).with_optional("request", handle))
}

/// Fetches a task and its current activity. Returns `None` if the task does not exist.
pub(in crate::cli) fn fetch_task(client: &Client, name: &str) -> Result<Option<ClusterTaskBody>, ClientError> {
    let tasks: ClusterTasksBody = client.fetch(GET_CLUSTER_TASKS.with("task", name))?;
    Ok(tasks.tasks.into_iter().find(|task| task.name == name))
}
