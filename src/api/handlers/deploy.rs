//! `POST /v1/tasks/{name}/deploy` and `/rollback`: plans a revision, then deploys exactly that revision.

use std::sync::Arc;

use actix_web::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_agent::handle::{ApiResponse, Request, RunMode, TaskToCheck};
use quorate_base::runtime;
use quorate_core::coordinator::{BatchMember, DeployOptions, DeployOutcome, Deployment};
use quorate_core::definition::TaskSpec;
use quorate_core::registry::{Source, TaskDirectory, module_directory};
use quorate_core::revision::{Digest, FILES_SIZE_MAX, Package, PackedModule, RevisionId};
use quorate_core::task::ObstacleKind;
use quorate_terraform::revision::list_archive;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::form_pairs;
use super::{diff, history, rolled_back, rollout, tasks};
use crate::bodies::{
    ChangeOutcome, DeployRequest, DeploymentBody, RevisionNote, SentModule, TaskDirectoryBody, TaskObject,
};

/// The maximum size in bytes of a revision's message, commit and change ID.
const NOTE_MAX: usize = 4096;

/// Whether a request plans, applies an existing plan, or does both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeployMode {
    PlanOnly,
    ApplyPlan(RevisionId),
    PlanAndApply,
}

impl DeployMode {
    /// Parses the query. `plan_param` names the plan ID parameter, and `other_params` lists the route's other
    /// parameters. A mistyped parameter must not turn a plan into a change.
    pub(super) fn parse(query: &str, plan_param: &str, other_params: &[&str]) -> ApiResult<Self> {
        let mut pairs = form_pairs(query);
        pairs.retain(|(key, _)| {
            !["force", "change_id", "speculative"].contains(&key.as_str()) && !other_params.contains(&key.as_str())
        });
        match &pairs[..] {
            [] => Ok(Self::PlanAndApply),
            [(key, value)] if key == "run" && value == "inspect" => Ok(Self::PlanOnly),
            [(key, value)] if key == plan_param => value
                .parse()
                .map(Self::ApplyPlan)
                .map_err(|reason| ApiError::invalid(format!("{value:?} is not a valid {plan_param} ID: {reason}"))),
            _ => Err(ApiError::invalid(format!("this request takes run=inspect, or {plan_param}=ID, or neither"))),
        }
    }
}

pub(crate) async fn deploy(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let mode = DeployMode::parse(call.query, "plan", &[])?;
    let bytes = call.body.to_vec();
    let parse_body = move || {
        body_or_default(&bytes).map_err(|error| ApiError::invalid(format!("request body has an error: {error}")))
    };
    let DeployRequest { task, module, message, commit, batch } = runtime::spawn_blocking(parse_body).await?;
    let uploaded_digest = task.as_ref().map(|task| code_digest(task, module.as_ref()));
    let source = parse_source(context, call, task, module).await?;
    if batch.is_some()
        && !matches!(&source, Source::Uploaded { spec, module } if module.is_some() || module_directory(spec).is_none())
    {
        return Err(ApiError::invalid("a `batch` needs its `task`, and a local module must be sent with it"));
    }
    let directory = batch.as_ref().and_then(|it| it.directory.clone()).map(task_directory).transpose()?;
    let matching_revision =
        if batch.is_some() { rolled_back::find_matching_revision(context, &source).await? } else { None };
    let recorded_commit = batch.as_ref().and_then(|it| it.recorded_commit.clone());
    let batch = batch.map(|it| BatchMember {
        provides_outputs: it.gives_outputs,
        has_pending_dependency: it.has_pending_dependency,
        record_only: it.record_only,
        same_code_as: matching_revision,
    });
    let options = DeployOptions {
        message,
        commit,
        sent_code: uploaded_digest,
        directory,
        recorded_commit,
        batch,
        ..DeployOptions::default()
    };
    let task = match &source {
        Source::Uploaded { spec, module: Some(_) } => TaskToCheck::SentWithModule(spec.clone()),
        Source::Uploaded { spec, module: None } => TaskToCheck::Sent(spec.clone()),
        Source::Files | Source::Rollback(_) | Source::Upgrade => TaskToCheck::Configured(call.task()?.to_string()),
    };
    // A request that applies a plan has no definition. The plan's response had the warnings.
    let warnings =
        if matches!(mode, DeployMode::ApplyPlan(_)) { Vec::new() } else { tasks::check(context, task).await? };
    deployment_response(context, call, send_request(context, call, mode, source, options).await?, warnings).await
}

pub(crate) async fn rollback(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let revision_number = call.query_param("revision").map(|text| {
        text.parse().map_err(|_| ApiError::invalid(format!("revision must be a number from the history, not {text:?}")))
    });
    let RevisionNote { message } = body_or_default(call.body).map_err(|_| {
        ApiError::invalid(
            "a rollback request body can only contain `message`: specify the revision with revision=NUMBER",
        )
    })?;
    let mode = DeployMode::parse(call.query, "plan", &["revision"])?;
    let options = DeployOptions { message, ..DeployOptions::default() };
    deployment_response(
        context,
        call,
        send_request(context, call, mode, Source::Rollback(revision_number.transpose()?), options).await?,
        Vec::new(),
    )
    .await
}

/// Hashes a task as written, without agent defaults, secrets or the module's location.
fn code_digest(task: &TaskObject, module: Option<&SentModule>) -> Digest {
    let mut definition = task.0.clone();
    for name in task.0["sensitive_variables"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str) {
        if let Some(value) = definition.get_mut("variables").and_then(|variables| variables.get_mut(name)) {
            *value = serde_json::Value::Null;
        }
    }
    if let Some((source, module)) = definition.get_mut("module").zip(module) {
        *source = module.code_hash.as_ref().unwrap_or(&module.hash).as_str().into();
    }
    Digest::of(&definition)
}

pub(super) fn task_directory(TaskDirectoryBody { path, remote }: TaskDirectoryBody) -> ApiResult<TaskDirectory> {
    if path.is_empty() || remote.iter().chain([&path]).any(|text| text.len() > NOTE_MAX) {
        return Err(ApiError::invalid(format!(
            "`batch.directory` needs a `path`, and its `path` and `remote` are limited to {NOTE_MAX} bytes each"
        )));
    }
    Ok(TaskDirectory { path, remote })
}

fn body_or_default<T: DeserializeOwned + Default>(body: &[u8]) -> serde_json::Result<T> {
    if body.trim_ascii().is_empty() { Ok(T::default()) } else { serde_json::from_slice(body) }
}

/// Sends the request to the coordinator and waits for the plan or run. Fails if the request is rejected or gets no
/// response.
pub(super) async fn send_request(
    context: &LeaderContext<'_>,
    call: &Call<'_>,
    mode: DeployMode,
    source: Source,
    options: DeployOptions,
) -> ApiResult<Deployment> {
    let speculative = call.flag("speculative")?;
    if speculative && mode != DeployMode::PlanOnly {
        return Err(ApiError::invalid("a speculative plan is not applied: add run=inspect, or remove speculative"));
    }
    let options = DeployOptions { change_id: call.query_param("change_id"), speculative, ..options };
    for (name, text) in [("message", &options.message), ("commit", &options.commit), ("change_id", &options.change_id)]
    {
        if text.as_ref().is_some_and(|text| text.len() > NOTE_MAX) {
            return Err(ApiError::invalid(format!("the {name} has more than {NOTE_MAX} bytes: shorten it")));
        }
    }
    let caller = call.to_caller();
    let task = call.task()?;
    let request = if let DeployMode::ApplyPlan(plan_id) = mode {
        if matches!(source, Source::Uploaded { .. }) || options.message.is_some() || options.commit.is_some() {
            return Err(ApiError::invalid(
                "this request deploys what was planned: send no task, message or commit with it",
            ));
        }
        Request::SubmitRevision { caller, task, plan_id }
    } else {
        Request::PlanRevision {
            caller,
            task,
            source,
            options: DeployOptions { auto_approve: mode == DeployMode::PlanAndApply, ..options },
        }
    };
    context
        .handle
        .request_without_timeout(call.apply_force_flag(request))
        .await
        .map_err(|error| ApiError::from_run_error(RunMode::Inspect, error))
}

async fn deployment_response(
    context: &LeaderContext<'_>,
    call: &Call<'_>,
    deployment: Deployment,
    mut warnings: Vec<String>,
) -> ApiResult {
    let Deployment { old_revision, new_revision, plan, .. } = &deployment;
    let (outcome, reason) = outcome(&deployment);
    let diffs = match old_revision {
        Some(from) if plan.is_some() => diff::diff_modules(context.handle, from, new_revision).await,
        _ => Vec::new(),
    };
    let chain_warnings = rollout::warnings(&new_revision.spec, context.tasks);
    warnings.retain(|text| !chain_warnings.contains(text));
    warnings.extend(chain_warnings);
    warnings.extend(guard_warning(context, &new_revision.spec));
    if matches!(outcome, ChangeOutcome::Applied | ChangeOutcome::Unchanged) {
        warnings.extend(tasks::failed_service_warnings(context, &new_revision.spec.name));
    }
    let body = DeploymentBody {
        request_id: call.id(),
        task: new_revision.spec.name.to_string(),
        id: deployment.id.to_string(),
        from: old_revision.as_ref().map(|from| from.number),
        to: match old_revision {
            Some(from) if !deployment.is_new() && !deployment.outcome.is_stored() => from.number,
            _ => new_revision.number,
        },
        changes: history::changes(context.handle, old_revision.as_ref(), new_revision),
        changes_present: plan.as_ref().map(|plan| plan.changes_present),
        plan: plan.as_ref().map(|plan| plan.text.clone()),
        deployed: deployment.outcome.is_stored(),
        ran: deployment.outcome.has_run(),
        outcome,
        reason,
        request: deployment.ticket.map(|ticket| ticket.to_string()),
        diffs,
        warnings,
    };
    Ok(respond(call, &deployment, &body))
}

/// Returns a warning if the task's guard has tripped. The plan has only the listed instances, so it shows the others as removed.
fn guard_warning(context: &LeaderContext<'_>, spec: &TaskSpec) -> Option<String> {
    let obstacles = &context.tasks.tasks.get(&spec.name)?.obstacles;
    let has_tripped = obstacles.iter().any(|it| it.kind == ObstacleKind::Guard && it.is_long_lived());
    let text = "its guard has tripped, and this change does not override it. While the guard trips, the missing instances \
                stay on the device, even if the plan removes them";
    has_tripped.then(|| text.to_owned())
}

/// Returns the API outcome, and the reason why the revision is not applied.
pub(super) fn outcome(deployment: &Deployment) -> (ChangeOutcome, Option<String>) {
    let task = &deployment.new_revision.spec.name;
    match deployment.outcome.clone() {
        DeployOutcome::Planned => (ChangeOutcome::Planned, None),
        DeployOutcome::Deferred(reason) => (ChangeOutcome::Deferred, Some(reason)),
        DeployOutcome::Unchanged => (ChangeOutcome::Unchanged, None),
        DeployOutcome::RolledBack => {
            let reason =
                "it was rolled back, and its files have not changed since. Revert them, or deploy them with -task-file";
            (ChangeOutcome::Skipped, Some(reason.to_owned()))
        }
        DeployOutcome::NotRun(reason) | DeployOutcome::Blocked(reason) => (ChangeOutcome::Waiting, Some(reason)),
        DeployOutcome::NeedsApproval => {
            (ChangeOutcome::Waiting, Some(format!("its plan needs approval: quorate task approve {task}")))
        }
        DeployOutcome::Superseded(successor) => {
            (ChangeOutcome::Replaced, Some(format!("revision {successor} replaced it before it was applied")))
        }
        DeployOutcome::Failed(reason) => (ChangeOutcome::Failed, Some(reason)),
        DeployOutcome::Applied => (ChangeOutcome::Applied, None),
    }
}

/// Builds the response. If a stored revision's run failed or cannot start, returns an error that embeds `body`.
pub(super) fn respond(call: &Call<'_>, deployment: &Deployment, body: &impl Serialize) -> ApiResponse {
    let (status, reason) = match &deployment.outcome {
        DeployOutcome::Blocked(reason) => (StatusCode::CONFLICT, format!("the requested run is waiting: {reason}")),
        DeployOutcome::Superseded(successor) => {
            (StatusCode::CONFLICT, format!("revision {successor} replaced it before its run"))
        }
        DeployOutcome::Failed(reason) => (StatusCode::INTERNAL_SERVER_ERROR, format!("its run failed: {reason}")),
        _ => return json(StatusCode::OK, body),
    };
    let error =
        ApiError::new(status, format!("the task has revision {}, but {reason}", deployment.new_revision.number));
    let mut failure: serde_json::Value = serde_json::from_slice(&error.response(call).body).unwrap_or_default();
    failure["change"] = serde_json::json!(body);
    json(status, &failure)
}

/// Reads the task definition and module from a request.
async fn parse_source(
    context: &LeaderContext<'_>,
    call: &Call<'_>,
    task: Option<TaskObject>,
    module: Option<SentModule>,
) -> ApiResult<Source> {
    let name = call.task()?;
    let Some(task) = task else {
        return module.map_or(Ok(Source::Files), |_| Err(ApiError::invalid("a `module` needs its `task`")));
    };
    let (_, spec) =
        tasks::parse_task_request(context, serde_json::json!({"task": task}).to_string().into_bytes()).await?;
    if spec.name != name {
        return Err(ApiError::invalid(format!(
            "the path specifies task '{name}', but the body defines '{}'",
            spec.name
        )));
    }
    rollout::authorize_references(context, call, &spec)?;
    runtime::spawn_blocking(move || {
        let module = module.map(|module| decode_module(&spec, module).map(Arc::new)).transpose()?;
        Ok(Source::Uploaded { spec: Box::new(spec), module })
    })
    .await
}

/// Decodes an uploaded module. The planning run verifies the files against their hash.
fn decode_module(spec: &TaskSpec, module: SentModule) -> ApiResult<PackedModule> {
    let invalid_module =
        |reason: &dyn std::fmt::Display| ApiError::invalid(format!("the uploaded module cannot be used: {reason}"));
    module_directory(spec).ok_or_else(|| invalid_module(&"the task has no local module"))?;
    let digest = Digest::try_from(module.hash).map_err(|reason| invalid_module(&reason))?;
    let archive = STANDARD.decode(module.archive).map_err(|reason| invalid_module(&reason))?;
    if archive.len() > FILES_SIZE_MAX {
        return Err(invalid_module(&format!("it has more than {} MiB", FILES_SIZE_MAX >> 20)));
    }
    let file_hashes = list_archive(&archive).map_err(|reason| invalid_module(&reason))?;
    let mut packed = PackedModule { file_hashes, module_hash: Some((digest, digest)), ..PackedModule::default() };
    let package = Package { digest, is_stored: true, has_modes: true, ..Package::default() };
    packed.packages.insert(spec.name.to_string(), package);
    packed.content.packages.insert(spec.name.to_string(), archive);
    Ok(packed)
}
