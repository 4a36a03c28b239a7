//! What tasks have: `GET /v1/tasks/{name}/instances`, `GET /v1/tasks/{name}/removal` and `GET /v1/service-tasks`.

use actix_web::http::StatusCode;
use quorate_agent::handle::Request;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Instance;
use quorate_core::rollout::device::{InstanceList, InstanceState};
use quorate_core::task::{GuardedRemoval, TaskName};

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::parse_number;
use super::runs::cause_body;
use crate::bodies::{RemovalBody, ServiceTasks, TaskInstance, TaskInstances};

const LIMIT_DEFAULT: usize = 1000;
const LIMIT_MAX: usize = 10_000;
const REMOVAL_ENTRIES_MAX: usize = 20;

/// Lists a task's instances, each with whether the task has applied it.
pub(crate) async fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let limit = call.query_param("limit").map_or(Ok(LIMIT_DEFAULT), |text| parse_number("limit", &text))?;
    let request = Request::ShowInstances { task: call.task()?, limit: limit.min(LIMIT_MAX) };
    let list: InstanceList = context.handle.request(request).await?;
    let body = TaskInstances {
        request_id: call.id(),
        instances: list.instances.into_iter().map(instance_body).collect(),
        counts: list.counts.into_iter().map(|(state, count)| (state.as_str().to_owned(), count)).collect_map(),
        unnamed_removals: list.unnamed_removals,
        complete: list.is_complete,
    };
    Ok(json(StatusCode::OK, &body))
}

fn instance_body((state, instance): (InstanceState, Instance)) -> TaskInstance {
    let key = instance.key();
    let Instance { id, name: service, address, port, status, node, node_datacenter: datacenter, .. } = instance;
    TaskInstance { state: state.as_str().to_owned(), key, id, service, address, port, status, node, datacenter }
}

/// Lists what an override of the task's guard would remove.
pub(crate) async fn removal(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let removal: GuardedRemoval = context.handle.request(Request::ShowRemoval { task: call.task()? }).await?;
    let body = RemovalBody {
        request_id: call.id(),
        id: removal.id(),
        entries: removal.named().into_iter().take(REMOVAL_ENTRIES_MAX).map(cause_body).collect(),
        total: removal.total(),
        ends_wait: removal.ends_wait(),
    };
    Ok(json(StatusCode::OK, &body))
}

/// Lists the tasks that have a service.
pub(crate) async fn service_tasks(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let service = call.query_param("service").ok_or_else(|| ApiError::invalid("the service parameter is missing"))?;
    let tasks: Vec<TaskName> = context.handle.request(Request::FindService(service, context.roles.clone())).await?;
    let body = ServiceTasks { request_id: call.id(), tasks: tasks.iter().map(ToString::to_string).collect() };
    Ok(json(StatusCode::OK, &body))
}
