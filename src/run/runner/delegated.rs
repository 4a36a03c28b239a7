//! A delegated run from the leader's side: it waits for the result.

use std::time::Duration;

use quorate_proto::{Epoch, MemberId};
use tokio::sync::oneshot;
use tracing::info;

use super::{RunOutcome, Runner};
use crate::clock;
use crate::journal::Entered;
use crate::run::delegation::DelegationResult;
use crate::task::{Outcome, RunId, Start};

/// Interval at which a cancellation is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A run that another member executes: the data that the leader needs.
#[derive(Debug, Clone)]
pub(crate) struct DelegatedRun {
    pub(crate) task: String,
    pub(crate) run: RunId,
    /// The epoch of this leadership.
    pub(crate) epoch: Epoch,
    pub(crate) executor: MemberId,
    pub(crate) grace: Duration,
}

impl Runner {
    /// Delegates a run to a member and waits for its end. See [`Runner::carry_out`].
    pub(crate) async fn carry_out_at(&self, start: &Start, executor: &MemberId) -> RunOutcome {
        let (task, begun) = (start.task.clone(), clock::now().mono);
        let trigger = start.trigger.as_str();
        let tried = if start.attempt == 0 { String::new() } else { format!(", retry {}", start.attempt) };
        info!(task, run = %start.run, epoch = %start.epoch, member = %executor, trigger, "{executor} executes the run{tried}");
        let over = match self.leader.assign(start, executor).await {
            Ok(over) => over,
            Err(why) => {
                let outcome = Outcome::Interrupted(why);
                return RunOutcome { task, outcome, fingerprint: None, end: None, begun: None, exit_code: None };
            }
        };
        let (run, epoch, grace) = (start.run, start.epoch, start.spec.grace);
        self.follow_at(DelegatedRun { task, run, epoch, executor: executor.clone(), grace }, over, begun).await
    }

    /// Waits for the end of a run that another member executes.
    pub(crate) async fn follow_at(
        &self,
        it: DelegatedRun,
        mut over: oneshot::Receiver<(DelegationResult, bool)>,
        begun: Duration,
    ) -> RunOutcome {
        let DelegatedRun { task, run, epoch, executor, grace } = it;
        let interruption = self.processes.interruptions.of(run);
        let (over, entered) = loop {
            let stopped = tokio::select! {
                ended = &mut over => break ended.unwrap_or((DelegationResult::Lost, true)),
                stopped = interruption.triggered() => stopped,
            };
            self.leader.cancel(run.0, stopped.text(), interruption.grace()).await;
            if let Ok(ended) = tokio::time::timeout(RETRY_PAUSE, &mut over).await {
                break ended.unwrap_or((DelegationResult::Lost, true));
            }
        };
        self.observers.progress.show(&task, None);
        let end = |interrupted| {
            entered.then(|| Entered {
                epoch,
                run: run.0.into_bytes(),
                agent: executor.clone(),
                grace_ms: u64::try_from(grace.as_millis()).unwrap_or(u64::MAX),
                finished: true,
                interrupted,
            })
        };
        match over {
            DelegationResult::Ended(ended) => {
                let begun = Some(begun).filter(|_| ended.counts);
                let (fingerprint, end, exit_code) = (ended.fingerprint, end(ended.interrupted), ended.exit_code);
                RunOutcome { task, outcome: ended.outcome.into(), fingerprint, end, begun, exit_code }
            }
            DelegationResult::Gone(why) => {
                let begun = Some(begun).filter(|_| entered);
                RunOutcome {
                    outcome: Outcome::Interrupted(why),
                    fingerprint: None,
                    end: end(true),
                    begun,
                    exit_code: None,
                    task,
                }
            }
            DelegationResult::Lost => {
                let outcome = Outcome::Interrupted("the leadership ended; the next leader decides".to_owned());
                RunOutcome { task, outcome, fingerprint: None, end: None, begun: None, exit_code: None }
            }
        }
    }
}
