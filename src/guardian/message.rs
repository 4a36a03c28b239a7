//! The messages between the agent and its guardian. Both are built from the same sources, so there is no version.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_cluster::Now;
use quorate_proto::Epoch;
use quorate_proto::bincode_derive::{Decode, Encode};
use uuid::Uuid;

/// Identifies a run: its task and its id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RunKey {
    /// The task's name, or the slot of a speculative plan.
    pub task: String,
    id: [u8; 16],
}

impl RunKey {
    /// The run of this task with this id.
    pub fn new(task: impl Into<String>, id: Uuid) -> Self {
        Self { task: task.into(), id: id.into_bytes() }
    }

    /// The run's id, as in `QUORATE_RUN_ID`.
    pub fn id(&self) -> Uuid {
        Uuid::from_bytes(self.id)
    }
}

impl fmt::Display for RunKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.task, self.id())
    }
}

/// The end of an authority on both clocks. It is over when one of them says so (rule R14).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct Ends {
    pub(super) boot: Duration,
    pub(super) mono: Duration,
}

impl Ends {
    /// The remaining time, or zero when it is over.
    pub(super) fn left(self, now: Now) -> Duration {
        self.boot.saturating_sub(now.boot).min(self.mono.saturating_sub(now.mono))
    }

    /// How long ago the authority ended, by the clock that has advanced further. `None`: it has not ended.
    pub(super) fn overdue(self, now: Now) -> Option<Duration> {
        now.boot.checked_sub(self.boot).max(now.mono.checked_sub(self.mono))
    }

    /// The later end on each clock.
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
    pub(super) launch: Launch,
    pub(super) grace: Duration,
    pub(super) has_successor: bool,
    pub(super) keep: u32,
    pub(super) lossless: bool,
    pub(super) second_interrupt: bool,
    pub(super) epoch: Epoch,
    /// When it has to end.
    pub(super) ends: Ends,
    /// Until when it may start; earlier than `ends` where authority is lent.
    pub(super) start_by: Ends,
}

/// The user and the groups of a run.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct User {
    /// User.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// All groups, including `gid`.
    pub groups: Vec<u32>,
}

/// Limits for all processes of a run together; `None`: no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Bounds {
    /// Bytes.
    pub memory: Option<u64>,
    /// Percent of one core.
    pub cpu_percent: Option<u32>,
    /// Processes and threads.
    pub pids: Option<u32>,
}

/// The user, rights and limits to set before a run's program begins. The default changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Launch {
    /// The user that the run gets; `None`: that of the agent.
    pub user: Option<User>,
    /// The run can gain no more rights.
    pub no_new_privs: bool,
    /// Its limits.
    pub bounds: Bounds,
    /// A file that is its standard input, for an input that does not fit into a message. Its user opens it.
    pub input: Option<Vec<u8>>,
}

/// One datagram to send when the agent is dead. The guardian does not look into it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Datagram {
    /// The receiver.
    pub to: SocketAddr,
    /// Sealed and ready to send.
    pub bytes: Vec<u8>,
}

/// The messages to send when the agent has died.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct OnDeath {
    /// Address to send from, if it can be had (the port is always a fresh one: the agent's own may be in use again).
    pub from: Option<IpAddr>,
    /// To send as soon as the agent is dead, when runs are still ending then.
    pub lease_ended: Vec<Datagram>,
    /// To send when nothing of its runs is left; may be empty. Each is sent three times, in case one is lost.
    pub release: Vec<Datagram>,
}

/// The messages that say that a run has succeeded. They are sent if it has, and the agent has not withdrawn them when it
/// dies or the authority of the run ends.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct OnSuccess {
    /// The id of the run.
    pub run: [u8; 16],
    /// Each is sent three times, and before [`OnDeath::release`].
    pub datagrams: Vec<Datagram>,
    /// The path of the file that tells it to the next agent.
    pub file: Vec<u8>,
}

/// A process to start when the agent has died while runs are active. They save their Terraform state through it.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StateRelay {
    /// The agent's program.
    pub(super) program: Vec<u8>,
    /// Written to its standard input. It has secrets.
    pub(super) input: Vec<u8>,
}

impl fmt::Debug for StateRelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateRelay").field("program", &self.program.escape_ascii().to_string()).finish_non_exhaustive()
    }
}

/// From the agent.
#[expect(clippy::large_enum_variant, reason = "it is read and carried out at once, never kept")]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) enum ToGuardian {
    /// Start this run. The answer is `Started` or `Refused`, as soon as the program has started or has failed to start.
    /// This can take any time.
    Spawn(EncodedSpawn),
    /// The lease of this epoch was extended.
    Deadline { epoch: Epoch, ends: Ends },
    /// Lent authority: this run goes on under this epoch until then. One that is being stopped is not saved.
    Lend { run: RunKey, epoch: Epoch, ends: Ends },
    /// Stop one run, perhaps with another grace than its own.
    Stop { run: RunKey, why: String, grace: Option<Duration> },
    /// Stop every run except these, and start none under this epoch or an earlier one.
    StopAll { epoch: Epoch, why: String, grace: Option<Duration>, except: Vec<RunKey> },
    /// Replaces what to send after the agent's death.
    OnDeath(OnDeath),
    /// Replaces what to send for runs that have succeeded.
    OnSuccess(Vec<OnSuccess>),
    /// Replaces the process that runs need after the agent's death.
    StateRelay(StateRelay),
    /// The agent ends cleanly: stop what still runs, then exit.
    Bye,
    /// This comes with the socket on which the agent listens for Terraform.
    StateSocket,
}

/// To the agent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) enum FromGuardian {
    /// The guardian is ready. `cgroups`: each run gets a cgroup of its own.
    Ready { cgroups: bool },
    /// The program of the run has started.
    Started { run: RunKey, pid: u32, cgroup: Option<String> },
    /// The run was not started, nothing of it ever ran.
    Refused { run: RunKey, why: Refusal },
    /// Some output. `lost` bytes before it were dropped because the agent did not read.
    Output { run: RunKey, stream: Stream, bytes: Vec<u8>, lost: u64 },
    /// Nothing of the run is left.
    Exited { run: RunKey, exit: Exit, by: Cause, swept: u32, out_of_memory: bool, at: Ends },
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

/// How the main process of a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Exit {
    /// It exited with this code.
    Code(i32),
    /// This signal ended it.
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

/// Why a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Cause {
    /// Its main process ended by itself.
    Itself,
    /// Its lease was not extended in time.
    Deadline,
    /// The agent asked; the reason it gave.
    Stop(String),
    /// The agent died, or closed the connection.
    AgentGone,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Itself => f.write_str("by itself"),
            Self::Deadline => f.write_str("stopped, its lease ran out"),
            Self::Stop(why) => write!(f, "stopped: {why}"),
            Self::AgentGone => f.write_str("stopped, the agent was gone"),
        }
    }
}

/// Why the guardian did not start a run. In every case nothing of it ever ran.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Refusal {
    /// The epoch is not the newest or was stopped, or its lease is over. A new lease is needed.
    #[error("the lease of epoch {0} is over")]
    NoAuthority(Epoch),
    /// A run of this task is alive, perhaps being stopped (invariant I9). Wait for its end.
    #[error("{0} of the same task is still under way")]
    Busy(RunKey),
    /// At the limit. Wait for one to end.
    #[error("{0} runs are active, which is the limit")]
    TooMany(u32),
    /// The system refused: no such program or directory, no permission, no memory. The text names the program.
    #[error("{0}")]
    System(String),
}
