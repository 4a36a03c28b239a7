//! `POST /v1/tasks/{name}/upgrade`: plans the newest revision that the constraints allow, and gives it to the task.

use actix_web::http::StatusCode;
use chrono::DateTime;

use super::call::{AtLeader, Call};
use super::error::{ApiError, ApiResult, json};
use super::query::form_pairs;
use super::time::rfc3339;
use crate::agent::handle::{Request, RunMode};
use crate::api::bodies::{RevisionBody, RevisionModule, Upgrade};
use crate::coordinator::Deployment;
use crate::revision::{Package, RevisionId};
use crate::roster::{Source, TaskRevision};

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Plan,
    Planned(RevisionId),
    Both,
}

/// Converts a revision for answers. `None`: it has no module, or nothing has fetched that yet.
pub(super) fn shown(of: &TaskRevision) -> Option<RevisionBody> {
    let revision = of.module.as_ref().filter(|_| of.layers.iter().any(|layer| !layer.is_local))?;
    let module = |(name, package): (&String, &Package)| RevisionModule {
        name: name.clone(),
        hash: package.digest.short().to_string(),
        commit: package.commit.clone(),
        version: package.version.clone(),
    };
    Some(RevisionBody {
        id: revision.id().to_string(),
        number: revision.number,
        since: rfc3339(DateTime::from_timestamp(revision.origin.at, 0).unwrap_or_default()),
        agent: revision.origin.agent.clone(),
        cause: revision.origin.cause.as_str().to_owned(),
        stored: revision.is_stored(),
        modules: revision.packages.iter().map(module).collect(),
        providers: revision.providers.clone(),
    })
}

pub(crate) async fn upgrade(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let (task, wanted) = (call.task()?.to_string(), wanted(call.query)?);
    let ask = async |revision: Option<RevisionId>| {
        let mode = if revision.is_some() { RunMode::Now } else { RunMode::Inspect };
        let (by, task) = (call.by(), task.as_str().into());
        let request = call.forced(match revision {
            Some(planned) => Request::SubmitRevision { by, task, planned },
            None => Request::PlanRevision { by, task, source: Source::Upgrade },
        });
        at.handle.ask_without_timeout::<Deployment>(request).await.map_err(|error| ApiError::of_run(mode, error))
    };
    let mut report = ask(if let Wanted::Planned(id) = wanted { Some(id) } else { None }).await?;
    if wanted == Wanted::Both && report.is_new() {
        let done = ask(Some(report.id)).await?;
        report = Deployment { plan: report.plan, ..done };
    }
    let upgraded = wanted != Wanted::Plan && report.is_new();
    let Deployment { from, to, plan, has_run: ran, .. } = report;
    let (changes_present, plan) = plan.map(|plan| (plan.changes_present, plan.text)).unzip();
    let (request_id, from, to) = (call.id(), from.as_deref().and_then(shown), shown(&to));
    let to = to.ok_or_else(|| ApiError::conflict(format!("task '{task}' has no module now")))?;
    Ok(json(StatusCode::OK, &Upgrade { request_id, task, from, to, changes_present, plan, upgraded, ran }))
}

/// A mistyped parameter must not turn a plan into a change.
fn wanted(query: &str) -> ApiResult<Wanted> {
    let mut pairs = form_pairs(query);
    pairs.retain(|(key, _)| key != "force");
    match &pairs[..] {
        [] => Ok(Wanted::Both),
        [(key, value)] if key == "run" && value == "inspect" => Ok(Wanted::Plan),
        [(key, value)] if key == "revision" => value
            .parse()
            .map(Wanted::Planned)
            .map_err(|why| ApiError::invalid(format!("{value:?} is not the id of a revision: {why}"))),
        _ => Err(ApiError::invalid("an upgrade takes run=inspect, or revision=ID, or no parameter")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_known_parameters_are_accepted() {
        assert_eq!((wanted(""), wanted("run=inspect")), (Ok(Wanted::Both), Ok(Wanted::Plan)));
        assert!(matches!(wanted("revision=0123456789ab"), Ok(Wanted::Planned(id)) if id.to_string() == "0123456789ab"));
        assert_eq!(wanted("run=inspect&force=true"), Ok(Wanted::Plan));
        for query in
            ["run=inspekt", "inspect", "revision=", "revision=+123456789ab", "run=inspect&revision=0123456789ab"]
        {
            assert!(wanted(query).is_err(), "{query}");
        }
    }
}
