//! Task outputs and dependencies between tasks.

use actix_web::http::StatusCode;
use quorate_agent::handle::{Request, TasksSnapshot};
use quorate_cluster::collections::Collect as _;
use quorate_core::access::{RequiredPermission, Role, Scope};
use quorate_core::definition::TaskSpec;
use quorate_core::rollout::Outputs;
use quorate_core::rollout::chain::Chains;
use serde_json::Value;

use super::access;
use super::activity::sync_body;
use super::call::{Call, LeaderContext};
use super::error::{ApiResult, json};
use crate::advice::next_body;
use crate::bodies::{ChainLink, OutputBody, OutputsBody, RolloutBody};
use crate::task_status;

/// `GET /v1/tasks/{name}/outputs`.
pub(crate) async fn outputs(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let task = call.task()?;
    let Outputs { values, sensitive, .. } = context.handle.request(Request::ShowOutputs { task: task.clone() }).await?;
    let output_entry = |(name, value)| {
        let sensitive = sensitive.contains(&name);
        (name, OutputBody { value: if sensitive { Value::Null } else { value }, sensitive })
    };
    let outputs = values.into_iter().map(output_entry).collect_map();
    Ok(json(StatusCode::OK, &OutputsBody { request_id: call.id(), task: task.to_string(), outputs }))
}

/// Builds the rollout body. Returns `None` if the task has no rollout settings and no chain, or this agent is not the
/// leader.
pub(super) fn body(name: &str, tasks: &TasksSnapshot) -> Option<RolloutBody> {
    let spec: &TaskSpec = tasks.specs.get(name).filter(|_| tasks.is_leader)?;
    let chain = Chains::new(tasks.specs.iter().map(|spec| &**spec)).chain_of(spec);
    let has_consumers = chain.iter().any(|other| other.output_dependencies().any(|task| task == name));
    let link = |spec: &TaskSpec| {
        let task = tasks.tasks.get(&spec.name)?;
        Some(ChainLink {
            name: spec.name.to_string(),
            after: spec.run.rollout.after.iter().map(ToString::to_string).collect(),
            outputs_of: spec.output_dependencies().map(ToString::to_string).collect(),
            sync: sync_body(task),
            summary: task_status::summarize(task, tasks.is_leader),
            next: task.next.as_ref().map(next_body),
        })
    };
    let (rollout, chain) = (&spec.run.rollout, chain.into_iter().filter_map(link).collect::<Vec<_>>());
    let stores_outputs = rollout.outputs || has_consumers;
    (!rollout.is_default() || !chain.is_empty()).then(|| RolloutBody {
        text: rollout.to_string(),
        stores_outputs,
        chain,
    })
}

/// Checks the caller's roles for tasks that a submitted definition newly references. A downstream task delays the
/// removals of an upstream task, and its plan reveals the outputs that it consumes.
pub(super) fn authorize_references(context: &LeaderContext<'_>, call: &Call<'_>, spec: &TaskSpec) -> ApiResult<()> {
    let required_permissions = |spec: &TaskSpec| -> Vec<RequiredPermission> {
        let upstream_tasks = spec.run.rollout.after.iter().map(|task| (Role::Read, task));
        let output_sources = spec.output_dependencies().map(|task| (Role::Operate, task));
        upstream_tasks
            .chain(output_sources)
            .map(|(role, task)| RequiredPermission::new(role, Scope::Task(task.to_string())))
            .collect()
    };
    let new_permissions = required_permissions(spec);
    if new_permissions.is_empty() {
        return Ok(());
    }
    let existing_permissions = context.tasks.specs.get(&spec.name).map_or_default(|it| required_permissions(it));
    for permission in new_permissions.iter().filter(|permission| !existing_permissions.contains(permission)) {
        access::authorize(call.caller, context.roles, permission)?;
    }
    Ok(())
}

/// Returns warnings about problems in the dependency chain that this task would join.
pub(super) fn warnings(spec: &TaskSpec, tasks: &TasksSnapshot) -> Vec<String> {
    let has_dependents = || tasks.specs.iter().any(|other| other.run.rollout.after.contains(&spec.name));
    if spec.run.rollout.after.is_empty() && !has_dependents() {
        return Vec::new();
    }
    let chains = Chains::new(tasks.specs.iter().map(|it| &**it).chain([spec]));
    let gaps = chains.chain_of(spec).into_iter().flat_map(|task| chains.gaps(task));
    let relevant_gaps = gaps.filter(|gap| [gap.earlier, gap.between, gap.later].contains(&&spec.name));
    relevant_gaps.map(|gap| format!("{gap}: {}", gap.advice())).collect()
}
