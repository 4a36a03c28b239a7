//! `POST /v1/cluster/state/{name}/move` and `DELETE /v1/cluster/state/{name}`.
//!
//! A move stores the state under the new name before it removes the old one. If the leader dies in between, the same
//! request completes it.

use actix_web::http::StatusCode;

use super::call::{AtLeader, Call, handle_request};
use super::error::{Shape, json};
use super::query::form_pairs;
use super::refusal::refused_change;
use super::{access, manual, state};
use crate::access::{Need, Role, Scope};
use crate::agent::handle::{ApiResponse, Request, RunMode};
use crate::api::bodies::{RequestId, StatePushed};
use crate::state::rename::{self, RenameError};
use crate::state::{self as stored, Caller, Content, StateAnswer, StateCall, StateService as _, Summary};
use crate::task::TaskName;
use crate::task::manual::ManualRun;

/// The new name in a query.
pub(crate) fn target(query: &str) -> Result<String, String> {
    match form_pairs(query).into_iter().find(|(key, _)| key == "to") {
        Some((_, to)) if stored::is_task_name(&to) => Ok(to),
        Some((_, to)) => Err(format!("{to:?} is not the name of a task")),
        None => Err("the parameter to is missing: the new name of the task".to_owned()),
    }
}

pub(crate) async fn move_to(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let moved = async {
        let states = States { at, call };
        let from = states.name()?;
        let to = target(call.query).map_err(|why| states.refuse(StatusCode::BAD_REQUEST, &why))?;
        let need = Need::new(Role::Admin, Scope::Task(to.clone()));
        access::allow(&call.caller.identity, at.roles, &need).map_err(|refused| refused.response(call))?;
        if from == to {
            return Err(states.refuse(StatusCode::BAD_REQUEST, "the old and the new name are the same"));
        }
        states.check_unused(&from)?;
        // A deleted task may still have a run of a former leader. The removal would be refused only after the copy.
        states.ask(&from, stored::Request::CheckNoRun).await?;
        let exists = at.tasks.specs.iter().any(|spec| spec.name == to);
        let current = states.current(&from).await?;
        match current {
            Some((summary, content)) => states.move_in_cluster(&summary, &content, &to).await?,
            None if exists => drop(manual::run(at, call, &to, ManualRun::MoveState { from: from.into() }).await?),
            None => return Err(states.missing(&from)),
        }
        let warning = (!exists).then(|| format!("the state is moved, but there is no task '{to}' yet"));
        Ok(json(StatusCode::OK, &StatePushed { request_id: call.request_id.to_owned(), warning }))
    };
    moved.await.unwrap_or_else(|refused| refused)
}

pub(crate) async fn delete(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let deleted = async {
        let states = States { at, call };
        let task = states.name()?;
        states.check_unused(&task)?;
        let summary = states.summary(&task).await?.ok_or_else(|| states.missing(&task))?;
        states.remove(&summary, None).await?;
        Ok::<_, ApiResponse>(json(StatusCode::OK, &RequestId { request_id: call.request_id.to_owned() }))
    };
    deleted.await.unwrap_or_else(|refused| refused)
}

/// Deletes the state of a task that was destroyed and deleted. If that fails, `quorate status` lists the state.
pub(super) async fn delete_if_empty(at: &AtLeader<'_>, call: &Call<'_>, task: &str) {
    let states = States { at, call };
    if let Ok(Some((summary, content))) = states.current(task).await
        && summary.errored.is_empty()
        && !rename::has_resources(&content)
    {
        drop(states.remove(&summary, None).await);
    }
}

/// The states of the cluster, for one request. Errors are its answer.
struct States<'a> {
    at: &'a AtLeader<'a>,
    call: &'a Call<'a>,
}

impl States<'_> {
    fn refuse(&self, status: StatusCode, why: &str) -> ApiResponse {
        self.call.error(status, Shape::WithId, why)
    }

    fn missing(&self, task: &str) -> ApiResponse {
        self.refuse(
            StatusCode::NOT_FOUND,
            &format!("the cluster stores no state of '{task}': see `quorate state list`"),
        )
    }

    fn name(&self) -> Result<String, ApiResponse> {
        let name = self.call.task_name().and_then(|name| {
            if stored::is_task_name(&name) { Ok(name) } else { Err(format!("{name:?} is not the name of a task")) }
        });
        name.map_err(|why| self.refuse(StatusCode::BAD_REQUEST, &why))
    }

    /// Without its state, the next run of a task would create everything again.
    fn check_unused(&self, task: &str) -> Result<(), ApiResponse> {
        let why = match self.at.tasks.tasks.iter().find(|it| it.name == task) {
            Some(it) if it.run.is_some() => format!("task '{task}' is running: wait for the end of its run"),
            Some(it) if it.enabled => format!(
                "task '{task}' is enabled and would create its resources again: disable it first (quorate task disable \
                 {task}), or remove it from the files"
            ),
            _ => return Ok(()),
        };
        Err(self.refuse(StatusCode::CONFLICT, &why))
    }

    async fn ask(&self, task: &str, request: stored::Request) -> Result<StateAnswer, ApiResponse> {
        let Some(service) = &self.at.handle.state else { return Ok(StateAnswer::Nothing) };
        match service.handle(StateCall { task: task.into(), caller: Caller::Operator, request }).await {
            StateAnswer::Unavailable(_) | StateAnswer::Nothing => Ok(StateAnswer::Nothing),
            answer => match state::refusal(&answer) {
                (StatusCode::OK, _) => Ok(answer),
                (status, why) => Err(self.refuse(status, &why)),
            },
        }
    }

    /// `None`: nothing is stored under this name.
    async fn summary(&self, task: &str) -> Result<Option<Summary>, ApiResponse> {
        let StateAnswer::Shown(summary) = self.ask(task, stored::Request::Show).await? else { return Ok(None) };
        Ok(Some(*summary).filter(|it| !it.versions.is_empty() || !it.errored.is_empty()))
    }

    async fn current(&self, task: &str) -> Result<Option<(Summary, Vec<u8>)>, ApiResponse> {
        let Some(summary) = self.summary(task).await?.filter(|it| it.current.is_some()) else { return Ok(None) };
        let answer = self.ask(task, stored::Request::Get { version: summary.current }).await?;
        Ok(if let StateAnswer::Content { content, .. } = answer { Some((summary, content)) } else { None })
    }

    async fn move_in_cluster(&self, old: &Summary, content: &[u8], to: &str) -> Result<(), ApiResponse> {
        let from = &old.task;
        let conflict = |why: String| self.refuse(StatusCode::CONFLICT, &why);
        if let Some(unsaved) = old.errored.first() {
            return Err(conflict(format!("the stored state is not the newest: {}", unsaved.text)));
        }
        let content = rename::for_task(content, from, to).map_err(|error| {
            let way = if error == RenameError::Encrypted {
                ": see \"Renaming a task\" in docs/terraform-state.md"
            } else {
                ""
            };
            conflict(format!("the addresses in the state of '{from}' cannot be changed, because {error}{way}"))
        })?;
        let lineage = |content: &[u8]| Content::of_file(content).ok().map(|it| it.lineage);
        let force = match self.current(to).await? {
            Some((_, there)) if !rename::has_resources(&there) => true,
            Some((_, there)) if lineage(&there) != lineage(&content) => {
                return Err(conflict(format!(
                    "task '{to}' has a state with resources of its own: destroy them (quorate task destroy {to}), or \
                     forget them (quorate state delete {to})"
                )));
            }
            _ => false,
        };
        self.ask(to, stored::Request::Push { content, force }).await?;
        self.remove(old, Some(to.to_owned())).await
    }

    async fn remove(&self, state: &Summary, to: Option<String>) -> Result<(), ApiResponse> {
        let (task, newest) = (state.task.clone(), state.versions.first().map_or(0, |it| it.version));
        self.ask(&task, stored::Request::Remove { newest }).await?;
        let to = to.map(TaskName::from);
        match handle_request(self.at.handle, |reply| Request::StateGone { task: task.into(), to, reply }).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(refused_change(self.at.handle, self.call, &error, RunMode::Later)),
            Err(silence) => Err(self.refuse(silence.status(), silence.text())),
        }
    }
}
