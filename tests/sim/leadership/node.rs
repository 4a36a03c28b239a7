//! One simulated host: its clock, disk and process, and that process's view of the other hosts.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::Lease;
use quorate_core::cluster::Now;
use quorate_core::cluster::leadership::{Leadership, Peer};
use quorate_core::cluster::output::{Ticket, WriteId};
use quorate_proto::identity::AgentRole;
use quorate_proto::message::Message;
use quorate_proto::{BlobHash, Epoch, Instance, MemberId};

use super::clock::{HostClock, SimTime};
use super::disk::Disk;
use super::facts::{ProcessId, Value};

/// An input to a process. Inputs are queued while the process is paused.
#[derive(Debug, Clone)]
pub(crate) enum Input {
    Message(SocketAddr, Box<Message>),
    Persisted(Ticket),
    /// The blob is on disk.
    Blob(BlobHash),
    /// The host at this address does not have the blob.
    BlobGone(BlobHash, SocketAddr),
    DiskFull,
    DiskOk,
    /// All runs have stopped for a leadership transfer.
    RunsStopped,
    /// All runs from this past leadership term have exited.
    RunsEnded(Epoch),
}

pub(crate) struct Running {
    pub(crate) machine: Leadership,
    pub(crate) life: u32,
    /// The lease that the driver currently holds.
    pub(crate) lease: Option<Lease>,
    /// The epoch under which the process last wrote as the leader.
    pub(crate) leader_epoch: Option<Epoch>,
    pub(crate) writes: BTreeMap<WriteId, (String, Value)>,
    /// The state machine's timeout after its last input.
    pub(crate) timeout: Option<(Duration, &'static str)>,
    /// The next scheduled wakeup.
    pub(crate) wake_at: Option<SimTime>,
    pub(crate) queued_inputs: VecDeque<Input>,
    pub(crate) peers: BTreeMap<MemberId, Peer>,
    pub(crate) fatal: bool,
}

/// The view that a host's failure detector had of another host.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Contact {
    pub(crate) reachable: bool,
    pub(crate) since: SimTime,
    pub(crate) instance: Option<Instance>,
    /// The other host's process number when it was last reached.
    pub(crate) life: u32,
    /// When the other host last became alive again, on the local clock.
    pub(crate) alive_since: Duration,
}

pub(crate) struct Host {
    pub(crate) id: MemberId,
    pub(crate) addr: SocketAddr,
    pub(crate) role: AgentRole,
    pub(crate) clock: HostClock,
    /// The host's older leases are exempt from checks until this time, because its clock was frozen or drifted beyond
    /// the bound.
    pub(crate) excused_until: SimTime,
    pub(crate) disk: Disk,
    pub(crate) running: Option<Running>,
    pub(crate) paused: bool,
    /// Identifies the current pause. Only the matching resume event resumes the process.
    pub(crate) pause: u32,
    pub(crate) contacts: Vec<Contact>,
}

impl Host {
    pub(crate) fn now(&self, real: SimTime) -> Now {
        self.clock.now(real)
    }

    /// Returns the host's process, if any, even while paused.
    pub(crate) fn process_id(&self, host: usize) -> Option<ProcessId> {
        self.running.as_ref().map(|r| ProcessId { host, disk: self.disk.number, life: r.life })
    }

    pub(crate) fn is_up(&self) -> bool {
        self.running.as_ref().is_some_and(|r| !r.fatal) && !self.paused
    }
}
