//! `POST /v1/tasks/{name}/upgrade`: plans and deploys the latest revision that the constraints allow.

use quorate_core::coordinator::DeployOptions;
use quorate_core::registry::{Source, TaskRevision};
use quorate_core::revision::Package;

use super::call::{Call, LeaderContext};
use super::deploy::{self, DeployMode};
use super::error::{ApiError, ApiResult};
use super::time::rfc3339_of_seconds;
use crate::bodies::{RevisionBody, RevisionModule, RevisionNote, Upgrade};

/// Converts a revision to its response body. Returns `None` if it has no module, or the module is not fetched yet.
pub(super) fn revision_body(task_revision: &TaskRevision) -> Option<RevisionBody> {
    let revision =
        task_revision.module.as_ref().filter(|_| task_revision.layers.iter().any(|layer| !layer.is_local))?;
    let module_body = |(name, package): (&String, &Package)| RevisionModule {
        name: name.clone(),
        hash: package.digest.short().to_string(),
        commit: package.commit.clone(),
        version: package.version.clone(),
    };
    Some(RevisionBody {
        id: revision.id().to_string(),
        number: revision.number,
        since: rfc3339_of_seconds(revision.origin.at),
        agent: revision.origin.agent.clone(),
        cause: revision.origin.cause.as_str().to_owned(),
        stored: revision.is_stored(),
        modules: revision.packages.iter().map(module_body).collect(),
        providers: revision.providers.clone(),
    })
}

pub(crate) async fn upgrade(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let task = call.task()?.to_string();
    // Clients may send any other body, which has never had an effect.
    let RevisionNote { message } = serde_json::from_slice(call.body).unwrap_or_default();
    let options = DeployOptions { message, ..DeployOptions::default() };
    let deployment = deploy::send_request(context, call, parse_mode(call.query)?, Source::Upgrade, options).await?;
    let (outcome, reason) = deploy::outcome(&deployment);
    let body = Upgrade {
        request_id: call.id(),
        from: deployment.old_revision.as_deref().and_then(revision_body),
        to: revision_body(&deployment.new_revision)
            .ok_or_else(|| ApiError::conflict(format!("task '{task}' has no module now")))?,
        task,
        changes_present: deployment.plan.as_ref().map(|plan| plan.changes_present),
        plan: deployment.plan.as_ref().map(|plan| plan.text.clone()),
        upgraded: deployment.outcome.is_stored() && deployment.is_new(),
        ran: deployment.outcome.has_run(),
        id: deployment.id.to_string(),
        outcome,
        reason,
    };
    Ok(deploy::respond(call, &deployment, &body))
}

fn parse_mode(query: &str) -> ApiResult<DeployMode> {
    DeployMode::parse(query, "revision", &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_known_parameters_are_accepted() {
        assert_eq!(
            (parse_mode(""), parse_mode("run=inspect")),
            (Ok(DeployMode::PlanAndApply), Ok(DeployMode::PlanOnly))
        );
        assert!(
            matches!(parse_mode("revision=0123456789ab"), Ok(DeployMode::ApplyPlan(id)) if id.to_string() == "0123456789ab")
        );
        assert_eq!(parse_mode("run=inspect&force=true"), Ok(DeployMode::PlanOnly));
        for query in
            ["run=inspekt", "inspect", "revision=", "revision=+123456789ab", "run=inspect&revision=0123456789ab"]
        {
            assert!(parse_mode(query).is_err(), "{query}");
        }
    }
}
