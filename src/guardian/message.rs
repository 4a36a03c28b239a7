//! The messages between the agent and its guardian. Both are built from the same sources, so there is no version.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_cluster::Now;
use quorate_proto::Epoch;
use quorate_proto::bincode_derive::{Decode, Encode};
use uuid::Uuid;

/// Identifies a run by task name and run ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RunKey {
    /// The task name. A speculative plan uses a separate name, so that it can run alongside the task.
    pub task: String,
    id: [u8; 16],
}

impl RunKey {
    /// Creates a key from a task name and a run ID.
    pub fn new(task: impl Into<String>, id: Uuid) -> Self {
        Self { task: task.into(), id: id.into_bytes() }
    }

    /// Returns the run ID, as in `QUORATE_RUN_ID`.
    pub fn id(&self) -> Uuid {
        Uuid::from_bytes(self.id)
    }
}

impl fmt::Display for RunKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.task, self.id())
    }
}

/// A lease expiry on both clocks. The lease expires as soon as either clock reaches it (R14).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct Expiry {
    pub(super) boot: Duration,
    pub(super) mono: Duration,
}

impl Expiry {
    /// Returns the remaining time, or zero after expiry.
    pub(super) fn remaining(self, now: Now) -> Duration {
        self.boot.saturating_sub(now.boot).min(self.mono.saturating_sub(now.mono))
    }

    /// Returns the time since expiry on the clock that has advanced further, or `None` before expiry.
    pub(super) fn overdue(self, now: Now) -> Option<Duration> {
        now.boot.checked_sub(self.boot).max(now.mono.checked_sub(self.mono))
    }

    /// Returns the later expiry on each clock.
    pub(super) fn max(self, other: Self) -> Self {
        Self { boot: self.boot.max(other.boot), mono: self.mono.max(other.mono) }
    }
}

/// A run to start, in its encoded form. See [`super::Spawn`] for what the fields mean.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct EncodedSpawn {
    pub(super) run: RunKey,
    pub(super) argv: Vec<Vec<u8>>,
    pub(super) env: Vec<(Vec<u8>, Vec<u8>)>,
    pub(super) cwd: Vec<u8>,
    pub(super) stdin: Vec<u8>,
    pub(super) launch: LaunchOptions,
    pub(super) grace: Duration,
    pub(super) has_successor: bool,
    pub(super) output_buffer_size: u32,
    pub(super) lossless: bool,
    pub(super) second_interrupt: bool,
    pub(super) epoch: Epoch,
    /// When the run must be stopped.
    pub(super) expiry: Expiry,
    /// The latest allowed start time. Earlier than `expiry` for a delegated lease.
    pub(super) start_by: Expiry,
}

/// The user and the groups of a run.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct User {
    /// User ID.
    pub uid: u32,
    /// Primary group ID.
    pub gid: u32,
    /// All groups, including `gid`.
    pub groups: Vec<u32>,
}

/// Resource limits for all processes of a run combined. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ResourceLimits {
    /// Maximum memory, in bytes.
    pub memory: Option<u64>,
    /// CPU quota, as a percentage of one core.
    pub cpu_percent: Option<u32>,
    /// Maximum number of processes and threads.
    pub pids: Option<u32>,
}

/// The user, privileges and limits to set before a run's program starts. The default changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct LaunchOptions {
    /// The user to run as, or `None` for the agent's user.
    pub user: Option<User>,
    /// Whether to prevent the run from gaining privileges.
    pub no_new_privs: bool,
    /// The run's resource limits.
    pub limits: ResourceLimits,
    /// A file to use as standard input when the input is too large for a message. Opened as the run's user.
    pub input: Option<Vec<u8>>,
}

/// An opaque datagram for the guardian to send if the agent dies.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Datagram {
    /// The destination address.
    pub to: SocketAddr,
    /// The encrypted payload.
    pub bytes: Vec<u8>,
}

/// The messages to send when the agent has died.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct OnDeath {
    /// The source address, if it can be bound. The port is always ephemeral, because the agent's may be in use again.
    pub from: Option<IpAddr>,
    /// Sent as soon as the agent dies, if runs are still stopping.
    pub lease_ended: Vec<Datagram>,
    /// Sent once all runs have exited, three times each in case of packet loss. May be empty.
    pub release: Vec<Datagram>,
}

/// Messages that report a run's success. They are sent if the run succeeded and the agent has not withdrawn them by the
/// time it dies or the run's lease expires.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct OnSuccess {
    /// The run ID.
    pub run: [u8; 16],
    /// Sent three times each, before [`OnDeath::release`].
    pub datagrams: Vec<Datagram>,
    /// Path of the marker file that reports the success to the next agent.
    pub file: Vec<u8>,
}

/// The process through which active runs save their Terraform state if the agent dies.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StateRelay {
    /// Path of the agent binary.
    pub(super) program: Vec<u8>,
    /// The relay's standard input. Contains secrets.
    pub(super) input: Vec<u8>,
}

impl fmt::Debug for StateRelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateRelay").field("program", &self.program.escape_ascii().to_string()).finish_non_exhaustive()
    }
}

/// A request from the agent to the guardian.
#[expect(clippy::large_enum_variant, reason = "handled immediately, never stored")]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) enum ToGuardian {
    /// Start a run. The response is `Started` or `Rejected`, once the program has started or failed to start, which can
    /// take arbitrarily long.
    Spawn(EncodedSpawn),
    /// The lease of this epoch was extended.
    Deadline { epoch: Epoch, expiry: Expiry },
    /// Extend a run under a delegated lease. Has no effect on a run that is already stopping.
    ExtendDelegated { run: RunKey, epoch: Epoch, expiry: Expiry },
    /// Stop one run, optionally with a different grace period.
    Stop { run: RunKey, reason: String, grace: Option<Duration> },
    /// Stop every run except these, and start none under this epoch or an earlier one.
    StopAll { epoch: Epoch, reason: String, grace: Option<Duration>, except: Vec<RunKey> },
    /// Sets the messages to send if the agent dies.
    OnDeath(OnDeath),
    /// Sets the messages to send for successful runs.
    OnSuccess(Vec<OnSuccess>),
    /// Sets the state relay to start if the agent dies.
    StateRelay(StateRelay),
    /// The agent is shutting down: stop all runs, then exit.
    Shutdown,
    /// Carries the descriptor of the socket on which the agent listens for Terraform.
    StateSocket,
}

/// A message from the guardian to the agent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) enum FromGuardian {
    /// The guardian is ready. `cgroups` is whether each run gets its own cgroup.
    Ready { cgroups: bool },
    /// The program of the run has started.
    Started { run: RunKey, pid: u32, cgroup: Option<String> },
    /// The request was rejected, and the run never started.
    Rejected { run: RunKey, reason: SpawnRejection },
    /// A chunk of output. `dropped_bytes` bytes were dropped before it because the agent was not reading.
    Output { run: RunKey, stream: Stream, bytes: Vec<u8>, dropped_bytes: u64 },
    /// All of the run's processes have exited.
    Exited {
        run: RunKey,
        exit: Exit,
        cause: ExitCause,
        terminated_count: u32,
        terminated: Vec<TerminatedProcess>,
        out_of_memory: bool,
        exited_at: Expiry,
    },
}

/// A process that a run left behind, and that the guardian terminated.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct TerminatedProcess {
    /// The process ID.
    pub pid: i32,
    /// The program name. The arguments are omitted, because they may contain secrets.
    pub name: String,
    /// The first ports on which the process listened, such as `tcp/80`. Only known if the run exited on its own.
    pub ports: Vec<String>,
}

/// Where output came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// The exit status of a run's main process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Exit {
    /// The process exited with this code.
    Code(i32),
    /// The process was terminated by this signal.
    Signal(i32),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// Why a run exited.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum ExitCause {
    /// The main process exited on its own.
    Natural,
    /// The lease was not renewed in time.
    Deadline,
    /// The agent stopped the run for this reason.
    Stop(String),
    /// The agent died, or closed the connection.
    AgentGone,
}

impl fmt::Display for ExitCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Natural => f.write_str("by itself"),
            Self::Deadline => f.write_str("stopped: lease expired"),
            Self::Stop(reason) => write!(f, "stopped: {reason}"),
            Self::AgentGone => f.write_str("stopped: agent exited"),
        }
    }
}

/// Why the guardian rejected a run. In every case, the run never started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum SpawnRejection {
    /// The epoch is stale or was stopped, or its lease expired. A new lease is needed.
    #[error("the lease of epoch {0} has expired")]
    LeaseExpired(Epoch),
    /// Another run of this task is active or stopping, and runs must not overlap (I9). Wait for it to exit.
    #[error("run {0} of the same task is still in progress")]
    Busy(RunKey),
    /// The concurrency limit was reached. Wait for a run to exit.
    #[error("{0} runs are active, which is the limit")]
    TooMany(u32),
    /// An OS error, such as a missing program or directory, or insufficient permissions or memory. The message includes
    /// the program name.
    #[error("{0}")]
    System(String),
}
