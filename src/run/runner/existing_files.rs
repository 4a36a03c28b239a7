//! Makes the Terraform files in existing task directories private at startup, because a task may not run for months.

use std::io::ErrorKind;
use std::sync::Weak;
use std::time::Duration;

use quorate_base::runtime;
use quorate_terraform::{durable, private_files};
use tracing::warn;

use super::Runner;

/// The interval at which to check whether the agent has loaded the tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the tasks are loaded, then applies [`private_files::restrict`] to the directory of every module task.
pub async fn restrict_existing_files(runner: Weak<Runner>) {
    let (runner, registry) = loop {
        let Some(runner) = runner.upgrade() else { return };
        if let Some(registry) = runner.terraform.revisions.module_reader.registry() {
            break (runner, registry);
        }
        drop(runner);
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    runtime::spawn_blocking(move || {
        let removed = registry.removed_task_revisions().map(|revision| registry.spec_of(revision));
        for spec in registry.expected_tasks().into_iter().chain(removed).filter(|spec| spec.module().is_some()) {
            let backend = runner.templates(&spec).settings.backend;
            let local_state =
                backend.and_then(|backend| durable::local_state_path(&spec.working_dir, &backend, &spec.name));
            if let Err(error) = private_files::restrict(&spec.working_dir, local_state.as_deref())
                && error.kind() != ErrorKind::NotFound
            {
                warn!(task = spec.name.as_str(), %error, "failed to make Terraform's files private");
            }
        }
    })
    .await;
}
