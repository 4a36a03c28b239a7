//! `quorate task terraform`, `inspect` and `destroy`: manual Terraform operations on a task.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use quorate_api::bodies::{ActivityState, DestroyResult, InspectResult, TerraformResult};
use quorate_api::endpoints::{DESTROY_TASK, INSPECT_TASK, RUN_TERRAFORM};
use serde_json::json;

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::confirm::{Approval, indented};
use super::super::exit::Exit;
use super::super::interrupt::during_run;
use super::super::output::{Failure, pretty, print_stderr, print_stdout};
use super::super::pause::Force;
use super::batch::{Batch, StepResult};
use super::fetch_task;
use super::names::{has_pattern, single_task_name};

/// The poll count and interval when waiting for an active run to finish.
const BUSY_RETRIES: (u32, Duration) = (50, Duration::from_millis(200));

/// Flags of `task terraform`.
#[derive(Debug, Args)]
pub(in super::super) struct TerraformArgs {
    #[command(flatten)]
    address: Address,
    /// Print Terraform's output and exit code in JSON format
    #[arg(long)]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
    /// Terraform command and its arguments. Resource addresses start with module.<task name>.
    #[arg(value_name = "ARGS", last = true)]
    words: Vec<String>,
}

/// Flags of `task inspect`.
#[derive(Debug, Args)]
pub(in super::super) struct InspectArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    approval: Approval,
    /// Name of the task, or patterns such as 'web-*'
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

/// Flags of `task destroy`.
#[derive(Debug, Args)]
pub(in super::super) struct DestroyArgs {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Delete the task after destroying its resources
    #[arg(long)]
    delete: bool,
    /// Output in JSON format. The plan and the prompt go to standard error
    #[arg(long)]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn terraform(args: &TerraformArgs) -> Result<(), Failure> {
    if args.words.is_empty() {
        let text = "missing Terraform command: specify it after `--`\nquorate task terraform NAME -- state list";
        return Err(Failure::with_exit(Exit::MissingArgument, text));
    }
    let name = single_task_name(&args.names, "terraform")?;
    let client = Client::without_timeout(&args.address)?;
    wait_for_active_run(&client, name);
    let value = during_run(name, || client.send(RUN_TERRAFORM.with_path_param(name), &json!({"args": args.words})))
        .map_err(|error| request_failure("run Terraform on", name, &error))?;
    let result: TerraformResult = client.deserialize(&value)?;
    print_stdout(&if args.json { pretty(&value) } else { result.stdout })?;
    if !args.json && !result.stderr.is_empty() {
        print_stderr(&result.stderr);
    }
    match u8::try_from(result.exit_code) {
        Ok(0) => Ok(()),
        code => Err(Failure::from_exit_code(code.unwrap_or(u8::MAX))),
    }
}

pub(super) fn inspect(args: &InspectArgs) -> Result<(), Failure> {
    if has_pattern(&args.names) {
        return inspect_all(args);
    }
    let name = single_task_name(&args.names, "inspect")?;
    let client = Client::without_timeout(&args.address)?;
    wait_for_active_run(&client, name);
    let value = client.call(INSPECT_TASK.with_path_param(name)).map_err(|it| request_failure("inspect", name, &it))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    let InspectResult { changes_present, plan, .. } = client.deserialize(&value)?;
    let verdict =
        if changes_present { "would perform the actions above. Nothing was applied" } else { "would change nothing" };
    print_stdout(&format!("{}\n==> A run of '{}' {verdict}.\n", indented(&plan), clean(name)))
}

/// Inspects all matching tasks. Many plans put load on devices but change nothing, so this prompts only on a terminal.
fn inspect_all(args: &InspectArgs) -> Result<(), Failure> {
    let client = Client::without_timeout(&args.address)?;
    let mut batch = Batch::select(&client, &args.names, "inspect", args.json, |_| None)?;
    if std::io::stdin().is_terminal() && !batch.confirm(&args.approval, "")? {
        return Ok(());
    }
    batch.run_step(|name, _| {
        wait_for_active_run(&client, name);
        Ok(StepResult::from_inspection(client.call(INSPECT_TASK.with_path_param(name))?))
    })?;
    batch.summarize_plans()?;
    batch.finish("inspected")
}

/// Shows the plan, prompts, and destroys exactly the resources in that plan.
pub(super) fn destroy(args: &DestroyArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "destroy")?;
    let client = Client::without_timeout(&args.address)?;
    let display_name = clean(name);
    wait_for_active_run(&client, name);
    let destroy_plan = client.fetch::<DestroyResult>(DESTROY_TASK.with_path_param(name).with("run", "inspect"));
    let destroy_plan = destroy_plan.map_err(|error| request_failure("plan the destruction of", name, &error))?;
    let final_state = if args.delete { "deleted" } else { "disabled" };
    let count = destroy_plan.resources.len();
    let resources = format!("{count} resource{}", if count == 1 { "" } else { "s" });
    let question = format!(
        "==> Do you want to destroy {resources} of '{display_name}'?\n     - This cannot be undone.\n     - The task will then be {final_state}.\n"
    );
    let plan = format!("{}\n", indented(&destroy_plan.text));
    if !args.approval.confirm_plan(&plan, &question, &format!("destroying task '{display_name}'"), args.json)? {
        return Ok(());
    }
    wait_for_active_run(&client, name);
    let value =
        during_run(name, || {
            client.call(args.force.apply_to(
                DESTROY_TASK.with_path_param(name).with("plan", &destroy_plan.plan).flag("delete", args.delete),
            ))
        });
    let value = value.map_err(|error| request_failure("destroy", name, &error))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    print_stdout(&format!("==> Destroyed {resources} of '{display_name}'. The task is {final_state}.\n"))
}

/// Waits briefly for an active run to finish. If it does not, the next request is rejected with the reason.
fn wait_for_active_run(client: &Client, name: &str) {
    for _ in 0..BUSY_RETRIES.0 {
        if fetch_task(client, name).ok().flatten().is_none_or(|task| task.activity.state != ActivityState::Running) {
            return;
        }
        std::thread::sleep(BUSY_RETRIES.1);
    }
}

fn request_failure(action: &str, name: &str, error: &ClientError) -> Failure {
    Failure::new(format!("unable to {action} '{}'\n{error}", clean(name)))
}
