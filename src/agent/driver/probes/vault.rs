//! Checks Vault, the permissions of this agent's token, and the secrets that could not be read.
//!
//! Reading a secret can create one, so that happens only after a failure: repeatedly after this agent's own, and once
//! after another agent's. Without the latter, a secret that is missing for everyone would rotate the leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::http_client::timeout_after_lookup;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Limit;
use quorate_core::health::{CheckOutcome, Dependency};
use quorate_core::task::TaskName;
use quorate_run::Secrets;
use quorate_run::runner::Runner;
use quorate_source::vault;
use quorate_terraform::template::{self, Lookup, RenderError, TextLocation};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::dependencies::block_dependent_tasks;
use super::observations::SharedObservations;
use super::requirements::Requirements;
use super::{PROBE_INTERVAL, Probe};

/// The retry interval if a failure has side effects: a login can lock its user out, and a successful read can create a
/// secret.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// The `vault` check.
pub(super) struct VaultProbe {
    runner: Arc<Runner>,
    probe: vault::Probe,
    observations: SharedObservations,
    /// The tasks whose secrets this agent has already tried because a peer cannot read them.
    compared_tasks: BTreeSet<TaskName>,
    /// The templates whose last retry failed, by their text.
    failures: BTreeMap<String, FailedRetry>,
}

#[derive(Clone)]
struct FailedRetry {
    reason: String,
    limit: Option<Limit>,
    next_retry_at: Instant,
}

impl VaultProbe {
    pub(super) fn new(runner: Arc<Runner>, observations: SharedObservations) -> Self {
        let probe = vault::Probe::default();
        Self { runner, probe, observations, compared_tasks: BTreeSet::new(), failures: BTreeMap::new() }
    }

    /// Runs the check on a single agent, which has no use for its result unless a task is waiting for a secret.
    pub(super) async fn run_after_failures(mut self, mut requirements: watch::Receiver<Arc<Requirements>>) {
        while let Ok(current) = requirements.wait_for(|it| it.has(Dependency::Vault)).await.map(|it| it.clone()) {
            if self.tasks_with_template(&current, |secrets, text| secrets.has_failed(text)).is_empty() {
                self.publish_outages(&CheckOutcome::default(), &BTreeSet::new());
            } else {
                self.check(&current).await;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    fn tasks_with_template(
        &self,
        requirements: &Requirements,
        matches: fn(&dyn Secrets, &str) -> bool,
    ) -> BTreeSet<TaskName> {
        let secrets = &*self.runner.environment.resolver;
        requirements.task_names_where(|task| task.vault_templates.iter().any(|(_, text)| matches(secrets, text)))
    }

    fn publish_outages(&self, result: &CheckOutcome, failed_runs: &BTreeSet<TaskName>) {
        let failing = result.blocked.as_executor.clone();
        self.observations.findings.send_if_modified(|findings| findings.observe_vault_outages(failing, failed_runs));
    }

    async fn check_secrets(&mut self, requirements: &Requirements) -> CheckOutcome {
        let mut result = match self.check_permissions(requirements).await {
            Ok(result) => result,
            Err((reason, limit)) => {
                return CheckOutcome { limit, ..block_dependent_tasks(self.dependency(), reason, requirements) };
            }
        };
        self.retry_templates(requirements, &result.blocked.as_executor).await;
        let tasks = requirements
            .task_names_where(|task| task.vault_templates.iter().any(|(_, text)| self.failures.contains_key(text)));
        result.blocked.as_executor.extend(tasks.iter().cloned());
        if result.failure.is_none()
            && let Some(failed) = self.failures.values().next()
        {
            result.failure = Some(failed.reason.clone());
            result.limit = failed.limit;
        }
        self.observations.findings.send_if_modified(|findings| findings.observe_missing_secrets(tasks));
        result
    }

    /// Checks access to each secret. An `Err` affects every task that uses Vault.
    async fn check_permissions(
        &mut self,
        requirements: &Requirements,
    ) -> Result<CheckOutcome, (String, Option<Limit>)> {
        let client = self.runner.environment.resolver.vault().map_err(|error| (error.to_string(), None))?;
        let secrets = requirements.tasks.iter().flat_map(|task| &task.secrets).cloned().collect_set();
        let Some(response) = timeout_after_lookup(PROBE_INTERVAL, self.probe.denied_secrets(&client, &secrets)).await
        else {
            return Err((format!("Vault did not respond within {} seconds", PROBE_INTERVAL.as_secs()), None));
        };
        let denied = response.map_err(|error| (error.to_string(), error.limit()))?;
        let Some(reason) = denied.values().next() else { return Ok(CheckOutcome::default()) };
        let tasks = requirements.task_names_where(|task| task.secrets.iter().any(|secret| denied.contains_key(secret)));
        Ok(CheckOutcome { limit: reason.limit(), ..CheckOutcome::blocking_runs(reason.to_string(), tasks) })
    }

    /// Renders the templates that failed here or on a peer, except for the tasks that are missing a permission.
    async fn retry_templates(&mut self, requirements: &Requirements, denied: &BTreeSet<TaskName>) {
        let reported = self.observations.of_peers().tasks_without_secret;
        let newly_reported = &reported - &self.compared_tasks;
        self.compared_tasks = reported;
        let mut suspects = BTreeMap::new();
        for task in requirements.tasks.iter().filter(|task| !denied.contains(&task.spec.name)) {
            for template @ (_, text) in &task.vault_templates {
                if newly_reported.contains(&task.spec.name) || self.runner.environment.resolver.has_failed(text) {
                    suspects.insert(text, template);
                }
            }
        }
        let results = join_all(suspects.into_values().map(|template| self.retry(template))).await;
        self.failures = results.into_iter().flatten().collect_map();
    }

    /// Renders one template if that is due. Returns its text and the failure, if any.
    async fn retry(&self, template @ (_, text): &(TextLocation, String)) -> Option<(String, FailedRetry)> {
        if let Some(failure) = self.failures.get(text).filter(|failure| Instant::now() < failure.next_retry_at) {
            return Some((text.clone(), failure.clone()));
        }
        let error = self.runner.environment.resolver.try_render(template).await.err()?;
        let is_harmless =
            matches!(error, RenderError::Fetch(_, Lookup::Secret(_), _) | RenderError::TimedOut(_, Lookup::Secret(_)))
                && template::lookups(template, true)
                    .is_ok_and(|all| all.keys().filter(|it| it.is_vault()).count() == 1);
        let next_retry_at = Instant::now() + if is_harmless { Duration::ZERO } else { SLOW_RETRY_INTERVAL };
        let limit = if let RenderError::Fetch(_, _, cause) = &error { cause.limit } else { None };
        Some((text.clone(), FailedRetry { reason: error.to_string(), limit, next_retry_at }))
    }
}

impl Probe for VaultProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Vault
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        let failed_runs = self.tasks_with_template(requirements, |secrets, text| secrets.has_vault_error(text));
        let result = self.check_secrets(requirements).await;
        self.publish_outages(&result, &failed_runs);
        result
    }

    async fn due_early(&mut self) {
        self.observations.wait_for_peers(|peers| !peers.tasks_without_secret.is_subset(&self.compared_tasks)).await;
    }
}
