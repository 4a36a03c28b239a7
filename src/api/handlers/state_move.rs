//! `POST /v1/cluster/state/{name}/move` and `DELETE /v1/cluster/state/{name}`.
//!
//! A move stores the state under the new name before it removes the old one. If the leader dies in between, the same
//! request completes it.

use actix_web::http::StatusCode;
use quorate_agent::handle::Request;
use quorate_core::access::{RequiredPermission, Role, Scope};
use quorate_core::state::rename::{self, RenameError};
use quorate_core::state::{
    self as stored, StateCall, StateCaller, StateFile, StateMetadata, StateResponse, StateService as _, StateSummary,
};
use quorate_core::task::TaskName;
use quorate_core::task::manual::ManualRun;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::form_pairs;
use super::{access, manual, state};
use crate::bodies::{RequestId, StatePushed};

/// Parses the destination task name from the `to` parameter.
pub(crate) fn parse_target(query: &str) -> ApiResult<String> {
    match form_pairs(query).into_iter().find(|(key, _)| key == "to") {
        Some((_, to)) if stored::is_task_name(&to) => Ok(to),
        Some((_, to)) => Err(ApiError::invalid(format!("{to:?} is not a valid task name"))),
        None => Err(ApiError::invalid("the `to` parameter is missing: specify the new task name")),
    }
}

pub(crate) async fn move_to(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let states = StateStore { context };
    let from = parse_task_name(call)?;
    let to = parse_target(call.query)?;
    let permission = RequiredPermission::new(Role::Admin, Scope::Task(to.clone()));
    access::authorize(call.caller, context.roles, &permission)?;
    if from == to {
        return Err(ApiError::invalid("the old and the new name are the same"));
    }
    states.check_unused(&from)?;
    // A deleted task may still have a run of a previous leader. The removal would be rejected only after the copy.
    states.send_request(&from, stored::StateRequest::CheckNoRun).await?;
    let target_exists = context.tasks.specs.contains(&to);
    let current = states.current(&from).await?;
    match current {
        Some((summary, content)) => states.move_in_cluster(&summary, &content, &to).await?,
        None if target_exists => {
            drop(manual::run(context, call, &to, ManualRun::MoveState { from: from.into() }).await?);
        }
        None => {
            return Err(ApiError::not_found(format!(
                "the cluster has no state for '{from}': see `quorate state list`. If it is in another backend, such as \
                 Consul, first add '{to}' with `enabled = false`"
            )));
        }
    }
    let warning = (!target_exists).then(|| format!("the state is moved, but there is no task '{to}' yet"));
    Ok(json(StatusCode::OK, &StatePushed { request_id: call.id(), warning }))
}

pub(crate) async fn delete(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let states = StateStore { context };
    let task = parse_task_name(call)?;
    states.check_unused(&task)?;
    let summary = match states.summary(&task).await? {
        Some(summary) => summary,
        None => states.list_entry(&task).await?.ok_or_else(|| state_not_found(&task))?,
    };
    states.remove(&summary, None).await?;
    Ok(json(StatusCode::OK, &RequestId { request_id: call.id() }))
}

/// Deletes the state of a task that was destroyed and deleted. If that fails, `quorate status` lists the state.
///
/// A state in another backend stays, and so must its recorded location. Without that, a new task with this name could
/// start from an outdated copy.
pub(super) async fn delete_if_empty(context: &LeaderContext<'_>, task: &str) {
    let states = StateStore { context };
    if let Ok(Some((summary, content))) = states.current(task).await
        && summary.errored.is_empty()
        && !StateFile::read(&content).has_managed_resources()
    {
        drop(states.remove(&summary, None).await);
    }
}

fn parse_task_name(call: &Call<'_>) -> ApiResult<String> {
    let name = call.task()?.to_string();
    if stored::is_task_name(&name) {
        Ok(name)
    } else {
        Err(ApiError::invalid(format!("{name:?} is not a valid task name")))
    }
}

fn state_not_found(task: &str) -> ApiError {
    ApiError::not_found(format!("the cluster has no state for '{task}': see `quorate state list`"))
}

/// Request-scoped access to the Terraform states stored in the cluster.
struct StateStore<'a> {
    context: &'a LeaderContext<'a>,
}

impl StateStore<'_> {
    /// Fails if the task is running or enabled. Without its state, the next run would recreate every resource.
    fn check_unused(&self, task: &str) -> ApiResult<()> {
        let message = match self.context.tasks.tasks.get(task) {
            Some(it) if it.run.is_some() => format!("task '{task}' is running: wait for the run to finish"),
            Some(it) if it.enabled => format!(
                "task '{task}' is enabled and would create its resources again: disable it first (quorate \
                 task disable {task}), or remove it from the configuration files"
            ),
            _ => return Ok(()),
        };
        Err(ApiError::conflict(message))
    }

    async fn send_request(&self, task: &str, request: stored::StateRequest) -> ApiResult<StateResponse> {
        let Some(service) = &self.context.handle.state else { return Ok(StateResponse::Nothing) };
        match service.handle(StateCall { task: task.into(), caller: StateCaller::Operator, request }).await {
            StateResponse::Unavailable(_) | StateResponse::Nothing => Ok(StateResponse::Nothing),
            response => match state::error_status(&response) {
                (StatusCode::OK, _) => Ok(response),
                _ => Err(state::to_api_error(&response)),
            },
        }
    }

    /// Returns the state summary, or `None` if nothing is stored under this name.
    async fn summary(&self, task: &str) -> ApiResult<Option<StateSummary>> {
        let StateResponse::Shown(summary) = self.send_request(task, stored::StateRequest::Show).await? else {
            return Ok(None);
        };
        Ok(Some(*summary).filter(|it| !it.versions.is_empty() || !it.errored.is_empty()))
    }

    /// Returns the task's entry in the state list. A run that locked the state but never wrote it leaves an entry
    /// without versions.
    async fn list_entry(&self, task: &str) -> ApiResult<Option<StateSummary>> {
        let StateResponse::Listed(states) = self.send_request(task, stored::StateRequest::List).await? else {
            return Ok(None);
        };
        Ok(states.into_iter().find(|it| it.task == task))
    }

    async fn current(&self, task: &str) -> ApiResult<Option<(StateSummary, Vec<u8>)>> {
        let Some(summary) = self.summary(task).await?.filter(|it| it.current.is_some()) else { return Ok(None) };
        let response = self.send_request(task, stored::StateRequest::Get { version: summary.current }).await?;
        Ok(if let StateResponse::Content { content, .. } = response { Some((summary, content)) } else { None })
    }

    async fn move_in_cluster(&self, old: &StateSummary, content: &[u8], to: &str) -> ApiResult<()> {
        let from = &old.task;
        if let Some(unsaved) = old.errored.first() {
            let push = format!("To push it, run on {}: {}", unsaved.agent, unsaved.command);
            return Err(ApiError::conflict(format!("the stored state is out of date: {}. {push}", unsaved.text)));
        }
        let content = rename::for_task(content, from, to).map_err(|error| {
            let hint = if error == RenameError::Encrypted {
                ": see \"Renaming a task\" in docs/terraform-state.md"
            } else {
                ""
            };
            ApiError::conflict(format!(
                "the addresses in the state of '{from}' cannot be changed, because {error}{hint}"
            ))
        })?;
        let lineage = |content: &[u8]| StateMetadata::parse_unbounded(content).ok().map(|it| it.lineage);
        let force = match self.current(to).await? {
            Some((_, target_content)) if !StateFile::read(&target_content).has_managed_resources() => true,
            Some((_, target_content)) if lineage(&target_content) != lineage(&content) => {
                return Err(ApiError::conflict(format!(
                    "task '{to}' has a state with resources of its own: destroy them (quorate task destroy \
                     {to}), or stop managing them (quorate state delete {to})"
                )));
            }
            _ => false,
        };
        self.send_request(to, stored::StateRequest::Push { content, force }).await?;
        self.remove(old, Some(to.to_owned())).await
    }

    async fn remove(&self, state: &StateSummary, to: Option<String>) -> ApiResult<()> {
        let (task, latest_version) = (state.task.clone(), state.versions.first().map_or(0, |it| it.version));
        self.send_request(&task, stored::StateRequest::Remove { latest_version }).await?;
        let to = to.map(TaskName::from);
        Ok(self.context.handle.request(Request::StateRemoved { task: task.into(), to }).await?)
    }
}
