//! Tells the reader of a plan which empty inputs may be the result of a missing Consul permission.
//!
//! The watches accept such a result for a task that has not run yet, unless the token provably cannot read a named
//! service or prefix. The permissions are checked for each plan, because they may have changed since then.

use std::time::Duration;

use quorate_core::definition::Query;
use quorate_core::rollout::preview::hidden_query_warning;
use quorate_core::task::StartAttempt;
use quorate_source::consul::explain_empty_result;

use super::Runner;

/// The maximum time by which the checks delay a plan.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a warning for each empty Consul input that the agent's token cannot read.
pub(super) async fn warnings(runner: &Runner, start: &StartAttempt) -> Vec<String> {
    let mut warnings = Vec::new();
    let Some(client) = runner.consul.get() else { return warnings };
    let checks = async {
        for (query, data) in &start.inputs.data {
            if let Query::Consul(consul_query) = query
                && data.is_empty()
                && let Some(reason) = explain_empty_result(client, consul_query).await
            {
                warnings.push(hidden_query_warning(query, runner.me.as_str(), &reason));
            }
        }
    };
    // After a timeout, the plan reports the remaining inputs as empty.
    let _elapsed = tokio::time::timeout(TIMEOUT, checks).await;
    warnings
}
