//! `/v1/wait` and `/v1/instances/{instance}`. The leader responds immediately, and `server/wait.rs` polls it.

use actix_web::http::StatusCode;
use quorate_agent::handle::{Request, TasksSnapshot};
use quorate_core::access::{RequiredPermission, Role, Scope, check_pattern};
use quorate_core::definition::Presence;
use quorate_core::rollout::wait::{
    Goal, Hint, InstanceLocation, InstanceName, WaitError, WaitPoll, WaitStage, WaitStatus,
};
use quorate_core::task::{ObstacleKind, TaskName};

use super::access;
use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::form_pairs;
use crate::advice::{next_body, obstacle_bodies};
use crate::bodies::{AwaitedTask, InstanceBody, InstanceTask, ObstacleBody, PerServiceBody, WaitBody};

/// Appended to a wait ID once the instance is found, so that the next leader does not treat the name as a mistake.
const SEEN_SUFFIX: &str = "-seen";

/// Reports the progress of a wait.
pub(crate) async fn status(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let poll = parse_poll(context, call)?;
    let result: Result<WaitStatus, WaitError> = context.handle.request(Request::Wait(Box::new(poll.clone()))).await?;
    let status = result.map_err(|error| wait_error(context, call, &error))?;
    let reports = context.handle.tasks();
    let task_body = |(name, stage): &(TaskName, WaitStage)| AwaitedTask {
        name: name.to_string(),
        done: *stage == WaitStage::Done,
        text: describe(*stage, &poll.goal).to_owned(),
        obstacles: relevant_obstacles(*stage, obstacles(name, &reports)),
        per_service: reports
            .tasks
            .get(name)
            .map_or_default(|task| PerServiceBody::new(&access::visible_task(task, context.roles))),
        next: reports
            .tasks
            .get(name)
            .filter(|_| *stage != WaitStage::Done)
            .and_then(|task| task.next.as_ref())
            .map(next_body),
    };
    let body = WaitBody {
        request_id: call.id(),
        done: status.is_done(),
        seen: poll.goal.instance().and(Some(status.is_seen)),
        tasks: status.tasks.iter().map(task_body).collect(),
        id: poll.id + if status.is_seen { SEEN_SUFFIX } else { "" },
        hint: status.hint.as_ref().map(advice),
        unanswered: None,
    };
    Ok(response(&body))
}

/// Builds the response, which is only a success if the wait is done.
pub(crate) fn response(body: &WaitBody) -> quorate_agent::handle::ApiResponse {
    json(if body.done { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, body)
}

/// Reports which tasks have an instance, from the leader's memory.
pub(super) async fn locate(context: &LeaderContext<'_>, call: &Call<'_>, name: InstanceName) -> ApiResult {
    let response: Result<Vec<InstanceLocation>, WaitError> =
        context.handle.request(Request::Locate(name, context.roles.clone())).await?;
    let locations = response.map_err(|error| wait_error(context, call, &error))?;
    let task = |location: &InstanceLocation| {
        let expected = if location.is_listed { Presence::Present } else { Presence::Absent };
        let obstacles =
            if location.presence == expected { Vec::new() } else { obstacles(&location.task, context.tasks) };
        InstanceTask { obstacles, ..location_body(location) }
    };
    let tasks: Vec<_> = locations.iter().map(task).collect();
    Ok(json(StatusCode::OK, &InstanceBody { request_id: call.id(), seen: !tasks.is_empty(), tasks, explanation: None }))
}

pub(super) fn location_body(location: &InstanceLocation) -> InstanceTask {
    let has = match location.presence {
        Presence::Present => "yes",
        Presence::Absent => "no",
        Presence::Unknown => "maybe",
    };
    InstanceTask {
        name: location.task.to_string(),
        has: has.to_owned(),
        listed: location.is_listed,
        ..InstanceTask::default()
    }
}

/// Parses the query. Unknown parameters are rejected, because a typo could report success for a different wait.
fn parse_poll(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult<WaitPoll> {
    let mut poll = WaitPoll {
        id: call.id(),
        goal: Goal::Applied,
        patterns: Vec::new(),
        roles: context.roles.clone(),
        was_seen: false,
    };
    for (key, value) in form_pairs(call.query) {
        match key.as_str() {
            "added" | "removed" if poll.goal != Goal::Applied => {
                return Err(ApiError::invalid("a wait is for one instance: specify `added` or `removed` only once"));
            }
            "added" => poll.goal = Goal::Added(InstanceName::parse(&value).map_err(ApiError::invalid)?),
            "removed" => poll.goal = Goal::Removed(InstanceName::parse(&value).map_err(ApiError::invalid)?),
            "task" => {
                check_pattern(&value).map_err(ApiError::invalid)?;
                poll.patterns.push(value);
            }
            "resume" => {
                poll.was_seen = value.ends_with(SEEN_SUFFIX);
                value.trim_suffix(SEEN_SUFFIX).clone_into(&mut poll.id);
            }
            "timeout" => {}
            _ => {
                let valid_params = "added, removed, task, timeout and resume";
                return Err(ApiError::invalid(format!("unknown parameter {key:?}: a wait takes {valid_params}")));
            }
        }
    }
    Ok(poll)
}

pub(super) fn advice(hint: &Hint) -> String {
    match hint {
        Hint::CloseMatch(name) => format!("Did you mean '{name}'?"),
        Hint::LikelyInvalid(problem) => format!("No known instance has this ID, and {problem}."),
    }
}

fn describe(stage: WaitStage, goal: &Goal) -> &'static str {
    match (stage, goal) {
        (WaitStage::Reading, _) => "its source has not responded yet",
        (WaitStage::Stale, Goal::Applied) => "one of its sources is stale",
        (WaitStage::Stale, _) => "the instance may belong to a stale source",
        (WaitStage::NotListed, _) => "its source does not list the instance as passing, or a filter excludes it",
        (WaitStage::StillListed, _) => "its source still lists the instance",
        (WaitStage::Following, _) => "it runs after its upstream tasks",
        (WaitStage::Applying, Goal::Applied) => "it has not applied its changes yet",
        (WaitStage::Applying, Goal::Added(_)) => "it has not added the instance yet",
        (WaitStage::Applying, Goal::Removed(_)) => "it may still have the instance",
        (WaitStage::Untriggered, _) => {
            "the instances of its module_input wait for its next run; `quorate task retry` starts one"
        }
        (WaitStage::Done, _) => "done",
    }
}

/// Keeps the obstacles that can delay a wait at this stage.
fn relevant_obstacles(stage: WaitStage, mut obstacles: Vec<ObstacleBody>) -> Vec<ObstacleBody> {
    match stage {
        WaitStage::Done => obstacles.clear(),
        // The task only needs to run, and an unreachable source does not delay that.
        WaitStage::Applying | WaitStage::Following | WaitStage::Untriggered => {
            obstacles.retain(|obstacle| obstacle.name != ObstacleKind::SourceFailing);
        }
        WaitStage::Reading | WaitStage::Stale | WaitStage::NotListed | WaitStage::StillListed => {}
    }
    obstacles
}

fn obstacles(task: &TaskName, reports: &TasksSnapshot) -> Vec<ObstacleBody> {
    reports.tasks.get(task).map_or_default(|report| obstacle_bodies(report))
}

pub(super) fn wait_error(context: &LeaderContext<'_>, call: &Call<'_>, error: &WaitError) -> ApiError {
    match error {
        WaitError::NoMatch(_) | WaitError::NoTask | WaitError::NoInstances => ApiError::not_found(error),
        WaitError::Ambiguous(..) | WaitError::NotAnInstance(..) => ApiError::invalid(error),
        WaitError::TooMany => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error),
        WaitError::AddressHidden(task) => {
            let permission = RequiredPermission::new(Role::Operate, Scope::Task(task.to_string()));
            let denial = access::authorize(call.caller, context.roles, &permission).err();
            ApiError::new(denial.map_or(StatusCode::FORBIDDEN, |it| ApiError::from(it).status()), error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_for_a_run_does_not_cite_a_stale_source() {
        let all = [ObstacleKind::SourceFailing, ObstacleKind::Running]
            .map(|kind| crate::advice::obstacle_body("lb", &kind.self_clearing(""), None));
        assert_eq!(relevant_obstacles(WaitStage::Applying, all.to_vec()), all[1..]);
        assert_eq!(relevant_obstacles(WaitStage::Stale, all.to_vec()), all);
    }
}
