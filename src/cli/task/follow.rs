//! Follows a requested run until it finishes or needs an operator, including across leader changes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::Endpoint;
use quorate_api::bodies::{ActivityState, ClusterTaskBody, ClusterTasksBody, NextBody, OpenEnum, RunBody, Runs};
use quorate_api::endpoints::{GET_CLUSTER_TASKS, GET_RUNS};
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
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
    /// The fallback search, used if the response has no request handle.
    search: Option<RunSearch>,
    _interrupt_warning: InterruptWarning,
}

impl RequestedRun {
    /// Sends the request for a run of this task.
    pub(super) fn send(client: &Client, name: &str, endpoint: Endpoint) -> Result<Self, ClientError> {
        let earlier_runs = fetch_runs(client, name, None)?.runs;
        let response = client.call(endpoint)?;
        let search = response["request"].is_null().then(|| RunSearch::after(&earlier_runs));
        Ok(Self { response, search, _interrupt_warning: InterruptWarning::new(name) })
    }

    /// The run that has served the request, or else the one that is serving it.
    fn find_run<'a>(&self, runs: &'a [RunBody], is_idle: bool) -> Option<&'a RunBody> {
        let is_active = |run: &&RunBody| run.outcome.is_none();
        match &self.search {
            None => runs.iter().rfind(|run| is_finished(run)).or_else(|| runs.iter().find(is_active)),
            Some(search) => search.result(runs, is_idle).or_else(|| search.new_runs(runs).find(is_active)),
        }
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
        let matching_run = requested_run.find_run(&runs, task.activity.state == ActivityState::Idle);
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
                let reason = task.next.as_ref().and_then(describe).or(task.activity.why).unwrap_or_default();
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
fn describe(next: &NextBody) -> Option<String> {
    Some(format!("{}: {}", next.cause.as_ref()?, sync::with_commands(next)))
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

/// Infers which run serves a request. A leader whose cluster version is below 7 returns no request handle.
struct RunSearch {
    /// The runs from before the request.
    earlier_run_ids: BTreeSet<String>,
    /// The run that was active before the request, if any.
    active_run_id: Option<String>,
}

impl RunSearch {
    fn after(earlier_runs: &[RunBody]) -> Self {
        let active_run_id = earlier_runs.iter().find(|run| run.outcome.is_none()).map(|run| run.id.clone());
        Self { earlier_run_ids: earlier_runs.iter().map(|run| run.id.clone()).collect_set(), active_run_id }
    }

    /// Returns the task's regular runs since the request, oldest first.
    fn new_runs<'a>(&self, runs: &'a [RunBody]) -> impl Iterator<Item = &'a RunBody> {
        runs.iter().rev().filter(|run| is_regular(run) && !self.earlier_run_ids.contains(&run.id))
    }

    /// Returns the first requested run that finished without interruption. If there is none and the task is idle, a
    /// retry of the previous run served the request.
    fn result<'a>(&self, runs: &'a [RunBody], is_idle: bool) -> Option<&'a RunBody> {
        let finished_runs = || self.new_runs(runs).filter(|run| is_finished(run));
        let retried_run =
            || runs.iter().filter(|run| is_finished(run)).find(|run| Some(&run.id) == self.active_run_id.as_ref());
        let fallback = || finished_runs().next().or_else(|| retried_run().filter(|run| run.asked_by.is_some()));
        finished_runs().find(|run| run.asked_by.is_some()).or_else(|| fallback().filter(|_| is_idle))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn run(id: &str, outcome: Option<&str>, is_requested: bool) -> RunBody {
        let asked_by = is_requested.then(|| "a token".to_owned());
        RunBody { outcome: outcome.map(OpenEnum::parse), asked_by, ..RunBody::new(id, "web") }
    }

    #[test]
    fn follow_returns_the_result_of_the_requested_run() {
        let search = RunSearch::after(&[run("current", None, false), run("old", Some("success"), true)]);
        let finished_run = |runs: &[RunBody], is_idle| search.result(runs, is_idle).map(|run| run.id.clone());
        let mut runs = vec![run("current", Some("success"), true), run("old", Some("success"), true)];
        assert_eq!(finished_run(&runs, false), None, "it began before the request");
        assert_eq!(finished_run(&runs, true).as_deref(), Some("current"), "nothing follows, so it was its retry");
        runs.insert(0, run("cut", Some("interrupted"), true));
        assert_eq!(finished_run(&runs, false), None);
        runs.insert(0, run("again", Some("failure"), true));
        runs.insert(0, run("later", Some("success"), false));
        assert_eq!(finished_run(&runs, true).as_deref(), Some("again"));
    }
}
