//! The limits for one client and for all clients together.

use std::time::Duration;

pub use quorate_base::listener::Limits;

/// The limits for runs: each step of a run has one or two connections, and tens of steps may be in progress. Other
/// local programs can connect too. At the limit, idle connections are closed first, and those of runs are not idle.
pub(super) const RUNS: Limits = Limits { connections: 512, per_client: 512 };

/// Maximum number of connections that the kernel queues, which is also its own limit on most machines. The agent
/// accepts or refuses them at once.
pub(super) const BACKLOG: i32 = 1024;

/// Interval of the check for connections that take too long.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Extra time before the agent closes a connection, so that the server's own timeout can first answer the client.
pub(super) const CLOSE_MARGIN: Duration = Duration::from_secs(1);

/// Maximum size of a request head in bytes. The largest real heads have tokens and cookies of some KiB.
pub(super) const HEAD_BYTES: usize = 32 << 10;

/// Timeout for reading an answer that does not fit into the buffers of the kernel. It is the same as for sending a body
/// of that size.
pub(super) const RESPONSE_TIMEOUT: Duration = STATE_BODY.within;

/// Size of the kernel's send buffer. It is small enough to detect a client that does not read, and large enough for a
/// fast one.
pub(super) const SEND_BUFFER: usize = 256 << 10;

/// Pause when the machine or the process has no descriptors left.
pub(super) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Interval of log lines about refused and closed connections.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Longest idle time between requests.
pub(super) const KEEP_ALIVE: Duration = Duration::from_mins(1);

/// Timeout for the head of a request, so that slow clients do not keep their connections for long.
pub(super) const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The limits of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Body {
    /// The size, chunked or not.
    pub(super) bytes: usize,
    /// Timeout for sending it.
    pub(super) within: Duration,
}

/// The usual limits (CTS reads a whole request within 15 s).
pub(super) const BODY: Body = Body { bytes: 1 << 20, within: Duration::from_secs(15) };

/// The limits for a request about a Terraform state that is sent to the leader as one message.
pub(super) const STATE_BODY: Body = Body { bytes: quorate_core::state::WHOLE_MAX, within: Duration::from_mins(1) };

/// The limits for a task with its module in base64.
pub(super) const DEPLOY_BODY: Body =
    Body { bytes: quorate_core::revision::FILES_SIZE_MAX / 3 * 4 + BODY.bytes, ..STATE_BODY };

/// The limits for a new Terraform state.
pub(super) const STATE_CONTENT: Body = Body { bytes: quorate_core::state::CONTENT_MAX, within: Duration::from_mins(5) };

/// The limits for a call between agents about a state. It has the same content, and the caller and purpose.
pub(super) const STATE_CALL_BODY: Body = Body { bytes: STATE_BODY.bytes + (64 << 10), ..STATE_BODY };

/// The limits for one piece of a snapshot.
pub(super) const SNAPSHOT_BODY: Body = Body { bytes: quorate_agent::backup::PIECE, within: Duration::from_mins(1) };

/// Longest time for which a request of a run is repeated while there is no leader, whatever its own `retry_window` is.
pub(super) const RETRY_WINDOW_MAX: Duration = Duration::from_mins(10);

/// Shortest time for which it is repeated. A change of the leader takes about a second.
pub(super) const RETRY_WINDOW_MIN: Duration = Duration::from_secs(2);

/// Time for one attempt. It is for a large state on slow disks: an attempt notices
/// by itself that it has lost the leader.
pub(super) const STATE_ATTEMPT_TIMEOUT: Duration = Duration::from_mins(5);

/// Time to find a leader for a run that has waited long enough. Terraform makes several requests before it writes its
/// state to a file, and all of them must fit into the rest of the grace.
pub(super) const STATE_PROBE_TIMEOUT: Duration = Duration::from_millis(350);

/// Pause between two attempts.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Timeout for closing a connection.
pub(super) const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for current requests after the start of a shutdown.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);

/// Longest long poll.
pub(super) const WAIT_MAX: Duration = Duration::from_mins(10);

/// Long poll without `wait`, as in Consul.
pub(super) const WAIT_DEFAULT: Duration = Duration::from_mins(5);

/// Timeout of a command to the agent.
pub(super) const COMMAND_TIMEOUT: Duration = quorate_agent::handle::REQUEST_TIMEOUT;

/// How long a request that ends a run waits for that end. It is less than [`COMMAND_TIMEOUT`], so that there is time
/// for the answer.
pub(super) const RUN_END_TIMEOUT: Duration = Duration::from_secs(40);

/// How long a follower waits for an unknown token, which may be new and still on its way.
pub(super) const UNKNOWN_TOKEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout of a read, both from the leader and from this agent's own data.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause of a log stream between requests: the shortest, and the longest when nothing comes.
pub(super) const STREAM_PAUSE: Duration = Duration::from_millis(100);
pub(super) const STREAM_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Time for which a log stream waits for a new leader.
pub(super) const LOG_LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval of the signs of life in a stream of events, which keep proxies from closing it.
pub(super) const STREAM_KEEPALIVE: Duration = Duration::from_secs(15);

/// Timeout for the next leader, if a leader was lost before it answered a change: elections take a second or two.
pub(super) const NEXT_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of forwarded requests of clients that are answered at the same time. The others wait.
pub(super) const FORWARDED_MAX: usize = 128;
