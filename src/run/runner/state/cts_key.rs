//! Reads a task's state from its Consul key, where CTS or the `consul` backend stores it, with the agent's own client.
//! Unlike Terraform, that starts no process, takes no lock and leaves the task directory alone.

use std::io::Read as _;
use std::time::Duration;

use quorate_base::runtime::spawn_blocking;
use quorate_core::definition::SourceId;
use quorate_core::state::StateFile;
use quorate_core::workspace::search::LocationContents;
use quorate_source::consul::{Client, ConsulError};
use quorate_terraform::backend;
use tracing::info;

use super::migration::StateMigration;
use crate::runner::attempt_error::AttemptError;

/// How long a run waits for Consul. The result only adds a warning, or saves a Terraform command.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A compressed state above this size is assumed to have resources.
const DECOMPRESSED_MAX: u64 = 1 << 20;
/// Terraform pulls an applied state above this size.
const APPLIED_MAX: u64 = 64 << 20;

impl StateMigration<'_> {
    /// Whether CTS may have run this task with a state in Consul that is not the run's backend.
    pub(super) fn may_have_cts_key(&self) -> bool {
        let Self { run, workspace, access } = self;
        let reads_consul = || run.start.spec.queries().iter().any(|query| query.source() == SourceId::Consul);
        run.start.workspace.is_some()
            && run.secrets.settings.backend.is_none()
            && if access.consul.is_some() { workspace.has_cluster_state() } else { reads_consul() }
    }

    /// Returns the `path` of the backend that CTS uses by default.
    pub(super) fn cts_path(&self) -> String {
        backend::state_path(self.access.consul.as_ref().map_or("", |consul| &consul.kv_path))
    }

    /// Returns the key of the task's workspace under [`Self::cts_path`].
    pub(super) fn cts_key(&self) -> String {
        format!("{}-env:{}", self.cts_path(), self.run.start.task)
    }

    /// Reads [`Self::cts_key`], and logs any failure.
    pub(super) async fn read_cts_key(&self) -> Result<LocationContents, AttemptError> {
        let Some(consul) = self.access.secrets.consul() else { return Ok(LocationContents::Unreadable) };
        let key = self.cts_key();
        let (contents, reason) = match self.run.wait_for(tokio::time::timeout(TIMEOUT, read(consul, &key))).await? {
            Ok(Ok(contents)) => return Ok(contents),
            Ok(Err(error @ ConsulError::Response { status: 403, .. })) => (LocationContents::Denied, error.to_string()),
            Ok(Err(error)) => (LocationContents::Unreadable, error.to_string()),
            Err(timeout) => (LocationContents::Unreadable, timeout.to_string()),
        };
        info!(task = self.run.start.task.as_str(), key, reason, "failed to check Consul for a state left by CTS");
        Ok(contents)
    }

    /// Reads the recorded state or a later version from the agent's own Consul. Returns `None` on any doubt, and for a state
    /// that is encrypted or split into several keys.
    pub(super) async fn read_current_key(&self) -> Result<Option<Vec<u8>>, AttemptError> {
        let Self { run, workspace, access } = *self;
        let (Some(consul), Some(settings)) = (access.secrets.consul(), access.current_consul()) else {
            return Ok(None);
        };
        let scope = consul.namespace_and_partition();
        let key = backend::key_in_own_consul(&workspace.state, &workspace.env, &settings, scope, &run.start.task);
        let (Some(key), Some(previous)) = (key, workspace.record.current().version().cloned()) else { return Ok(None) };
        let Ok(Some(entry)) = run.wait_for(consul.read_key(&key, TIMEOUT)).await? else { return Ok(None) };
        let decode = move || {
            let content = decompress(entry.value, APPLIED_MAX);
            let state = StateFile::read(&content);
            let is_current = state.version().is_some_and(|version| version.is_same_or_newer(&previous));
            (is_current && !state.is_encrypted()).then_some(content)
        };
        Ok(spawn_blocking(decode).await)
    }
}

/// Returns up to `limit` bytes of a compressed value, or any other value as it is.
fn decompress(value: Vec<u8>, limit: u64) -> Vec<u8> {
    let mut decompressed = Vec::new();
    let is_gzip = flate2::read::GzDecoder::new(&*value).take(limit).read_to_end(&mut decompressed).is_ok();
    if is_gzip { decompressed } else { value }
}

async fn read(consul: &Client, key: &str) -> Result<LocationContents, ConsulError> {
    let value = match consul.read_key(key, TIMEOUT).await {
        // Consul 1.21.5 rejects the key's name, but lists it.
        Err(ConsulError::Response { status: 400 | 500, .. }) => consul.has_key(key).await?.then(Vec::new),
        result => result?.map(|entry| entry.value),
    };
    let Some(value) = value else { return Ok(LocationContents::Empty) };
    Ok(LocationContents::State(StateFile::read(&decompress(value, DECOMPRESSED_MAX)).outline()))
}
