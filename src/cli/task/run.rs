//! `quorate task run`: requests a run, and with `-wait` follows it until it finishes.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use clap::Args;
use parking_lot::Mutex;
use quorate_api::Endpoint;
use quorate_api::bodies::{RunBody, RunText};
use quorate_api::endpoints::{RETRY_TASK, RUN_TASK};
use quorate_core::task::report::RunResult;
use serde_json::{Value, json};

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::confirm::{Approval, indented};
use super::super::output::{Failure, pretty, print_message, print_stdout};
use super::super::pause::Force;
use super::batch::{Batch, StepResult};
use super::follow::{RequestedRun, check_not_rejected, follow};
use super::names::{has_pattern, single_task_name};
use super::{logs, removal, warnings};

/// Flags of `task run`.
#[derive(Debug, Args)]
pub(in super::super) struct RunArgs {
    #[command(flatten)]
    force: Force,
    /// Apply the loss for which the task's guard trips, and end a wait for entries that Consul lost. On a terminal, lists the loss and asks first
    #[arg(long)]
    override_guard: bool,
    #[command(flatten)]
    address: Address,
    /// Stream the run's log until it finishes. Exits with 0 if the run succeeded, or 11 if it failed or needs an operator
    #[arg(long)]
    wait: bool,
    /// Output in JSON format. With -wait, prints the run's result instead of its log
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    approval: Approval,
    /// Name of the task, or patterns such as 'web-*'
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

impl RunArgs {
    /// `removal` is the ID of the removal that the operator confirmed.
    fn endpoint(&self, name: &str, removal: Option<&str>) -> Endpoint {
        let route = if self.override_guard { RUN_TASK } else { RETRY_TASK };
        let endpoint = route.with_path_param(name).flag("override_guard", self.override_guard);
        self.force.apply_to(endpoint.with_optional("removal", removal))
    }

    fn reviews_removal(&self) -> bool {
        self.override_guard && !self.approval.is_automatic()
    }
}

pub(super) fn run(args: &RunArgs) -> Result<(), Failure> {
    if has_pattern(&args.names) {
        return run_all(args);
    }
    let name = single_task_name(&args.names, "run")?;
    let client = Client::new(&args.address)?;
    let display_name = clean(name);
    let to_failure = |error: ClientError| Failure::new(format!("unable to run '{display_name}'\n{error}"));
    let mut confirmed = None;
    if args.reviews_removal() && std::io::stdin().is_terminal() {
        confirmed = removal::fetch(&client, name).map_err(to_failure)?;
        let list = indented(&removal::describe(name, confirmed.as_ref()));
        let question = format!("==> Do you want to override the guard of '{display_name}'?\n{list}");
        if !args.approval.confirm_plan("", &question, &format!("the override for '{display_name}'"), args.json)? {
            return Ok(());
        }
    }
    let endpoint = args.endpoint(name, confirmed.as_ref().map(|removal| removal.id.as_str()));
    let print_override_note = |response: &Value| {
        override_note(response).map_or(Ok(()), |note| print_message(args.json, &format!("==> {note}\n")))
    };
    if !args.wait {
        let response = client.call(endpoint).map_err(to_failure)?;
        let window_note = if args.json { String::new() } else { args.force.window_note(&client, name) };
        let text = format!(
            "==> Task '{display_name}' will run as soon as possible ('task show' shows the result).\n{window_note}"
        );
        print_stdout(&if args.json { pretty(&response) } else { text })?;
        return print_override_note(&response);
    }
    let requested_run = RequestedRun::send(&client, name, endpoint).map_err(to_failure)?;
    print_override_note(&requested_run.response)?;
    let run = follow(&client, name, &requested_run, !args.json)?;
    warn_about_failed_services(&run);
    let rejection_check = check_not_rejected(&client, name, &run);
    let run_result = logs::require_success(&run);
    if args.json {
        let mut json = as_json(run, &requested_run);
        if let Err(error) = &rejection_check {
            json["rejection"] = error.to_string().into();
        }
        print_stdout(&pretty(&json))?;
    } else if is_planned(&run) {
        print_stdout(&format!(
            "==> Nothing was applied: the plan is awaiting approval ('task approve {display_name}').\n"
        ))?;
    }
    rejection_check.and(run_result)
}

/// Requests all runs before it waits for any, so that the leader decides their order.
fn run_all(args: &RunArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let mut batch =
        Batch::select(&client, &args.names, "run", args.json, |task| (!task.enabled).then_some("disabled"))?;
    if args.reviews_removal() {
        batch.run_step(|name, _| {
            let removal = removal::fetch(&client, name)?;
            let details = indented(&removal::describe(name, removal.as_ref()));
            Ok(StepResult { details, ..StepResult::new("reviewed", json!(removal)) })
        })?;
    }
    if !batch.confirm(&args.approval, "")? {
        return Ok(());
    }
    let requested_runs = Mutex::new(BTreeMap::new());
    let lock_runs = || requested_runs.lock();
    batch.run_step(|name, removal| {
        let endpoint = args.endpoint(name, removal["id"].as_str());
        let requested_run =
            RequestedRun::send(&client, name, endpoint).map_err(|error| Failure::new(error.to_string()))?;
        let details = override_note(&requested_run.response).map_or_default(|note| format!("    {note}\n"));
        let step_result = StepResult { details, ..StepResult::new("requested", requested_run.response.clone()) };
        lock_runs().insert(name.to_owned(), requested_run);
        Ok(step_result)
    })?;
    if !args.wait {
        return batch.finish("will run ('task list' shows the results)");
    }
    batch.run_step(|name, _| {
        let requested_run = lock_runs().remove(name).expect("every task that has not failed has a request");
        let run = follow(&client, name, &requested_run, false)?;
        warn_about_failed_services(&run);
        check_not_rejected(&client, name, &run)?;
        logs::require_success(&run)
            .map_err(|error| Failure::new(format!("{error}\nquorate task logs -run {} {name}", run.id)))?;
        let summary = if is_planned(&run) { "plan awaiting approval" } else { "success" };
        Ok(StepResult::new(summary, as_json(run, &requested_run)))
    })?;
    batch.finish("ran")
}

/// Says what a requested run removes, if the request overrides a guard.
fn override_note(response: &Value) -> Option<String> {
    let removal = match response["removed_instances"].as_u64()? {
        0 => String::new(),
        1 => " and removes 1 instance".to_owned(),
        count => format!(" and removes {count} instances"),
    };
    Some(format!("This run overrides the task's guard{removal}."))
}

fn warn_about_failed_services(RunBody { task, service_failure, .. }: &RunBody) {
    if let Some(failure) = service_failure {
        warnings::print_once(&format!("'{task}': {failure}. `quorate task show {task}` shows why"));
    }
}

fn is_planned(run: &RunBody) -> bool {
    run.has_outcome(RunResult::Planned)
}

fn as_json(run: RunBody, requested_run: &RequestedRun) -> Value {
    let request_id = requested_run.response["request_id"].as_str().unwrap_or_default().to_owned();
    json!(RunText { run, stale_since: None, request_id })
}
