//! Ends a run early: when somebody cancels it, or after its timeout.
//!
//! A run has several processes, one after the other, with other work in between. So it is not enough to stop the
//! current process: each step checks here before it starts.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_base::clock;
use quorate_core::definition::duration;
use quorate_core::task::RunId;
use tokio_util::sync::CancellationToken;

use super::stopped::Stopped;

/// The interruptions of all current runs.
#[derive(Debug, Default)]
pub struct Interruptions(Mutex<BTreeMap<RunId, Interruption>>);

/// The interruption of one attempt. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Interruption {
    token: CancellationToken,
    asked: Arc<Mutex<StopRequest>>,
}

#[derive(Debug, Default)]
struct StopRequest {
    /// The caller that cancelled it.
    by: String,
    /// The time between SIGINT and SIGKILL, if it differs from the run's own.
    grace: Option<Duration>,
    /// The time of the timeout by `Now::mono`, and its length.
    limit: Option<(Duration, Duration)>,
}

impl Interruptions {
    pub(super) fn of(&self, run: RunId) -> Interruption {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(run).or_default().clone()
    }

    /// Removes the interruption of an attempt that is over.
    pub fn forget(&self, run: RunId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&run);
    }
}

impl Interruption {
    fn stop_request(&self) -> std::sync::MutexGuard<'_, StopRequest> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the timeout of an attempt.
    pub(super) fn begin(&self, timeout: Option<Duration>) {
        self.stop_request().limit = timeout.map(|timeout| (clock::now().mono.saturating_add(timeout), timeout));
    }

    pub(super) fn cancel(&self, by: &str, grace: Option<Duration>) {
        {
            let mut asked = self.stop_request();
            if asked.by.is_empty() {
                by.clone_into(&mut asked.by);
            }
            asked.grace = grace.or(asked.grace);
        }
        self.token.cancel();
    }

    /// The requested grace.
    pub(super) fn grace(&self) -> Option<Duration> {
        self.stop_request().grace
    }

    /// Returns an error if no step of the run may start any more.
    pub(super) fn check(&self) -> Result<(), Stopped> {
        let asked = self.stop_request();
        if self.token.is_cancelled() {
            return Err(Stopped::Cancelled(asked.by.clone()));
        }
        match asked.limit {
            Some((at, limit)) if clock::now().mono >= at => Err(Stopped::TimedOut(timed_out(limit))),
            Some(_) | None => Ok(()),
        }
    }

    /// Does work of the agent for a run. The work is dropped when the run is cancelled or times out.
    pub(super) fn or<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = Result<T, Stopped>> {
        // Some work is large, and would stay a part of the future of each run.
        let work = Box::pin(work);
        async move {
            tokio::select! {
                done = work => Ok(done),
                stopped = self.triggered() => Err(stopped),
            }
        }
    }

    /// Waits until the run is cancelled or its timeout is over.
    pub(super) async fn triggered(&self) -> Stopped {
        let limit = self.stop_request().limit;
        let late = async {
            match limit {
                Some((at, _)) => tokio::time::sleep(at.saturating_sub(clock::now().mono)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.token.cancelled() => Stopped::Cancelled(self.stop_request().by.clone()),
            () = late => Stopped::TimedOut(timed_out(limit.map_or(Duration::ZERO, |(_, limit)| limit))),
        }
    }
}

fn timed_out(limit: Duration) -> String {
    format!("timed out: it took longer than its `timeout` of {}", duration::show(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_interruption_keeps_its_first_cause() {
        let interruptions = Interruptions::default();
        let run = RunId::from_u128(1);
        let interruption = interruptions.of(run);
        interruption.begin(Some(Duration::from_hours(1)));
        assert!(interruption.check().is_ok());
        interruptions.of(run).cancel("cancelled by a", None);
        interruptions.of(run).cancel("cancelled by b", Some(Duration::ZERO));
        assert!(matches!(interruption.check(), Err(Stopped::Cancelled(by)) if by == "cancelled by a"));
        assert!(matches!(interruption.triggered().await, Stopped::Cancelled(by) if by == "cancelled by a"));
        assert_eq!(interruption.grace(), Some(Duration::ZERO), "the second one was in a hurry");
        interruptions.forget(run);
        assert!(interruptions.of(run).check().is_ok());
    }

    #[tokio::test]
    async fn a_timeout_interrupts() {
        let interruption = Interruption::default();
        interruption.begin(Some(Duration::ZERO));
        assert!(matches!(interruption.check(), Err(Stopped::TimedOut(_))));
        assert!(matches!(interruption.triggered().await, Stopped::TimedOut(text) if text.contains("`timeout` of 0s")));
    }
}
