//! Detects existing Terraform state, for example from CTS, for a module that has not run in this cluster.
//!
//! Checks the task directory, the cluster and Consul. Only Terraform can read other backends, so they are assumed to
//! hold state.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::runtime;
use quorate_core::coordinator::NewQueries;
use quorate_core::definition::Query;
use quorate_core::task::TaskName;
use quorate_run::runner::Runner;
use quorate_source::Resources;
use quorate_source::consul::{self, ConsulError};
use quorate_terraform::{backend, last_backend};

use crate::driver::states_read;

pub(in crate::driver) struct ExistingStates {
    pub(super) new_queries: Arc<Mutex<NewQueries>>,
    pub(super) runner: Arc<Runner>,
    pub(super) consul: Option<consul::Client>,
}

impl std::fmt::Debug for ExistingStates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExistingStates").field("new_queries", &self.new_queries).finish_non_exhaustive()
    }
}

impl Resources for ExistingStates {
    fn could_be_removed<'a>(&'a self, query: &'a Query) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let modules = self.new_queries.lock().get(query).cloned();
            let Some(modules) = &modules else { return true };
            for (task, dir) in modules {
                if self.may_have_resources(task, dir).await {
                    return true;
                }
            }
            false
        })
    }
}

impl ExistingStates {
    /// Whether the module task with this name and directory may have a state with resources.
    pub(in crate::driver) async fn may_have_resources(&self, task: &TaskName, dir: &Path) -> bool {
        has_local_state(dir).await || self.has_cluster_state(task).await || self.has_backend_state(task).await
    }

    async fn has_cluster_state(&self, task: &TaskName) -> bool {
        let state = &self.runner.state;
        let states =
            states_read::read(state.is_cluster_stored.then(|| state.service.clone()), [task.clone()].into()).await;
        states.with_resources.is_some_and(|tasks| tasks.contains(task))
    }

    async fn has_backend_state(&self, task: &TaskName) -> bool {
        let settings = self.runner.terraform.settings();
        let configured_backend = settings.backend.as_ref();
        let configured_path = match configured_backend {
            None => None,
            Some(config) if config.kind == "local" => return !config.body.is_empty(),
            Some(config)
                if config.kind == "consul"
                    && config.body.keys().all(|key| ["path", "gzip", "lock"].contains(&key.as_str())) =>
            {
                config.body.get("path").and_then(|path| path.as_str())
            }
            Some(_) => return true,
        };
        // If only deployed tasks use Consul, it is not the state backend.
        let (Some(client), Some(access)) = (&self.consul, &self.runner.state.consul) else {
            return configured_backend.is_some();
        };
        let path = configured_path.map_or_else(|| backend::state_path(&access.kv_path), ToOwned::to_owned);
        // Terraform has the same token, so it cannot use a state that is forbidden here.
        let state = consul::watcher::kv_get(client, &format!("{path}-env:{task}")).await;
        quorate_terraform::template::is_template(&path)
            || !matches!(state, Ok(None) | Err(ConsulError::Response { status: 403, .. }))
    }
}

/// Whether Terraform has had a backend or a state in this directory.
async fn has_local_state(dir: &Path) -> bool {
    let dir = dir.to_owned();
    !matches!(runtime::spawn_blocking(move || last_backend::recorded_backend(&dir)).await, Ok(None))
}
