//! Follows a requested run until it finishes, including across leader changes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::Endpoint;
use quorate_api::bodies::{ClusterTaskBody, ClusterTasksBody, RunBody, Runs};
use quorate_api::endpoints::{GET_CLUSTER_TASKS, GET_RUNS};
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::task::{ObstacleKind, Trigger};
use serde_json::Value;

use super::logs;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::color::clean;
use crate::cli::interrupt::StartedRun;
use crate::cli::output::{Failure, print_stderr};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to keep following a run while no leader responds.
pub(super) const OUTAGE_MAX: Duration = Duration::from_mins(1);
/// The maximum number of consecutive polls that find the task idle with no result. A restore, for example, drops
/// requests.
const IDLE_MAX: u32 = 50;

/// A run that the leader has accepted.
pub(super) struct RequestedRun {
    pub(super) response: Value,
    /// The fallback search, used if the response has no request handle.
    search: Option<Search>,
    _started: StartedRun,
}

impl RequestedRun {
    /// Sends the request for a run of this task.
    pub(super) fn send(client: &Client, name: &str, endpoint: Endpoint) -> Result<Self, ClientError> {
        let before = runs(client, name, None)?.runs;
        let answer = client.call(endpoint)?;
        let search = answer["request"].is_null().then(|| Search::after(&before));
        Ok(Self { response: answer, search, _started: StartedRun::new(name) })
    }

    /// The run that has served the request, or else the one that is serving it.
    fn run<'a>(&self, runs: &'a [RunBody], is_idle: bool) -> Option<&'a RunBody> {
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
    run.outcome.as_deref().is_some_and(|outcome| outcome != "interrupted")
}

/// Waits for the run that serves the request.
pub(super) fn follow(
    client: &Client,
    name: &str,
    requested: &RequestedRun,
    prints_logs: bool,
) -> Result<RunBody, Failure> {
    let (mut printed, mut told, mut idle) = (BTreeSet::new(), None, 0);
    let mut deadline = clock::now().mono + OUTAGE_MAX;
    let lost = |why: String| Failure::new(format!("the run of '{}' was requested, but {why}", clean(name)));
    loop {
        // The task is read first: if it was idle, the list has every run up to then.
        let look = current(client, name)
            .and_then(|task| Ok((task, runs(client, name, requested.response["request"].as_str())?)));
        let (task, runs) = match look {
            Ok((task, Runs { stale_since: None, runs, .. })) => (task, runs),
            _ if clock::now().mono < deadline && !look.as_ref().is_err_and(ClientError::is_connection_refused) => {
                client.try_another_agent();
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            Ok(_) => return Err(lost("its result is unknown\nthe cluster has no leader".to_owned())),
            Err(error) => return Err(lost(format!("its result is unknown\n{error}"))),
        };
        let Some(task) = task else { return Err(lost("the task no longer exists".to_owned())) };
        let shown = requested.run(&runs, task.activity.state == "idle");
        let found = shown.filter(|run| is_finished(run));
        if let Some(run) = shown.filter(|run| prints_logs && run.log.is_some() && printed.insert(run.id.clone())) {
            // Report the result even if the log cannot be read.
            if let Err(failure) = logs::print(client, &run.id, name, true) {
                failure.print_stderr();
            }
        }
        deadline = clock::now().mono + OUTAGE_MAX;
        idle = if task.activity.state == "idle" { idle + 1 } else { 0 };
        match (found, task.activity.state.as_str()) {
            (Some(run), _) => return Ok(run.clone()),
            (None, "idle") if !task.enabled => return Err(lost("the task was disabled".to_owned())),
            (None, "idle") if idle > IDLE_MAX => {
                return Err(lost("no run matches the request: see 'task show'".to_owned()));
            }
            (None, "waiting") if told != task.activity.why => {
                told = task.activity.why;
                print_stderr(&format!(
                    "==> Task '{}' is pending: {}",
                    clean(name),
                    clean(told.as_deref().unwrap_or_default())
                ));
            }
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Fails if a task's latest revision is still rejected after the given run. In that case the previous revision serves
/// the request, so this waits for that run first.
pub(super) fn check_not_rejected(client: &Client, name: &str, tried: &RunBody) -> Result<(), Failure> {
    loop {
        let Some(task) = current(client, name)? else { return Ok(()) };
        let Some(rejection) = task.obstacles.iter().find(|it| it.name == ObstacleKind::RevisionRejected.name()) else {
            return Ok(());
        };
        let runs = runs(client, name, None)?.runs;
        // A run has a revision only if the revision is valid.
        let served = if tried.revision.is_some() {
            Some(tried)
        } else {
            runs.iter().take_while(|run| run.id != tried.id).filter(|run| is_finished(run)).last()
        };
        let is_stuck = task.obstacles.iter().any(|it| it != rejection && (it.chosen || it.command.is_some()));
        if served.is_some() || task.activity.state == "idle" || task.activity.state == "waiting" && is_stuck {
            let result = served.and_then(|run| run.outcome.as_deref()).unwrap_or("it has not run");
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

/// Infers which run serves a request. Clusters with an agent of version 0.2 or earlier return no request handle.
struct Search {
    /// The runs from before the request.
    known: BTreeSet<String>,
    /// The run that was active before the request, if any.
    current: Option<String>,
}

impl Search {
    fn after(before: &[RunBody]) -> Self {
        let current = before.iter().find(|run| run.outcome.is_none()).map(|run| run.id.clone());
        Self { known: before.iter().map(|run| run.id.clone()).collect_set(), current }
    }

    /// Returns the task's regular runs since the request, oldest first.
    fn new_runs<'a>(&self, runs: &'a [RunBody]) -> impl Iterator<Item = &'a RunBody> {
        runs.iter().rev().filter(|run| is_regular(run) && !self.known.contains(&run.id))
    }

    /// Returns the first requested run that finished without interruption. If there is none and the task is idle, a
    /// retry of the previous run served the request.
    fn result<'a>(&self, runs: &'a [RunBody], is_idle: bool) -> Option<&'a RunBody> {
        let ended = || self.new_runs(runs).filter(|run| is_finished(run));
        let retried = || runs.iter().filter(|run| is_finished(run)).find(|run| Some(&run.id) == self.current.as_ref());
        let otherwise = || ended().next().or_else(|| retried().filter(|run| run.asked_by.is_some()));
        ended().find(|run| run.asked_by.is_some()).or_else(|| otherwise().filter(|_| is_idle))
    }
}

pub(super) fn runs(client: &Client, name: &str, handle: Option<&str>) -> Result<Runs, ClientError> {
    client.fetch(GET_RUNS.with("limit", 1000).with("task", name).with_some("request", handle))
}

/// Fetches a task and its current activity. Returns `None` if the task does not exist.
pub(in crate::cli) fn current(client: &Client, name: &str) -> Result<Option<ClusterTaskBody>, ClientError> {
    let tasks: ClusterTasksBody = client.fetch(GET_CLUSTER_TASKS.with("task", name))?;
    Ok(tasks.tasks.into_iter().find(|task| task.name == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(id: &str, outcome: Option<&str>, is_requested: bool) -> RunBody {
        let asked_by = is_requested.then(|| "a token".to_owned());
        RunBody { outcome: outcome.map(str::to_owned), asked_by, ..RunBody::new(id, "web") }
    }

    #[test]
    fn the_result_is_that_of_the_run_that_serves_the_request() {
        let search = Search::after(&[run("current", None, false), run("old", Some("success"), true)]);
        let found = |runs: &[RunBody], is_idle| search.result(runs, is_idle).map(|run| run.id.clone());
        let mut runs = vec![run("current", Some("success"), true), run("old", Some("success"), true)];
        assert_eq!(found(&runs, false), None, "it began before the request");
        assert_eq!(found(&runs, true).as_deref(), Some("current"), "nothing follows, so it was its retry");
        runs.insert(0, run("cut", Some("interrupted"), true));
        assert_eq!(found(&runs, false), None);
        runs.insert(0, run("again", Some("failure"), true));
        runs.insert(0, run("later", Some("success"), false));
        assert_eq!(found(&runs, true).as_deref(), Some("again"));
    }
}
