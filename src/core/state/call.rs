//! Terraform state requests, their callers, and the responses. All of these types are sent between agents.

use std::fmt;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{ClusterId, Epoch, MemberId};

use super::list::StateSummary;
use super::parts::PartSet;
use super::token::Token;
use crate::extensible::Unencoded;
use crate::hold::{Hold, PushStatus};
use crate::ids::{RunId, TaskName};

/// A task's latest run according to the run journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fence {
    /// The run's fencing token.
    pub token: Token,
    /// Whether the run is guaranteed to have exited.
    pub finished: bool,
}

/// The leader that serves a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The leader's member ID.
    pub leader: MemberId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The first epoch after the last snapshot restore. Runs from lower epochs predate the restore.
    pub restore_epoch: Epoch,
}

/// The sender of a state request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum StateCaller {
    /// A run, whose credential was verified by the agent that started it.
    Run {
        /// The fencing token. Derived from the credential, never taken from the request.
        token: Token,
        /// The agent that executes the run.
        agent: MemberId,
    },
    /// An operator.
    Operator,
    /// An agent that found an unsaved state after a run.
    Agent(MemberId),
}

/// A request for one task's state. [`StateRequest::List`] covers all tasks and ignores `task`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateCall {
    /// Name of the task.
    pub task: TaskName,
    /// Who sent the request.
    pub caller: StateCaller,
    /// The requested operation.
    pub request: StateRequest,
}

/// An operation on Terraform state. The first five variants come from Terraform.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum StateRequest {
    /// Reads the current state. Operators can also read an older version.
    Get {
        /// The version number, or `None` for the current version.
        version: Option<u64>,
    },
    /// A run writes a new version.
    Put {
        /// The ID of the lock that the run holds.
        lock_id: Option<String>,
        /// At most [`super::CONTENT_MAX`] bytes.
        content: Vec<u8>,
    },
    /// A run deletes the current state. The version history is retained.
    Delete {
        /// The ID of the lock that the run holds. Terraform's `http` backend sends none.
        lock_id: Option<String>,
    },
    /// A run acquires the lock.
    Lock {
        /// JSON as Terraform sent it, with an `ID`.
        info: Vec<u8>,
    },
    /// A run releases the lock.
    Unlock {
        /// JSON as Terraform sent it, with the `ID`.
        info: Vec<u8>,
    },
    /// An operator writes a new version. Requires that no run is active.
    Push {
        /// At most [`super::CONTENT_MAX`] bytes.
        content: Vec<u8>,
        /// Whether to skip the checks of the lineage, the serial and the resources.
        force: bool,
    },
    /// An operator restores a retained version. Requires that no run is active.
    Restore {
        /// The version number to restore.
        version: u64,
        /// Whether that version may be missing resources. The leader reads it from the API request.
        force: Unencoded<bool>,
    },
    /// Returns one task's state metadata.
    Show,
    /// Returns the state metadata of all tasks.
    List,
    /// An agent reports a state that one of its runs failed to write.
    ReportUnsaved(super::UnsavedStateRecord),
    /// An operator has resolved the unsaved states. Drops their records and releases the task.
    DismissUnsaved,
    /// An agent uploads a state that one of its runs failed to write. The state is stored only if no data would be
    /// lost.
    UploadUnsaved {
        /// The state file and the run that left it.
        record: super::UnsavedStateRecord,
        /// At most [`super::CONTENT_MAX`] bytes.
        content: Vec<u8>,
    },
    /// Reports that the run has no live process, so any remaining lock is stale. A stale apply lock adds a warning to
    /// the task. The response is [`StateResponse::Conflict`] if the task is then on hold.
    RunExited,
    /// [`Self::Hold`] below cluster version 14, without the push status. Only `version_13` creates and reads it.
    HoldVersion13(Hold),
    /// Stages one part of a large value. A later request carries the manifest as its content.
    PutPart {
        /// The set that the part belongs to.
        parts: PartSet,
        /// The zero-based part number.
        number: u16,
        /// The compressed data.
        bytes: Vec<u8>,
    },
    /// Reads one part of a value whose manifest an earlier request returned.
    GetPart {
        /// The set that the part belongs to.
        parts: PartSet,
        /// The zero-based part number.
        number: u16,
    },
    /// An operator deletes the state and all its versions. Requires that no run is active.
    Remove {
        /// The latest version number that the caller has seen, or 0 if there is none.
        latest_version: u64,
    },
    /// An operator checks that no run is active, as [`Self::Remove`] requires. Read-only.
    CheckNoRun,
    /// A run, or its agent, reports that the run changed nothing or saved its state. Releases its lock and withdraws its
    /// lost-apply warning.
    NothingLost(RunId),
    /// An agent places a hold on the task. The encoding of a [`Hold`] omits its push status.
    Hold(Hold, Option<PushStatus>),
}

impl StateCall {
    /// Returns a call that detects the leader: in every version, only the leader responds, by immediately rejecting the
    /// empty task name.
    pub fn probe() -> Self {
        Self { task: TaskName::default(), caller: StateCaller::Operator, request: StateRequest::Show }
    }
}

impl StateRequest {
    /// Returns the state or manifest that the request carries, if any.
    pub fn content(&self) -> Option<&[u8]> {
        match self {
            Self::Put { content, .. } | Self::Push { content, .. } | Self::UploadUnsaved { content, .. } => {
                Some(content)
            }
            _ => None,
        }
    }

    /// Returns a copy of the request with different content.
    #[must_use]
    pub fn with_content(&self, content: Vec<u8>) -> Self {
        match self {
            Self::Put { lock_id, .. } => Self::Put { lock_id: lock_id.clone(), content },
            Self::Push { force, .. } => Self::Push { content, force: *force },
            Self::UploadUnsaved { record, .. } => Self::UploadUnsaved { record: record.clone(), content },
            other => other.clone(),
        }
    }
}

impl fmt::Debug for StateRequest {
    /// Omits state contents, which contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get { version } => write!(f, "Get({version:?})"),
            Self::Put { lock_id, content } => write!(f, "Put({lock_id:?}, {} bytes)", content.len()),
            Self::Delete { lock_id } => write!(f, "Delete({lock_id:?})"),
            Self::Lock { .. } => f.write_str("Lock"),
            Self::Unlock { .. } => f.write_str("Unlock"),
            Self::Push { content, force } => write!(f, "Push({} bytes, force {force})", content.len()),
            Self::Restore { version, force } => write!(f, "Restore({version}, force {})", force.0),
            Self::Remove { latest_version } => write!(f, "Remove({latest_version})"),
            Self::CheckNoRun => f.write_str("CheckNoRun"),
            Self::NothingLost(run) => write!(f, "NothingLost({run})"),
            Self::Show => f.write_str("Show"),
            Self::List => f.write_str("List"),
            Self::ReportUnsaved(_) => f.write_str("ReportUnsaved"),
            Self::DismissUnsaved => f.write_str("DismissUnsaved"),
            Self::UploadUnsaved { content, .. } => write!(f, "UploadUnsaved({} bytes)", content.len()),
            Self::RunExited => f.write_str("RunExited"),
            Self::Hold(hold, _) | Self::HoldVersion13(hold) => write!(f, "Hold({:?})", hold.reason),
            Self::PutPart { number, .. } => write!(f, "PutPart({number})"),
            Self::GetPart { number, .. } => write!(f, "GetPart({number})"),
        }
    }
}

/// The response to a state request.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum StateResponse {
    /// The requested content, exactly as it was written.
    Content {
        /// The MD5 hash for Terraform's `Content-MD5` header.
        md5: [u8; 16],
        /// The raw content.
        content: Vec<u8>,
    },
    /// There is no state.
    Nothing,
    /// The change is durable on a majority, or no change was needed.
    Done,
    /// The summary of one task.
    Shown(Box<StateSummary>),
    /// The summaries of all tasks, sorted by name.
    Listed(Vec<StateSummary>),
    /// Another run holds the lock. Nothing changed.
    Locked {
        /// The holder's lock info, as it sent it.
        info: Vec<u8>,
    },
    /// The calling run has finished or is not its task's latest run. Nothing changed, and retrying will not help.
    Fenced {
        /// The current leader.
        leader: MemberId,
        /// The leader's epoch.
        epoch: Epoch,
        /// A human-readable explanation.
        reason: String,
    },
    /// The request conflicts with the stored state. Nothing changed.
    Conflict(String),
    /// The request is invalid. Nothing changed.
    Invalid(String),
    /// There is no leader now. Nothing changed; try again.
    NoLeader(String),
    /// The request timed out and may or may not have taken effect. It is safe to retry.
    Unknown(String),
    /// The cluster does not store Terraform state. Nothing changed.
    Unavailable(String),
    /// The stored state is corrupted or was written by a newer version. Nothing changed.
    Broken(String),
}

impl fmt::Display for StateResponse {
    /// Describes the response for an error message, without state contents or lock info.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content { .. } | Self::Done | Self::Shown(_) | Self::Listed(_) => {
                f.write_str("unexpected response from the leader")
            }
            Self::Nothing => f.write_str("it does not exist"),
            Self::Locked { .. } => f.write_str("the state is locked by a run"),
            Self::NoLeader(reason) => write!(f, "there is no leader: {reason}"),
            Self::Fenced { reason, .. }
            | Self::Conflict(reason)
            | Self::Invalid(reason)
            | Self::Unknown(reason)
            | Self::Unavailable(reason)
            | Self::Broken(reason) => f.write_str(reason),
        }
    }
}

impl fmt::Debug for StateResponse {
    /// Omits state contents, which contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content { content, .. } => write!(f, "Content({} bytes)", content.len()),
            Self::Nothing => f.write_str("Nothing"),
            Self::Done => f.write_str("Done"),
            Self::Shown(summary) => write!(f, "Shown({summary:?})"),
            Self::Listed(list) => write!(f, "Listed({list:?})"),
            Self::Locked { info } => write!(f, "Locked({})", String::from_utf8_lossy(info)),
            Self::Fenced { reason, .. } => write!(f, "Fenced({reason})"),
            Self::Conflict(reason) => write!(f, "Conflict({reason})"),
            Self::Invalid(reason) => write!(f, "Invalid({reason})"),
            Self::NoLeader(reason) => write!(f, "NoLeader({reason})"),
            Self::Unknown(reason) => write!(f, "Unknown({reason})"),
            Self::Unavailable(reason) => write!(f, "Unavailable({reason})"),
            Self::Broken(reason) => write!(f, "Broken({reason})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_displayed_as_plain_text() {
        assert_eq!(StateResponse::Conflict("older serial".to_owned()).to_string(), "older serial");
        assert_eq!(StateResponse::Locked { info: b"{}".to_vec() }.to_string(), "the state is locked by a run");
    }
}
