//! The limits for one client and for all clients together.

use std::time::Duration;

pub use quorate_base::listener::Limits;

/// The limits for runs: each step of a run has one or two connections, and tens of steps may be in progress. Other
/// local programs can connect too. At the limit, idle connections are closed first, and those of runs are not idle.
pub(super) const RUN_CONNECTIONS: Limits = Limits { connections: 512, per_client: 512 };

/// Maximum number of connections that the kernel queues, which is also its own limit on most machines. The agent
/// accepts or rejects them immediately.
pub(super) const BACKLOG: i32 = 1024;

/// How often connections are checked for timeouts.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Extra time before the agent closes a connection, so that the server can send its own timeout response first.
pub(super) const CLOSE_MARGIN: Duration = Duration::from_secs(1);

/// Maximum size of a request head in bytes. The largest real heads have tokens and cookies of some KiB.
pub(super) const HEAD_BYTES: usize = 32 << 10;

/// Timeout for reading a response that does not fit into the buffers of the kernel. It is the same as for sending a
/// body of that size.
pub(super) const RESPONSE_TIMEOUT: Duration = STATE_BODY.timeout;

/// Size of the kernel's send buffer. It is small enough to detect a client that does not read, and large enough for a
/// fast one.
pub(super) const SEND_BUFFER: usize = 256 << 10;

/// Backoff when the host or process runs out of file descriptors.
pub(super) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Interval of log lines about rejected and closed connections.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Longest idle time between requests.
pub(super) const KEEP_ALIVE: Duration = Duration::from_mins(1);

/// Timeout for the head of a request, so that slow clients do not keep their connections for long.
pub(super) const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Size and time limits for a request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BodyLimits {
    /// Maximum size in bytes, with or without chunked encoding.
    pub(super) max_bytes: usize,
    /// Timeout for receiving the body.
    pub(super) timeout: Duration,
}

/// The default limits (CTS reads a whole request within 15 s).
pub(super) const BODY: BodyLimits = BodyLimits { max_bytes: 1 << 20, timeout: Duration::from_secs(15) };

/// The limits for a request about a Terraform state that is sent to the leader as one message.
pub(super) const STATE_BODY: BodyLimits =
    BodyLimits { max_bytes: quorate_core::state::UNSPLIT_MAX, timeout: Duration::from_mins(1) };

/// The limits for a task with its module in base64.
pub(super) const DEPLOY_BODY: BodyLimits =
    BodyLimits { max_bytes: quorate_core::revision::FILES_SIZE_MAX / 3 * 4 + BODY.max_bytes, ..STATE_BODY };

/// The limits for a new Terraform state.
pub(super) const STATE_CONTENT: BodyLimits =
    BodyLimits { max_bytes: quorate_core::state::CONTENT_MAX, timeout: Duration::from_mins(5) };

/// The limits for a state call between agents, which carries the state plus the caller and purpose.
pub(super) const STATE_CALL_BODY: BodyLimits =
    BodyLimits { max_bytes: STATE_BODY.max_bytes + (64 << 10), ..STATE_BODY };

/// The limits for one chunk of a snapshot.
pub(super) const SNAPSHOT_BODY: BodyLimits =
    BodyLimits { max_bytes: quorate_agent::backup::CHUNK_SIZE, timeout: Duration::from_mins(1) };

/// How long the response to a rejected request waits for more of its body.
pub(super) const DISCARD_IDLE: Duration = Duration::from_secs(3);

/// Maximum time to retry a run's request while there is no leader, regardless of its `retry_window`.
pub(super) const RETRY_WINDOW_MAX: Duration = Duration::from_mins(10);

/// Minimum time to retry a run's request. A leader change takes about a second.
pub(super) const RETRY_WINDOW_MIN: Duration = Duration::from_secs(2);

/// Timeout per attempt, sized for a large state on slow disks. An attempt detects leader loss without this timeout.
pub(super) const STATE_ATTEMPT_TIMEOUT: Duration = Duration::from_mins(5);

/// Timeout for finding a leader once a run's retry window has expired. Terraform makes several requests before it
/// writes its state to a file, and all of them must fit into the remaining grace period.
pub(super) const STATE_PROBE_TIMEOUT: Duration = Duration::from_millis(350);

/// Delay between attempts.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Timeout for closing a connection.
pub(super) const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long in-flight requests may take after shutdown starts.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum duration of a long poll.
pub(super) const WAIT_MAX: Duration = Duration::from_mins(10);

/// Default duration of a long poll, as in Consul.
pub(super) const WAIT_DEFAULT: Duration = Duration::from_mins(5);

/// Timeout of a command to the agent.
pub(super) const COMMAND_TIMEOUT: Duration = quorate_agent::handle::REQUEST_TIMEOUT;

/// How long a request waits for a canceled run to exit. Shorter than [`COMMAND_TIMEOUT`], to leave time for the
/// response.
pub(super) const RUN_END_TIMEOUT: Duration = Duration::from_secs(40);

/// How long a follower waits for an unknown token, which may be new and not yet replicated.
pub(super) const UNKNOWN_TOKEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout of a read, both from the leader and from this agent's own data.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum and maximum polling interval of a log stream. An idle stream backs off to the maximum.
pub(super) const STREAM_POLL_MIN: Duration = Duration::from_millis(100);
pub(super) const STREAM_POLL_MAX: Duration = Duration::from_secs(1);

/// Time for which a log stream waits for a new leader.
pub(super) const LOG_LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Keepalive interval for event streams, so that proxies do not close them.
pub(super) const STREAM_KEEPALIVE: Duration = Duration::from_secs(15);

/// How long to wait for a new leader if the leader is lost during a write request. Elections take a second or two.
pub(super) const NEXT_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of forwarded client requests handled concurrently. Others are queued.
pub(super) const FORWARDED_MAX: usize = 128;
