//! `GET /v1/tasks/{name}/instances`.

use actix_web::http::StatusCode;
use quorate_agent::handle::Request;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Instance;
use quorate_core::rollout::device::{InstanceList, InstanceState};

use super::call::{Call, LeaderContext};
use super::error::{ApiResult, json};
use super::query::parse_number;
use crate::bodies::{TaskInstance, TaskInstances};

const LIMIT_DEFAULT: usize = 1000;
const LIMIT_MAX: usize = 10_000;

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
