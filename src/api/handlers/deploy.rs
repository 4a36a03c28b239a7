//! `POST /v1/tasks/{name}/deploy` and `/rollback`: plans a revision, then deploys exactly that revision.

use std::sync::Arc;

use actix_web::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_agent::handle::{AgentRequestError, ApiResponse, Request, RunMode};
use quorate_base::runtime;
use quorate_core::coordinator::{BatchMember, DeployOptions, DeployOutcome, Deployment};
use quorate_core::definition::TaskSpec;
use quorate_core::revision::{Digest, FILES_SIZE_MAX, Package, PackedModule, RevisionId};
use quorate_core::roster::{Source, TaskDirectory, module_directory};
use quorate_terraform::revision::list_packed;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::{AtLeader, Call};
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
    Plan,
    Planned(RevisionId),
    Both,
}

impl DeployMode {
    /// Parses the query. `plan_param` names the plan ID parameter, and `other_params` lists the route's other
    /// parameters. A mistyped parameter must not turn a plan into a change.
    pub(super) fn read(query: &str, planned: &str, others: &[&str]) -> ApiResult<Self> {
        let mut pairs = form_pairs(query);
        pairs.retain(|(key, _)| {
            !["force", "change_id", "speculative"].contains(&key.as_str()) && !others.contains(&key.as_str())
        });
        match &pairs[..] {
            [] => Ok(Self::Both),
            [(key, value)] if key == "run" && value == "inspect" => Ok(Self::Plan),
            [(key, value)] if key == planned => value
                .parse()
                .map(Self::Planned)
                .map_err(|why| ApiError::invalid(format!("{value:?} is not a valid {planned} ID: {why}"))),
            _ => Err(ApiError::invalid(format!("this request takes run=inspect, or {planned}=ID, or neither"))),
        }
    }
}

pub(crate) async fn deploy(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let requested = DeployMode::read(call.query, "plan", &[])?;
    let bytes = call.body.to_vec();
    let read = move || {
        body_or_default(&bytes).map_err(|error| ApiError::invalid(format!("request body has an error: {error}")))
    };
    let DeployRequest { task, module, message, commit, batch } = blocking(read).await?;
    let sent_code = task.as_ref().map(|task| code_digest(task, module.as_ref()));
    let source = source(at, call, task, module).await?;
    if batch.is_some()
        && !matches!(&source, Source::Sent { spec, module } if module.is_some() || module_directory(spec).is_none())
    {
        return Err(ApiError::invalid("a `batch` needs its `task`, and a local module must be sent with it"));
    }
    let directory = batch.as_ref().and_then(|it| it.directory.clone()).map(task_directory).transpose()?;
    let same_code_as = if batch.is_some() { rolled_back::find_matching_revision(at, &source).await? } else { None };
    let batch = batch.map(|it| BatchMember {
        gives_outputs: it.gives_outputs,
        has_pending_dependency: it.has_pending_dependency,
        record_only: it.record_only,
        same_code_as,
    });
    let options = DeployOptions { message, commit, sent_code, directory, batch, ..DeployOptions::default() };
    deployment_response(at, call, send_request(at, call, requested, source, options).await?).await
}

pub(crate) async fn rollback(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let number = call.value("revision").map(|text| {
        text.parse().map_err(|_| ApiError::invalid(format!("revision must be a number from the history, not {text:?}")))
    });
    let RevisionNote { message } = body_or_default(call.body).map_err(|_| {
        ApiError::invalid(
            "a rollback request body can only contain `message`: specify the revision with revision=NUMBER",
        )
    })?;
    let requested = DeployMode::read(call.query, "plan", &["revision"])?;
    let options = DeployOptions { message, ..DeployOptions::default() };
    deployment_response(
        at,
        call,
        send_request(at, call, requested, Source::Earlier(number.transpose()?), options).await?,
    )
    .await
}

/// Hashes a task as written, without agent defaults, secrets or the module's location.
fn code_digest(task: &TaskObject, module: Option<&SentModule>) -> Digest {
    let mut written = task.0.clone();
    for name in task.0["sensitive_variables"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str) {
        if let Some(value) = written.get_mut("variables").and_then(|variables| variables.get_mut(name)) {
            *value = serde_json::Value::Null;
        }
    }
    if let Some((source, module)) = written.get_mut("module").zip(module) {
        *source = module.code_hash.as_ref().unwrap_or(&module.hash).as_str().into();
    }
    Digest::of(&written)
}

fn task_directory(TaskDirectoryBody { path, remote }: TaskDirectoryBody) -> ApiResult<TaskDirectory> {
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
    at: &AtLeader<'_>,
    call: &Call<'_>,
    requested: DeployMode,
    source: Source,
    options: DeployOptions,
) -> ApiResult<Deployment> {
    let speculative = call.flag("speculative")?;
    if speculative && requested != DeployMode::Plan {
        return Err(ApiError::invalid("a speculative plan is not applied: add run=inspect, or remove speculative"));
    }
    let options = DeployOptions { change_id: call.value("change_id"), speculative, ..options };
    for (name, text) in [("message", &options.message), ("commit", &options.commit), ("change_id", &options.change_id)]
    {
        if text.as_ref().is_some_and(|text| text.len() > NOTE_MAX) {
            return Err(ApiError::invalid(format!("the {name} has more than {NOTE_MAX} bytes: shorten it")));
        }
    }
    let by = call.to_caller();
    let task = call.task()?;
    let request = if let DeployMode::Planned(planned) = requested {
        if matches!(source, Source::Sent { .. }) || options.message.is_some() || options.commit.is_some() {
            return Err(ApiError::invalid(
                "this request deploys what was planned: send no task, message or commit with it",
            ));
        }
        Request::SubmitRevision { by, task, planned }
    } else {
        Request::PlanRevision {
            by,
            task,
            source,
            options: DeployOptions { auto_approve: requested == DeployMode::Both, ..options },
        }
    };
    at.handle
        .request_without_timeout(call.apply_force_flag(request))
        .await
        .map_err(|error| ApiError::from_run_error(RunMode::Inspect, error))
}

async fn deployment_response(at: &AtLeader<'_>, call: &Call<'_>, deployment: Deployment) -> ApiResult {
    let Deployment { from, to, plan, .. } = &deployment;
    let (outcome, reason) = outcome(&deployment);
    let diffs = match from {
        Some(from) if plan.is_some() => diff::diff_modules(at.handle, from, to).await,
        _ => Vec::new(),
    };
    let body = DeploymentBody {
        request_id: call.id(),
        task: to.spec.name.to_string(),
        id: deployment.id.to_string(),
        from: from.as_ref().map(|from| from.number),
        to: match from {
            Some(from) if !deployment.is_new() && !deployment.outcome.is_stored() => from.number,
            _ => to.number,
        },
        changes: from.as_ref().map(|from| history::changes(at, from, to)).unwrap_or_default(),
        changes_present: plan.as_ref().map(|plan| plan.changes_present),
        plan: plan.as_ref().map(|plan| plan.text.clone()),
        deployed: deployment.outcome.is_stored(),
        ran: deployment.outcome.has_run(),
        outcome: Some(outcome),
        reason,
        request: deployment.ticket.map(|ticket| ticket.to_string()),
        diffs,
        warnings: rollout::warnings(&to.spec, at.tasks),
    };
    Ok(respond(call, &deployment, &body))
}

/// Returns the API outcome, and the reason why the revision is not applied.
pub(super) fn outcome(deployment: &Deployment) -> (ChangeOutcome, Option<String>) {
    let task = &deployment.to.spec.name;
    match deployment.outcome.clone() {
        DeployOutcome::Planned => (ChangeOutcome::Planned, None),
        DeployOutcome::Deferred(why) => (ChangeOutcome::Deferred, Some(why)),
        DeployOutcome::Unchanged => (ChangeOutcome::Unchanged, None),
        DeployOutcome::RolledBack => {
            let why = "it was rolled back, and its files have not changed since. Correct them, or deploy them with -task-file";
            (ChangeOutcome::Skipped, Some(why.to_owned()))
        }
        DeployOutcome::NotRun(why) | DeployOutcome::Blocked(why) => (ChangeOutcome::Waiting, Some(why)),
        DeployOutcome::AwaitsApproval => {
            (ChangeOutcome::Waiting, Some(format!("its plan needs approval: quorate task approve {task}")))
        }
        DeployOutcome::Replaced(by) => {
            (ChangeOutcome::Replaced, Some(format!("revision {by} replaced it before it was applied")))
        }
        DeployOutcome::Failed(why) => (ChangeOutcome::Failed, Some(why)),
        DeployOutcome::Applied => (ChangeOutcome::Applied, None),
    }
}

/// Builds the response. If a stored revision's run failed or cannot start, returns an error that embeds `body`.
pub(super) fn respond(call: &Call<'_>, deployment: &Deployment, body: &impl Serialize) -> ApiResponse {
    let (status, why) = match &deployment.outcome {
        DeployOutcome::Blocked(why) => (StatusCode::CONFLICT, format!("the requested run is waiting: {why}")),
        DeployOutcome::Replaced(by) => (StatusCode::CONFLICT, format!("revision {by} replaced it before its run")),
        DeployOutcome::Failed(why) => (StatusCode::INTERNAL_SERVER_ERROR, format!("its run failed: {why}")),
        _ => return json(StatusCode::OK, body),
    };
    let error = ApiError::new(status, format!("the task has revision {}, but {why}", deployment.to.number));
    let mut failure: serde_json::Value = serde_json::from_slice(&error.response(call).body).unwrap_or_default();
    failure["change"] = serde_json::json!(body);
    json(status, &failure)
}

/// Reads the task definition and module from a request.
async fn source(
    at: &AtLeader<'_>,
    call: &Call<'_>,
    task: Option<TaskObject>,
    module: Option<SentModule>,
) -> ApiResult<Source> {
    let name = call.task()?;
    let Some(task) = task else {
        return module.map_or(Ok(Source::Files), |_| Err(ApiError::invalid("a `module` needs its `task`")));
    };
    let (_, spec) = tasks::read(at, serde_json::json!({"task": task}).to_string().into_bytes()).await?;
    if spec.name != name {
        return Err(ApiError::invalid(format!(
            "the path specifies task '{name}', but the body defines '{}'",
            spec.name
        )));
    }
    rollout::allow_references(at, call, &spec)?;
    blocking(move || {
        let module = module.map(|module| decode_module(&spec, module).map(Arc::new)).transpose()?;
        Ok(Source::Sent { spec: Box::new(spec), module })
    })
    .await
}

/// Runs `work` on the blocking pool, so that a large module does not stall other requests.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> ApiResult<T> + Send + 'static) -> ApiResult<T> {
    runtime::spawn_blocking(work).await.map_err(|_| AgentRequestError::Stopping)?
}

/// Decodes an uploaded module. The planning run verifies the files against their hash.
fn decode_module(spec: &TaskSpec, module: SentModule) -> ApiResult<PackedModule> {
    let refuse = |why: &dyn std::fmt::Display| ApiError::invalid(format!("the uploaded module cannot be used: {why}"));
    module_directory(spec).ok_or_else(|| refuse(&"the task has no local module"))?;
    let digest = Digest::try_from(module.hash).map_err(|why| refuse(&why))?;
    let archive = STANDARD.decode(module.archive).map_err(|why| refuse(&why))?;
    if archive.len() > FILES_SIZE_MAX {
        return Err(refuse(&format!("it has more than {} MiB", FILES_SIZE_MAX >> 20)));
    }
    let listing = list_packed(&archive).map_err(|why| refuse(&why))?;
    let mut packed = PackedModule { listing, module_hash: Some((digest, digest)), ..PackedModule::default() };
    let package = Package { digest, is_stored: true, has_modes: true, ..Package::default() };
    packed.packages.insert(spec.name.to_string(), package);
    packed.content.packages.insert(spec.name.to_string(), archive);
    Ok(packed)
}
