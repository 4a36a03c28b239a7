//! The authority for delegated runs that this agent has from leaders, as the runs use it, and the calls of all
//! runs to their leader.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::member::MemberState;
use quorate_cluster::{Feature, Lease};
use quorate_core::coordinator::Plan;
use quorate_core::delegation::calls::{Call, ExecutorProcess, Reply};
use quorate_core::delegation::{DelegatedRuns, DelegationRules, DelegationTiming, LeaderAnswer};
use quorate_core::rollout::Outputs;
use quorate_core::task::resource_changes::ResourceChanges;
use quorate_core::task::{RunId, TaskName};
use quorate_core::workspace::Workspace;
use quorate_guardian::RunKey;
use quorate_proto::identity::AgentRole;
use quorate_proto::{BootNonce, MemberId, codec};
use tokio::sync::Notify;

use super::Transport;
use crate::plans::PlanRecord;

/// Timeout for the leader to write the journal or to store a plan.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two checks of the authority.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for the report of changed resources, which delays the end of a run.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(1);

/// A run that this agent executes for a leader.
#[derive(Debug, Clone)]
pub(super) struct ExecutorRun {
    /// The task, or the slot of a speculative plan.
    pub(super) task: TaskName,
    pub(super) trigger: &'static str,
    pub(super) began: i64,
    pub(super) attempt: u32,
    pub(super) grace: Duration,
    pub(super) tickets: Vec<u64>,
    /// The leader that delegated it or has taken it over.
    pub(super) leader: MemberId,
    /// The number of bytes of its log that the leader has.
    pub(super) shipped: u64,
}

/// The authority of this agent for delegated runs, by run. The runs and the code that asks the leader share it.
pub struct DelegatedLeases {
    boot: BootNonce,
    pub(super) timing: DelegationTiming,
    pub(super) transport: Transport,
    pub(super) delegated: Mutex<DelegatedRuns>,
    pub(super) runs: Mutex<BTreeMap<RunId, ExecutorRun>>,
    /// Authority has changed.
    pub(super) changed: Notify,
    /// The leader must be asked at once.
    pub(super) ask: Notify,
}

impl std::fmt::Debug for DelegatedLeases {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lent").field("me", &self.transport.me).finish_non_exhaustive()
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics while it holds one of these halfway through a change.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DelegatedLeases {
    /// Without any runs.
    pub fn new(boot: BootNonce, timing: DelegationTiming, transport: Transport) -> Self {
        let delegated = Mutex::new(DelegatedRuns::new(DelegationRules::default(), timing.keep));
        let (runs, changed, ask) = (Mutex::default(), Notify::new(), Notify::new());
        Self { boot, timing, transport, delegated, runs, changed, ask }
    }

    /// Whether this run is executed for a leader that has delegated it.
    pub fn holds(&self, run: RunId) -> bool {
        lock(&self.runs).contains_key(&run)
    }

    /// Whether the cluster has another member that could run a task, even if that member is down now.
    pub(crate) fn has_other_agents(&self) -> bool {
        let view = self.transport.views.borrow();
        let mut others = view.members.iter().filter(|member| member.id != view.observer);
        others.any(|member| member.role == AgentRole::Agent && (member.voter || member.state != MemberState::Left))
    }

    /// The runs that are executed here for leaders.
    pub fn keys(&self) -> Vec<RunKey> {
        lock(&self.runs).iter().map(|(run, it)| RunKey::new(it.task.as_str(), run.uuid())).collect()
    }

    /// Whether there are no such runs.
    pub fn is_idle(&self) -> bool {
        lock(&self.runs).is_empty()
    }

    /// The delegated run of this task on this agent, also if it has not begun.
    pub fn of_task(&self, task: &str) -> Option<RunId> {
        lock(&self.delegated).of_task(task)
    }

    pub(super) fn has_begun(&self, run: RunId) -> bool {
        lock(&self.delegated).lease(run).is_some()
    }

    /// Returns authority for more than `margin`, which a run needs to start something. Waits for it as long as the run
    /// may go on without it. `Err`: there will be none; the reason is for people.
    pub(crate) async fn authority(&self, run: RunId, margin: Duration) -> Result<Lease, String> {
        loop {
            let changed = self.changed.notified();
            let (lease, stopped) = {
                let delegated = lock(&self.delegated);
                (delegated.lease(run), delegated.is_stopped(run))
            };
            let now = clock::now();
            // The leader that gave the authority may have ended its lease early, so a new leader is asked first. A
            // newer epoch alone does not prove a new leader: somebody may have claimed it without success.
            let is_newest = lease.is_some_and(|lease| {
                let giver = self.giver(run);
                let view = self.transport.views.borrow();
                view.epoch <= lease.epoch() || giver.is_some() && view.leader == giver
            });
            match lease.filter(|_| !stopped) {
                Some(lease) if is_newest && lease.is_live(margin, now) => return Ok(lease),
                Some(lease) if lease.keeps_until().mono > now.mono && lease.keeps_until().boot > now.boot => {}
                Some(_) => return Err("no leader has confirmed the run in time".to_owned()),
                None => return Err("the leader does not confirm this run any more".to_owned()),
            }
            drop(tokio::time::timeout(POLL_INTERVAL, changed).await);
        }
    }

    /// Requests the leader to write the run to the journal, and to give it authority. `Err`: it refuses; the reason is
    /// for people.
    pub(crate) async fn begin(&self, run: RunId, attempt: u32) -> Result<(), String> {
        let asked = clock::now();
        let call = Call::Begin { from: self.from(), run, attempt };
        if !self.holds(run) {
            return done(Some(self.transport.call_here(call).await));
        }
        let answer = tokio::select! {
            answer = self.call_delegator(run, &call, WRITE_TIMEOUT) => answer,
            () = self.stopped(run) => return Err("another agent leads now and decides about the task".to_owned()),
        };
        match answer {
            Some(Reply::Authority { epoch, left, keep, runs, .. }) => {
                let answer = LeaderAnswer { epoch, left, keep, runs, undecided: Vec::new() };
                lock(&self.delegated).handle_answer(&answer, &[(run, attempt)], asked, clock::now());
                self.changed.notify_waiters();
                self.ask.notify_one();
                Ok(())
            }
            Some(Reply::Refused(why)) => Err(why),
            Some(_) => Err("the agent that delegated the run does not lead any more".to_owned()),
            None => Err("the leader did not answer when the run was about to begin".to_owned()),
        }
    }

    /// Waits until the run must not begin any more.
    async fn stopped(&self, run: RunId) {
        loop {
            let changed = self.changed.notified();
            if lock(&self.delegated).is_stopped(run) {
                return;
            }
            changed.await;
        }
    }

    /// Stores a plan that waits for a person. `Err`: it is not stored, or that is unknown; the reason is for people.
    pub(crate) async fn keep_plan(&self, run: RunId, record: &PlanRecord) -> Result<(), String> {
        let plan = codec::encode(record).map_err(|error| error.to_string())?;
        let call = Call::KeepPlan { from: self.from(), run, plan };
        done(self.call_with_retries(run, &call).await)
    }

    /// Stores where the state of a run lives. `Err`: it is not stored, or that is unknown; the reason is for people.
    /// `Some`: it is not stored, because this other task owns the URL that it claims.
    pub(crate) async fn keep_workspace(&self, run: RunId, record: &Workspace) -> Result<Option<String>, String> {
        let workspace = serde_json::to_vec(record).map_err(|error| error.to_string())?;
        match self.call_with_retries(run, &Call::KeepWorkspace { from: self.from(), run, workspace }).await {
            Some(Reply::UrlOwnedBy(owner)) => Ok(Some(owner)),
            reply => done(reply).map(|()| None),
        }
    }

    /// Tells the leader what an attempt has changed. A repetition could count twice, so a loss is accepted.
    pub(crate) async fn report_changes(&self, run: RunId, changes: ResourceChanges) {
        let call = Call::Changes { from: self.from(), run, changes };
        let is_understood = self.transport.views.borrow().version.allows(Feature::ResourceChanges);
        if !self.holds(run) {
            self.transport.call_here(call).await;
        } else if is_understood {
            self.send_call(run, &call, CHANGES_TIMEOUT).await;
        }
    }

    /// Gives the leader the outputs of a successful apply. `Err`: it may not have them; the reason is for people.
    pub(crate) async fn report_outputs(&self, run: RunId, outputs: &Outputs) -> Result<(), String> {
        let outputs = serde_json::to_vec(outputs).map_err(|error| error.to_string())?;
        done(self.call_with_retries(run, &Call::Outputs { from: self.from(), run, outputs }).await)
    }

    /// Gives the leader the plan of an inspection. `Err`: it may not have it; the reason is for people.
    pub(super) async fn report_inspection(
        &self,
        run: RunId,
        Plan { changes_present, text }: Plan,
    ) -> Result<(), String> {
        done(self.call_with_retries(run, &Call::Inspected { from: self.from(), run, changes_present, text }).await)
    }

    /// The waiting plan has been applied or replaced.
    pub(crate) async fn forget_plan(&self, run: RunId) -> Result<(), String> {
        let call = Call::ForgetPlan { from: self.from(), run };
        done(self.call_with_retries(run, &call).await)
    }

    /// The approved plan that this run must apply, and who approved it.
    pub(crate) async fn approved_plan(&self, run: RunId) -> Result<Option<(PlanRecord, String)>, String> {
        let call = Call::ApprovedPlan { from: self.from(), run };
        match self.call_with_retries(run, &call).await {
            Some(Reply::Plan(None)) => Ok(None),
            Some(Reply::Plan(Some((record, by)))) => {
                codec::decode_frame(&record).map(|record| Some((record, by))).map_err(|error| error.to_string())
            }
            other => done(other).map(|()| None),
        }
    }

    /// Asks which revision a run uses. A leader of an earlier release does not know the question.
    pub(crate) async fn ask_revision(&self, run: RunId, takes_edits: bool) -> Option<Reply> {
        let view = self.transport.views.borrow().clone();
        let leader = self.giver(run).and_then(|id| view.members.iter().find(|member| member.id == id));
        if leader.and_then(|it| it.version).is_some_and(|version| version < Feature::Revisions.since()) {
            return Some(Reply::Done);
        }
        self.call_with_retries(run, &Call::Revision { from: self.from(), run, takes_edits }).await
    }

    pub(crate) fn from(&self) -> ExecutorProcess {
        ExecutorProcess { id: self.transport.me.clone(), boot: self.boot }
    }

    fn giver(&self, run: RunId) -> Option<MemberId> {
        lock(&self.runs).get(&run).map(|it| it.leader.clone())
    }

    /// Repeats the request while no leader knows the run, as long as the run may go on. Meanwhile the next leader takes
    /// the run over.
    pub(crate) async fn call_with_retries(&self, run: RunId, call: &Call) -> Option<Reply> {
        if !self.holds(run) {
            return Some(self.transport.call_here(call.clone()).await);
        }
        loop {
            let answer = self.send_call(run, call, WRITE_TIMEOUT).await;
            let may_go_on = {
                let (delegated, now) = (lock(&self.delegated), clock::now());
                let until =
                    delegated.lease(run).filter(|_| !delegated.is_stopped(run)).map(|lease| lease.keeps_until());
                until.is_some_and(|until| until.mono > now.mono && until.boot > now.boot)
            };
            if !matches!(answer, None | Some(Reply::NotLeading)) || !may_go_on {
                return answer;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn call_delegator(&self, run: RunId, call: &Call, limit: Duration) -> Option<Reply> {
        let giver = self.giver(run)?;
        self.transport.call_leader(&giver, call, limit).await
    }

    /// Sends a request to the current leader, or to the leader that delegated the run if no leader is known.
    pub(super) async fn send_call(&self, run: RunId, call: &Call, limit: Duration) -> Option<Reply> {
        let leader = self.transport.views.borrow().leader.clone();
        let to = leader.or_else(|| self.giver(run))?;
        let mut views = self.transport.views.clone();
        tokio::select! {
            biased;
            reply = self.transport.call_leader(&to, call, limit) => reply,
            // A leader that is cut off never answers, and its successor waits for this call.
            Ok(_) = views.wait_for(|view| view.leader.as_ref().is_some_and(|leader| *leader != to)) => None,
        }
    }
}

fn done(reply: Option<Reply>) -> Result<(), String> {
    match reply {
        Some(Reply::Done) => Ok(()),
        Some(Reply::Refused(why)) => Err(why),
        Some(_) => Err("the leadership ended, and no leader knows the run".to_owned()),
        None => Err("the leader did not answer".to_owned()),
    }
}
