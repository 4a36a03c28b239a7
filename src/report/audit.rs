//! The audit trail: one line of JSON for each change and each rejected request of this agent.
//!
//! The agent that receives a request writes the line, because it knows the client. The leader, to which it may forward
//! the request, has the same request ID in its log. A separate thread writes the lines to a file, to syslog, or to
//! both. A slow disk or receiver delays only requests that change something.
//!
//! # Guarantees
//!
//! - Without `required`, a line that no sink accepts is lost. Lost lines are counted and reported in the log.
//! - With `required`, a line with the stage `asked` is written before the change. If no sink accepts it, the change is
//!   rejected. A line with the stage `done` and the outcome follows. Lines are written, but not synced to the disk.
//! - A request is logged even if the client disconnects.
//! - At most 60 rejections per minute are logged for each address. The rest are counted, and the next line for that
//!   address includes the count.
//! - No line contains a secret: no token, no body, no query value. Text from the client is shortened and escaped.

mod file;
mod line;
mod refusals;
pub mod sinks;
mod thread;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use self::file::LogFile;
pub use self::line::{AuditLine, Outcome, Stage};
use self::refusals::{LogDecision, RejectionLimiter};

/// Capacity of the queue to the sinks. Only a flood of rejected requests fills it.
const QUEUE_MAX: usize = 1_024;
/// Timeout for writing the line of a change.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of the `audit` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The file sink and its rotation settings.
    pub file: Option<FileSettings>,
    /// Whether to write to the local syslog.
    pub syslog: bool,
    /// Reject changes that cannot be logged.
    pub required: bool,
}

/// The audit file and its rotation settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSettings {
    /// The absolute path.
    pub path: PathBuf,
    /// Maximum size in bytes before rotation. `None` disables rotation.
    pub rotate_bytes: Option<u64>,
    /// How many old files are retained. `path.1` is the latest of them.
    pub rotate_max_files: u32,
}

/// A destination for audit lines.
pub trait Sink: Send {
    /// Returns the sink's one-word name.
    fn name(&self) -> &'static str;
    /// Writes a line, which has no trailing newline.
    fn write(&mut self, line: &str) -> io::Result<()>;
    /// Reopens the destination.
    fn reopen(&mut self) -> io::Result<()>;
}

/// The result of writing a line, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// At least one sink wrote the line.
    Written,
    /// This sink failed. Others may have written the line.
    SinkFailed(&'static str),
    /// No sink wrote the line.
    Lost,
    /// A rejected request was only counted, because its address exceeded the rate limit.
    Suppressed,
}

/// The error returned when no sink wrote a line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("write the audit trail: {0}")]
pub struct WriteError(String);

enum Job {
    Write(String, oneshot::Sender<Result<(), WriteError>>),
    Reopen,
}

/// Sends jobs to the sinks. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AuditTrail {
    jobs: SyncSender<Job>,
    required: bool,
    listener: WriteListener,
    rejections: Arc<Mutex<RejectionLimiter>>,
}

/// A callback that receives the outcome of each write.
#[derive(Clone)]
struct WriteListener(Arc<dyn Fn(WriteOutcome) + Send + Sync>);

impl std::fmt::Debug for WriteListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WriteListener")
    }
}

impl AuditTrail {
    /// Starts the writer thread. `on_written` receives the outcome of each write; it must not block.
    pub fn start(
        sinks: Vec<Box<dyn Sink>>,
        required: bool,
        on_written: impl Fn(WriteOutcome) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (jobs, job_rx) = std::sync::mpsc::sync_channel(QUEUE_MAX);
        let on_written = WriteListener(Arc::new(on_written));
        let listener = on_written.clone();
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || thread::run(sinks, &job_rx, |outcome| (listener.0)(outcome)))?;
        Ok(Self { jobs, required, listener: on_written, rejections: Arc::default() })
    }

    /// Whether a change must be logged before it is made.
    pub fn is_required(&self) -> bool {
        self.required
    }

    /// Counts a client's rejected request. If it should be logged, returns the number of earlier rejections that were
    /// suppressed. `now` is monotonic time.
    pub fn record_rejection(&self, client: Option<IpAddr>, now: Duration) -> Option<u64> {
        let decision = self.rejections.lock().record(client, now);
        match decision {
            LogDecision::Log(suppressed_count) => Some(suppressed_count),
            LogDecision::Suppress { is_first } => {
                (self.listener.0)(WriteOutcome::Suppressed);
                if is_first {
                    let client = client.map_or_else(|| "local clients".to_owned(), |client| client.to_string());
                    tracing::warn!(
                        client,
                        "too many rejected requests from this address; further ones are only counted in the \
                         audit trail for up to a minute"
                    );
                }
                None
            }
        }
    }

    /// Writes a line and waits for the result. Fails if no sink accepts it.
    pub async fn write(&self, line: &AuditLine) -> Result<(), WriteError> {
        let outcome = self.enqueue(line)?;
        match tokio::time::timeout(WRITE_TIMEOUT, outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(WriteError("the writer thread exited".to_owned())),
            Err(_) => Err(WriteError(format!("no sink accepted the line within {WRITE_TIMEOUT:?}"))),
        }
    }

    /// Queues a line and does not wait. Its result is only counted.
    pub fn write_in_background(&self, line: &AuditLine) {
        drop(self.enqueue(line));
    }

    fn enqueue(&self, line: &AuditLine) -> Result<oneshot::Receiver<Result<(), WriteError>>, WriteError> {
        let (reply, outcome) = oneshot::channel();
        self.jobs.try_send(Job::Write(line.to_json(), reply)).map_err(|error| {
            (self.listener.0)(WriteOutcome::Lost);
            WriteError(match error {
                TrySendError::Full(_) => format!("the queue is full ({QUEUE_MAX} lines)"),
                TrySendError::Disconnected(_) => "the writer thread exited".to_owned(),
            })
        })?;
        Ok(outcome)
    }

    /// Reopens the audit file, for example after external log rotation.
    pub fn reopen(&self) {
        if self.jobs.try_send(Job::Reopen).is_err() {
            tracing::warn!("the audit trail is too busy to reopen its file; try again");
        }
    }
}

#[cfg(test)]
mod tests {

    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[derive(Clone, Default)]
    struct Memory {
        lines: Arc<Mutex<Vec<String>>>,
        broken: Arc<AtomicBool>,
    }

    impl Sink for Memory {
        fn name(&self) -> &'static str {
            "memory"
        }

        fn write(&mut self, line: &str) -> io::Result<()> {
            if self.broken.load(Ordering::Relaxed) {
                return Err(io::Error::other("broken"));
            }
            self.lines.lock().push(line.to_owned());
            Ok(())
        }

        fn reopen(&mut self) -> io::Result<()> {
            self.broken.store(false, Ordering::Relaxed);
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_write_succeeds_if_at_least_one_sink_accepts_it() {
        let (good, bad) = (Memory::default(), Memory::default());
        bad.broken.store(true, Ordering::Relaxed);
        let listener = Arc::new(Mutex::new(Vec::new()));
        let on_written = Arc::clone(&listener);
        let sinks: Vec<Box<dyn Sink>> = vec![Box::new(bad.clone()), Box::new(good.clone())];
        let trail = AuditTrail::start(sinks, true, move |outcome| on_written.lock().push(outcome)).unwrap();
        let line = AuditLine::sample();
        trail.write(&line).await.unwrap();
        assert_eq!(*listener.lock(), [WriteOutcome::SinkFailed("memory"), WriteOutcome::Written]);
        assert_eq!(*good.lines.lock(), [line.to_json()]);
        good.broken.store(true, Ordering::Relaxed);
        let lost = trail.write(&line).await.unwrap_err();
        assert!(lost.to_string().contains("broken"), "{lost}");
        assert_eq!(listener.lock().last(), Some(&WriteOutcome::Lost));
        trail.reopen();
        trail.write(&line).await.unwrap();
        assert_eq!(good.lines.lock().len(), 2);
        assert_eq!(bad.lines.lock().len(), 1);
    }
}
