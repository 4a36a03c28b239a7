//! Pending plans: `GET /v1/tasks/{name}/plan`, `POST /v1/tasks/{name}/approve` and `/reject`; and the current inputs of
//! a task, `GET /v1/tasks/{name}/inputs`.

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, ChangeError, Handle, InputsView, Message, Request};
use quorate_core::plan::TerraformPlan;
use quorate_core::task::RunId;
use quorate_run::plans::PlanView;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::values;
use super::time::{rfc3339, rfc3339_of_seconds};
use crate::bodies::{InputsBody, PlanBody, PlanDecided, PlanDecision, PlanSummary, PlanText};

/// Converts a plan to its response body.
pub(crate) fn plan_body(plan: &PlanView) -> PlanBody {
    PlanBody {
        id: plan.id.to_string(),
        made: rfc3339(plan.created_at),
        agent: plan.agent.clone(),
        epoch: plan.epoch,
        trigger: plan.trigger.clone(),
        summary: PlanSummary { text: plan.summary_text(), ..plan.summary.into() },
        decision: plan.decision.as_ref().map(|decision| PlanDecision {
            approved: decision.approved,
            by: decision.by.clone(),
            at: rfc3339_of_seconds(decision.at),
        }),
    }
}

/// `GET /v1/tasks/{name}/plan`.
pub(crate) async fn show(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let task = call.task()?;
    let detail = match context.handle.send(|reply| Message::ShowPlan(task.clone(), reply)).await {
        Err(AgentRequestError::Rejected(ChangeError::Conflict(text))) => return Err(ApiError::not_found(text)),
        response => response?,
    };
    // It was valid JSON when it was stored.
    let changes = serde_json::from_str(&detail.changes).unwrap_or_default();
    let resources =
        TerraformPlan::from_json(&detail.changes).unwrap_or_default().changes().iter().map(Into::into).collect();
    let (task, plan) = (task.to_string(), plan_body(&detail.view));
    Ok(json(StatusCode::OK, &PlanText { request_id: call.id(), task, plan, resources, text: detail.text, changes }))
}

/// `GET /v1/tasks/{name}/inputs`.
pub(crate) async fn inputs(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let task = call.task()?;
    let InputsView { inputs, missing } = context.handle.request(Request::ShowInputs { task: task.clone() }).await?;
    let (task, answered_by) = (task.to_string(), context.cluster.view.observer.to_string());
    Ok(json(StatusCode::OK, &InputsBody { request_id: call.id(), task, answered_by, inputs, missing }))
}

/// `POST /v1/tasks/{name}/approve?plan=ID`.
pub(crate) async fn approve(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    decide(context.handle, call, true).await
}

/// `POST /v1/tasks/{name}/reject?plan=ID`.
pub(crate) async fn reject(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    decide(context.handle, call, false).await
}

async fn decide(handle: &Handle, call: &Call<'_>, approved: bool) -> ApiResult {
    let request = Request::DecidePlan {
        caller: call.to_caller(),
        task: call.task()?,
        plan: parse_plan_id(call.query)?,
        approved,
    };
    let (plan, ticket): (PlanView, Option<u64>) = handle.request(call.apply_force_flag(request)).await?;
    let status = if approved { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok(json(
        status,
        &PlanDecided { request_id: call.id(), plan: plan_body(&plan), request: ticket.map(|it| it.to_string()) },
    ))
}

/// Parses the plan ID, which is required so that a plan cannot be approved unseen.
fn parse_plan_id(query: &str) -> ApiResult<RunId> {
    let missing_message = "the plan parameter is missing: pass the plan ID from GET /v1/tasks/NAME/plan";
    let text = values(query, "plan").next().ok_or_else(|| ApiError::invalid(missing_message))?;
    text.parse::<RunId>().map_err(|_| ApiError::invalid(format!("'{text}' is not a valid plan ID")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_valid_plan_id_parameter_is_required() {
        let id = RunId::from_u128(7);
        assert_eq!(parse_plan_id(&format!("x=1&plan={id}")), Ok(id));
        assert!(
            parse_plan_id("").unwrap_err().to_string().contains("is missing")
                && parse_plan_id("plan=x").unwrap_err().to_string().contains("'x'")
        );
    }
}
