//! Loads a revision's files from the replicated store, or from the agent that ran the task before they were stored.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::member::MemberState;
use quorate_core::definition::TaskSpec;
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::records::REVISION_CONTENT;
use quorate_core::registry::TaskRevision;
use quorate_core::revision::{Layer, ModuleSnapshot, RevisionContent};
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::replica::Replica;
use quorate_proto::MemberId;
use tracing::debug;

use super::copies::LocalModuleReader;
use crate::delegation::Transport;

/// Timeout for a member to send the files that a task last ran with.
const LAST_USED_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum number of attempts to read revision files that are still being written to the store.
const READ_ATTEMPTS: u32 = 100;
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why the files of a revision are not available.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    #[error("{0}")]
    Unreadable(UnreadableValue),
    #[error("failed to read the stored files of the revision ({0})")]
    Missing(String),
    #[error("{0}, which last ran the task, is not responding")]
    Unresponsive(MemberId),
}

/// Gets the files of revisions.
#[derive(Debug)]
pub struct RevisionFileLoader {
    /// Reads the module files on this agent's disk.
    pub module_reader: Arc<LocalModuleReader>,
    replica: Replica,
    transport: Transport,
}

impl RevisionFileLoader {
    /// Creates a lookup over this agent's files, the replicated store and other members.
    pub fn new(module_reader: Arc<LocalModuleReader>, replica: Replica, transport: Transport) -> Self {
        Self { module_reader, replica, transport }
    }

    /// Returns a revision's module files.
    pub async fn load(&self, revision: &TaskRevision) -> Result<RevisionContent, ContentError> {
        let mut contents = Vec::new();
        for layer in &revision.layers {
            contents.push(self.load_layer(layer).await?);
        }
        Ok(revision.content(contents))
    }

    async fn load_layer(&self, layer: &Layer) -> Result<RevisionContent, ContentError> {
        if let Some(content) = &layer.pending_content {
            return Ok(RevisionContent::clone(content));
        }
        let key = REVISION_CONTENT.register.key(&layer.key);
        for _ in 0..READ_ATTEMPTS {
            let bytes = self.replica.get(&key).await.map_err(ContentError::Unreadable)?;
            if let Some(content) = runtime::spawn_blocking(move || REVISION_CONTENT.decode(&bytes?)).await {
                return Ok(content);
            }
            tokio::time::sleep(READ_RETRY_DELAY).await;
        }
        Err(ContentError::Missing(key))
    }

    /// Returns the contents of the task directory on `agent`. Falls back to the local directory if that agent has
    /// nothing or has left the cluster.
    pub async fn last_used(
        &self,
        spec: TaskSpec,
        agent: &MemberId,
    ) -> Result<Option<(ModuleSnapshot, RevisionContent)>, ContentError> {
        let view = self.transport.views.borrow().clone();
        let member = view.members.iter().find(|it| it.id == *agent && it.id != view.observer);
        if let Some(member) = member.filter(|it| it.voter || it.state != MemberState::Left) {
            let call = Call::LastRunFiles { task: spec.name.clone() };
            let is_alive = member.state == MemberState::Alive;
            let reply = if is_alive { self.transport.send(agent, &call, LAST_USED_TIMEOUT).await } else { None };
            let Some(Reply::Revision(revision, content)) = reply else {
                return Err(ContentError::Unresponsive(agent.clone()));
            };
            let revision = revision.and_then(|bytes| serde_json::from_slice(&bytes).ok());
            if let files @ Some(_) = revision.zip(content.and_then(|bytes| REVISION_CONTENT.decode(&bytes))) {
                return Ok(files);
            }
            debug!(task = spec.name.as_str(), %agent, "task directory is empty on the agent that last ran the task");
        }
        let module_reader = self.module_reader.clone();
        Ok(runtime::spawn_blocking(move || module_reader.last_used(&spec, &view)).await)
    }
}
