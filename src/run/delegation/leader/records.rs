//! Stores data of runs for their executors: logs, and plans that wait for a person.

use quorate_proto::codec;
use uuid::Uuid;

use super::{Assignment, ExecutorProcess, Leader, Reply};
use crate::run::plans;
use crate::task::RunId;

impl Leader {
    pub(super) fn log(&self, from: &ExecutorProcess, run: Uuid, at: u64, next: u64, text: &str) -> Reply {
        let mut table = self.table();
        let is_theirs = |it: &Assignment| it.executor == from.id && it.boot == from.boot;
        if !table.delegations.executor(run).is_some_and(is_theirs) {
            return Reply::Refused("the run is unknown here".to_owned());
        }
        let Some(wait) = table.waits.get_mut(&run) else { return Reply::Refused("the run is over".to_owned()) };
        if at == wait.log
            && let Some(live) = self.deps.observers.logs.of(RunId(run))
        {
            live.push(text);
            wait.log = next;
        }
        Reply::Have(wait.log)
    }

    fn task_of(&self, from: &ExecutorProcess, run: Uuid) -> Option<String> {
        let table = self.table();
        let found = table.delegations.executor(run)?;
        (found.executor == from.id && found.boot == from.boot).then(|| found.task.clone())
    }

    pub(super) async fn keep_plan(&self, from: &ExecutorProcess, run: Uuid, plan: &[u8]) -> Reply {
        let (Some((lease, _)), Some(task)) = (self.live(), self.task_of(from, run)) else { return Reply::NotLeading };
        let record: plans::Record = match codec::decode_frame(plan) {
            Ok(record) => record,
            Err(error) => return Reply::Refused(error.to_string()),
        };
        if self.deps.plans.of(&task).is_some_and(|kept| kept.id.into_bytes() == record.run) {
            // Only the answer was lost, perhaps that of the former leader. There may already be a decision about the
            // plan.
            return Reply::Done;
        }
        match self.deps.replica.propose(lease.epoch(), plans::keep(&task, &record)).await {
            Ok(()) => {
                self.deps.plans.set(&task, Some(record.shown(None)));
                Reply::Done
            }
            Err(error) => Reply::Refused(error.to_string()),
        }
    }

    pub(super) async fn forget_plan(&self, from: &ExecutorProcess, run: Uuid) -> Reply {
        let (Some((lease, _)), Some(task)) = (self.live(), self.task_of(from, run)) else { return Reply::NotLeading };
        if self.deps.plans.of(&task).is_none() {
            return Reply::Done;
        }
        match self.deps.replica.propose(lease.epoch(), plans::forget(&task)).await {
            Ok(()) => {
                self.deps.plans.set(&task, None);
                Reply::Done
            }
            Err(error) => Reply::Refused(error.to_string()),
        }
    }

    pub(super) async fn approved_plan(&self, from: &ExecutorProcess, run: Uuid) -> Reply {
        let Some(task) = self.task_of(from, run) else { return Reply::NotLeading };
        match plans::approved(&self.deps.plans, &self.deps.replica, &task).await {
            Ok(found) => {
                Reply::Plan(found.and_then(|(record, by)| codec::encode(&record).ok().map(|record| (record, by))))
            }
            Err(why) => Reply::Refused(why),
        }
    }
}
