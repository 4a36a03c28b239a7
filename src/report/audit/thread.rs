//! The thread that writes the audit trail.

use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use super::{Job, Sink, WriteError, WriteOutcome};

/// Minimum interval between error logs about lost audit lines.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Writes lines until all senders are dropped.
pub(super) fn run(mut sinks: Vec<Box<dyn Sink>>, jobs: &Receiver<Job>, on_written: impl Fn(WriteOutcome)) {
    let mut losses = UnreportedLosses::default();
    while let Ok(job) = jobs.recv() {
        match job {
            Job::Write(line, reply) => {
                let mut errors = Vec::new();
                for sink in &mut sinks {
                    if let Err(error) = sink.write(&line) {
                        on_written(WriteOutcome::SinkFailed(sink.name()));
                        errors.push(format!("{}: {error}", sink.name()));
                    }
                }
                let reason = errors.join(", ");
                let is_lost = errors.len() == sinks.len();
                if !errors.is_empty() {
                    losses.log_failure(&reason, is_lost);
                }
                on_written(if is_lost { WriteOutcome::Lost } else { WriteOutcome::Written });
                // This fails if the sender does not wait for the result.
                drop(reply.send(if is_lost { Err(WriteError(reason)) } else { Ok(()) }));
            }
            Job::Reopen => {
                for sink in &mut sinks {
                    match sink.reopen() {
                        Ok(()) => tracing::info!(sink = sink.name(), "audit trail file reopened"),
                        Err(error) => {
                            tracing::error!(sink = sink.name(), %error, "failed to reopen the audit trail; still writing to the old file");
                        }
                    }
                }
            }
        }
    }
}

/// Counts that are not logged yet.
#[derive(Default)]
struct UnreportedLosses {
    last_logged_at: Option<Instant>,
    lost: u64,
    incomplete: u64,
}

impl UnreportedLosses {
    #[expect(clippy::disallowed_methods, reason = "the time only limits how often this thread logs an error")]
    fn log_failure(&mut self, reason: &str, is_lost: bool) {
        *(if is_lost { &mut self.lost } else { &mut self.incomplete }) += 1;
        let now = Instant::now();
        if self.last_logged_at.is_some_and(|logged_at| now.duration_since(logged_at) < LOG_INTERVAL) {
            return;
        }
        tracing::error!(lost = self.lost, incomplete = self.incomplete, "failed to write the audit trail: {reason}");
        *self = Self { last_logged_at: Some(now), lost: 0, incomplete: 0 };
    }
}
