//! Types shared by all inventory kinds: their results, and what they need from the agent's host.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use quorate_cluster::text::{Keep, one_line, truncate};
use quorate_core::definition::Limit;
use quorate_core::definition::{Instance, PodEndpoints, QueryFault, duration};
use tokio_util::sync::DropGuard;

/// Maximum number of bytes of program or server output quoted in a failure.
pub(super) const EXCERPT_MAX: usize = 512;

/// The default status. Other instances reach a task only if its filter tests `Checks.Status`.
pub(super) const PASSING: &str = "passing";
pub(super) const CRITICAL: &str = "critical";

/// Maximum size of one response, in bytes.
pub const BYTES_MAX: usize = 256 << 20;
pub(super) const INSTANCES_MAX: usize = 250_000;

/// Fetches all instances of an inventory.
pub trait Lister: Send + Sync {
    /// Returns the source's address, for display.
    fn address(&self) -> String;

    /// Fetches the complete current list. Calls never overlap.
    ///
    /// The last poll's watch runs until `last_watch` is dropped. Drop it before reading the watched data, or this poll
    /// could replace a newer list with an older one.
    fn list(&self, last_watch: Option<DropGuard>) -> BoxFuture<'_, Result<PollResult, Failure>>;

    /// Returns the last known health of each instance, which the lister uses while its source cannot report health.
    fn last_known_health(&self) -> LastKnownHealth {
        LastKnownHealth::new()
    }

    /// Replaces the last known instance health with that from the previous leader, or from the lister before a reload.
    fn inherit_health(&self, _health: LastKnownHealth) {}
}

/// Whether each instance passed when its health was last known, by [`quorate_core::task::SeenNames::hash_id`].
pub type LastKnownHealth = BTreeMap<u64, bool>;

/// The result of a poll.
pub struct PollResult {
    /// The list.
    pub list: InstanceList,
    /// The stream of subsequent lists, if the source reports changes.
    pub watch: Option<Watch>,
}

/// A stream that yields the complete list after each change. Sends no request until it is polled, and stops only on
/// failure.
pub type Watch = BoxStream<'static, Result<InstanceList, Failure>>;

/// A valid list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InstanceList {
    /// The instances, sorted by service, node and ID.
    pub instances: Vec<Instance>,
    /// At least one endpoint for each instance, if the source reports pods.
    pub pods: Option<PodEndpoints>,
    /// The IDs of the instances that never count as failing, because they may have stopped passing on purpose. For
    /// example, the `preStop` hook of a terminating pod may be waiting for its removal.
    pub never_failing: BTreeSet<String>,
    /// The skipped entries.
    pub skipped: Vec<SkippedEntry>,
    /// Warnings for the operator, which do not invalidate the list.
    pub warnings: Vec<String>,
}

/// A source entry that was skipped instead of converted to an instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SkippedEntry {
    /// The entry's name in the source.
    pub entry: String,
    /// The reason that the entry was skipped.
    pub reason: String,
}

impl InstanceList {
    /// Checks that a list may have this many instances.
    pub(super) fn check_count(count: usize) -> Result<(), Failure> {
        if count > INSTANCES_MAX {
            return Err(Failure::new(format_args!("the list exceeds the limit of {INSTANCES_MAX} instances")));
        }
        Ok(())
    }

    /// Sorts and normalizes the instances, so that equal contents produce equal lists.
    pub(super) fn new(mut instances: Vec<Instance>) -> Result<Self, Failure> {
        Self::check_count(instances.len())?;
        for instance in &mut instances {
            instance.name = instance.name.trim().to_owned();
            instance.address = canonical_address(instance.address.trim());
            instance.node_address = canonical_address(&instance.node_address);
            instance.tags.sort_unstable();
        }
        instances.sort_unstable_by(|a, b| (&a.name, &a.node, &a.id).cmp(&(&b.name, &b.node, &b.id)));
        Ok(Self { instances, ..Self::default() })
    }
}

/// Returns the canonical form of an IPv6 address, and any other address unchanged.
fn canonical_address(address: &str) -> String {
    address.parse::<std::net::Ipv6Addr>().map_or_else(|_| address.to_owned(), |it| it.to_string())
}

pub(super) fn status(is_passing: bool) -> String {
    if is_passing { PASSING } else { CRITICAL }.to_owned()
}

/// The reason that a poll failed. `Display` includes the quoted output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The agent's own description, which is safe to show to any caller.
    pub fault: QueryFault,
    /// The output of the program or server. May contain unknown secrets, so reading it requires the same role as
    /// reading the inventory.
    pub excerpt: String,
    /// The HTTP status of the error response.
    pub(super) status: Option<u16>,
    /// How long the server wants us to wait before the next request.
    pub(super) retry_after: Option<Duration>,
}

impl Failure {
    /// Creates a failure without any program or server output.
    pub fn new(text: impl fmt::Display) -> Self {
        Self { fault: QueryFault::new(text), excerpt: String::new(), status: None, retry_after: None }
    }

    /// Appends the start of a program's or server's output, as one line.
    #[must_use]
    pub fn with_output(mut self, text: &str) -> Self {
        let line = one_line(text);
        if !self.excerpt.is_empty() && !line.is_empty() {
            self.excerpt.push_str(": ");
        }
        self.excerpt.push_str(truncate(&line, EXCERPT_MAX, Keep::Start));
        self
    }

    /// Adds the end of a program's standard error.
    #[must_use]
    pub fn with_output_tail(self, text: &str) -> Self {
        self.with_output(truncate(&one_line(text), EXCERPT_MAX, Keep::End))
    }

    /// Adds the delay that the server requested, if any.
    pub(super) fn with_retry_after(self, retry_after: Option<Duration>) -> Self {
        let Some(delay) = retry_after else { return self };
        Self { retry_after, ..self }
            .with_advice(&format!("Retry-After delays the next poll by {}", duration::show(delay)))
    }

    /// Sets the limit that the agent hit, if there is one.
    pub(super) fn with_limit(mut self, limit: Option<Limit>) -> Self {
        self.fault.limit = limit.or(self.fault.limit);
        self
    }

    /// Appends advice on how to fix the failure.
    pub(super) fn with_advice(mut self, advice: &str) -> Self {
        self.fault.message.extend([" (", advice, ")"]);
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.excerpt.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.fault, self.excerpt)
    }
}

/// Applies the inventory's `timeout` to the requests to `server`.
pub(super) async fn with_timeout<T>(
    timeout: Duration,
    server: &str,
    requests: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let timeout_failure = |_| {
        Failure::new(format_args!("{server} did not return a list within the `timeout` of {}", duration::show(timeout)))
    };
    tokio::time::timeout(timeout, requests).await.map_err(timeout_failure)?
}

/// An inventory's access to the agent's host.
pub trait Host: Send + Sync {
    /// Reads the variables and secrets for one poll. Dropping the result releases their leases.
    fn environment(&self) -> BoxFuture<'_, Result<Arc<dyn PollEnvironment>, Failure>>;
}

/// The variables and secrets of one poll.
pub trait PollEnvironment: Send + Sync {
    /// Returns a variable's trimmed value, or `None` if it is missing or empty.
    fn variable(&self, name: &str) -> Option<String>;

    /// Redacts the secrets in a string.
    fn redact(&self, text: &str) -> String;

    /// Runs a program with these additional variables, and with the inventory's user, limits and timeout.
    fn run<'a>(
        &'a self,
        argv: &'a [String],
        extra_env: &'a [(String, String)],
    ) -> BoxFuture<'a, Result<ProgramOutput, Failure>>;
}

/// The output of a successful program.
pub struct ProgramOutput {
    /// The complete standard output.
    pub stdout: Vec<u8>,
    /// The tail of standard error, with the poll's secrets redacted.
    pub stderr: String,
}
