//! An executor's preflight check for an attempt. Periodic health checks take several seconds to reach the leader, by
//! which time a run may have exhausted its retries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::TaskSpec;
use quorate_core::health::KeyChecks;
use quorate_core::task::StartAttempt;
use quorate_source::vault::{self, Access};
use quorate_terraform::template::{self, COMPUTED_PATH, Lookup};

use super::Runner;
use super::machine::{self, MachineCheck, MachineError};

/// Timeout for the check. Shorter than the leader's timeout for the response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Why an executor rejects a run.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// The machine is missing something.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// Vault is unreachable or denies a secret.
    #[error("{0}")]
    Vault(String),
    /// The check timed out.
    #[error("its disk or Vault did not respond within {} seconds", TIMEOUT.as_secs())]
    TimedOut,
}

impl Runner {
    /// Rejects a run whose prerequisites are missing on this agent, provided the leader has another member for it.
    pub async fn accept(self: &Arc<Self>, start: &StartAttempt) -> Result<(), AcceptError> {
        if !start.executor_options.may_reject {
            return Ok(());
        }
        let runner = self.clone();
        let spec = start.spec.clone();
        let check = async {
            runtime::spawn_blocking(move || runner.check_machine(&spec)).await?;
            // Checking Vault costs requests, so only do it after a failure.
            if start.attempt > 0 { self.check_vault(&start.spec).await.map_err(AcceptError::Vault) } else { Ok(()) }
        };
        let result = tokio::time::timeout(TIMEOUT, Box::pin(check)).await;
        result.unwrap_or(Err(AcceptError::TimedOut))
    }

    /// Returns the Vault secrets whose paths are known before a run, or `None` if the task does not use Vault.
    pub fn vault_secrets(&self, spec: &TaskSpec) -> Option<BTreeSet<(String, Access)>> {
        // An invalid template fails on every agent.
        let lookups = template::lookups(&self.templates(spec), true).ok()?;
        let uses_vault = lookups.keys().any(Lookup::is_vault);
        let secrets = lookups.into_keys().filter_map(|lookup| match lookup {
            Lookup::Secret(path) => Some((path, Access::Read)),
            Lookup::SecretWrite(path, _) => Some((path, Access::Write)),
            Lookup::Key(_) | Lookup::File(_) => None,
        });
        uses_vault.then(|| secrets.filter(|(path, _)| path != COMPUTED_PATH).collect_set())
    }

    /// Checks the task's local prerequisites. Blocks on disk I/O.
    fn check_machine(&self, spec: &TaskSpec) -> Result<(), MachineError> {
        machine::check_directory(&spec.working_dir)?;
        if spec.module().is_some()
            && let Some(binary) = self.terraform.cached_binary()
        {
            machine::check_program(&binary.path.to_string_lossy(), "")?;
        }
        MachineCheck::new(self, KeyChecks::default()).check_task(spec)
    }

    async fn check_vault(&self, spec: &TaskSpec) -> Result<(), String> {
        let Some(secrets) = self.vault_secrets(spec) else { return Ok(()) };
        let client = self.environment.resolver.vault().map_err(|error| error.to_string())?;
        let denials =
            vault::Probe::default().denied_secrets(&client, &secrets).await.map_err(|error| error.to_string())?;
        denials.values().next().map_or(Ok(()), |reason| Err(reason.to_string()))
    }
}
