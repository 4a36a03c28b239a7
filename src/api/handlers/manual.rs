//! `POST /v1/tasks/{name}/terraform`, `/destroy` and `/inspect`. Each responds when its run finishes.

use actix_web::http::StatusCode;
use quorate_agent::handle::{Plan, Request, RunMode};
use quorate_core::task::RunId;
use quorate_core::task::manual::{DestroyPlan, ManualResult, ManualRun, TerraformCommand, TerraformCommandOutput};

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::patch::run_mode;
use super::query::{flag, values};
use crate::bodies::{DestroyResult, InspectResult, TerraformResult, TerraformWanted};

/// Parses the Terraform command from a request body.
pub(crate) fn parse_command(body: &[u8]) -> ApiResult<TerraformCommand> {
    let expected = r#"the body must contain the arguments to `terraform`, such as {"args": ["state", "list"]}"#;
    let request: TerraformWanted = serde_json::from_slice(body).map_err(|_| ApiError::invalid(expected))?;
    TerraformCommand::parse(&request.args).map_err(ApiError::invalid)
}

pub(crate) async fn terraform(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let task = call.task()?.to_string();
    let (run, result) = run(context, call, &task, ManualRun::Terraform(parse_command(call.body)?)).await?;
    let ManualResult::Output(TerraformCommandOutput { stdout, stderr, exit_code }) = result else {
        unreachable!("a Terraform command returns output")
    };
    let (run, request_id) = (run.to_string(), call.id());
    Ok(json(StatusCode::OK, &TerraformResult { task, run, exit_code, stdout, stderr, request_id }))
}

pub(crate) async fn destroy(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (task, manual_run) = (call.task()?.to_string(), parse_destroy(call.query)?);
    let (destroyed, deleted) = match manual_run {
        ManualRun::Destroy { deletes_task, .. } => (true, deletes_task),
        _ => (false, false),
    };
    let (run, result) = run(context, call, &task, manual_run).await?;
    let ManualResult::Plan(DestroyPlan { id: plan, text, resources }) = result else {
        unreachable!("a destroy run returns a plan")
    };
    if deleted {
        super::state_move::delete_if_empty(context, &task).await;
    }
    let (run, request_id) = (destroyed.then(|| run.to_string()), call.id());
    Ok(json(StatusCode::OK, &DestroyResult { task, plan, text, resources, destroyed, deleted, run, request_id }))
}

/// Parses a destroy request. The plan ID is required so that resources cannot be destroyed without review.
fn parse_destroy(query: &str) -> ApiResult<ManualRun> {
    let deletes_task = flag(query, "delete")?;
    match (run_mode(values(query, "run"))?, values(query, "plan").next()) {
        (RunMode::Inspect, _) => Ok(ManualRun::PlanDestroy),
        (_, Some(plan)) if plan.len() == 32 && plan.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Ok(ManualRun::Destroy { plan, deletes_task })
        }
        _ => Err(ApiError::invalid(
            "the plan parameter must be a plan ID: get one by sending this request with run=inspect",
        )),
    }
}

/// Requests a manual run and waits for it to finish.
pub(super) async fn run(
    context: &LeaderContext<'_>,
    call: &Call<'_>,
    task: &str,
    run: ManualRun,
) -> ApiResult<(RunId, ManualResult)> {
    let request = Request::Manual { caller: call.to_caller(), task: task.into(), run };
    Ok(context.handle.request_without_timeout(call.apply_force_flag(request)).await?)
}

pub(crate) async fn inspect(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (task, run) = (call.task()?, RunMode::Inspect);
    let request = Request::Inspect { task: task.clone() };
    let plan: Option<Plan> =
        context.handle.request_without_timeout(request).await.map_err(|error| ApiError::from_run_error(run, error))?;
    let Plan { changes_present, text: plan } = plan.unwrap_or_default();
    Ok(json(StatusCode::OK, &InspectResult { task: task.to_string(), changes_present, plan, request_id: call.id() }))
}
