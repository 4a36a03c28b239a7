//! `POST /v1/tasks/{name}/deploy` and `/rollback`: plans a revision, and gives exactly that one to the task.

use std::sync::Arc;

use actix_web::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::call::{AtLeader, Call};
use super::error::{ApiError, ApiResult, json};
use super::query::form_pairs;
use super::{history, tasks};
use crate::agent::handle::{AskError, Request, RunMode};
use crate::api::bodies::{DeployRequest, DeploymentBody, SentModule};
use crate::coordinator::Deployment;
use crate::revision::{Digest, FILES_SIZE_MAX, Package, Packed, RevisionId};
use crate::roster::{Source, module_directory};
use crate::task::TaskSpec;
use crate::terraform::revision::list_packed;

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    Plan,
    Planned(RevisionId),
    Both,
}

impl Wanted {
    /// `planned`: the parameter that names a plan. `others`: further parameters of the route. A mistyped parameter must
    /// not turn a plan into a change.
    pub(super) fn read(query: &str, planned: &str, others: &[&str]) -> ApiResult<Self> {
        let mut pairs = form_pairs(query);
        pairs.retain(|(key, _)| key != "force" && !others.contains(&key.as_str()));
        match &pairs[..] {
            [] => Ok(Self::Both),
            [(key, value)] if key == "run" && value == "inspect" => Ok(Self::Plan),
            [(key, value)] if key == planned => value
                .parse()
                .map(Self::Planned)
                .map_err(|why| ApiError::invalid(format!("{value:?} is not the id of a {planned}: {why}"))),
            _ => Err(ApiError::invalid(format!("this request takes run=inspect, or {planned}=ID, or neither"))),
        }
    }
}

pub(crate) async fn deploy(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let wanted = Wanted::read(call.query, "plan", &[])?;
    let source = source(at, call).await?;
    if matches!((wanted, &source), (Wanted::Planned(_), Source::Sent { .. })) {
        return Err(ApiError::invalid("a request with plan=ID deploys what was planned: send no task with it"));
    }
    answer(at, call, wanted, source).await
}

pub(crate) async fn rollback(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let number = call.value("revision").map(|text| {
        text.parse().map_err(|_| ApiError::invalid(format!("revision must be a number from the history, not {text:?}")))
    });
    if !matches!(call.body.trim_ascii(), b"" | b"{}") {
        return Err(ApiError::invalid("a roll-back takes no body: name the revision with revision=NUMBER"));
    }
    answer(at, call, Wanted::read(call.query, "plan", &["revision"])?, Source::Earlier(number.transpose()?)).await
}

async fn answer(at: &AtLeader<'_>, call: &Call<'_>, wanted: Wanted, source: Source) -> ApiResult {
    let deployment = match wanted {
        Wanted::Plan => plan(at, call, source).await?,
        Wanted::Planned(id) => {
            let checked = at
                .handle
                .ask_without_timeout::<()>(call.forced(Request::CheckPlan { task: call.task()?, planned: id }));
            checked.await.map_err(|error| ApiError::of_run(RunMode::Inspect, error))?;
            submit(at, call, id).await?
        }
        Wanted::Both => {
            let planned = plan(at, call, source).await?;
            Deployment { plan: planned.plan, ..submit(at, call, planned.id).await? }
        }
    };
    let is_new = deployment.is_new();
    let Deployment { id, from, to, plan, has_run: ran } = deployment;
    let (changes_present, plan) = plan.map(|plan| (plan.changes_present, plan.text)).unzip();
    let changes = from.as_ref().map(|from| history::changes(at, from, &to)).unwrap_or_default();
    let from = from.map(|from| from.number);
    let body = DeploymentBody {
        request_id: call.id(),
        task: to.spec.name.to_string(),
        id: id.to_string(),
        from,
        to: from.filter(|_| !is_new).unwrap_or(to.number),
        changes,
        changes_present,
        plan,
        deployed: wanted != Wanted::Plan,
        ran,
    };
    Ok(json(StatusCode::OK, &body))
}

/// Makes a plan with a new revision, and stores nothing.
pub(super) async fn plan(at: &AtLeader<'_>, call: &Call<'_>, source: Source) -> ApiResult<Deployment> {
    let request = call.forced(Request::PlanRevision { by: call.by(), task: call.task()?, source });
    at.handle.ask_without_timeout(request).await.map_err(|error| ApiError::of_run(RunMode::Inspect, error))
}

/// Stores a planned revision, and waits for its run.
pub(super) async fn submit(at: &AtLeader<'_>, call: &Call<'_>, planned: RevisionId) -> ApiResult<Deployment> {
    let request = call.forced(Request::SubmitRevision { by: call.by(), task: call.task()?, planned });
    at.handle.ask_without_timeout(request).await.map_err(|error| ApiError::of_run(RunMode::Now, error))
}

/// What the body of a deployment has.
async fn source(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult<Source> {
    let (name, bytes) = (call.task()?, call.body.trim_ascii().to_vec());
    if bytes.is_empty() {
        return Ok(Source::Files);
    }
    let DeployRequest { task, module } = blocking(move || {
        serde_json::from_slice(&bytes).map_err(|error| ApiError::invalid(format!("request body has an error: {error}")))
    })
    .await?;
    let Some(task) = task else {
        return module.map_or(Ok(Source::Files), |_| Err(ApiError::invalid("a `module` needs its `task`")));
    };
    let (_, spec) = tasks::read(at, serde_json::json!({"task": task}).to_string().into_bytes()).await?;
    if spec.name != name {
        return Err(ApiError::invalid(format!("the path names task '{name}', but the body defines '{}'", spec.name)));
    }
    blocking(move || {
        let module = module.map(|module| received(&spec, module).map(Arc::new)).transpose()?;
        Ok(Source::Sent { spec: Box::new(spec), module })
    })
    .await
}

/// Other requests share this thread, and a large module takes its time.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> ApiResult<T> + Send + 'static) -> ApiResult<T> {
    tokio::task::spawn_blocking(work).await.map_err(|_| AskError::Stopping)?
}

/// The run that makes the plan checks the files against their hash.
fn received(spec: &TaskSpec, module: SentModule) -> ApiResult<Packed> {
    let refuse = |why: &dyn std::fmt::Display| ApiError::invalid(format!("the sent module cannot be used: {why}"));
    module_directory(spec).ok_or_else(|| refuse(&"the task has no local module"))?;
    let digest = Digest::try_from(module.hash).map_err(|why| refuse(&why))?;
    let archive = STANDARD.decode(module.archive).map_err(|why| refuse(&why))?;
    if archive.len() > FILES_SIZE_MAX {
        return Err(refuse(&format!("it has more than {} MiB", FILES_SIZE_MAX >> 20)));
    }
    let listing = list_packed(&archive).map_err(|why| refuse(&why))?;
    let mut packed = Packed { listing, module_hash: Some((digest, digest)), ..Packed::default() };
    let package = Package { digest, is_stored: true, has_modes: true, ..Package::default() };
    packed.packages.insert(spec.name.to_string(), package);
    packed.content.packages.insert(spec.name.to_string(), archive);
    Ok(packed)
}
