//! `GET /v1/instances/{instance}`, which explains why tasks have the instance or not if `explain` is set.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix_web::http::StatusCode;
use percent_encoding::percent_decode_str;
use quorate_agent::handle::Request;
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_core::access::{Role, check_pattern};
use quorate_core::definition::{Instance, Query, Site};
use quorate_core::rollout::wait::{InstanceName, WaitError};
use quorate_core::task::explain::{InstanceMatch, KnownInstances, Lookup, SourceStatus, TaskMatch};
use quorate_core::task::report::RunEvent;
use quorate_core::task::run_search::TaskRuns;
use quorate_core::task::{Tag, TaskReport};
use quorate_report::error_summary;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::values;
use super::time::rfc3339_nanos;
use super::{access, runs, wait};
use crate::advice::{next_body, obstacle_bodies};
use crate::bodies::{
    Explanation, InstanceBody, InstanceMatchBody, InstanceRun, InstanceSource, InstanceTask, SearchedSource,
};

/// The maximum number of matches in a response, so that a follower can forward it.
const MATCHES_MAX: usize = 200;

pub(crate) async fn show(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let name = percent_decode_str(call.path_param).decode_utf8().unwrap_or_default();
    let name = InstanceName::parse(&name).map_err(ApiError::invalid)?;
    if !call.flag("explain")? {
        return wait::locate(context, call, name).await;
    }
    let patterns: Vec<String> = values(call.query, "task").collect();
    for pattern in &patterns {
        check_pattern(pattern).map_err(ApiError::invalid)?;
    }
    let find = async |name: InstanceName| -> ApiResult<Box<KnownInstances>> {
        let request = Request::Explain { name, patterns: patterns.clone(), roles: context.roles.clone() };
        let known: Result<Box<KnownInstances>, WaitError> = context.handle.request(request).await?;
        known.map_err(|error| wait::wait_error(context, call, &error))
    };
    let known = find(name).await?;
    let events = runs::finished_runs(context, None).await?;
    let runs = events.iter().map(|(task, events)| (task, TaskRuns::new(events))).collect_map();
    // The sources are read only once, although a node counts only if nothing else has the name.
    let lookups = context.handle.sources.look_up(known.queries(), &known.name.or_node()).await;
    let mut without_node = lookups.clone();
    for lookup in without_node.values_mut() {
        lookup.found.retain(|found| known.name.matches(&found.instance));
    }
    let mut matches = known.explain(&without_node, &runs);
    let on_node;
    if matches.is_empty() {
        on_node = find(known.name.or_node()).await?;
        matches = on_node.explain(&lookups, &runs);
    }
    let unsearched_tasks = known.tasks.iter().filter(|task| !known.may_look_up(task));
    let unnamed_changes = known.tasks.iter().filter_map(|task| {
        let run = runs.get(&task.task)?.latest_unnamed()?;
        // If only the runs remember an instance, its service is unknown, so any task may have had it.
        let may_concern = |found: &InstanceMatch<'_>| {
            let of_task = found.tasks.iter().find(|it| it.location.task == task.task);
            of_task.map_or(found.instance.is_none(), |it| it.is_unnamed_since(run))
        };
        (matches.is_empty() || matches.iter().any(may_concern))
            .then(|| (task.task.to_string(), run_body("unknown", run)))
    });
    let explanation = Explanation {
        unnamed_changes: unnamed_changes.collect_map(),
        matches: matches.iter().take(MATCHES_MAX).map(|found| match_body(context, found)).collect(),
        more_matches: matches.len().saturating_sub(MATCHES_MAX),
        sources: source_bodies(&lookups),
        unsearched_tasks: unsearched_tasks.map(|task| task.task.to_string()).collect(),
        // An incomplete search is a likelier cause than a typo.
        hint: if matches.is_empty() && lookups.values().all(Lookup::is_complete) {
            known.hint.as_ref().map(wait::advice)
        } else {
            None
        },
    };
    let tasks = if let [only] = explanation.matches.as_slice() { only.tasks.clone() } else { Vec::new() };
    let body = InstanceBody { request_id: call.id(), seen: !matches.is_empty(), tasks, explanation: Some(explanation) };
    Ok(json(StatusCode::OK, &body))
}

fn match_body(context: &LeaderContext<'_>, found: &InstanceMatch<'_>) -> InstanceMatchBody {
    let instance = found.instance.cloned().unwrap_or_default();
    let source = found.source.map(|status| {
        let (status, reason) = match status {
            SourceStatus::Found(found) => (found.instance.status.as_str(), "registered and passing"),
            SourceStatus::Absent => ("absent", "no longer registered at this address in the searched services"),
            SourceStatus::Unknown => {
                ("unknown", "unknown: it was not found, but the source may hide it or was not read")
            }
        };
        let reasons = match found.source {
            Some(SourceStatus::Found(found)) if !found.problems.is_empty() => found.problems.clone(),
            _ => vec![reason.to_owned()],
        };
        let (node, datacenter) = (instance.node, instance.node_datacenter);
        InstanceSource { address: found.endpoint.clone(), node, datacenter, status: status.to_owned(), reasons }
    });
    let tasks = found.tasks.iter().map(|task| task_body(context, task, found.instance)).collect();
    InstanceMatchBody { id: found.id.to_owned(), service: instance.name, source, tasks }
}

fn task_body(context: &LeaderContext<'_>, task: &TaskMatch<'_>, instance: Option<&Instance>) -> InstanceTask {
    let mut body = InstanceTask { kept: task.is_kept, ..wait::location_body(&task.location) };
    if let Some(report) = context.tasks.tasks.get(&task.location.task).filter(|_| !task.is_settled) {
        let mut report = Arc::unwrap_or_clone(access::visible_task(report, context.roles));
        body.reported = instance.and_then(|instance| reported_reason(&report, instance));
        if body.reported.is_some() {
            // The reason replaces the obstacles that name everything reported, and their advice to retry.
            report.obstacles.retain(|obstacle| !obstacle.kind.has(Tag::Reported));
            report.next.take_if(|next| next.cause.is_some_and(|cause| cause.has(Tag::Reported)));
        }
        body.obstacles = obstacle_bodies(&report);
        body.next = report.next.as_ref().map(next_body);
        if context.roles.allows_task(Role::Operate, &report.name) {
            let attempt_error = report.run.as_ref().and_then(|run| run.attempt_error.as_deref());
            body.error_summary = report
                .failed_run()
                .and_then(|run| run.error.as_deref())
                .or(attempt_error)
                .map(error_summary::summarize);
        }
    }
    body.excluded = match task.excluding_filter {
        Some(filter) => Some(format!("the filter `{filter}` excludes it")),
        None => task.is_elsewhere.then(|| "the task watches another source, datacenter or namespace".to_owned()),
    };
    let changes = [("added", task.added), ("removed", task.removed)];
    let mut runs: Vec<_> = changes.into_iter().filter_map(|(change, event)| Some((change, event?))).collect();
    runs.stable_sort_by_key(|(_, event)| std::cmp::Reverse(event.start_time));
    body.runs = runs.into_iter().map(|(change, event)| run_body(change, event)).collect();
    body
}

/// Returns what a task's command reported about an instance, or about its service.
fn reported_reason(report: &TaskReport, instance: &Instance) -> Option<String> {
    let mut failures = report.service_failures.iter().flat_map(|failures| &failures.reasons);
    if let Some((name, reason)) = failures.find(|(name, _)| name.to_lowercase() == instance.name.to_lowercase()) {
        return Some(format!("the command failed for {name}: {reason}"));
    }
    Some(format!("not ready: {}", report.unready_instances.as_ref()?.reasons.get(&instance.key())?))
}

fn run_body(change: &str, event: &RunEvent) -> InstanceRun {
    InstanceRun { change: change.to_owned(), run: event.id.to_string(), start_time: rfc3339_nanos(event.start_time) }
}

fn source_bodies(lookups: &BTreeMap<Query, Lookup>) -> Vec<SearchedSource> {
    let mut by_site = BTreeMap::<Site, Lookup>::new();
    for (query, lookup) in lookups {
        let all = by_site.entry(query.site()).or_default();
        all.searched.extend(lookup.searched.iter().cloned());
        all.errors.extend(lookup.errors.iter().cloned());
        all.missing_permissions.extend(lookup.missing_permissions.iter().cloned());
    }
    let body = |(site, all): (Site, Lookup)| SearchedSource {
        name: site.to_string(),
        services: all.searched.into_iter().collect(),
        errors: all.errors.into_iter().collect(),
        missing_permissions: all.missing_permissions.into_iter().collect(),
    };
    by_site.into_iter().map(body).collect()
}
