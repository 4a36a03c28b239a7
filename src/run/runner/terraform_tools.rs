//! Terraform for all runs: its settings, its program, and what runs must not do at the same time.

use std::ffi::OsString;
use std::path::PathBuf;

use quorate_core::attempt::SavedPlans;
use quorate_terraform::binary::{self, BinaryError};
use tokio::sync::{Mutex, OnceCell};
use tracing::{info, warn};

use super::directory_locks::{DirectoryLocks, KeyedLocks};
use super::revision::RunRevisions;

/// The program, settings and locks that all runs of modules share.
pub struct TerraformTools {
    /// The Terraform driver's settings.
    pub settings: quorate_terraform::Settings,
    /// The program, once a run has needed it.
    binary: OnceCell<quorate_terraform::Binary>,
    /// The caches of providers. Tasks with the same cache initialise one after the other.
    pub(super) caches: quorate_terraform::Caches,
    pub(super) called: quorate_terraform::handler::Called,
    /// Whoever uses the directory of a module holds its lock.
    pub(super) directories: DirectoryLocks,
    /// Runs with one URL of the backend `http` take turns, if the cluster does not know its owner.
    pub(super) state_urls: KeyedLocks<String>,
    pub(super) revisions: RunRevisions,
    pub(super) saved_plans: Mutex<SavedPlans>,
}

impl TerraformTools {
    /// Before the first run.
    pub fn new(settings: quorate_terraform::Settings, revisions: RunRevisions) -> Self {
        Self {
            settings,
            binary: OnceCell::new(),
            caches: quorate_terraform::Caches::default(),
            called: quorate_terraform::handler::Called::default(),
            directories: DirectoryLocks::default(),
            state_urls: KeyedLocks::default(),
            revisions,
            saved_plans: Mutex::default(),
        }
    }

    /// The program, if this agent has looked for it.
    pub fn found(&self) -> Option<quorate_terraform::Binary> {
        self.binary.get().cloned()
    }

    /// Checks that the program of the next run works, and returns its path.
    pub async fn check(
        &self,
        environment: &[(OsString, OsString)],
        may_download: bool,
    ) -> Result<PathBuf, BinaryError> {
        if let Some(known) = self.binary.get() {
            if may_download {
                binary::restore(known, environment, &self.settings).await?;
            }
            let settings = quorate_terraform::Settings {
                path: Some(known.path.clone()),
                ..quorate_terraform::Settings::default()
            };
            return binary::find(&settings, "").await.map(|found| found.path);
        }
        if !may_download {
            let path = environment.iter().find(|(name, _)| name == "PATH").map(|(_, path)| path.to_string_lossy());
            binary::find(&self.settings, &path.unwrap_or_default()).await?;
        }
        self.binary(environment).await.map(|found| found.path)
    }

    /// The program. The first call finds or installs it, with this environment of the agent.
    pub(super) async fn binary(
        &self,
        environment: &[(OsString, OsString)],
    ) -> Result<quorate_terraform::Binary, BinaryError> {
        let find = || async {
            let found = binary::find_or_install_in(environment, &self.settings).await?;
            info!(program = %found.path.display(), version = %found.version, "found {}", found.kind);
            if let Some(warning) = binary::version_warning(&self.settings, &found) {
                warn!("{warning}");
            }
            Ok(found)
        };
        self.binary.get_or_try_init(find).await.cloned()
    }
}
