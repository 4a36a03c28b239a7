//! The Terraform settings, binary and locks shared by all runs.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_core::attempt::SavedPlans;
use quorate_terraform::binary::{self, BinaryError, Kind};
use tokio::sync::{Mutex, OnceCell};
use tracing::{info, warn};

use super::directory_locks::{DirectoryLocks, KeyedLocks};
use super::pruning::RecentRuns;
use super::revision::RunRevisions;

/// The binary, settings and locks shared by all module runs.
pub struct TerraformTools {
    settings: RwLock<Arc<quorate_terraform::Settings>>,
    /// The standby root, which contains one directory per task and the provider store.
    pub standby_dir: PathBuf,
    /// The Terraform binary, located on first use.
    binary: OnceCell<quorate_terraform::Binary>,
    /// The provider caches. Tasks that share a cache initialize sequentially.
    pub(super) caches: quorate_terraform::Caches,
    pub(super) called_handlers: quorate_terraform::handler::CalledHandlers,
    /// Locks for exclusive use of a module task's directory.
    pub(super) directories: DirectoryLocks,
    /// Serializes runs that share an `http` backend URL whose owner the cluster does not know.
    pub(super) state_urls: KeyedLocks<String>,
    pub(super) revisions: RunRevisions,
    pub(super) saved_plans: Mutex<SavedPlans>,
    pub(super) recent_runs: Mutex<RecentRuns>,
}

impl TerraformTools {
    /// Creates the shared tools without locating the binary yet.
    pub fn new(settings: quorate_terraform::Settings, standby_dir: PathBuf, revisions: RunRevisions) -> Self {
        Self {
            settings: RwLock::new(settings.into()),
            standby_dir,
            binary: OnceCell::new(),
            caches: quorate_terraform::Caches::default(),
            called_handlers: quorate_terraform::handler::CalledHandlers::default(),
            directories: DirectoryLocks::default(),
            state_urls: KeyedLocks::default(),
            revisions,
            saved_plans: Mutex::default(),
            recent_runs: Mutex::default(),
        }
    }

    /// Returns the Terraform driver's settings, with the providers that reloads have added.
    pub fn settings(&self) -> Arc<quorate_terraform::Settings> {
        self.settings.read().clone()
    }

    /// Replaces the settings after a reload.
    pub fn set_settings(&self, settings: quorate_terraform::Settings) {
        *self.settings.write() = settings.into();
    }

    /// Returns the binary if it has already been located.
    pub fn cached_binary(&self) -> Option<quorate_terraform::Binary> {
        self.binary.get().cloned()
    }

    /// Checks that the binary for the next run works, and returns its path.
    pub async fn check(
        &self,
        environment: &[(OsString, OsString)],
        may_download: bool,
    ) -> Result<PathBuf, BinaryError> {
        if let Some(cached_binary) = self.binary.get() {
            if may_download {
                binary::restore(cached_binary, environment, &self.settings()).await?;
            }
            let settings = quorate_terraform::Settings {
                path: Some(cached_binary.path.clone()),
                ..quorate_terraform::Settings::default()
            };
            return binary::find(&settings, "").await.map(|binary| binary.path);
        }
        if !may_download {
            self.find_installed(environment).await?;
        }
        self.binary(environment).await.map(|binary| binary.path)
    }

    /// Returns whether runs use Terraform or OpenTofu, without downloading either.
    pub(super) async fn installed_kind(&self, environment: &[(OsString, OsString)]) -> Kind {
        self.find_installed(environment).await.map_or(Kind::Terraform, |binary| binary.kind)
    }

    async fn find_installed(
        &self,
        environment: &[(OsString, OsString)],
    ) -> Result<quorate_terraform::Binary, BinaryError> {
        let path = environment.iter().find(|(name, _)| name == "PATH").map(|(_, path)| path.to_string_lossy());
        binary::find(&self.settings(), &path.unwrap_or_default()).await
    }

    /// Returns the binary. The first call finds or installs it, using the agent's `environment`.
    pub(super) async fn binary(
        &self,
        environment: &[(OsString, OsString)],
    ) -> Result<quorate_terraform::Binary, BinaryError> {
        let find = || async {
            let binary = binary::find_or_install_in(environment, &self.settings()).await?;
            info!(program = %binary.path.display(), version = %binary.version, "found {}", binary.kind);
            if let Some(warning) = binary::version_warning(&self.settings(), &binary) {
                warn!("{warning}");
            }
            Ok(binary)
        };
        self.binary.get_or_try_init(find).await.cloned()
    }
}
