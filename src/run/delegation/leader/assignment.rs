//! Delegates runs to members, takes over the runs that they already execute, and cancels runs.

use std::time::Duration;

use quorate_proto::MemberId;
use tokio::sync::oneshot;
use tracing::debug;
use uuid::Uuid;

use super::{Call, DelegationEvent, DelegationResult, ExecutorProcess, Leader, Reply, RunQuery, Waiter};
use crate::clock;
use crate::delegation::Assignment;
use crate::journal;
use crate::run::delegation::start::StartRecord;
use crate::run::runner::begun;
use crate::task::{Start, Trigger};

/// Timeout for an executor to accept a run. It starts nothing before it has answered.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one request to cancel a run. The request is repeated.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

impl Leader {
    /// Delegates a run to a member. The receiver gets the result, and whether the run is in the journal. `Err`: the
    /// reason why the run was not delegated.
    pub(crate) async fn assign(
        &self,
        start: &Start,
        executor: &MemberId,
    ) -> Result<oneshot::Receiver<(DelegationResult, bool)>, String> {
        let run = start.run.0;
        let (over, waits) = oneshot::channel();
        let hash = start.inputs.hash(&start.spec);
        let inputs = journal::InputsHash { run: run.into_bytes(), attempt: start.attempt, hash }.entry(&start.task);
        let begun = begun(start, start.trigger == Trigger::DriftCheck).entry(&start.task);
        let entries = begun.into_iter().chain(inputs).collect();
        {
            let mut table = self.table();
            let Some((_, boot, _)) = table.members.get(executor) else {
                return Err(format!("{executor} is not available any more"));
            };
            let from = ExecutorProcess { id: executor.clone(), boot: *boot };
            let assignment = assignment(&start.task, run, start.attempt, from, start.spec.grace);
            if !table.delegations.assign(assignment) {
                return Err("a run of the task is not over".to_owned());
            }
            table.waits.insert(run, Waiter { over, entered: false, grace: start.spec.grace, start: entries, log: 0 });
        }
        let record = StartRecord::new(start, clock::utc().timestamp_micros());
        let json = serde_json::to_vec(&record).unwrap_or_default();
        let call = Call::Assign { epoch: record.epoch(), leader: self.deps.me.clone(), start: json };
        let refused = match self.send_call(executor, &call, ASSIGN_TIMEOUT).await {
            Some(Reply::Done) => return Ok(waits),
            Some(Reply::Refused(why)) => format!("{executor} refuses the run: {why}"),
            Some(_) => format!("{executor} gave an unexpected answer; does it have another version?"),
            None => format!("{executor} does not answer"),
        };
        let (task, member, why) = (start.task.clone(), executor.clone(), refused.clone());
        drop(self.deps.events.send(DelegationEvent::Refused { task, member, why }));
        // The run may have begun even so, if only the answer was lost.
        if self.table().delegations.withdraw(run) {
            self.table().waits.remove(&run);
            return Err(refused);
        }
        debug!(%run, refused, "the run may have begun even so");
        Ok(waits)
    }

    /// Continues a run of a former leader under this one; the run is in the journal. `None`: another run of the task is
    /// not over.
    pub(crate) fn adopt(
        &self,
        it: &RunQuery,
        from: &ExecutorProcess,
    ) -> Option<oneshot::Receiver<(DelegationResult, bool)>> {
        let (_, left) = self.live()?;
        let (over, waits) = oneshot::channel();
        let mut table = self.table();
        let (run, grace) = (Uuid::from_bytes(it.run), it.grace);
        let assignment = assignment(&it.task, run, it.attempt, from.clone(), grace);
        if !table.delegations.adopt(assignment, left + self.deps.timing.keep, clock::now().mono) {
            return None;
        }
        table.waits.insert(run, Waiter { over, entered: true, grace, start: Vec::new(), log: 0 });
        Some(waits)
    }

    /// The run is not taken over, and this leader has given it no authority.
    pub(crate) fn not_adopted(&self, run: Uuid) {
        self.never_began(run, "it was not taken over");
    }

    /// Requests the executor of a run to end it. If there is no answer, the run gets no more authority: the executor
    /// may still be able to ask, although it does not receive requests.
    pub(crate) async fn cancel(&self, run: Uuid, by: &str, grace: Option<Duration>) {
        let executor = self.table().delegations.executor(run).map(|it| it.executor.clone());
        let Some(executor) = executor else { return };
        let call = Call::Cancel { run: run.into_bytes(), by: by.to_owned(), grace };
        // The request is repeated as long as the run lasts.
        if self.send_call(&executor, &call, CANCEL_TIMEOUT).await.is_none() {
            self.withdraw(run, "it was cancelled before it began");
        }
    }

    /// The run gets no more authority. Its end is still awaited.
    pub(crate) fn withdraw(&self, run: Uuid, why: &str) {
        let never_was = self.table().delegations.withdraw(run);
        if never_was {
            self.finish(run, DelegationResult::Gone(why.to_owned()));
        }
    }

    async fn send_call(&self, to: &MemberId, call: &Call, limit: Duration) -> Option<Reply> {
        let address = {
            let view = self.deps.views.borrow();
            view.members.iter().find(|member| member.id == *to).map(|member| member.gossip_addr)
        };
        let response = self.deps.control.ask(address?, call.request(&self.deps.me), limit).await?;
        Reply::read(&response)
    }
}

fn assignment(task: &str, run: Uuid, attempt: u32, from: ExecutorProcess, grace: Duration) -> Assignment {
    let ExecutorProcess { id: executor, boot } = from;
    Assignment { task: task.to_owned(), run, attempt, executor, boot, wait: journal::wait(grace) }
}
