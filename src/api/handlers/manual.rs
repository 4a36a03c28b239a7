//! `POST /v1/tasks/{name}/terraform`, `/destroy` and `/inspect`. Each answers when its run is over.

use actix_web::http::StatusCode;

use super::call::{AtLeader, Call, ask_for_change};
use super::error::{Shape, json};
use super::patch::run_mode;
use super::query::{flag, form_pairs};
use super::refusal::refused_change;
use crate::agent::handle::{ApiResponse, Plan, Request, RunMode};
use crate::api::bodies::{DestroyResult, InspectResult, TerraformResult, TerraformWanted};
use crate::task::manual::{DestroyPlan, ManualResult, ManualRun, Printed, TerraformCommand};
use crate::task::{RunId, TaskName};

/// The command in the body of a request.
pub(crate) fn command_in(body: &[u8]) -> Result<TerraformCommand, String> {
    let wanted: TerraformWanted = serde_json::from_slice(body)
        .map_err(|_| r#"the body must have the words after `terraform`, such as {"args": ["state", "list"]}"#)?;
    TerraformCommand::parse(&wanted.args).map_err(|error| error.to_string())
}

pub(crate) async fn terraform(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    match ask(at, call, command_in(call.body).map(ManualRun::Terraform)).await {
        Ok((task, run, ManualResult::Printed(Printed { stdout, stderr, exit_code }))) => {
            let (run, request_id) = (run.to_string(), call.request_id.to_owned());
            json(StatusCode::OK, &TerraformResult { task, run, exit_code, stdout, stderr, request_id })
        }
        Ok(_) => unreachable!("a command prints"),
        Err(refused) => refused,
    }
}

pub(crate) async fn destroy(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let wanted = destruction_in(call.query);
    let (destroyed, deleted) = match wanted {
        Ok(ManualRun::Destroy { deletes_task, .. }) => (true, deletes_task),
        _ => (false, false),
    };
    match ask(at, call, wanted).await {
        Ok((task, run, ManualResult::Plan(DestroyPlan { id: plan, text, resources }))) => {
            if deleted {
                super::state_move::delete_if_empty(at, call, &task).await;
            }
            let (run, request_id) = (destroyed.then(|| run.to_string()), call.request_id.to_owned());
            json(StatusCode::OK, &DestroyResult { task, plan, text, resources, destroyed, deleted, run, request_id })
        }
        Ok(_) => unreachable!("a destruction has a plan"),
        Err(refused) => refused,
    }
}

/// The id of the plan is required, so that nobody destroys resources without having seen them.
fn destruction_in(query: &str) -> Result<ManualRun, String> {
    let values = |name| form_pairs(query).into_iter().filter(move |(key, _)| key == name).map(|(_, value)| value);
    let deletes_task = flag(query, "delete")?;
    match (run_mode(values("run"))?, values("plan").next()) {
        (RunMode::Inspect, _) => Ok(ManualRun::PlanDestroy),
        (_, Some(plan)) if plan.len() == 32 && plan.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Ok(ManualRun::Destroy { plan, deletes_task })
        }
        _ => Err("the parameter plan must be the id of a plan, which this request makes with run=inspect".to_owned()),
    }
}

async fn ask(
    at: &AtLeader<'_>,
    call: &Call<'_>,
    wanted: Result<ManualRun, String>,
) -> Result<(String, RunId, ManualResult), ApiResponse> {
    let invalid = |text: String| call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text);
    let (task, wanted) = (call.task_name().map_err(invalid)?, wanted.map_err(invalid)?);
    run(at, call, &task, wanted).await.map(|(run, result)| (task, run, result))
}

/// Waits for the end of a manual run. `Err`: the answer to the request.
pub(super) async fn run(
    at: &AtLeader<'_>,
    call: &Call<'_>,
    task: &str,
    run: ManualRun,
) -> Result<(RunId, ManualResult), ApiResponse> {
    let (by, task) = (call.caller.clone(), TaskName::from(task));
    match ask_for_change(at.handle, |reply| super::pause::forced(call, Request::Manual { by, task, run, reply })).await
    {
        Ok(Ok(ended)) => Ok(ended),
        Ok(Err(error)) => Err(refused_change(at.handle, call, &error, RunMode::Later)),
        Err(silence) => Err(call.error(silence.status(), Shape::WithId, silence.text())),
    }
}

pub(crate) async fn inspect(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let task = match call.task_name() {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let (by, run) = (call.caller.clone(), RunMode::Inspect);
    let make = |reply| Request::SetEnabled { by, task: task.as_str().into(), enabled: true, run, reply };
    match ask_for_change(at.handle, make).await {
        Ok(Ok(plan)) => {
            let (Plan { changes_present, text: plan }, request_id) = (plan.unwrap_or_default(), call.request_id.into());
            json(StatusCode::OK, &InspectResult { task, changes_present, plan, request_id })
        }
        Ok(Err(error)) => refused_change(at.handle, call, &error, run),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}
