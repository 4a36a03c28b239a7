//! Requests about a task's state, their senders, and the answers. Agents send all of these to each other.

use std::fmt;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{ClusterId, Epoch, MemberId};

use super::list::StateSummary;
use super::parts::PartSet;
use super::token::Token;
use crate::hold::Hold;
use crate::ids::TaskName;

/// The newest run of a task, as the journal of runs has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fence {
    /// The token of that run.
    pub token: Token,
    /// The run is certainly over.
    pub finished: bool,
}

/// The leader that answers a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The agent.
    pub leader: MemberId,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Runs of lower epochs are from before the restore of a snapshot.
    pub restored: Epoch,
    /// Whether the cluster version allows an index with [`Orphans`](super::Orphans).
    pub lists_orphans: bool,
}

/// The caller.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum StateCaller {
    /// A run, known by its credential to the agent that started it.
    Run {
        /// From the credential, never from the request.
        token: Token,
        /// The agent.
        agent: MemberId,
    },
    /// A person.
    Operator,
    /// An agent that found an unsaved state after a run.
    Agent(MemberId),
}

/// One request about the state of one task (or of all: [`StateRequest::List`], its task is not read).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateCall {
    /// Name of the task.
    pub task: TaskName,
    /// The caller.
    pub caller: StateCaller,
    /// The request.
    pub request: StateRequest,
}

/// A request. The first five come from Terraform.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum StateRequest {
    /// The current content; for a person also an older one.
    Get {
        /// Number of the version; `None`: the current one.
        version: Option<u64>,
    },
    /// A run writes a new version.
    Put {
        /// The id of the lock that it holds.
        lock_id: Option<String>,
        /// At most [`super::CONTENT_MAX`] bytes.
        content: Vec<u8>,
    },
    /// A run deletes the state; the kept versions stay.
    Delete {
        /// The id of the lock that it holds; Terraform's `http` backend sends none.
        lock_id: Option<String>,
    },
    /// A run takes the lock.
    Lock {
        /// JSON as Terraform sent it, with an `ID`.
        info: Vec<u8>,
    },
    /// A run releases the lock.
    Unlock {
        /// JSON as Terraform sent it, with the `ID`.
        info: Vec<u8>,
    },
    /// A person writes a new version, while no run is active.
    Push {
        /// At most [`super::CONTENT_MAX`] bytes.
        content: Vec<u8>,
        /// Do not compare lineage and serial.
        force: bool,
    },
    /// A person makes a kept version the current one again, while no run is active.
    Restore {
        /// Its number.
        version: u64,
    },
    /// Everything but the contents, of one task.
    Show,
    /// Everything but the contents, of all tasks.
    List,
    /// An agent found a state that a run of its own could not write.
    SetAside(super::SetAside),
    /// A person has dealt with the states that were set aside. They are forgotten, and the task is released.
    Dismiss,
    /// An agent writes a state that a run of its own could not write, if that loses nothing.
    Rescue {
        /// Its file and its run.
        aside: super::SetAside,
        /// At most [`super::CONTENT_MAX`] bytes.
        content: Vec<u8>,
    },
    /// No process of this run is alive, so a lock is left over. That of an apply marks the task. The answer is
    /// [`StateAnswer::Conflict`] if the task is held afterwards.
    Settle,
    /// An agent holds the task.
    Hold(Hold),
    /// Stage one part of a large content. A later request has the manifest as its content.
    PutPart {
        /// All parts of the content.
        parts: PartSet,
        /// Counts from 0.
        number: u16,
        /// Compressed.
        bytes: Vec<u8>,
    },
    /// One part of a content whose manifest was the answer to an earlier request.
    GetPart {
        /// All parts of the content.
        parts: PartSet,
        /// Counts from 0.
        number: u16,
    },
    /// A person deletes the state with all its versions, while no run is active.
    Remove {
        /// The number of the newest version, which the caller has seen; 0: there is none.
        newest: u64,
    },
    /// A person asks whether no run is active, as [`Self::Remove`] requires. Nothing changes.
    CheckNoRun,
}

impl StateCall {
    /// A call that only a leader answers, at once and in every version: it refuses the empty name.
    pub fn probe() -> Self {
        Self { task: TaskName::default(), caller: StateCaller::Operator, request: StateRequest::Show }
    }
}

impl StateRequest {
    /// The state that it carries, or the manifest of that.
    pub fn content(&self) -> Option<&[u8]> {
        match self {
            Self::Put { content, .. } | Self::Push { content, .. } | Self::Rescue { content, .. } => Some(content),
            _ => None,
        }
    }

    /// The same request with another content.
    #[must_use]
    pub fn with_content(&self, content: Vec<u8>) -> Self {
        match self {
            Self::Put { lock_id, .. } => Self::Put { lock_id: lock_id.clone(), content },
            Self::Push { force, .. } => Self::Push { content, force: *force },
            Self::Rescue { aside, .. } => Self::Rescue { aside: aside.clone(), content },
            other => other.clone(),
        }
    }
}

impl fmt::Debug for StateRequest {
    /// Without contents: they hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get { version } => write!(f, "Get({version:?})"),
            Self::Put { lock_id, content } => write!(f, "Put({lock_id:?}, {} bytes)", content.len()),
            Self::Delete { lock_id } => write!(f, "Delete({lock_id:?})"),
            Self::Lock { .. } => f.write_str("Lock"),
            Self::Unlock { .. } => f.write_str("Unlock"),
            Self::Push { content, force } => write!(f, "Push({} bytes, force {force})", content.len()),
            Self::Restore { version } => write!(f, "Restore({version})"),
            Self::Remove { newest } => write!(f, "Remove({newest})"),
            Self::CheckNoRun => f.write_str("CheckNoRun"),
            Self::Show => f.write_str("Show"),
            Self::List => f.write_str("List"),
            Self::SetAside(_) => f.write_str("SetAside"),
            Self::Dismiss => f.write_str("Dismiss"),
            Self::Rescue { content, .. } => write!(f, "Rescue({} bytes)", content.len()),
            Self::Settle => f.write_str("Settle"),
            Self::Hold(hold) => write!(f, "Hold({:?})", hold.reason),
            Self::PutPart { number, .. } => write!(f, "PutPart({number})"),
            Self::GetPart { number, .. } => write!(f, "GetPart({number})"),
        }
    }
}

/// The answer to a request.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum StateAnswer {
    /// A content, byte for byte as it was written.
    Content {
        /// MD5 of it, for Terraform's `Content-MD5`.
        md5: [u8; 16],
        /// The bytes.
        content: Vec<u8>,
    },
    /// There is no state.
    Nothing,
    /// Done, and durable on a majority; or nothing had to be done.
    Done,
    /// The summary of one task.
    Shown(Box<StateSummary>),
    /// The summaries of all tasks, sorted by name.
    Listed(Vec<StateSummary>),
    /// Another run has the lock. Nothing changed.
    Locked {
        /// The holder's lock info, as it sent it.
        info: Vec<u8>,
    },
    /// The run that asks is not the newest of its task, or is over. Nothing changed, and a new attempt does not help.
    Fenced {
        /// The leader.
        leader: MemberId,
        /// The epoch of the leader.
        epoch: Epoch,
        /// A text for people.
        why: String,
    },
    /// The request does not fit the stored state. Nothing changed.
    Conflict(String),
    /// The request is invalid. Nothing changed.
    Invalid(String),
    /// There is no leader now. Nothing changed; try again.
    NoLeader(String),
    /// No answer in time. Whether it took effect is unknown; it may be repeated.
    Unknown(String),
    /// The cluster keeps no state. Nothing changed.
    Unavailable(String),
    /// The stored state cannot be used: a newer version wrote it, or it is damaged. Nothing changed.
    Broken(String),
}

impl fmt::Debug for StateAnswer {
    /// Without contents: they hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content { content, .. } => write!(f, "Content({} bytes)", content.len()),
            Self::Nothing => f.write_str("Nothing"),
            Self::Done => f.write_str("Done"),
            Self::Shown(summary) => write!(f, "Shown({summary:?})"),
            Self::Listed(list) => write!(f, "Listed({list:?})"),
            Self::Locked { info } => write!(f, "Locked({})", String::from_utf8_lossy(info)),
            Self::Fenced { why, .. } => write!(f, "Fenced({why})"),
            Self::Conflict(why) => write!(f, "Conflict({why})"),
            Self::Invalid(why) => write!(f, "Invalid({why})"),
            Self::NoLeader(why) => write!(f, "NoLeader({why})"),
            Self::Unknown(why) => write!(f, "Unknown({why})"),
            Self::Unavailable(why) => write!(f, "Unavailable({why})"),
            Self::Broken(why) => write!(f, "Broken({why})"),
        }
    }
}
