//! `POST /v1/tasks/{name}/upgrade`: plans the newest revision that the constraints allow, and gives it to the task.

use actix_web::http::StatusCode;
use chrono::DateTime;

use super::call::{AtLeader, Call};
use super::deploy::{self, Wanted};
use super::error::{ApiError, ApiResult, json};
use super::time::rfc3339;
use crate::api::bodies::{RevisionBody, RevisionModule, Upgrade};
use crate::coordinator::Deployment;
use crate::revision::Package;
use crate::roster::{Source, TaskRevision};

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
    let mut report = match wanted {
        Wanted::Planned(id) => deploy::submit(at, call, id).await?,
        Wanted::Plan | Wanted::Both => deploy::plan(at, call, Source::Upgrade).await?,
    };
    if wanted == Wanted::Both && report.is_new() {
        let done = deploy::submit(at, call, report.id).await?;
        report = Deployment { plan: report.plan, ..done };
    }
    let upgraded = wanted != Wanted::Plan && report.is_new();
    let Deployment { from, to, plan, has_run: ran, .. } = report;
    let (changes_present, plan) = plan.map(|plan| (plan.changes_present, plan.text)).unzip();
    let (request_id, from, to) = (call.id(), from.as_deref().and_then(shown), shown(&to));
    let to = to.ok_or_else(|| ApiError::conflict(format!("task '{task}' has no module now")))?;
    Ok(json(StatusCode::OK, &Upgrade { request_id, task, from, to, changes_present, plan, upgraded, ran }))
}

fn wanted(query: &str) -> ApiResult<Wanted> {
    Wanted::read(query, "revision", &[])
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
