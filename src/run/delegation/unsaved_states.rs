//! Transfers a state that a run could not save from the run's agent to the leader, which pushes it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_base::runtime;
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::state::CONTENT_MAX;
use quorate_core::task::{RunId, TaskName};
use quorate_core::workspace::unsaved::UnsavedOrigin;
use quorate_proto::MemberId;
use quorate_terraform::unsaved_file;

use super::DelegatedLeases;

const CHUNK_SIZE: u64 = 4 << 20;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(15);

/// The agent that has a run's unsaved state.
pub(crate) struct UnsavedSource<'a> {
    pub(crate) leases: &'a DelegatedLeases,
    pub(crate) task: &'a TaskName,
    /// The task's directory on this agent.
    pub(crate) dir: &'a Path,
    pub(crate) run: RunId,
    pub(crate) agent: &'a MemberId,
}

impl UnsavedSource<'_> {
    /// Returns the file and its origin, or `None` if the agent has none that could be pushed. The error is human-readable.
    pub(crate) async fn fetch(&self) -> Result<Option<(UnsavedOrigin, Vec<u8>)>, String> {
        let mut content = Vec::new();
        while content.len() <= CONTENT_MAX {
            let call = Call::ReadUnsavedState { task: self.task.clone(), run: self.run, offset: content.len() as u64 };
            match self.call(call).await {
                Some(Reply::UnsavedState { origin, chunk }) if chunk.is_empty() => {
                    return Ok(serde_json::from_slice(&origin).ok().map(|origin| (origin, content)));
                }
                Some(Reply::UnsavedState { chunk, .. }) => content.extend(chunk),
                Some(_) => break,
                None => return Err(format!("{}, which has the file, did not respond", self.agent)),
            }
        }
        Ok(None)
    }

    /// Has the agent rename the file. If this fails, the agent's next apply does it.
    pub(crate) async fn set_aside(&self) {
        self.call(Call::SetAsideUnsavedState { task: self.task.clone(), run: self.run }).await;
    }

    async fn call(&self, call: Call) -> Option<Reply> {
        let transport = &self.leases.transport;
        if *self.agent == transport.me {
            Some(respond(call, vec![self.dir.to_owned()]).await)
        } else {
            transport.send(self.agent, &call, CHUNK_TIMEOUT).await
        }
    }
}

/// Responds to the leader. `dirs` are the directories in which the task may have run on this agent.
pub(super) async fn respond(call: Call, dirs: Vec<PathBuf>) -> Reply {
    let respond = move || {
        let (Call::ReadUnsavedState { task, run, .. } | Call::SetAsideUnsavedState { task, run }) = &call else {
            return None;
        };
        let (dir, origin) = dirs.iter().find_map(|dir| {
            Some((dir, unsaved_file::origin(dir).filter(|origin| origin.run == *run && origin.task == *task)?))
        })?;
        let Call::ReadUnsavedState { offset, .. } = call else {
            return unsaved_file::set_aside(dir, None).ok().map(|()| Reply::Done);
        };
        let chunk = unsaved_file::read_range(dir, offset, CHUNK_SIZE).ok()?;
        Some(Reply::UnsavedState { origin: serde_json::to_vec(&origin).ok()?, chunk })
    };
    let reply = runtime::spawn_blocking(respond).await;
    reply.unwrap_or_else(|| Reply::Rejected("this agent has no unsaved state of that run".to_owned()))
}
