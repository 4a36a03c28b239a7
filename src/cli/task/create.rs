//! `quorate task create`: creates a task from a file. It shows the plan first, then creates the task and runs it.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_api::bodies::ErrorCode;
use quorate_api::endpoints::CREATE_TASK;
use quorate_config::{TaskFile, task_file};
use quorate_terraform::sensitive::hide_values;
use serde::Deserialize;
use serde_json::{Value, json};

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::confirm::{Approval, indented};
use super::super::env::Environment;
use super::super::exit::Exit;
use super::super::interrupt::during_run;
use super::super::output::{Failure, pretty, print_stderr, print_stdout};
use super::super::pause::Force;
use super::warnings;

/// Flags of `task create`.
#[derive(Debug, Args)]
pub(in super::super) struct CreateArgs {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Path to an .hcl or .json file containing one task block, or - for standard input
    #[arg(long, value_name = "FILE")]
    task_file: Option<PathBuf>,
    /// Ignored, as in CTS
    #[arg(value_name = "ARGUMENT", hide = true)]
    stray: Vec<String>,
}

/// The response to `POST` with `run=inspect`.
#[derive(Debug, Deserialize)]
struct InspectResponse {
    request_id: String,
    run: Plan,
}

#[derive(Debug, Deserialize)]
struct Plan {
    plan: String,
}

/// The response to `POST` with `run=now`.
#[derive(Debug, Deserialize)]
struct CreateResponse {
    request_id: String,
}

pub(super) fn create(args: &CreateArgs) -> Result<(), Failure> {
    let Some(file) = &args.task_file else {
        let text =
            "unable to create request\nno task file provided\nFor additional help try 'quorate task create --help'";
        return Err(Failure::with_exit(Exit::MissingArgument, text));
    };
    if !args.stray.is_empty() {
        let ignored_args = clean(&args.stray.join(", "));
        print_stderr(&format!("==> Warning: this command takes no arguments, these are ignored: {ignored_args}"));
    }
    let file = read_task_file(file)?;
    let (upload_warning, task) = (warnings::files_not_uploaded(&file), file.object);
    let name = task.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    let display_name = clean(&name);
    let request = json!({"task": &task});
    let client = Client::without_timeout(&args.address)?;
    let to_failure = |action: &str, error: &ClientError| {
        // A conflict can end with a command to copy, which CTS's suffix would spoil.
        let reason = if error.has_code(ErrorCode::Conflict) { error.to_string() } else { error.to_cts_message() };
        Failure::new(format!("unable to {action} '{display_name}'\n{reason}"))
    };
    print_stdout(&format!("==> Inspecting what creating task '{display_name}' would change...\n\n"))?;
    let plan_failure = |error| to_failure("generate plan for", &error);
    let response = client.send(CREATE_TASK.with("run", "inspect"), &request).map_err(plan_failure)?;
    let inspection: InspectResponse = client.deserialize(&response).map_err(plan_failure)?;
    let mut payload = request.clone();
    hide_values(&mut payload["task"]);
    print_stdout(&format!(
        "    Request ID: '{}'\n    Request Payload:\n{}\n    Plan:\n{}\n",
        clean(&inspection.request_id),
        indented(&pretty(&payload)),
        indented(&inspection.run.plan)
    ))?;
    warnings::print_after_plan(&name, upload_warning.as_deref(), &response);
    let question = format!(
        "==> Creating the task will perform the actions described above.\n    Do you want to perform these actions for \
         '{display_name}'?\n     - Deleting the task does not undo them.\n     - They may differ if the task's inputs \
         change in between.\n"
    );
    if !args.approval.confirm_task(&question, "creating", &name)? {
        return Ok(());
    }
    let is_enabled = task.get("enabled").and_then(Value::as_bool).unwrap_or(true);
    let is_deferred = is_enabled && args.force.run_must_wait(&client)?;
    print_stdout(&if is_enabled && !is_deferred {
        format!(
            "==> Creating and running task '{display_name}'...\n    Waiting for the run to finish. Interrupting this command does not stop the run.\n\n"
        )
    } else {
        format!("==> Creating task '{display_name}'...\n\n")
    })?;
    let response = during_run(&name, || {
        client
            .send(args.force.apply_to(if is_deferred { CREATE_TASK } else { CREATE_TASK.with("run", "now") }), &request)
    });
    let response = response.map_err(|error| to_failure("create", &error))?;
    let created: CreateResponse = client.deserialize(&response).map_err(|error| to_failure("create", &error))?;
    warnings::print_after_plan(&name, None, &response);
    let window_note = args.force.window_note(&client, &name);
    print_stdout(&format!(
        "==> Task '{display_name}' created\n    Request ID: '{}'\n{window_note}",
        clean(&created.request_id)
    ))
}

/// Reads a file with one task, and prints its warnings.
pub(super) fn read_task_file(file: &Path) -> Result<TaskFile, Failure> {
    let task = task_file(file, &Environment::read().cwd)
        .map_err(|reason| Failure::with_exit(Exit::Config, format!("unable to read task file\n{reason}")))?;
    warnings::print_from_file(&task);
    Ok(task)
}
