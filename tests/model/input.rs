//! The inputs of one agent, and their results.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_core::cluster::consul_witness::WitnessResponse;
use quorate_proto::message::{Message, Voters};
use quorate_proto::{ClusterId, Epoch, Instance, WriteVersion};

use crate::consul::PendingRequest;
use crate::host::Host;

pub(crate) fn hash64<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A message that stays deliverable forever, so it may be lost, delayed or duplicated.
#[derive(Debug)]
pub(crate) struct Envelope {
    pub(crate) from: SocketAddr,
    pub(crate) to: usize,
    pub(crate) message: Message,
    pub(crate) hash: u64,
}

/// An input to one agent.
#[derive(Debug, Clone)]
pub(crate) enum Input {
    Message(Arc<Envelope>),
    /// The oldest write reaches the disk.
    Persisted,
    /// The agent's clock advances by one step. Timers fire if the agent wakes.
    Pass {
        wakes: bool,
    },
    Wake,
    /// The process restarts and loses whatever was not on disk.
    Crash,
    LoseDisk,
    /// A membership view: the live agents and their instances.
    Advise {
        sees: u8,
        instances: Vec<u8>,
    },
    /// The external register responded to a request from this process.
    Answer {
        boot: u8,
        id: u64,
        answer: WitnessResponse,
    },
    Propose(u8),
    StepDown,
    RunsStopped,
    Remove(usize),
    StartRun,
    RunEnds,
    /// An interrupted run exits before it is killed.
    RunDies(usize),
    /// The guardian reports its agent's death, possibly while a run is still active.
    TellOfDeath(usize),
    SendRelease(usize),
}

impl Input {
    /// Returns the input's key for [`crate::memo`].
    pub(crate) fn hash(&self) -> u64 {
        match self {
            Self::Message(envelope) => envelope.hash,
            Self::Persisted => 1,
            Self::Pass { wakes } => 2 + u64::from(*wakes),
            Self::Wake => 4,
            Self::Crash => 5,
            Self::LoseDisk => 6,
            Self::StepDown => 7,
            Self::RunsStopped => 8,
            Self::StartRun => 9,
            Self::RunEnds => 10,
            Self::Propose(value) => 1_000 + u64::from(*value),
            Self::Remove(agent) => 2_000 + *agent as u64,
            Self::RunDies(guard) => 3_000 + *guard as u64,
            Self::SendRelease(guard) => 4_000 + *guard as u64,
            Self::TellOfDeath(guard) => 5_000 + *guard as u64,
            Self::Answer { boot, id, answer } => hash64(&("answer", boot, id, answer)),
            Self::Advise { sees, instances } => hash64(&("advise", sees, instances)),
        }
    }
}

/// An observation about a step, for the invariant checks.
#[derive(Debug, Clone)]
pub(crate) enum Fact {
    Leads {
        epoch: Epoch,
        instance: Instance,
        boot: u8,
    },
    WriteSent {
        version: WriteVersion,
        content: u64,
    },
    Proposed {
        value: u8,
        version: WriteVersion,
    },
    Acknowledged {
        value: u8,
    },
    Active {
        epoch: Epoch,
        value: Option<u8>,
        /// The values whose second key the leader has.
        created: Vec<u8>,
    },
    VotersSent {
        version: WriteVersion,
        voters: Voters,
    },
    Formed(ClusterId),
    /// The agent promised itself an epoch.
    Promised {
        epoch: Epoch,
    },
    /// A run's journal entry is committed.
    Journaled,
    LeadershipTransferred,
    Violation(&'static str),
}

/// The result of a step.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) host: Arc<Host>,
    pub(crate) sent: Vec<Arc<Envelope>>,
    pub(crate) facts: Vec<Fact>,
    /// The requests to the external register.
    pub(crate) requests: Vec<PendingRequest>,
}
