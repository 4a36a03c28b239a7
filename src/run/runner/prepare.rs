//! Writes the directories of disabled tasks when this agent becomes the leader, as CTS does at startup, so that
//! operators can see what would run. Runs nothing and needs no data from Consul.

use quorate_base::runtime;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_terraform::{location, workspace};
use tracing::{debug, warn};

use super::secrets::{Environment, without_resolving_secrets};
use super::state::access::StateAccess;
use super::terraform_tools::TerraformTools;

/// Writes the directories sequentially. Errors are only logged: the task can still be enabled, and its run then fails.
pub(super) async fn write_disabled_tasks(
    tasks: Vec<TaskSpec>,
    terraform: &TerraformTools,
    environment: &Environment,
    state: &StateAccess,
) {
    for task in tasks.into_iter().filter(|task| !task.enabled) {
        let Work::Terraform(work) = task.work.clone() else { continue };
        let binary = match terraform.binary(&environment.agent_env).await {
            Ok(binary) => binary,
            Err(cause) => {
                return warn!(task = task.name.as_str(), "failed to prepare the directory of a disabled task: {cause}");
            }
        };
        let (task, settings) = without_resolving_secrets(&task, &terraform.settings());
        let work = if let Work::Terraform(work) = task.work.clone() { work } else { work };
        let name = task.name.clone();
        let mut state = state.backend_without_credentials(terraform.settings().backend.as_ref(), state.consul.as_ref());
        location::substitute_task_in_backend(&mut state.backend, &name);
        // If the task has been enabled in the meantime, its run writes the same files.
        let _directory_lock = terraform.directories.lock(&task.working_dir).await;
        let write = move || workspace::prepare(&task.working_dir, &task, &work, &binary, &settings, &state);
        match runtime::spawn_blocking(write).await {
            Ok(_) => debug!(task = name.as_str(), "prepared the directory of a disabled task"),
            Err(error) => {
                warn!(task = name.as_str(), "failed to prepare the directory of a disabled task: {error}");
            }
        }
    }
}
