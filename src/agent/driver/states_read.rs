//! Determines which Terraform states contain resources, for the coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_base::runtime;
use quorate_core::coordinator::StateReadResult;
use quorate_core::state::{StateCall, StateCaller, StateFile, StateRequest, StateResponse, StateService as _};
use quorate_core::task::TaskName;
use quorate_run::state::service::ClusterState;

/// Reads the tasks' states. `service` is set if the cluster stores them. An unreadable state is assumed to contain
/// resources.
pub(super) async fn read(service: Option<Arc<ClusterState>>, tasks: BTreeSet<TaskName>) -> StateReadResult {
    let Some(service) = service else { return StateReadResult { tasks, with_resources: None } };
    let mut with_resources = BTreeSet::new();
    for task in &tasks {
        let call = StateCall {
            task: task.clone(),
            caller: StateCaller::Operator,
            request: StateRequest::Get { version: None },
        };
        let response = loop {
            match service.handle(call.clone()).await {
                StateResponse::NoLeader(_) | StateResponse::Unknown(_) => tokio::time::sleep(RETRY_DELAY).await,
                response => break response,
            }
        };
        let has_resources = match response {
            StateResponse::Content { content, .. } => {
                runtime::spawn_blocking(move || StateFile::read(&content).has_managed_resources()).await
            }
            response => response != StateResponse::Nothing,
        };
        with_resources.extend(has_resources.then(|| task.clone()));
    }
    StateReadResult { tasks, with_resources: Some(with_resources) }
}

/// Retry delay, for when the lease is briefly unavailable.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(200);
