//! Terraform for all runs: its settings, its program, and what runs must not do at the same time.

use std::ffi::OsString;

use tokio::sync::{OnceCell, RwLock};
use tracing::{info, warn};

use super::revision::RunRevisions;
use super::stopped::Stopped;
use crate::terraform::{self, binary};

/// See the module.
pub(crate) struct TerraformTools {
    pub(crate) settings: terraform::Settings,
    /// The program, once a run has needed it.
    binary: OnceCell<terraform::Binary>,
    /// The caches of providers. Tasks with the same cache initialise one after the other.
    pub(super) caches: terraform::Caches,
    pub(super) called: terraform::handler::Called,
    /// Locked while the directory of a task is written. Runs share the lock; preparing disabled tasks takes it alone.
    pub(super) workspaces: RwLock<()>,
    pub(super) revisions: RunRevisions,
}

impl TerraformTools {
    /// Before the first run.
    pub(crate) fn new(settings: terraform::Settings, revisions: RunRevisions) -> Self {
        Self {
            settings,
            binary: OnceCell::new(),
            caches: terraform::Caches::default(),
            called: terraform::handler::Called::default(),
            workspaces: RwLock::new(()),
            revisions,
        }
    }

    /// The program, if this agent has looked for it.
    pub(crate) fn found(&self) -> Option<terraform::Binary> {
        self.binary.get().cloned()
    }

    /// The program. The first call finds or installs it, with this environment of the agent.
    pub(super) async fn binary(&self, environment: &[(OsString, OsString)]) -> Result<terraform::Binary, Stopped> {
        let find = || async {
            let found = binary::find_or_install_in(environment, &self.settings).await;
            let found = found.map_err(|e| Stopped::Failed(e.to_string()))?;
            info!(program = %found.path.display(), version = %found.version, "found {}", found.kind);
            if let Some(warning) = binary::version_warning(&self.settings, &found) {
                warn!("{warning}");
            }
            Ok(found)
        };
        self.binary.get_or_try_init(find).await.cloned()
    }
}
