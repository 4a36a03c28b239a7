//! Waiting plans: `GET /v1/tasks/{name}/plan`, `POST /v1/tasks/{name}/approve` and `/reject`; and the current inputs of
//! a task, `GET /v1/tasks/{name}/inputs`.

use actix_web::http::StatusCode;

use super::call::{AtLeader, Call, handle_request};
use super::error::{Shape, json};
use super::query::form_pairs;
use super::refusal::refused_change;
use super::time::rfc3339;
use crate::agent::handle::{ApiResponse, Handle, InputsView, Request, RunMode};
use crate::api::bodies::{InputsBody, PlanBody, PlanDecided, PlanDecision, PlanText};
use crate::run::plans::PlanView;
use crate::task::RunId;
use crate::task::resource_changes::ResourceChange;

/// Converts a plan for answers.
pub(crate) fn shown(plan: &PlanView) -> PlanBody {
    PlanBody {
        id: plan.id.to_string(),
        made: rfc3339(plan.made),
        agent: plan.agent.clone(),
        epoch: plan.epoch,
        trigger: plan.trigger.clone(),
        summary: plan.summary.into(),
        decision: plan.decision.as_ref().map(|decision| PlanDecision {
            approved: decision.approved,
            by: decision.by.clone(),
            at: rfc3339(chrono::DateTime::from_timestamp(decision.at, 0).unwrap_or_default()),
        }),
    }
}

/// `GET /v1/tasks/{name}/plan`.
pub(crate) async fn show(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let handle = at.handle;
    let name = match call.task_name() {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    match handle_request(handle, |reply| Request::ShowPlan { task: name.as_str().into(), reply }).await {
        Ok(Ok(detail)) => {
            // It was valid JSON when it was stored.
            let changes = serde_json::from_str(&detail.changes).unwrap_or_default();
            let resources = ResourceChange::of_plan(&detail.changes).iter().map(Into::into).collect();
            let (request_id, plan) = (call.request_id.to_owned(), shown(&detail.shown));
            json(StatusCode::OK, &PlanText { request_id, task: name, plan, resources, text: detail.text, changes })
        }
        Ok(Err(crate::agent::handle::ChangeError::Conflict(text))) => {
            call.error(StatusCode::NOT_FOUND, Shape::WithId, &text)
        }
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// `GET /v1/tasks/{name}/inputs`.
pub(crate) async fn inputs(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let handle = at.handle;
    let name = match call.task_name() {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    match handle_request(handle, |reply| Request::ShowInputs { task: name.as_str().into(), reply }).await {
        Ok(Ok(InputsView { inputs, missing })) => {
            let answered_by = handle.cluster().view.observer.to_string();
            let request_id = call.request_id.to_owned();
            json(StatusCode::OK, &InputsBody { request_id, task: name, answered_by, inputs, missing })
        }
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// `POST /v1/tasks/{name}/approve?plan=ID`.
pub(crate) async fn approve(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    decide(at.handle, call, true).await
}

/// `POST /v1/tasks/{name}/reject?plan=ID`.
pub(crate) async fn reject(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    decide(at.handle, call, false).await
}

async fn decide(handle: &Handle, call: &Call<'_>, approved: bool) -> ApiResponse {
    let (name, plan) = match (call.task_name(), plan_in(call.query)) {
        (Ok(name), Ok(plan)) => (name, plan),
        (Err(text), _) | (_, Err(text)) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let by = call.caller.clone();
    let make = |reply| super::pause::forced(call, Request::Decide { task: name.into(), plan, approved, by, reply });
    match handle_request(handle, make).await {
        Ok(Ok(plan)) => {
            let status = if approved { StatusCode::ACCEPTED } else { StatusCode::OK };
            json(status, &PlanDecided { request_id: call.request_id.to_owned(), plan: shown(&plan) })
        }
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// The id of the plan, which is required, so that nobody approves a plan without having read it.
fn plan_in(query: &str) -> Result<RunId, String> {
    let found = form_pairs(query).into_iter().find(|(key, _)| key == "plan").map(|(_, value)| value);
    let Some(text) = found else {
        return Err("the parameter plan is missing: the id of the plan, as GET /v1/tasks/NAME/plan shows it".to_owned());
    };
    text.parse::<RunId>().map_err(|_| format!("'{text}' is not the id of a plan"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_that_is_decided_is_named() {
        let id = RunId::from_u128(7);
        assert_eq!(plan_in(&format!("x=1&plan={id}")), Ok(id));
        assert!(plan_in("").unwrap_err().contains("is missing") && plan_in("plan=x").unwrap_err().contains("'x'"));
    }
}
