//! Messages to the agent's event loop, and their responses.
//!
//! Operator actions are coordinator [`Request`]s, which the loop forwards without inspecting them.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use quorate_core::coordinator::Deployment;
pub use quorate_core::coordinator::{
    CancellationReport, ChangeError, ChangeResponse, InputsView, Plan, Request, RunMode,
};
use quorate_core::records::Pause;
use quorate_core::registry::{self, DefinitionDiff, ReloadDiff};
use quorate_core::rollout::device::InstanceList;
use quorate_core::rollout::wait::{self, InstanceLocation, WaitStatus};
use quorate_core::task::manual::ManualResult;
use quorate_core::task::{GuardedRemoval, RunId, TaskName};
use quorate_proto::{Epoch, MemberId};
use quorate_report::tasks_snapshot::TasksSnapshot;
use quorate_run::plans::{PlanDetail, PlanView};
use tokio::sync::{mpsc, oneshot};

/// Where the loop sends its response.
pub type ReplyTo<T> = oneshot::Sender<Result<T, ChangeError>>;

/// A message to the agent's event loop.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most messages are requests, so a box would save nothing")]
pub enum Message {
    /// A request for the coordinator. The loop serves the other messages by itself.
    Request(Request, ReplyTo<ChangeResponse>),
    /// Read the configuration files again.
    Reload(ReplyTo<ReloadReport>),
    /// Another agent reports how its configuration differs from the leader's. Empty if they match again.
    ConfigDifferences(MemberId, BTreeMap<TaskName, DefinitionDiff>),
    /// Read the plan of a task (leader only).
    ShowPlan(TaskName, ReplyTo<PlanDetail>),
    /// Read the stored files of a revision's module.
    ReadModule(Arc<registry::TaskRevision>, ReplyTo<quorate_core::revision::RevisionContent>),
    /// Read the tasks from the local replica while there is no leader.
    LastKnown(ReplyTo<LastKnownTasks>),
    /// Check that the loop is responsive.
    Ping(ReplyTo<()>),
}

/// An error from a request to the event loop.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AgentRequestError {
    /// The agent responded with an error.
    #[error(transparent)]
    Rejected(#[from] ChangeError),
    /// The loop has exited. Nothing was done.
    #[error("this agent is stopping; nothing was done")]
    Stopping,
    /// The agent did not respond in time, or stopped meanwhile. Whether it did anything is unknown.
    #[error("the agent did not respond in time, so the outcome is unknown; check the status")]
    NoResponse,
}

/// Sends a message and waits for its response, without a timeout.
pub(super) async fn send<T>(
    queue: &mpsc::Sender<Message>,
    message: impl FnOnce(ReplyTo<T>) -> Message,
) -> Result<T, AgentRequestError> {
    let (reply, response) = oneshot::channel();
    queue.send(message(reply)).await.map_err(|_| AgentRequestError::Stopping)?;
    Ok(response.await.map_err(|_| AgentRequestError::NoResponse)??)
}

/// Sends a coordinator request and waits for the response, without a timeout.
pub(super) async fn request<T: FromResponse>(
    queue: &mpsc::Sender<Message>,
    request: Request,
) -> Result<T, AgentRequestError> {
    let response = send(queue, |reply| Message::Request(request, reply)).await?;
    let mismatch =
        || ChangeError::Failed(format!("internal error: expected a response of type {}", std::any::type_name::<T>()));
    Ok(T::from_response(response).ok_or_else(mismatch)?)
}

/// The content of one kind of [`ChangeResponse`].
pub trait FromResponse: Sized {
    /// Extracts the content, or returns `None` for a different kind of response.
    fn from_response(response: ChangeResponse) -> Option<Self>;
}

/// For callers that only need to know that the request was served.
impl FromResponse for () {
    fn from_response(_: ChangeResponse) -> Option<Self> {
        Some(())
    }
}

macro_rules! impl_from_response {
    ($($content:ty: $($pattern:pat => $value:expr),+;)*) => {$(
        impl FromResponse for $content {
            fn from_response(answer: ChangeResponse) -> Option<Self> {
                match answer {
                    $($pattern => Some($value),)+
                    _ => None,
                }
            }
        }
    )*};
}

impl_from_response! {
    Option<Plan>: ChangeResponse::Plan(plan) => Some(plan), ChangeResponse::Done => None;
    (RunId, ManualResult): ChangeResponse::Manual(run, result) => (run, result);
    CancellationReport: ChangeResponse::Cancelled(report) => report;
    (Option<u64>, Option<usize>):
        ChangeResponse::RunRequested { ticket, guarded_removals } => (Some(ticket), guarded_removals),
        ChangeResponse::Done => (None, None);
    (PlanView, Option<u64>): ChangeResponse::PlanDecided(plan, ticket) => (plan, ticket);
    Deployment: ChangeResponse::Deployment(report) => report;
    Option<String>: ChangeResponse::Held(reason) => reason;
    Option<Arc<Pause>>: ChangeResponse::Pause(pause) => pause;
    quorate_core::rollout::Outputs: ChangeResponse::Outputs(outputs) => outputs;
    Result<WaitStatus, wait::WaitError>: ChangeResponse::Wait(status) => status;
    GuardedRemoval: ChangeResponse::Removal(removal) => removal;
    Vec<TaskName>: ChangeResponse::Tasks(tasks) => tasks;
    InstanceList: ChangeResponse::Instances(list) => list;
    Result<Vec<InstanceLocation>, wait::WaitError>: ChangeResponse::Locations(locations) => locations;
    Result<Box<quorate_core::task::explain::KnownInstances>, wait::WaitError>: ChangeResponse::KnownInstances(known) => known;
    InputsView: ChangeResponse::Inputs(inputs) => inputs;
    Option<MemberId>: ChangeResponse::SteppedDown(successor) => Some(successor), ChangeResponse::Done => None;
    Epoch: ChangeResponse::TransferAccepted(epoch) => epoch;
}

/// The result of a reload.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReloadReport {
    /// Whether this agent is the leader. Only then do task changes take effect immediately.
    pub is_leader: bool,
    /// The changes; none on a follower.
    pub reload_diff: ReloadDiff,
    /// The differences between this agent's files and the leader's.
    pub definition_diffs: BTreeMap<TaskName, DefinitionDiff>,
    /// Changed settings, other than tasks, that need a restart.
    pub needs_restart: Vec<String>,
    /// The tasks whose definition in this agent's files needs a higher cluster version, each with the reason.
    pub needs_version: BTreeMap<TaskName, String>,
}

/// The last known tasks, while there is no leader.
#[derive(Debug, Clone)]
pub struct LastKnownTasks {
    /// The tasks, read from the local replica.
    pub tasks: TasksSnapshot,
    /// The last moment at which they were known to be current.
    pub stale_since: Timestamp,
}
