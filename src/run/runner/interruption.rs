//! Stops a run early when it is canceled or times out.
//!
//! A run is a sequence of processes with other work in between, so stopping the current process is not enough. Each
//! step checks for an interruption before it starts.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_core::definition::duration;
use quorate_core::task::CancelReason;
use quorate_core::task::RunId;
use tokio_util::sync::CancellationToken;

use super::attempt_error::AttemptError;

/// The cancellation state of all active runs.
#[derive(Debug, Default)]
pub struct Interruptions(Mutex<BTreeMap<RunId, Interruption>>);

/// The cancellation and timeout state of one attempt. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Interruption {
    token: CancellationToken,
    request: Arc<Mutex<StopRequest>>,
}

#[derive(Debug, Default)]
struct StopRequest {
    /// Why the run was first canceled.
    reason: Option<CancelReason>,
    /// The time between SIGINT and SIGKILL, if it differs from the run's own.
    grace: Option<Duration>,
    /// The deadline, by `Now::mono`, and the configured timeout.
    deadline: Option<(Duration, Duration)>,
}

impl Interruptions {
    pub(super) fn for_run(&self, run: RunId) -> Interruption {
        self.0.lock().entry(run).or_default().clone()
    }

    /// Removes the state of a finished attempt.
    pub fn remove(&self, run: RunId) {
        self.0.lock().remove(&run);
    }
}

impl Interruption {
    /// Starts the timeout of an attempt.
    pub(super) fn start_timeout(&self, timeout: Option<Duration>) {
        self.request.lock().deadline = timeout.map(|timeout| (clock::now().mono.saturating_add(timeout), timeout));
    }

    pub(super) fn cancel(&self, reason: CancelReason, grace: Option<Duration>) {
        {
            let mut request = self.request.lock();
            request.reason.get_or_insert(reason);
            request.grace = grace.or(request.grace);
        }
        self.token.cancel();
    }

    /// Returns the requested grace period.
    pub(super) fn grace(&self) -> Option<Duration> {
        self.request.lock().grace
    }

    /// Fails if the run was canceled or timed out, so no further step may start.
    pub(super) fn check(&self) -> Result<(), AttemptError> {
        let request = self.request.lock();
        if let Some(reason) = &request.reason {
            return Err(AttemptError::Cancelled(reason.clone()));
        }
        match request.deadline {
            Some((expires_at, timeout)) if clock::now().mono >= expires_at => {
                Err(AttemptError::TimedOut(timeout_message(timeout)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Awaits `work`, and drops it if the run is canceled or times out.
    pub(super) fn run_interruptible<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, AttemptError>> {
        // Some futures are large and would otherwise inflate every run's future.
        let work = Box::pin(work);
        async move {
            tokio::select! {
                output = work => Ok(output),
                error = self.triggered() => Err(error),
            }
        }
    }

    /// Waits until the run is canceled or times out.
    pub(super) async fn triggered(&self) -> AttemptError {
        let deadline = self.request.lock().deadline;
        let timer = async {
            match deadline {
                Some((expires_at, _)) => tokio::time::sleep(expires_at.saturating_sub(clock::now().mono)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.token.cancelled() => self.check().expect_err("a canceled run has a reason"),
            () = timer => AttemptError::TimedOut(timeout_message(deadline.map_or(Duration::ZERO, |(_, timeout)| timeout))),
        }
    }
}

fn timeout_message(timeout: Duration) -> String {
    format!("timed out: exceeded the timeout of {}", duration::show(timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_interruption_keeps_its_first_cause() {
        let interruptions = Interruptions::default();
        let run = RunId::from_u128(1);
        let interruption = interruptions.for_run(run);
        interruption.start_timeout(Some(Duration::from_hours(1)));
        assert!(interruption.check().is_ok());
        interruptions.for_run(run).cancel(CancelReason::Requested("cancelled by a".to_owned()), None);
        interruptions.for_run(run).cancel(CancelReason::Requested("cancelled by b".to_owned()), Some(Duration::ZERO));
        assert!(
            matches!(interruption.check(), Err(AttemptError::Cancelled(reason)) if reason.message() == "cancelled by a")
        );
        assert!(
            matches!(interruption.triggered().await, AttemptError::Cancelled(reason) if reason.message() == "cancelled by a")
        );
        assert_eq!(interruption.grace(), Some(Duration::ZERO), "the second one was in a hurry");
        interruptions.remove(run);
        assert!(interruptions.for_run(run).check().is_ok());
    }

    #[tokio::test]
    async fn a_timeout_interrupts() {
        let interruption = Interruption::default();
        interruption.start_timeout(Some(Duration::ZERO));
        assert!(matches!(interruption.check(), Err(AttemptError::TimedOut(_))));
        assert!(
            matches!(interruption.triggered().await, AttemptError::TimedOut(text) if text.contains("timeout of 0s"))
        );
    }
}
