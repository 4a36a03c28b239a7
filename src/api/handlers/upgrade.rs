//! `POST /v1/tasks/{name}/upgrade`: plans the newest revision that the constraints allow, and gives it to the task.

use actix_web::http::StatusCode;
use chrono::DateTime;

use super::call::{AtLeader, Call, ask_for_change};
use super::error::{Shape, json};
use super::query::form_pairs;
use super::refusal::refused_change;
use super::time::rfc3339;
use crate::agent::handle::{ApiResponse, Request, RunMode};
use crate::api::bodies::{RevisionBody, RevisionModule, Upgrade};
use crate::coordinator::UpgradeReport;
use crate::revision::{Package, Revision, RevisionId};

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Plan,
    Planned(RevisionId),
    Both,
}

/// Converts a revision for answers.
pub(super) fn shown(revision: &Revision) -> RevisionBody {
    let module = |(name, package): (&String, &Package)| RevisionModule {
        name: name.clone(),
        hash: package.digest.short().to_string(),
        commit: package.commit.clone(),
        version: package.version.clone(),
    };
    RevisionBody {
        id: revision.id().to_string(),
        number: revision.number,
        since: rfc3339(DateTime::from_timestamp(revision.origin.at, 0).unwrap_or_default()),
        agent: revision.origin.agent.clone(),
        cause: revision.origin.cause.as_str().to_owned(),
        stored: revision.is_stored(),
        modules: revision.packages.iter().map(module).collect(),
        providers: revision.providers.clone(),
    }
}

pub(crate) async fn upgrade(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let (task, wanted) = match (call.task_name(), wanted(call.query)) {
        (Ok(task), Ok(wanted)) => (task, wanted),
        (Err(text), _) | (_, Err(text)) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let ask = async |revision: Option<RevisionId>| {
        let (by, task) = (call.caller.clone(), task.clone());
        let mode = if revision.is_some() { RunMode::Now } else { RunMode::Inspect };
        match ask_for_change(at.handle, |reply| {
            super::pause::forced(call, Request::Upgrade { by, task: task.into(), revision, reply })
        })
        .await
        {
            Ok(answer) => answer.map_err(|error| refused_change(at.handle, call, &error, mode)),
            Err(silence) => Err(call.error(silence.status(), Shape::WithId, silence.text())),
        }
    };
    let report = match ask(if let Wanted::Planned(id) = wanted { Some(id) } else { None }).await {
        Ok(planned) if wanted == Wanted::Both && planned.is_new() => {
            ask(Some(planned.to.id())).await.map(|done| UpgradeReport { plan: planned.plan, ..done })
        }
        other => other,
    };
    let report = match report {
        Ok(report) => report,
        Err(refusal) => return refusal,
    };
    let upgraded = wanted != Wanted::Plan && report.is_new();
    let UpgradeReport { from, to, plan, has_run: ran } = report;
    let (changes_present, plan) = plan.map(|plan| (plan.changes_present, plan.text)).unzip();
    let (request_id, from, to) = (call.request_id.to_owned(), from.as_deref().map(shown), shown(&to));
    json(StatusCode::OK, &Upgrade { request_id, task, from, to, changes_present, plan, upgraded, ran })
}

/// A mistyped parameter must not turn a plan into a change.
fn wanted(query: &str) -> Result<Wanted, String> {
    let mut pairs = form_pairs(query);
    pairs.retain(|(key, _)| key != "force");
    match &pairs[..] {
        [] => Ok(Wanted::Both),
        [(key, value)] if key == "run" && value == "inspect" => Ok(Wanted::Plan),
        [(key, value)] if key == "revision" => {
            value.parse().map(Wanted::Planned).map_err(|why| format!("{value:?} is not the id of a revision: {why}"))
        }
        _ => Err("an upgrade takes run=inspect, or revision=ID, or no parameter".to_owned()),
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
