//! One simulated machine: its clocks, disk and agent process, and the guardians of current and previous processes.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::Lease;
use quorate_core::cluster::output::{Ticket, WriteId};
use quorate_core::cluster::{Cluster, EncodedDeathNotification, Now};
use quorate_proto::{Epoch, Generation, MemberId};

use crate::leadership::clock::{HostClock, SimTime};
use crate::leadership::disk::Disk;
use crate::leadership::facts::ProcessId;

/// The number of datagrams that a stopped agent's socket buffers.
pub(super) const SOCKET_CAPACITY: usize = 300;
/// The time between SIGINT and SIGKILL.
pub(super) const GRACE: SimTime = 600_000;

/// A run number, unique within a simulation.
pub(super) type RunNumber = u64;

/// The reason for a write.
#[derive(Debug, Clone)]
pub(super) enum Purpose {
    /// The journal records that a run started or finished.
    Started(RunNumber),
    Ended(RunNumber),
    /// The call with this number.
    Call(usize),
}

/// An input to a process. Inputs are queued while the process is stopped.
#[derive(Debug, Clone)]
pub(super) enum Input {
    Datagram(SocketAddr, Vec<u8>),
    /// A frame from a control connection.
    Frame(SocketAddr, Vec<u8>),
    Persisted(Ticket),
    Generation(Generation),
    Seeds,
    /// A notification from the core's thread to the agent's event loop.
    Notification(Notification),
    /// The guardian reports that a run exited.
    RunEnded(RunNumber),
    /// The event loop checks for a task to run, and whether it can shut down.
    CheckForWork,
    TransferTimeout,
    Call(usize),
}

/// The simulated equivalent of `peer::gossip::PeerEvent`.
#[derive(Debug, Clone)]
pub(super) enum Notification {
    /// The agent became the leader. Lists how many microseconds each task waits for unfinished runs.
    Elected(Lease, Vec<(usize, SimTime)>),
    Extended(Lease),
    Suspended,
    Lost,
    Transfer {
        after_runs: bool,
    },
    Committed(Purpose),
    Unknown(Purpose),
}

/// A run that the agent's event loop tracks, from its first journal entry to its last.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActiveRun {
    pub(super) task: usize,
    pub(super) epoch: Epoch,
}

/// The shutdown state after SIGTERM.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stopping {
    pub(super) until: Option<SimTime>,
    pub(super) leave_sent: bool,
}

pub(super) struct Process {
    pub(super) cluster: Cluster,
    pub(super) life: u32,
    /// The lease according to the core's events, for the checkers.
    pub(super) window: Option<Lease>,
    /// The lease as the loop sees it, which lags `window` by one notification.
    pub(super) lease: Option<Lease>,
    pub(super) leader_epoch: Option<Epoch>,
    pub(super) writes: BTreeMap<WriteId, (String, Purpose)>,
    pub(super) queued_inputs: VecDeque<Input>,
    pub(super) queued_datagrams: usize,
    pub(super) wake_at: Option<SimTime>,
    pub(super) fatal: bool,
    /// When the last notification arrives. Notifications are delivered in order.
    pub(super) last_notification_at: SimTime,
    pub(super) active_runs: BTreeMap<RunNumber, ActiveRun>,
    /// Tasks that wait for a previous leader's runs (monotonic clock).
    pub(super) waits: BTreeMap<usize, Duration>,
    pub(super) transfer_pending: bool,
    /// Whether a leadership transfer to a lower ID is waiting for active runs to finish.
    pub(super) waits_for_runs: bool,
    pub(super) stopping: Option<Stopping>,
    pub(super) work_check_scheduled: bool,
    pub(super) view_index: u64,
}

/// A child process group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) epoch: Epoch,
    pub(super) stopped: bool,
}

/// A simulated `guardian`, which outlives its agent.
pub(super) struct Guardian {
    pub(super) life: u32,
    /// The run deadline, on the boot clock.
    pub(super) deadline: Duration,
    pub(super) watching: bool,
    pub(super) runs: BTreeMap<RunNumber, Run>,
    pub(super) agent_dead: bool,
    pub(super) death_notification: Option<EncodedDeathNotification>,
    pub(super) death_reported: bool,
}

pub(super) struct Host {
    pub(super) id: MemberId,
    pub(super) addr: SocketAddr,
    pub(super) clock: HostClock,
    /// The offset of the wall clock from real time, in milliseconds.
    pub(super) wall_offset: i64,
    pub(super) disk: Disk,
    pub(super) generation: Generation,
    pub(super) process: Option<Process>,
    pub(super) guardians: Vec<Guardian>,
    /// Whether the agent is paused, and whether the whole machine is.
    pub(super) paused: bool,
    pub(super) machine_paused: bool,
    pub(super) pause: u32,
    /// The machine's leases are exempt from checks until this time, because its clocks were frozen.
    pub(super) excused_until: SimTime,
    /// The machine's runs may overlap with others until this time, because nothing could terminate them during a
    /// freeze.
    pub(super) runs_excused_until: SimTime,
    /// Whether the machine currently exists. If not, nothing starts on it.
    pub(super) is_provisioned: bool,
}

impl Host {
    pub(super) fn now(&self, real: SimTime) -> Now {
        self.clock.now(real)
    }

    pub(super) fn process_id(&self, host: usize) -> Option<ProcessId> {
        self.process.as_ref().map(|p| ProcessId { host, disk: self.disk.number, life: p.life })
    }

    pub(super) fn is_up(&self) -> bool {
        self.process.as_ref().is_some_and(|p| !p.fatal) && !self.paused
    }

    /// The lease, if its window is open, even if the agent is stopped.
    pub(super) fn live_lease(&self, real: SimTime) -> Option<Lease> {
        let lease = self.process.as_ref()?.window?;
        lease.is_live(Duration::ZERO, self.now(real)).then_some(lease)
    }
}
