//! Translates the requests of the API for the coordinator, and its answers back. Reads plans for those who ask.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::{MemberId, codec};
use tokio::sync::oneshot;

use crate::agent::request::{ChangeError, LastKnown, Plan, ReloadReport, Request};
use crate::coordinator::{self, Answer, ApprovedPlan, CallId, Snapshot};
use crate::delegation::calls::Reply;
use crate::peer::replica::Replica;
use crate::roster::Differs;
use crate::run::plans::{self, PlanDetail};
use crate::task::TaskName;

/// Gives the coordinator's answer to a caller.
pub(super) type Answerer = Box<dyn FnOnce(Result<Answer, ChangeError>) + Send + Sync>;

/// The callers that wait for the coordinator.
#[derive(Default)]
pub(super) struct Callers {
    last: u64,
    waiting: BTreeMap<CallId, Answerer>,
}

impl Callers {
    pub(super) fn next_id(&mut self) -> CallId {
        self.last += 1;
        CallId(self.last)
    }

    pub(super) fn add(&mut self, answerer: Answerer) -> CallId {
        let id = self.next_id();
        self.waiting.insert(id, answerer);
        id
    }

    pub(super) fn answer(&mut self, id: CallId, result: Result<Answer, ChangeError>) {
        if let Some(answerer) = self.waiting.remove(&id) {
            answerer(result);
        }
    }
}

/// A request, by who serves it.
pub(super) enum Routed {
    Coordinator(coordinator::Request, Answerer),
    Reload(oneshot::Sender<Result<ReloadReport, String>>),
    Differences(MemberId, BTreeMap<TaskName, Differs>),
    ShowPlan(TaskName, oneshot::Sender<Result<PlanDetail, ChangeError>>),
    LastKnown(oneshot::Sender<Result<LastKnown, String>>),
    Pulse(oneshot::Sender<()>),
}

pub(super) fn route(request: Request) -> Routed {
    use coordinator::Request as Of;
    let done = |_| Some(());
    let plan =
        |answer| -> Option<Option<Plan>> { Some(if let Answer::Plan(plan) = answer { Some(plan) } else { None }) };
    let pause = |answer| if let Answer::Pause(pause) = answer { Some(pause) } else { None };
    let (request, answerer) = match request {
        Request::Forced(request) => match route(*request) {
            Routed::Coordinator(request, answerer) => (Of::Forced(Box::new(request)), answerer),
            other => return other,
        },
        Request::Pause { by, reason, duration, reply } => (Of::Pause { by, reason, duration }, answerer(reply, pause)),
        Request::Resume { by, reply } => (Of::Resume { by }, answerer(reply, pause)),
        Request::Reload(reply) => return Routed::Reload(reply),
        Request::Differences { agent, differs } => return Routed::Differences(agent, differs),
        Request::ShowPlan { task, reply } => return Routed::ShowPlan(task, reply),
        Request::LastKnown(reply) => return Routed::LastKnown(reply),
        Request::Pulse(reply) => return Routed::Pulse(reply),
        Request::Create { by, spec, run, reply } => (Of::Create { by, spec, run }, answerer(reply, plan)),
        Request::Delete { by, task, reply } => (Of::Delete { by, task }, answerer(reply, done)),
        Request::SetEnabled { by, task, enabled, run, reply } => {
            (Of::SetEnabled { by, task, enabled, run }, answerer(reply, plan))
        }
        Request::Run { by, task, reply } => (Of::Run { by, task }, answerer(reply, done)),
        Request::Manual { by, task, run, reply } => {
            let result = |answer| if let Answer::Manual(run, result) = answer { Some((run, result)) } else { None };
            (Of::Manual { by, task, run }, answerer(reply, result))
        }
        Request::ReplaceState { task, reply } => (Of::ReplaceState { task }, answerer(reply, done)),
        Request::StateGone { task, to, reply } => (Of::StateGone { task, to }, answerer(reply, done)),
        Request::Cancel { task, by, force, reply } => {
            let report = |answer| if let Answer::Cancelled(report) = answer { Some(report) } else { None };
            (Of::Cancel { by, task, force }, answerer(reply, report))
        }
        Request::AcceptHidden { by, task, reply } => (Of::AcceptHidden { by, task }, answerer(reply, done)),
        Request::ShowInputs { task, reply } => {
            let inputs = |answer| if let Answer::Inputs(inputs) = answer { Some(inputs) } else { None };
            (Of::ShowInputs { task }, answerer(reply, inputs))
        }
        Request::Decide { task, plan, approved, by, reply } => {
            let decided = |answer| if let Answer::Decided(plan) = answer { Some(plan) } else { None };
            (Of::Decide { by, task, plan, approved }, answerer(reply, decided))
        }
        Request::Upgrade { by, task, revision, reply } => {
            let report = |answer| if let Answer::Upgrade(report) = answer { Some(report) } else { None };
            (Of::Upgrade { by, task, revision }, answerer(reply, report))
        }
        Request::Drain { member, drained, by, reply } => (Of::Drain { by, member, drained }, answerer(reply, done)),
        Request::ChangeHolds { task, changes, reply } => {
            let held = |answer| if let Answer::Held(why) = answer { Some(why) } else { None };
            (Of::ChangeHolds { task, changes }, answerer(reply, held))
        }
        Request::StepDown(reply) => {
            let successor = |answer| if let Answer::SteppedDown(member) = answer { Some(member) } else { None };
            (Of::StepDown, with_text(reply, successor))
        }
        Request::ForceLeave { by, member, reply } => (Of::ForceLeave { by, member }, answerer(reply, done)),
        Request::Leave(reply) => (Of::Leave, with_text(reply, drop)),
    };
    Routed::Coordinator(request, answerer)
}

/// `take`: the part of the answer that belongs to the request.
fn answerer<T: Send + 'static>(
    reply: oneshot::Sender<Result<T, ChangeError>>,
    take: fn(Answer) -> Option<T>,
) -> Answerer {
    Box::new(move |result| {
        let result = result.map(|answer| take(answer).expect("each request has its kind of answer"));
        drop(reply.send(result));
    })
}

fn with_text<T: Send + 'static>(reply: oneshot::Sender<Result<T, String>>, take: fn(Answer) -> T) -> Answerer {
    Box::new(move |result| drop(reply.send(result.map(take).map_err(|error| error.to_string()))))
}

/// Answers with the plan of a task and its text. `shown`: the committed tasks, if this agent leads.
pub(super) fn show_plan(
    shown: Option<&Arc<Snapshot>>,
    replica: &Replica,
    task: TaskName,
    reply: oneshot::Sender<Result<PlanDetail, ChangeError>>,
) {
    match shown {
        None => return drop(reply.send(Err(ChangeError::NotLeading))),
        Some(shown) if !shown.tasks.iter().any(|it| it.name == task && !it.deleted) => {
            return drop(reply.send(Err(ChangeError::Unknown(task))));
        }
        Some(_) => {}
    }
    let replica = replica.committed();
    tokio::spawn(async move {
        drop(reply.send(match plans::read(&replica, &task).await {
            Ok(Some((record, decision))) => {
                Ok(PlanDetail { shown: record.shown(decision), text: record.text, changes: record.changes })
            }
            Ok(None) => Err(ChangeError::no_plan(&task)),
            Err(why) => Err(ChangeError::Failed(why.to_string())),
        }));
    });
}

/// Sends a run the plan that it must apply, and who approved it.
pub(super) fn send_approved_plan(
    approved: Result<Option<ApprovedPlan>, Reply>,
    replica: &Replica,
    reply: oneshot::Sender<Reply>,
) {
    let ApprovedPlan { task, plan: shown, is_outdated } = match approved {
        Ok(Some(approved)) => approved,
        Ok(None) => return drop(reply.send(Reply::Plan(None))),
        Err(refusal) => return drop(reply.send(refusal)),
    };
    let replica = replica.clone();
    tokio::spawn(async move {
        drop(reply.send(match plans::read(&replica, &task).await {
            Ok(found) => {
                let mut record = found.map(|(record, _)| record).filter(|record| record.run == shown.id);
                if let Some(record) = record.as_mut().filter(|_| is_outdated) {
                    record.fingerprint = Some(plans::OUTDATED);
                }
                let by = shown.decision.as_ref().map(|decision| decision.by.clone());
                Reply::Plan(record.and_then(|record| codec::encode(&record).ok()).zip(by))
            }
            Err(why) => Reply::Refused(why.to_string()),
        }));
    });
}
