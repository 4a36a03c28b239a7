//! `quorate task run`: requests a run, and with `-wait` follows it to its end.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::output::{Failure, pretty, print_stderr, print_stdout};
use super::super::pause::Force;
use super::logs;
use super::names::one_name;
use crate::api::bodies::{ClusterTaskBody, ClusterTasksBody, RunBody, RunText, Runs};
use crate::api::endpoints::{GET_CLUSTER_TASKS, GET_RUNS, RUN_TASK};
use crate::task::Trigger;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of looks in a row that may find no leader: a minute.
const FAULTS_MAX: u32 = 300;

/// Flags of `task run`.
#[derive(Debug, Args)]
pub(in super::super) struct RunArgs {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    address: Address,
    /// Print the log of the run until its end; the exit code is 0 if it was successful, else 11
    #[arg(long)]
    wait: bool,
    /// Print JSON; with -wait, the run in place of its log
    #[arg(long)]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn run(args: &RunArgs) -> Result<(), Failure> {
    let name = one_name(&args.names, "run")?;
    let client = Client::new(&args.address)?;
    let shown = clean(name);
    let failed = |error: ClientError| Failure::new(format!("unable to run '{shown}'\n{error}"));
    let before = if args.wait { runs(&client, name).map_err(failed)?.runs } else { Vec::new() };
    let answer = client.call(args.force.on(RUN_TASK.of(name))).map_err(failed)?;
    if !args.wait {
        let text = format!("==> Task '{shown}' runs as soon as it is free ('task show' shows the result).\n");
        return print_stdout(&if args.json { pretty(&answer) } else { text });
    }
    let run = follow(&client, name, &Search::after(&before), !args.json)?;
    let verdict = logs::verdict(&run);
    if args.json {
        let request_id = answer["request_id"].as_str().unwrap_or_default().to_owned();
        print_stdout(&pretty(&serde_json::json!(RunText { run, stale_since: None, request_id })))?;
    } else if run.outcome.as_deref() == Some("planned") {
        print_stdout(&format!("==> Nothing was applied: the plan waits for approval ('task approve {shown}').\n"))?;
    }
    verdict
}

/// Waits for the run that serves the request, also through a change of the leader.
fn follow(client: &Client, name: &str, search: &Search, prints_logs: bool) -> Result<RunBody, Failure> {
    let (mut printed, mut told, mut faults) = (BTreeSet::new(), None, 0);
    let lost = |why: String| Failure::new(format!("the run of '{}' was requested, but {why}", clean(name)));
    loop {
        // The task is read first: if it was idle, the list has every run up to then.
        let look = current(client, name).and_then(|task| Ok((task, runs(client, name)?)));
        let (task, runs) = match look {
            Ok((task, Runs { stale_since: None, runs, .. })) => (task, runs),
            _ if faults < FAULTS_MAX && !matches!(look, Err(ClientError::Refused(_))) => {
                faults += 1;
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            Ok(_) => return Err(lost("its result is unknown\nno agent leads".to_owned())),
            Err(error) => return Err(lost(format!("its result is unknown\n{error}"))),
        };
        faults = 0;
        let Some(task) = task else { return Err(lost("the task is gone".to_owned())) };
        let found = search.result(&runs, task.activity.state == "idle");
        let shown = found.or_else(|| search.new_runs(&runs).find(|run| run.outcome.is_none()));
        if let Some(run) = shown.filter(|run| prints_logs && run.log.is_some() && printed.insert(run.id.clone())) {
            // The result counts, also if the log cannot be read.
            if let Err(failure) = logs::print(client, &run.id, name, true) {
                failure.print_stderr();
            }
        }
        match (found, task.activity.state.as_str()) {
            (Some(run), _) => return Ok(run.clone()),
            (None, "idle") if !task.enabled => return Err(lost("the task was disabled".to_owned())),
            (None, "waiting") if told != task.activity.why => {
                told = task.activity.why;
                print_stderr(&format!("==> The task waits: {}", clean(told.as_deref().unwrap_or_default())));
            }
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Finds the run that serves a request among the runs of its task.
struct Search {
    /// The runs from before the request.
    known: BTreeSet<String>,
    /// The one of them that was not over.
    current: Option<String>,
}

impl Search {
    fn after(before: &[RunBody]) -> Self {
        let current = before.iter().find(|run| run.outcome.is_none()).map(|run| run.id.clone());
        Self { known: before.iter().map(|run| run.id.clone()).collect(), current }
    }

    /// The task's own runs since the request, oldest first.
    fn new_runs<'a>(&self, runs: &'a [RunBody]) -> impl Iterator<Item = &'a RunBody> {
        let is_own = |run: &&RunBody| {
            !matches!(
                run.trigger.as_deref().and_then(Trigger::parse),
                Some(Trigger::DriftCheck | Trigger::Terraform | Trigger::Destroy)
            )
        };
        runs.iter().rev().filter(is_own).filter(|run| !self.known.contains(&run.id))
    }

    /// The first requested run that came to an end. An interrupted one is repeated. If there is none and the task is
    /// idle, a retry of the former run has served the request.
    fn result<'a>(&self, runs: &'a [RunBody], is_idle: bool) -> Option<&'a RunBody> {
        let is_over = |run: &&RunBody| run.outcome.as_deref().is_some_and(|outcome| outcome != "interrupted");
        let ended = || self.new_runs(runs).filter(is_over);
        let retried = || runs.iter().filter(is_over).find(|run| Some(&run.id) == self.current.as_ref());
        let otherwise = || ended().next().or_else(|| retried().filter(|run| run.asked_by.is_some()));
        ended().find(|run| run.asked_by.is_some()).or_else(|| otherwise().filter(|_| is_idle))
    }
}

fn runs(client: &Client, name: &str) -> Result<Runs, ClientError> {
    client.fetch(GET_RUNS.with("limit", 1000).with("task", name))
}

/// A task with its current activity; `None`: it does not exist.
pub(super) fn current(client: &Client, name: &str) -> Result<Option<ClusterTaskBody>, ClientError> {
    let tasks: ClusterTasksBody = client.fetch(GET_CLUSTER_TASKS.with("task", name))?;
    Ok(tasks.tasks.into_iter().find(|task| task.name == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(id: &str, outcome: Option<&str>, is_requested: bool) -> RunBody {
        let asked_by = is_requested.then(|| "a token".to_owned());
        RunBody { outcome: outcome.map(str::to_owned), asked_by, ..RunBody::of(id, "web") }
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
