//! `quorate task enable|disable|delete`: changes an existing task.

use clap::Args;
use quorate_api::endpoints::{DELETE_TASK, UPDATE_TASK};
use serde::Deserialize;
use serde_json::{Value, json};

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::confirm::{Approval, indented};
use super::super::interrupt::during_run;
use super::super::output::{Failure, print_stdout};
use super::super::pause::Force;
use super::batch::{Batch, StepResult, has_changes};
use super::names::{has_pattern, single_task_name};

/// Flags of `task disable`.
#[derive(Debug, Args)]
pub(in super::super) struct DisableArgs {
    #[command(flatten)]
    address: Address,
    /// Also cancel the current run
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    approval: Approval,
    /// Name of the task, or patterns such as 'web-*'
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

/// Flags of `task delete`.
#[derive(Debug, Args)]
pub(in super::super) struct DeleteArgs {
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Also cancel the current run
    #[arg(long)]
    cancel: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

/// Flags of `task enable`.
#[derive(Debug, Args)]
pub(in super::super) struct EnableArgs {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Name of the task, or patterns such as 'web-*'
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

/// The response to `PATCH` with `run=inspect`.
#[derive(Debug, Deserialize)]
struct InspectResponse {
    inspect: Inspection,
}

#[derive(Debug, Deserialize)]
struct Inspection {
    changes_present: bool,
    plan: String,
}

/// Shows the plan, prompts, then enables and runs the task. Skips the prompt and the run if there are no changes.
pub(super) fn enable(args: &EnableArgs) -> Result<(), Failure> {
    if has_pattern(&args.names) {
        return enable_all(args);
    }
    let name = single_task_name(&args.names, "enable")?;
    let client = Client::without_timeout(&args.address)?;
    let display_name = clean(name);
    let to_failure =
        |action: &str, error: &ClientError| Failure::new(format!("unable to {action} '{display_name}'\n{error}"));
    let patch = |run| send_enable(&client, args, name, run);
    print_stdout(&format!("==> Inspecting what enabling '{display_name}' would change...\n\n"))?;
    let response = patch(Some("inspect")).and_then(|value| client.deserialize::<InspectResponse>(&value));
    let Inspection { changes_present, plan } =
        response.map_err(|error| to_failure("generate plan for", &error))?.inspect;
    print_stdout(&format!("{}\n", indented(&plan)))?;
    if changes_present {
        let question = format!(
            "==> Enabling the task will perform the actions described above.\n    Do you want to perform these actions \
             for '{display_name}'?\n     - Disabling the task does not undo them.\n     - They may differ if the task's \
             inputs change in between.\n"
        );
        if !args.approval.confirm_task(&question, "enabling", name)? {
            return Ok(());
        }
    }
    if changes_present && !args.force.run_must_wait(&client)? {
        print_stdout(&format!("==> Enabling and running '{display_name}'...\n\n"))?;
        let response = patch(Some("now")).map_err(|error| match super::fetch_task(&client, name) {
            Ok(Some(task)) if task.enabled => {
                Failure::new(format!("'{display_name}' is enabled, but its changes were not applied\n{error}"))
            }
            _ => to_failure("enable and run", &error),
        })?;
        super::warnings::print_after_plan(name, None, &response);
    } else {
        patch(None).map_err(|error| to_failure("enable", &error))?;
    }
    print_stdout(&format!("==> '{display_name}' enable complete!\n{}", args.force.window_note(&client, name)))
}

/// Shows all plans, prompts once, enables the tasks, and runs those with changes.
fn enable_all(args: &EnableArgs) -> Result<(), Failure> {
    let client = Client::without_timeout(&args.address)?;
    let mut batch =
        Batch::select(&client, &args.names, "enable", false, |task| task.enabled.then_some("already enabled"))?;
    batch.run_step(|name, _| {
        Ok(StepResult::from_inspection(send_enable(&client, args, name, Some("inspect"))?["inspect"].clone()))
    })?;
    let any_changes = batch.summarize_plans()?;
    if !batch.confirm(&args.approval, if any_changes { " and perform the actions described above" } else { "" })? {
        return Ok(());
    }
    let may_run = any_changes && !args.force.run_must_wait(&client)?;
    batch.run_step(|name, plan| {
        let (run, summary) =
            if may_run && has_changes(plan) { (Some("now"), "enabled and run") } else { (None, "enabled") };
        let response = send_enable(&client, args, name, run)?;
        let is_deferred = run.is_some() && !args.force.window_note(&client, name).is_empty();
        Ok(StepResult::new(if is_deferred { "enabled, runs in its window" } else { summary }, response))
    })?;
    batch.finish("enabled")
}

fn send_enable(client: &Client, args: &EnableArgs, name: &str, run: Option<&str>) -> Result<Value, ClientError> {
    let endpoint = args.force.apply_to(UPDATE_TASK.with_path_param(name).with_optional("run", run));
    let send = || client.send(endpoint, &json!({"enabled": true}));
    if run == Some("inspect") { send() } else { during_run(name, send) }
}

pub(super) fn disable(args: &DisableArgs) -> Result<(), Failure> {
    if has_pattern(&args.names) {
        return disable_all(args);
    }
    let name = single_task_name(&args.names, "disable")?;
    let client = Client::new(&args.address)?;
    let display_name = clean(name);
    let response = send_disable(&client, args, name)
        .map_err(|error| Failure::new(format!("unable to disable '{display_name}'\n{error}")))?;
    print_stdout(&format!("==> '{display_name}' disable complete!\n{}", describe_runs(&response, name)))
}

fn disable_all(args: &DisableArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    // A disabled task may still have a run to cancel.
    let mut batch = Batch::select(&client, &args.names, "disable", false, |task| {
        (!task.enabled && !args.cancel).then_some("already disabled")
    })?;
    if !batch.confirm(&args.approval, if args.cancel { " and cancel their runs" } else { "" })? {
        return Ok(());
    }
    batch.run_step(|name, _| {
        let response = send_disable(&client, args, name)?;
        Ok(StepResult { summary: "disabled", details: describe_runs(&response, name), response })
    })?;
    batch.finish("disabled")
}

fn send_disable(client: &Client, args: &DisableArgs, name: &str) -> Result<Value, ClientError> {
    client.send(UPDATE_TASK.with_path_param(name).flag("cancel", args.cancel), &json!({"enabled": false}))
}

/// Describes the active or canceled run reported in a response.
fn describe_runs(response: &Value, name: &str) -> String {
    let cancelled_note =
        if response.get("cancelled_run").is_some() { "    The active run was canceled.\n" } else { "" };
    let active_note = response.get("active_run").map_or_else(String::new, |run| {
        let is_cancelling = run.get("cancelled_by").is_some();
        let hint = format!("will finish (use 'task cancel {}' to stop it)", clean(name));
        format!(
            "    A run is still active and {}.\n",
            if is_cancelling { "will exit within its grace period" } else { &hint }
        )
    });
    format!("{cancelled_note}{active_note}")
}

pub(super) fn delete(args: &DeleteArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "delete")?;
    let client = Client::new(&args.address)?;
    let display_name = clean(name);
    let question = format!(
        "==> Do you want to delete '{display_name}'?\n     - This cannot be undone.\n     - The task's resources \
         are not destroyed.\n     - An active run {} first.\n",
        if args.cancel { "will be canceled" } else { "will finish" }
    );
    if !args.approval.confirm_task(&question, "deleting", name)? {
        return Ok(());
    }
    let response = client
        .call(DELETE_TASK.with_path_param(name).flag("cancel", args.cancel))
        .map_err(|error| Failure::new(format!("unable to delete '{display_name}'\n{}", error.to_cts_message())))?;
    let run_notes = describe_runs(&response, name);
    let config_note = if response.get("in_files").is_some() {
        format!(
            "    The configuration files still define it. It stays deleted, even across agent restarts, until you run\n    \
             'quorate task deploy {display_name}'.\n"
        )
    } else {
        String::new()
    };
    print_stdout(&format!(
        "==> Task '{display_name}' has been marked for deletion and will be deleted when not running.\n{run_notes}{config_note}"
    ))
}
