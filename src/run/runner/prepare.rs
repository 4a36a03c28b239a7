//! Writes the directories of disabled tasks when this agent becomes leader, as CTS does at its start, so that operators
//! see what would run. It runs nothing and needs no data from Consul.

use tracing::{debug, warn};

use super::Runner;
use super::secrets::unfilled;
use crate::task::spec::{TaskSpec, Work};
use crate::terraform::{Chosen, DefaultBackend, backend, backend_http, workspace};

impl Runner {
    /// Writes the directories, one after the other. Errors are only logged. The task can still be enabled, and its run
    /// then fails.
    pub(crate) async fn prepare_disabled(&self, tasks: Vec<TaskSpec>) {
        for task in tasks.into_iter().filter(|task| !task.enabled) {
            let Work::Terraform(work) = task.work.clone() else { continue };
            let binary = match self.terraform.binary(&self.environment.own).await {
                Ok(binary) => binary,
                Err(stopped) => {
                    let why = stopped.text();
                    return warn!(task = task.name.as_str(), "the directory of a disabled task is not prepared: {why}");
                }
            };
            let (task, settings) = unfilled(&task, &self.terraform.settings);
            let work = if let Work::Terraform(work) = task.work.clone() { work } else { work };
            let (name, state) = (task.name.clone(), self.state_of_disabled());
            // If the task is enabled now, its run writes the same files.
            let _alone = self.terraform.workspaces.write().await;
            let write = move || workspace::prepare(&task.working_dir, &task, &work, &binary, &settings, &state);
            match tokio::task::spawn_blocking(write).await.map_err(|error| error.to_string()) {
                Ok(Ok(_)) => debug!(task = name.as_str(), "the directory of a disabled task is prepared"),
                Ok(Err(error)) => {
                    warn!(task = name.as_str(), "the directory of a disabled task is not prepared: {error}");
                }
                Err(error) => warn!(task = name.as_str(), error, "the directory of a disabled task is not prepared"),
            }
        }
    }

    /// The backend that a run would have, without credentials because there is no run.
    fn state_of_disabled(&self) -> Chosen {
        let configured = self.terraform.settings.backend.as_ref();
        let default = if configured.is_none() && self.state.kept {
            DefaultBackend::Cluster(Chosen { backend: backend_http::backend(), ..Chosen::default() })
        } else {
            self.state.consul.clone().map_or(DefaultBackend::Local, DefaultBackend::Consul)
        };
        backend::choose(configured, self.state.consul.as_ref(), &default)
    }
}
