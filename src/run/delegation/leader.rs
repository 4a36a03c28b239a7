//! The leader's side: delegates runs, extends their authority, and receives their results.

mod assignment;
mod batches;
mod records;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_proto::message::Entry;
use quorate_proto::{BootNonce, Epoch, MemberId};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{info, warn};
use uuid::Uuid;

use self::batches::Batches;
use super::calls::{Call, ExecutorProcess, Reply, RunEnd, RunQuery};
use crate::clock;
use crate::cluster::member::MemberState;
use crate::cluster::{Lease, View};
use crate::delegation::{Assignment, Attempt, DelegationTiming, Delegations};
use crate::journal::{Entered, Placed};
use crate::peer::control::Control;
use crate::peer::gossip::command::ProposeError;
use crate::peer::replica::Replica;
use crate::report::metrics::Metrics;
use crate::run::logs::Logs;
use crate::run::plans::Plans;
use crate::run::runner::ProgressTable;
use crate::task::RunId;
use crate::task::spec::Executor;

/// Interval of the check for runs that are certainly over, and for silent members.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A member that has asked nothing for so long executes no runs.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of stored ends. With them the leader can answer again if an executor did not get the first answer.
const ENDS_MAX: usize = 1024;

/// Events for the agent's loop.
#[derive(Debug)]
pub(crate) enum DelegationEvent {
    /// A member has come or gone, or reports something new about itself: [`Leader::members`].
    Members,
    /// A member refuses a run of this task; why, for people.
    Refused { task: String, member: MemberId, why: String },
    /// A member executes runs of a former leader.
    Adopt(ExecutorProcess, Vec<AdoptionRequest>),
}

/// The decision about a run of a former leader.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The run continues under this leader.
    GoesOn,
    /// The run must stop, because no task waits for it.
    Stops,
    /// There is no decision yet; the executor asks again.
    Later,
}

/// See [`DelegationEvent::Adopt`].
#[derive(Debug)]
pub(crate) struct AdoptionRequest {
    pub(crate) run: RunQuery,
    /// Gets the decision.
    pub(crate) reply: oneshot::Sender<Decision>,
}

/// The result of a delegated run.
#[derive(Debug)]
pub(crate) enum DelegationResult {
    /// The result that its executor reported.
    Ended(RunEnd),
    /// No process of the run is alive, and the result is unknown. The reason is for people.
    Gone(String),
    /// The leadership is over.
    Lost,
}

/// The code that waits for the end of a run.
#[derive(Debug)]
struct Waiter {
    over: oneshot::Sender<(DelegationResult, bool)>,
    /// The journal has the run, or may have it.
    entered: bool,
    grace: Duration,
    /// The journal entries about the start; empty: they are in the journal already.
    start: Vec<Entry>,
    /// The number of bytes of its log that this leader has.
    log: u64,
}

/// The end of an attempt, as reported by its executor.
#[derive(Debug)]
struct End {
    run: Uuid,
    attempt: u32,
    /// Becomes true when a majority has stored the end. It is dropped if this leader will not store it.
    kept: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Table {
    delegations: Delegations,
    waits: BTreeMap<Uuid, Waiter>,
    /// The newest ends of runs, in their order.
    ends: VecDeque<End>,
    /// The available members: what they report, their process, and the time of their last request.
    members: BTreeMap<MemberId, (Executor, BootNonce, Duration)>,
}

impl Table {
    /// Whether a run belongs to this leader, or did until now.
    fn knows(&self, run: &RunQuery) -> bool {
        self.delegations.executor(Uuid::from_bytes(run.run)).is_some() || self.has_end(run)
    }

    /// Whether the end of this attempt was reported.
    fn has_end(&self, run: &RunQuery) -> bool {
        self.ends.iter().any(|end| end.run.into_bytes() == run.run && end.attempt == run.attempt)
    }
}

/// The parts that the leader's side uses.
#[derive(Debug)]
pub(crate) struct Dependencies {
    pub(crate) me: MemberId,
    pub(crate) lease: watch::Receiver<Option<Lease>>,
    pub(crate) views: watch::Receiver<Arc<View>>,
    pub(crate) control: Control,
    pub(crate) replica: Replica,
    pub(crate) timing: DelegationTiming,
    pub(crate) observers: Observers,
    pub(crate) plans: Arc<Plans>,
    pub(crate) events: mpsc::UnboundedSender<DelegationEvent>,
}

/// The parts that show delegated runs to people.
#[derive(Debug)]
pub(crate) struct Observers {
    pub(crate) logs: Arc<Logs>,
    pub(crate) progress: Arc<ProgressTable>,
    pub(crate) metrics: Arc<Metrics>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Leader {
    deps: Dependencies,
    table: Mutex<Table>,
    /// Starts that are being written to the journal.
    starts: Batches,
}

impl Leader {
    /// Without any delegated runs.
    pub(crate) fn new(deps: Dependencies) -> Self {
        let starts = Batches::new(deps.replica.clone());
        Self { deps, table: Mutex::default(), starts }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // No code panics while it holds the lock halfway through a change.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The live lease of this agent, and its remaining time (D3).
    fn live(&self) -> Option<(Lease, Duration)> {
        let lease = *self.deps.lease.borrow();
        let lease = lease?;
        let left = lease.left(clock::now());
        (!left.is_zero()).then_some((lease, left))
    }

    /// Answers an executor.
    pub(crate) async fn handle(&self, call: Call) -> Reply {
        match call {
            Call::Ask { from, labels, capacity, runs } => {
                let executor = Executor {
                    labels: labels.into_iter().collect(),
                    capacity: usize::try_from(capacity).unwrap_or(usize::MAX),
                };
                self.handle_poll(from, executor, runs).await
            }
            Call::Begin { from, run, attempt } => {
                self.begin(&from, &from.attempt(Uuid::from_bytes(run), attempt)).await
            }
            Call::Ended { from, run, attempt, end } => {
                self.ended(&from.attempt(Uuid::from_bytes(run), attempt), end).await
            }
            Call::Log { from, run, at, next, text } => self.log(&from, Uuid::from_bytes(run), at, next, &text),
            Call::KeepPlan { from, run, plan } => self.keep_plan(&from, Uuid::from_bytes(run), &plan).await,
            Call::ForgetPlan { from, run } => self.forget_plan(&from, Uuid::from_bytes(run)).await,
            Call::ApprovedPlan { from, run } => self.approved_plan(&from, Uuid::from_bytes(run)).await,
            Call::Assign { .. } | Call::Cancel { .. } => Reply::Refused("that is for executors".to_owned()),
        }
    }

    async fn handle_poll(&self, from: ExecutorProcess, executor: Executor, asked: Vec<RunQuery>) -> Reply {
        if self.live().is_none() {
            return Reply::NotLeading;
        }
        let (now, capacity) = (clock::now().mono, executor.capacity);
        // A member that is leaving asks about its runs until they have ended, but it gets no new runs.
        let is_up = self.up().contains(&from.id);
        let unknown = {
            let mut table = self.table();
            let was = is_up.then(|| table.members.insert(from.id.clone(), (executor.clone(), from.boot, now)));
            if was.is_some_and(|was| was.is_none_or(|(was, boot, _)| was != executor || boot != from.boot)) {
                info!(member = %from.id, capacity, "a member is available as an executor");
                drop(self.deps.events.send(DelegationEvent::Members));
            }
            let known = |run: &RunQuery| table.knows(run);
            let (known, unknown): (Vec<RunQuery>, Vec<RunQuery>) = asked.iter().cloned().partition(known);
            for run in &known {
                self.deps.observers.progress.show(&run.task, run.progress.as_ref());
            }
            unknown
        };
        let mut undecided = self.adopted(&from, unknown.into_iter().filter(|run| run.begun)).await;
        // The lease is read last, so that the answer has the time that is left now.
        let Some((lease, left)) = self.live() else { return Reply::NotLeading };
        let keep = self.deps.timing.keep;
        let (lasts, now) = (left + keep, clock::now().mono);
        let mut table = self.table();
        let attempts: Vec<Attempt> =
            asked.iter().map(|run| from.attempt(Uuid::from_bytes(run.run), run.attempt)).collect();
        let said = table.delegations.answer(&attempts, lasts, now);
        // A run whose end is being stored is neither extended nor stopped.
        undecided.extend(said.undecided.into_iter().map(Uuid::into_bytes));
        undecided.extend(asked.iter().filter(|run| table.has_end(run)).map(|run| run.run));
        let runs = said.go_on.into_iter().map(Uuid::into_bytes).collect();
        Reply::Authority { epoch: lease.epoch(), left, keep, runs, undecided }
    }

    /// Lets the agent's loop decide about all these runs of former leaders. Returns those without a decision.
    async fn adopted(&self, from: &ExecutorProcess, runs: impl Iterator<Item = RunQuery>) -> Vec<[u8; 16]> {
        let (mut answers, mut asked) = (Vec::new(), Vec::new());
        for run in runs {
            let (reply, answer) = oneshot::channel();
            answers.push((run.run, answer));
            asked.push(AdoptionRequest { run, reply });
        }
        if !asked.is_empty() {
            drop(self.deps.events.send(DelegationEvent::Adopt(from.clone(), asked)));
        }
        let mut undecided = Vec::new();
        for (run, answer) in answers {
            if !matches!(answer.await, Ok(Decision::GoesOn | Decision::Stops)) {
                undecided.push(run);
            }
        }
        undecided
    }

    /// Lets a run begin. The journal entry comes first, and authority only after it (D1).
    async fn begin(&self, from: &ExecutorProcess, it: &Attempt) -> Reply {
        let run = it.run;
        let Some((lease, _)) = self.live() else { return Reply::NotLeading };
        let (task, entered, start) = {
            let mut table = self.table();
            let Table { delegations, waits, .. } = &mut *table;
            let Some(wait) = waits.get_mut(&run) else {
                return Reply::Refused("the run is not needed any more".to_owned());
            };
            if !delegations.enter(it) {
                return Reply::Refused("the run does not belong to this member".to_owned());
            }
            wait.entered = true;
            let task = delegations.executor(run).map(|it| it.task.clone()).unwrap_or_default();
            (task, entered(lease.epoch(), run, &from.id, wait.grace), std::mem::take(&mut wait.start))
        };
        let mut entries = self.entries(&task, &entered, from.boot);
        entries.extend(start);
        if let Err(error) = self.starts.write(lease.epoch(), entries).await {
            if let (ProposeError::Refused(_), Some(wait)) = (&error, self.table().waits.get_mut(&run)) {
                wait.entered = false;
            }
            self.never_began(run, &error.to_string());
            return Reply::Refused(error.to_string());
        }
        let Some((lease, left)) = self.live().filter(|(now, _)| now.epoch() == lease.epoch()) else {
            // The lease may be missing only for a moment. In that case this leader must know that the run is over.
            self.never_began(run, "the leader had no lease when the run was about to begin");
            return Reply::NotLeading;
        };
        let keep = self.deps.timing.keep;
        if !self.table().delegations.entered(run, left + keep, clock::now().mono) {
            self.finish(run, DelegationResult::Gone("it was withdrawn before it began".to_owned()));
            return Reply::Refused("the run is not needed any more".to_owned());
        }
        // The log starts here, because a run that is not needed gets no log.
        self.deps.observers.logs.begin(&task, RunId(run));
        self.deps.observers.metrics.run_started(&task);
        Reply::Authority { epoch: lease.epoch(), left, keep, runs: vec![run.into_bytes()], undecided: Vec::new() }
    }

    /// The run got no authority and will get none.
    fn never_began(&self, run: Uuid, why: &str) {
        self.table().delegations.not_entered(run);
        self.finish(run, DelegationResult::Gone(why.to_owned()));
    }

    /// The journal entry of a delegated run.
    pub(crate) fn entries(&self, task: &str, entered: &Entered, boot: BootNonce) -> Vec<Entry> {
        let outlives_ms = u64::try_from(self.deps.timing.outlives.as_millis()).unwrap_or(u64::MAX);
        let placed = Placed { run: entered.run, boot, outlives_ms };
        entered.entry(task).into_iter().chain(placed.entry(task)).collect()
    }

    /// Answers when a majority has stored the end. Until then the executor must keep it for the next leader.
    async fn ended(&self, it: &Attempt, end: RunEnd) -> Reply {
        if self.live().is_none() {
            return Reply::NotLeading;
        }
        let mut kept = {
            let mut table = self.table();
            let is_news = table.delegations.ended(it);
            if is_news {
                table.ends.push_back(End { run: it.run, attempt: it.number, kept: watch::Sender::new(false) });
                if table.ends.len() > ENDS_MAX {
                    table.ends.pop_front();
                }
            }
            let told = table.ends.iter().rfind(|end| end.run == it.run && end.attempt == it.number);
            let Some(kept) = told.map(|end| end.kept.subscribe()) else {
                // The run may not be known yet. The executor then asks about it, and learns whether it may go on.
                return Reply::Refused("the run is unknown here".to_owned());
            };
            drop(table);
            if is_news && !self.finish(it.run, DelegationResult::Ended(end)) {
                // Nobody else will store the end.
                self.end_is_kept(it.run, true);
            }
            kept
        };
        match kept.wait_for(|kept| *kept).await {
            Ok(_) => Reply::Done,
            Err(_) => Reply::NotLeading,
        }
    }

    /// A majority has stored the end of a run, or this leader will not store it.
    pub(crate) fn end_is_kept(&self, run: Uuid, is_kept: bool) {
        let mut table = self.table();
        if is_kept {
            for end in table.ends.iter().filter(|end| end.run == run) {
                end.kept.send_replace(true);
            }
        } else {
            table.ends.retain(|end| end.run != run);
        }
    }

    /// Reports the end to the code that waits for the run. Returns whether there is any.
    fn finish(&self, run: Uuid, over: DelegationResult) -> bool {
        let wait = self.table().waits.remove(&run);
        wait.is_some_and(|Waiter { over: waits, entered, .. }| waits.send((over, entered)).is_ok())
    }

    /// A guardian says that nothing is left of the runs of this process.
    pub(crate) fn process_ended(&self, id: &MemberId, boot: BootNonce) {
        let over = {
            let mut table = self.table();
            if table.members.get(id).is_some_and(|(_, known, _)| *known == boot) {
                table.members.remove(id);
            }
            table.delegations.process_ended(id, boot)
        };
        for Assignment { task, run, .. } in over {
            warn!(task, %run, member = %id, "the run ended because the process of its agent ended");
            self.finish(run, DelegationResult::Gone(format!("the process of {id} has ended")));
        }
    }

    /// The leadership is over: the next leader decides about these runs.
    pub(crate) fn clear(&self) {
        let waits = {
            let mut table = self.table();
            table.delegations.clear();
            table.members.clear();
            table.ends.clear();
            std::mem::take(&mut table.waits)
        };
        for Waiter { over, entered, .. } in waits.into_values() {
            drop(over.send((DelegationResult::Lost, entered)));
        }
    }

    /// Checks regularly which runs are certainly over and which members are missing, for ever.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.live().is_none() {
                continue;
            }
            let over = self.table().delegations.take_over(clock::now().mono);
            for Assignment { task, run, executor, .. } in over {
                info!(task, %run, member = %executor, "the run is certainly over: its member has been silent for too long");
                self.finish(run, DelegationResult::Gone(format!("{executor} is silent")));
            }
            let present = self.present();
            let is_gone = |it: &&Assignment| present.get(&it.executor) != Some(&it.boot);
            let gone: Vec<Assignment> = self.table().delegations.not_begun().filter(is_gone).cloned().collect();
            for Assignment { run, executor, .. } in gone {
                if self.table().delegations.withdraw(run) {
                    self.finish(run, DelegationResult::Gone(format!("{executor} is gone before it began")));
                }
            }
        }
    }

    /// The other members that execute runs.
    pub(crate) fn members(&self) -> BTreeMap<MemberId, Executor> {
        self.table().members.iter().map(|(id, (executor, ..))| (id.clone(), executor.clone())).collect()
    }

    /// Whether another member executes a run of this task, or may still execute one.
    pub(crate) fn has_task(&self, task: &str) -> bool {
        self.table().delegations.has_task(task)
    }

    /// The members that have asked lately and are not down, with their processes. Reports when a member is missing.
    fn present(&self) -> BTreeMap<MemberId, BootNonce> {
        let up = self.up();
        let now = clock::now().mono;
        let mut table = self.table();
        let before = table.members.len();
        table.members.retain(|id, (.., asked)| now.saturating_sub(*asked) < HEARTBEAT_TIMEOUT && up.contains(id));
        if table.members.len() != before {
            drop(self.deps.events.send(DelegationEvent::Members));
        }
        table.members.iter().map(|(id, (_, boot, _))| (id.clone(), *boot)).collect()
    }

    /// The members that are neither down nor left, as far as this agent knows.
    fn up(&self) -> BTreeSet<MemberId> {
        let view = self.deps.views.borrow();
        let up = view.members.iter().filter(|it| matches!(it.state, MemberState::Alive | MemberState::Suspect));
        up.map(|it| it.id.clone()).collect()
    }
}

fn entered(epoch: Epoch, run: Uuid, executor: &MemberId, grace: Duration) -> Entered {
    Entered {
        epoch,
        run: run.into_bytes(),
        agent: executor.clone(),
        grace_ms: u64::try_from(grace.as_millis()).unwrap_or(u64::MAX),
        finished: false,
        interrupted: false,
    }
}
