//! Looks at the Consul key in which CTS stores a task's state, with the agent's own client. Unlike Terraform, that
//! takes no lock and leaves the task directory alone.

use std::io::Read as _;
use std::time::Duration;

use quorate_core::definition::SourceId;
use quorate_core::state::StateFile;
use quorate_core::workspace::search::LocationContents;
use quorate_source::consul::{Client, ConsulError};
use quorate_terraform::backend;
use tracing::info;

use super::migration::StateMigration;
use crate::runner::attempt_error::AttemptError;

/// How long a run waits for Consul. The result only adds a warning, or leads to a search with Terraform.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A compressed state above this size is assumed to have resources.
const DECOMPRESSED_MAX: u64 = 1 << 20;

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
}

async fn read(consul: &Client, key: &str) -> Result<LocationContents, ConsulError> {
    let value = match consul.read_key(key, TIMEOUT).await {
        // Consul 1.21.5 rejects the key's name, but lists it.
        Err(ConsulError::Response { status: 400 | 500, .. }) => consul.has_key(key).await?.then(Vec::new),
        result => result?.map(|entry| entry.value),
    };
    let Some(value) = value else { return Ok(LocationContents::Empty) };
    let mut decompressed = Vec::new();
    let is_gzip = flate2::read::GzDecoder::new(&*value).take(DECOMPRESSED_MAX).read_to_end(&mut decompressed).is_ok();
    Ok(LocationContents::State(StateFile::read(if is_gzip { &decompressed } else { &value }).outline()))
}
