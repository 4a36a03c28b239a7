//! `POST /v1/tasks`, and `GET` and `DELETE` of task definitions.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, Handle, Plan, Request, RunMode, TaskToCheck};
use quorate_base::runtime;
use quorate_core::access::{RequiredPermission, Role, Scope};
use quorate_core::definition::TaskSpec;
use quorate_terraform::sensitive::hide_values;
use serde_json::Value;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::values;
use super::schema;
use super::{access, cancel, patch};
use crate::bodies::{Deleted, PerServiceBody, RunRequested, TaskObject, TaskResponse, TasksResponse, TrialPlan};

/// `GET /v1/tasks`.
pub(crate) fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResponse {
    let tasks = context.tasks.specs.iter().map(|spec| TaskObject(visible_object(context, spec))).collect();
    json(StatusCode::OK, &TasksResponse { request_id: call.id(), tasks })
}

/// `GET /v1/tasks/{name}`.
pub(crate) fn get(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let name = call.task()?;
    let spec = context.tasks.specs.get(&name).ok_or_else(|| ApiError::unknown_task(&name))?;
    let task = TaskObject(visible_object(context, spec));
    let hcl = call.flag("hcl")?.then(|| context.handle.task_objects.to_hcl(task.0.clone()));
    Ok(json(StatusCode::OK, &TaskResponse { request_id: call.id(), task, hcl, run: None, warnings: Vec::new() }))
}

/// Returns a task's object as the caller may see it.
fn visible_object(context: &LeaderContext<'_>, spec: &TaskSpec) -> Value {
    if context.roles.allows_task(Role::Admin, &spec.name) {
        context.handle.task_objects.to_json(spec)
    } else {
        reader_object(context.handle, spec)
    }
}

/// Returns a task's object without its variables' values, its templates' texts and its command's arguments.
pub(super) fn reader_object(handle: &Handle, spec: &TaskSpec) -> Value {
    let mut object = handle.task_objects.to_json(spec);
    hide_values(&mut object);
    object
}

/// `POST /v1/tasks[?run=now|inspect]`.
pub(crate) async fn create(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let LeaderContext { handle, roles, .. } = *context;
    let run = patch::run_mode(values(call.query, "run"))?;
    let (body, spec) = parse_task_request(context, call.body.to_vec()).await?;
    let task = &body["task"];
    let permission = RequiredPermission::new(Role::Admin, Scope::Task(spec.name.to_string()));
    access::authorize(call.caller, roles, &permission)?;
    super::rollout::authorize_references(context, call, &spec)?;
    let task_with_defaults = handle.task_objects.to_json(&spec);
    let mut warnings = Vec::new();
    if run == RunMode::Inspect {
        warnings = check(context, TaskToCheck::Sent(spec.clone().into())).await?;
        warnings.extend(super::rollout::warnings(&spec, context.tasks));
    }
    let name = spec.name.clone();
    let request = call.apply_force_flag(Request::Create { caller: call.to_caller(), spec: Box::new(spec), run });
    let plan: Option<Plan> =
        handle.request_without_timeout(request).await.map_err(|error| ApiError::from_run_error(run, error))?;
    warnings.extend(failed_service_warnings(context, &name));
    // CTS echoes the request of an inspection, without defaults.
    let (status, task) =
        if plan.is_some() { (StatusCode::OK, task.clone()) } else { (StatusCode::CREATED, task_with_defaults) };
    let run = plan.map(|plan| TrialPlan { plan: plan.text, changes_present: plan.changes_present });
    Ok(json(status, &TaskResponse { request_id: call.id(), task: TaskObject(task), hcl: None, run, warnings }))
}

/// Returns a warning for each reason that the command of a task gave for its failed services and unready instances.
pub(super) fn failed_service_warnings(context: &LeaderContext<'_>, task: &str) -> Vec<String> {
    let tasks = context.handle.tasks();
    let report = tasks.tasks.get(task).map(|report| super::access::visible_task(report, context.roles));
    report.map_or_default(|report| PerServiceBody::new(&report).failure_lines())
}

/// Returns the leader's warnings about a task, and which agents are missing the program of a submitted command.
pub(super) async fn check(context: &LeaderContext<'_>, task: TaskToCheck) -> ApiResult<Vec<String>> {
    let task_objects = context.handle.task_objects.clone();
    let (mut warnings, task) = runtime::spawn_blocking(move || (task_objects.check(&task), task)).await;
    if let TaskToCheck::Sent(spec) = &task {
        super::programs::add_warnings(context, spec, &mut warnings).await;
    }
    Ok(warnings)
}

/// Validates a request body, and returns it with the task definition it contains.
pub(super) async fn parse_task_request(context: &LeaderContext<'_>, bytes: Vec<u8>) -> ApiResult<(Value, TaskSpec)> {
    // Parsing a large task would stall other requests on this thread.
    let task_objects = context.handle.task_objects.clone();
    let parse_job = runtime::spawn_blocking(move || {
        let mut body = schema::parse(&bytes)?;
        remove_unset(&mut body);
        // CTS's schema requires `condition`, which `conditions` makes redundant.
        if body.pointer("/task/conditions/0").is_some() && body["task"]["condition"].is_null() {
            body["task"]["condition"] = serde_json::json!({});
        }
        schema::check(&body, "TaskRequest")?;
        let spec = task_objects
            .parse(&body["task"])
            .map_err(|text| ApiError::invalid(format!("error with task configuration: {text}")))?;
        ApiResult::Ok((body, spec))
    });
    parse_job.await
}

/// Removes what CTS's clients send for a value that is not set: `null` for a map of metadata or one of its values, and
/// empty settings of CTS Enterprise.
fn remove_unset(body: &mut Value) {
    for block in ["/task/condition/services", "/task/condition/catalog_services", "/task/module_input/services"] {
        let Some(Value::Object(block)) = body.pointer_mut(block) else { continue };
        for key in ["cts_user_defined_meta", "node_meta"] {
            match block.get_mut(key) {
                Some(Value::Null) => drop(block.shift_remove(key)),
                Some(Value::Object(map)) if key == "cts_user_defined_meta" => map.retain(|_, value| !value.is_null()),
                _ => {}
            }
        }
    }
    if let Some(Value::Object(task)) = body.get_mut("task") {
        task.retain(|key, value| match (key.as_str(), &*value) {
            ("terraform_version", version) => version != "",
            ("terraform_cloud_workspace", Value::Object(settings)) => settings.values().any(|setting| setting != ""),
            _ => true,
        });
    }
}

/// `DELETE /v1/tasks/{name}`.
pub(crate) async fn delete(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (name, should_cancel) = (call.task()?, call.flag("cancel")?);
    context.handle.request::<()>(Request::Delete { caller: call.to_caller(), task: name.clone() }).await?;
    let in_files = context.handle.tasks().deleted.contains(&name);
    let runs = cancel::cancel_if_requested(context.handle, call, &name, should_cancel).await?;
    Ok(json(StatusCode::ACCEPTED, &Deleted { request_id: call.id(), in_files, runs }))
}

/// `POST /v1/tasks/{name}/run[?override_guard=true[&removal=ID]]`, which is not in the CTS API.
pub(crate) async fn run(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    if !call.flag("override_guard")? {
        return retry(context, call).await;
    }
    request_run(
        context,
        call,
        Request::OverrideGuard { caller: call.to_caller(), task: call.task()?, removal: call.query_param("removal") },
    )
    .await
}

/// `POST /v1/tasks/{name}/retry`, which is not in the CTS API.
pub(crate) async fn retry(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    request_run(context, call, Request::Run { caller: call.to_caller(), task: call.task()? }).await
}

async fn request_run(context: &LeaderContext<'_>, call: &Call<'_>, request: Request) -> ApiResult {
    let (ticket, removed_instances): (Option<u64>, Option<usize>) =
        context.handle.request(call.apply_force_flag(request)).await?;
    let request = ticket.map(|it| it.to_string());
    Ok(json(StatusCode::ACCEPTED, &RunRequested { request_id: call.id(), request, removed_instances }))
}
