//! `POST /v1/tasks`, and `GET` and `DELETE` of task definitions.

use actix_web::http::StatusCode;
use serde_json::{Value, json as object};

use super::call::{Call, ask_for_change, handle_request, name_in_path, unknown_task};
use super::error::{Shape, json};
use super::query::{flag, form_pairs};
use super::refusal::refused_change;
use super::schema::{self, Body};
use super::{access, cancel, patch};
use crate::access::{Need, Role, Scope, ScopedRoles};
use crate::agent::handle::{ApiResponse, Handle, Request, RunMode, TasksSnapshot};

/// `GET /v1/tasks` and `GET /v1/tasks/{name}`.
pub(crate) fn get(handle: &Handle, call: &Call<'_>, tasks: &TasksSnapshot, raw_name: &str) -> ApiResponse {
    let show = |spec: &std::sync::Arc<crate::task::TaskSpec>| handle.objects.show(spec);
    if raw_name.is_empty() {
        let all: Vec<Value> = tasks.specs.iter().map(show).collect();
        return json(StatusCode::OK, &object!({"request_id": call.request_id, "tasks": all}));
    }
    let name = match name_in_path(call, raw_name) {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    match tasks.specs.iter().find(|spec| spec.name == name) {
        Some(spec) => json(StatusCode::OK, &object!({"request_id": call.request_id, "task": show(spec)})),
        None => call.error(StatusCode::NOT_FOUND, Shape::WithId, &unknown_task(&name)),
    }
}

/// `POST /v1/tasks[?run=now|inspect]`.
pub(crate) async fn create(handle: &Handle, call: &Call<'_>, roles: &ScopedRoles) -> ApiResponse {
    let refuse = |text: &str| call.error(StatusCode::BAD_REQUEST, Shape::WithId, text);
    let run = match run_mode(call.query) {
        Ok(run) => run,
        Err(text) => return refuse(&text),
    };
    let body = match schema::check(call.body, Body::TaskRequest) {
        Ok(body) => body,
        Err(text) => return refuse(&text),
    };
    let task = &body["task"];
    let spec = match handle.objects.read(task) {
        Ok(spec) => spec,
        Err(text) => return refuse(&format!("error with task configuration: {text}")),
    };
    let need = Need::new(Role::Admin, Scope::Task(spec.name.clone()));
    if let Err(refused) = access::allow(&call.caller.identity, roles, &need) {
        return refused.response(call.path, call.request_id);
    }
    let shown = handle.objects.show(&spec);
    let by = call.caller.clone();
    let make = |reply| Request::Create { by, spec: Box::new(spec), run, reply };
    let plan = match ask_for_change(handle, make).await {
        Ok(Ok(plan)) => plan,
        Ok(Err(error)) => return refused_change(handle, call, &error, run),
        Err(silence) => return call.error(silence.status(), Shape::WithId, silence.text()),
    };
    match plan {
        // CTS echoes the request here, without defaults.
        Some(plan) => {
            let run = object!({"plan": plan.text, "changes_present": plan.changes_present});
            json(StatusCode::OK, &object!({"request_id": call.request_id, "task": task, "run": run}))
        }
        None => json(StatusCode::CREATED, &object!({"request_id": call.request_id, "task": shown})),
    }
}

/// `DELETE /v1/tasks/{name}`.
pub(crate) async fn delete(handle: &Handle, call: &Call<'_>, raw_name: &str) -> ApiResponse {
    let name = match name_in_path(call, raw_name) {
        Ok(name) => name.into_owned(),
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let cancels = match flag(call.query, "cancel") {
        Ok(cancels) => cancels,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let make = |reply| Request::Delete { by: call.caller.clone(), task: name.clone(), reply };
    match handle_request(handle, make).await {
        Ok(Ok(())) => {
            let mut body = object!({"request_id": call.request_id});
            if handle.tasks().deleted.contains(&name) {
                body["in_files"] = true.into();
            }
            match cancel::and_end(handle, call, &name, cancels, &mut body).await {
                Ok(()) => json(StatusCode::ACCEPTED, &body),
                Err(refused) => refused,
            }
        }
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// `POST /v1/tasks/{name}/run`, an addition to CTS.
pub(crate) async fn run(handle: &Handle, call: &Call<'_>, raw_name: &str) -> ApiResponse {
    let name = match name_in_path(call, raw_name) {
        Ok(name) => name.into_owned(),
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let make = |reply| Request::Run { by: call.caller.clone(), task: name, reply };
    match handle_request(handle, make).await {
        Ok(Ok(())) => json(StatusCode::ACCEPTED, &object!({"request_id": call.request_id})),
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

fn run_mode(query: &str) -> Result<RunMode, String> {
    let runs = form_pairs(query).into_iter().filter(|(key, _)| key == "run").map(|(_, value)| value);
    patch::run_mode(runs)
}
