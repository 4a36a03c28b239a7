//! `POST /v1/tasks`, and `GET` and `DELETE` of task definitions.

use actix_web::http::StatusCode;

use super::call::{AtLeader, Call, ask_for_change, handle_request, unknown_task};
use super::error::{Shape, json};
use super::query::{flag, form_pairs};
use super::refusal::refused_change;
use super::schema::{self, Body};
use super::{access, cancel, patch, pause};
use crate::access::{Need, Role, Scope};
use crate::agent::handle::{ApiResponse, Request, RunMode};
use crate::api::bodies::{Deleted, RequestId, TaskObject, TaskResponse, TasksResponse, TrialPlan};

/// `GET /v1/tasks`.
pub(crate) fn list(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let tasks = at.tasks.specs.iter().map(|spec| TaskObject(at.handle.objects.show(spec))).collect();
    json(StatusCode::OK, &TasksResponse { request_id: call.request_id.to_owned(), tasks })
}

/// `GET /v1/tasks/{name}`.
pub(crate) fn get(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let name = match call.task_name() {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    match at.tasks.specs.iter().find(|spec| spec.name == name) {
        Some(spec) => {
            let task = TaskObject(at.handle.objects.show(spec));
            json(StatusCode::OK, &TaskResponse { request_id: call.request_id.to_owned(), task, run: None })
        }
        None => call.error(StatusCode::NOT_FOUND, Shape::WithId, &unknown_task(&name)),
    }
}

/// `POST /v1/tasks[?run=now|inspect]`.
pub(crate) async fn create(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let AtLeader { handle, roles, .. } = *at;
    let refuse = |text: &str| call.error(StatusCode::BAD_REQUEST, Shape::WithId, text);
    let run = match run_mode(call.query) {
        Ok(run) => run,
        Err(text) => return refuse(&text),
    };
    // Other requests share this thread, and a large task takes its time.
    let (bytes, objects) = (call.body.to_vec(), handle.objects.clone());
    let read = tokio::task::spawn_blocking(move || {
        let body = schema::check(&bytes, Body::TaskRequest)?;
        let spec = objects.read(&body["task"]).map_err(|text| format!("error with task configuration: {text}"))?;
        Ok::<_, String>((body, spec))
    });
    let (body, spec) = match read.await {
        Ok(Ok(read)) => read,
        Ok(Err(text)) => return refuse(&text),
        Err(_) => return call.error(StatusCode::SERVICE_UNAVAILABLE, Shape::WithId, "the agent is stopping"),
    };
    let task = &body["task"];
    let need = Need::new(Role::Admin, Scope::Task(spec.name.to_string()));
    if let Err(refused) = access::allow(&call.caller.identity, roles, &need) {
        return refused.response(call);
    }
    let shown = handle.objects.show(&spec);
    let by = call.caller.clone();
    let make = |reply| pause::forced(call, Request::Create { by, spec: Box::new(spec), run, reply });
    let plan = match ask_for_change(handle, make).await {
        Ok(Ok(plan)) => plan,
        Ok(Err(error)) => return refused_change(handle, call, &error, run),
        Err(silence) => return call.error(silence.status(), Shape::WithId, silence.text()),
    };
    // CTS echoes the request of an inspection, without defaults.
    let (status, task) = if plan.is_some() { (StatusCode::OK, task.clone()) } else { (StatusCode::CREATED, shown) };
    let run = plan.map(|plan| TrialPlan { plan: plan.text, changes_present: plan.changes_present });
    json(status, &TaskResponse { request_id: call.request_id.to_owned(), task: TaskObject(task), run })
}

/// `DELETE /v1/tasks/{name}`.
pub(crate) async fn delete(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let handle = at.handle;
    let name = match call.task_name() {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let cancels = match flag(call.query, "cancel") {
        Ok(cancels) => cancels,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let make = |reply| Request::Delete { by: call.caller.clone(), task: name.as_str().into(), reply };
    match handle_request(handle, make).await {
        Ok(Ok(())) => {
            let in_files = handle.tasks().deleted.iter().any(|task| *task == name);
            match cancel::and_end(handle, call, &name, cancels).await {
                Ok(runs) => {
                    json(StatusCode::ACCEPTED, &Deleted { request_id: call.request_id.to_owned(), in_files, runs })
                }
                Err(refused) => refused,
            }
        }
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// `POST /v1/tasks/{name}/run`, an addition to CTS.
pub(crate) async fn run(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let handle = at.handle;
    let name = match call.task_name() {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let make = |reply| pause::forced(call, Request::Run { by: call.caller.clone(), task: name.into(), reply });
    match handle_request(handle, make).await {
        Ok(Ok(())) => json(StatusCode::ACCEPTED, &RequestId { request_id: call.request_id.to_owned() }),
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

fn run_mode(query: &str) -> Result<RunMode, String> {
    let runs = form_pairs(query).into_iter().filter(|(key, _)| key == "run").map(|(_, value)| value);
    patch::run_mode(runs)
}
