//! Tracks pending coordinator requests, and serves reads of plans and modules.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::runtime;
use quorate_core::coordinator::{ApprovedPlan, CallId, ChangeResponse, Snapshot};
use quorate_core::delegation::calls::Reply;
use quorate_core::registry::TaskRevision;
use quorate_core::revision::RevisionContent;
use quorate_core::task::TaskName;
use quorate_peer::replica::Replica;
use quorate_proto::codec;
use quorate_run::plans::{self, PlanDetail};
use quorate_run::revisions::RevisionFileLoader;
use tokio::sync::oneshot;

use crate::request::{ChangeError, ReplyTo};

/// Gives the coordinator's response to a caller.
pub(super) type Responder = Box<dyn FnOnce(Result<ChangeResponse, ChangeError>) + Send + Sync>;

/// The callers that wait for the coordinator.
#[derive(Default)]
pub(super) struct Callers {
    last_id: u64,
    responders: BTreeMap<CallId, Responder>,
}

impl Callers {
    pub(super) fn next_id(&mut self) -> CallId {
        self.last_id += 1;
        CallId(self.last_id)
    }

    pub(super) fn add(&mut self, responder: Responder) -> CallId {
        let id = self.next_id();
        self.insert(id, responder);
        id
    }

    /// Adds the caller of a request that has an ID from [`Self::next_id`].
    pub(super) fn insert(&mut self, id: CallId, responder: Responder) {
        self.responders.insert(id, responder);
    }

    /// Adds a caller that may stop waiting. The future delivers its response, and returns whether the caller left
    /// first.
    pub(super) fn add_cancelable(
        &mut self,
        mut reply: ReplyTo<ChangeResponse>,
    ) -> (CallId, impl Future<Output = bool> + use<>) {
        let (relay, response) = oneshot::channel();
        let id = self.add(Box::new(|result| drop(relay.send(result))));
        let disconnected = async move {
            tokio::select! {
                result = response => drop(result.map(|result| reply.send(result).is_ok())),
                () = reply.closed() => return true,
            }
            false
        };
        (id, disconnected)
    }

    pub(super) fn respond(&mut self, id: CallId, result: Result<ChangeResponse, ChangeError>) {
        if let Some(responder) = self.responders.remove(&id) {
            responder(result);
        }
    }
}

/// Responds with a task's plan and its text. `snapshot` holds the committed tasks if this agent is the leader.
pub(super) fn show_plan(
    snapshot: Option<&Arc<Snapshot>>,
    replica: &Replica,
    task: TaskName,
    reply: ReplyTo<PlanDetail>,
) {
    match snapshot {
        None => return drop(reply.send(Err(ChangeError::NotLeader))),
        Some(snapshot) if snapshot.tasks.get(&task).is_none_or(|it| it.deleted) => {
            return drop(reply.send(Err(ChangeError::Unknown(task))));
        }
        Some(_) => {}
    }
    let replica = replica.committed();
    runtime::spawn(async move {
        drop(reply.send(match plans::read(&replica, &task).await {
            Ok(Some((record, decision))) => {
                Ok(PlanDetail { view: record.view(decision), text: record.text, changes: record.changes })
            }
            Ok(None) => Err(ChangeError::no_plan(&task)),
            Err(error) => Err(ChangeError::Failed(error.to_string())),
        }));
    });
}

/// Responds with the stored files of a revision's module.
pub(super) fn read_module(
    file_loader: Arc<RevisionFileLoader>,
    revision: Arc<TaskRevision>,
    reply: ReplyTo<RevisionContent>,
) {
    runtime::spawn(async move {
        drop(reply.send(file_loader.load(&revision).await.map_err(|error| ChangeError::Failed(error.to_string()))));
    });
}

/// Sends a run the plan that it must apply, and who approved it.
pub(super) fn send_approved_plan(
    approved: Result<Option<ApprovedPlan>, Reply>,
    replica: &Replica,
    reply: oneshot::Sender<Reply>,
) {
    let approved = match approved {
        Ok(Some(approved)) => approved,
        Ok(None) => return drop(reply.send(Reply::Plan(None))),
        Err(rejection) => return drop(reply.send(rejection)),
    };
    let replica = replica.clone();
    runtime::spawn(async move {
        drop(reply.send(match plans::read(&replica, &approved.task).await {
            Ok(stored_plan) => {
                let record = stored_plan
                    .filter(|(record, _)| record.run == approved.plan.id)
                    .map(|(record, _)| approved.for_run(record));
                let approver = approved.plan.decision.as_ref().map(|decision| decision.by.clone());
                Reply::Plan(record.and_then(|record| codec::encode(&record).ok()).zip(approver))
            }
            Err(error) => Reply::Rejected(error.to_string()),
        }));
    });
}
