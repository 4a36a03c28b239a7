//! Decides when a caller of `quorate task wait` may proceed.
//!
//! The caller polls. Its first request refreshes the sources, and older responses are ignored. Waits are not persisted,
//! so a new leader restarts a wait on the next request.
//!
//! | module | decides |
//! |---|---|
//! | `selection` | which tasks a wait covers |
//! | `instance` | which instances a caller refers to |
//! | `lookup` | whether a name is an ID, a pod or an allocation, and what happens if it matches nothing |
//! | `pods` | which instances a pod has |
//! | `argument_errors` | which arguments cannot identify an instance |
//! | `freshness` | when the sources are refreshed |
//! | `pool` | which stale sources a wait can ignore |

mod argument_errors;
mod freshness;
mod instance;
mod lookup;
mod pods;
mod pool;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use self::argument_errors::InstanceArgError;
use self::freshness::QueryFreshness;
use self::instance::{Departures, InstanceMatches};
pub use self::instance::{InstanceName, InstanceNameError};
pub use self::lookup::Candidates;
use self::pods::PodIndex;
pub use self::pool::{LastListing, PoolQuery};
pub use self::selection::select;
use super::chain::has_instances;
use crate::access::{Role, ScopedRoles};
use crate::definition::{Data, Instance, PodEndpoints, Presence, Query, SourceId, TaskSpec};
use crate::ids::TaskName;

/// A wait expires if its caller does not poll for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of concurrent waits.
const WAITS_MAX: usize = 4_096;
/// The status of an instance whose checks all pass.
pub(crate) const PASSING: &str = "passing";

/// What a caller waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// The tasks have applied the data that their sources had when the wait started.
    Applied,
    /// The instance is passing, and every task that watches it is guaranteed to have applied it.
    Added(InstanceName),
    /// No source lists the instance, and no task can still have it.
    Removed(InstanceName),
}

impl Goal {
    /// Returns the instance that the goal refers to, if any.
    pub fn instance(&self) -> Option<&InstanceName> {
        match self {
            Self::Applied => None,
            Self::Added(name) | Self::Removed(name) => Some(name),
        }
    }
}

/// One poll request from a waiting caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitPoll {
    /// The wait ID, shared by all requests of one wait.
    pub id: String,
    /// What the caller is waiting for.
    pub goal: Goal,
    /// Task names and patterns. If empty, selects the tasks that are triggered by instances.
    pub patterns: Vec<String>,
    /// The caller's permissions.
    pub roles: ScopedRoles,
    /// Whether an earlier response, possibly from another leader, found the instance.
    pub was_seen: bool,
}

/// Why a wait request was rejected. A rejected request has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// This name or pattern selects no task.
    #[error("no task matches '{0}'")]
    NoMatch(String),
    /// The caller specified no task, and none of the tasks that it can read is triggered by instances.
    #[error("there is no task to wait for: none of your tasks is triggered by instances")]
    NoTask,
    /// The caller specified an instance, but none of the selected tasks watches instances.
    #[error("there is no task to wait for: none of these tasks watches instances")]
    NoInstances,
    /// Several instances share an ID. Contains the ID and a description of the instances.
    #[error("the ID '{0}' is ambiguous: {1}. Specify one by its key in `services`, or by ADDRESS:PORT")]
    Ambiguous(String, String),
    /// The argument matches no instance, and cannot be the ID of a removed one.
    #[error("{0:?} does not identify an instance: {1}")]
    NotAnInstance(String, InstanceArgError),
    /// The caller specified an address, but has no permission to read this task's inputs.
    #[error("looking up an address requires the operate role for task {0}")]
    AddressHidden(TaskName),
    /// There are too many concurrent waits. The caller may retry later.
    #[error("{WAITS_MAX} callers are already waiting")]
    TooMany,
}

/// What is known about one selected task.
#[derive(Debug)]
pub struct TaskWaitInfo<'a> {
    /// The task definition.
    pub spec: &'a TaskSpec,
    /// The task's condition queries and instance queries.
    pub queries: Vec<&'a Query>,
    /// The state of each query in `queries`. Empty unless the task is a pool.
    pub pool: Vec<PoolQuery<'a>>,
    /// Whether the task has applied all current source data and has no pending run.
    pub is_current: bool,
    /// Whether a success leaves changes unapplied: those that its command reported, or instances whose keys another block has.
    pub is_incomplete: bool,
    /// Whether a stale run or an unsaved state may have left the device different from the last success.
    pub may_have_diverged: bool,
    /// Whether the task has no pending run but may be missing instances from a `module_input`.
    pub is_untriggered: bool,
    /// When the last successful run received its inputs, or `None` if that was not under this leader.
    pub inputs_captured_at: Option<Duration>,
    /// The time of the oldest change that chain ordering deferred in the last successful run.
    pub deferred_since: Option<Duration>,
    /// The matching instances that the task's sources list.
    pub listed: Vec<&'a Instance>,
    /// The matching instances that the task is known to have received.
    pub applied: Vec<&'a Instance>,
    /// Whether the task has applied all matching instances exactly as they are listed.
    pub presence: Presence,
}

impl TaskWaitInfo<'_> {
    /// Whether the task has inputs that this caller may not read.
    fn hides_inputs_from(&self, roles: &ScopedRoles) -> bool {
        !self.queries.is_empty() && !roles.allows_task(Role::Operate, &self.spec.name)
    }
}

/// A task's progress toward the goal of a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitStage {
    /// The task's source has not responded since the wait started.
    Reading,
    /// The goal depends on a pool source that is not responding.
    Stale,
    /// The task's source does not list the instance as passing.
    NotListed,
    /// The task's source still lists the instance.
    StillListed,
    /// The task has yet to apply the change.
    Applying,
    /// The task has yet to apply a change that does not trigger a run.
    Untriggered,
    /// The task watches nothing, and must run after the earlier tasks.
    Following,
    /// Nothing is left to wait for.
    Done,
}

/// The response to a wait request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitStatus {
    /// The tasks that are relevant to the goal, in dependency order.
    pub tasks: Vec<(TaskName, WaitStage)>,
    /// Whether a source or task has the instance, or had it recently.
    pub is_seen: bool,
    /// Advice about a name that matches nothing.
    pub hint: Option<Hint>,
}

/// A possible problem with a name that matches nothing but is not rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hint {
    /// A known instance, pod or allocation has this similar name.
    CloseMatch(String),
    /// The name is invalid, unless it is the ID of an instance that this leader has not seen.
    LikelyInvalid(InstanceArgError),
}

impl WaitStatus {
    /// Whether the caller may proceed.
    pub fn is_done(&self) -> bool {
        self.tasks.iter().all(|(_, stage)| *stage == WaitStage::Done)
    }
}

/// The status of an instance in one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceLocation {
    /// The task name.
    pub task: TaskName,
    /// Whether the task has applied the instance.
    pub presence: Presence,
    /// Whether the task's source lists the instance.
    pub is_listed: bool,
}

/// The active waits on the leader.
#[derive(Debug, Default)]
pub struct Waits {
    active: BTreeMap<String, ActiveWait>,
    freshness: QueryFreshness,
    departures: Departures,
    pods: PodIndex,
}

#[derive(Debug)]
struct ActiveWait {
    request: WaitPoll,
    last_polled: Duration,
    /// Source reads requested before this time are too old for this wait.
    fresh_after: Duration,
    /// Whether a source listed the instance at the last poll.
    was_listed: bool,
    fresh_points: BTreeMap<TaskName, FreshPoint>,
    /// When each task was first observed to be done.
    done_at: BTreeMap<TaskName, Duration>,
}

/// The point at which a task's source data was first fresh. The wait ignores later changes.
#[derive(Debug, Clone, Copy)]
struct FreshPoint {
    at: Duration,
    /// When the source data last changed.
    changed_at: Duration,
    /// Identifies the task's last successful run at that point.
    inputs_captured_at: Option<Duration>,
}

impl Waits {
    /// Records that the response to a query changed.
    pub fn record_result(&mut self, query: &Query, before: Option<&Data>, after: &Data, now: Duration) {
        self.freshness.record_change(query, now);
        self.departures.record(query, before.map_or(&[], Data::instances), after.instances());
    }

    /// Records the response to a source read that started after the refresh requested at the given time.
    pub fn record_fresh(&mut self, query: &Query, requested_at: Duration) {
        self.freshness.record_fresh(query, requested_at);
    }

    /// Stores the pods behind an inventory's instances.
    pub fn record_pods(&mut self, source: SourceId, endpoints: PodEndpoints) {
        self.pods.update(source, endpoints);
    }

    /// Drops the state of queries that are no longer watched.
    pub fn retain(&mut self, watched: &BTreeSet<Query>) {
        self.freshness.retain(watched);
        self.pods.retain(watched);
    }

    /// Returns the queries that must be refreshed, as of the last request.
    pub fn poll_refresh(&mut self) -> BTreeSet<Query> {
        self.freshness.take_due()
    }

    /// Handles a wait request. `tasks` are the tasks from [`select`], and `name` is the instance name from
    /// [`Self::resolve`].
    pub fn poll(
        &mut self,
        request: &WaitPoll,
        name: Option<&InstanceName>,
        tasks: &[TaskWaitInfo<'_>],
        candidates: &Candidates<'_>,
        now: Duration,
    ) -> Result<WaitStatus, WaitError> {
        let instance_matches = match name {
            Some(name) => name.identify(tasks, &self.departures, &request.roles)?,
            None => InstanceMatches::default(),
        };
        let is_listed = tasks.iter().any(|task| !task.listed.is_empty());
        let mut wait = self.resume(request, is_listed, now)?;
        let wants_added = matches!(request.goal, Goal::Added(_));
        // One query returned the instance. Only a fresh response shows whether the other queries return it too.
        if wants_added
            && is_listed
            && !wait.was_listed
            && tasks.iter().any(|it| it.listed.is_empty() && has_instances(it.spec))
        {
            wait.fresh_after = now;
        }
        wait.was_listed = is_listed;

        let mut stages = Vec::new();
        for task in tasks {
            let stage = if selection::watches_nothing(task.spec) {
                wait.evaluate_dependent(task, &stages)
            } else if instance_matches.excludes(task) && (is_listed || !wants_added) {
                None
            } else {
                self.source_stage(task, &wait, instance_matches.is_seen(), now)
                    .or_else(|| wait.evaluate(task, self.freshness.last_change(&task.queries), now))
            };
            if stage == Some(WaitStage::Done) {
                wait.done_at.entry(task.spec.name.clone()).or_insert(now);
            } else {
                wait.done_at.remove(&task.spec.name);
            }
            stages.extend(stage.map(|stage| (task.spec.name.clone(), stage)));
        }

        let mut hint = None;
        if let Some(name) = name
            && stages.iter().all(|(_, stage)| *stage != WaitStage::Reading)
        {
            name.check_unique(tasks, !wants_added, &request.roles)?;
            if !instance_matches.is_seen() {
                // A new leader learns which instances left before its term from a task's first run.
                let awaits_first_run = stages.iter().any(|(_, stage)| *stage != WaitStage::Done)
                    && tasks.iter().any(|it| it.presence == Presence::Unknown && it.inputs_captured_at.is_none());
                hint = self.check_unmatched(name, request, tasks, candidates, awaits_first_run)?;
            }
        }
        let status = WaitStatus { tasks: stages, is_seen: instance_matches.is_seen() || request.was_seen, hint };
        if !status.is_done() {
            self.active.insert(request.id.clone(), wait);
        }
        Ok(status)
    }

    /// Locates an instance using the latest source responses. The result is empty if the instance was never seen.
    pub fn locate(
        &self,
        name: &InstanceName,
        tasks: &[TaskWaitInfo<'_>],
        roles: &ScopedRoles,
        has_service: impl Fn(&str, &str) -> bool,
    ) -> Result<Vec<InstanceLocation>, WaitError> {
        let instance_matches = name.identify(tasks, &self.departures, roles)?;
        name.check_unique(tasks, true, roles)?;
        let location = |task: &TaskWaitInfo<'_>| InstanceLocation {
            task: task.spec.name.clone(),
            presence: task.presence,
            is_listed: !task.listed.is_empty(),
        };
        Ok(tasks.iter().filter(|task| instance_matches.is_shown_for(task, &has_service)).map(location).collect())
    }

    /// Returns the stage of a task whose sources block the wait, or `None` if their responses are fresh enough.
    fn source_stage(
        &mut self,
        task: &TaskWaitInfo<'_>,
        wait: &ActiveWait,
        is_seen: bool,
        now: Duration,
    ) -> Option<WaitStage> {
        if task.pool.is_empty() {
            return (!self.freshness.ensure_fresh(&task.queries, wait.fresh_after, now)).then_some(WaitStage::Reading);
        }
        pool::source_stage(&task.pool, &wait.request.goal, is_seen, &mut self.freshness, wait.fresh_after, now)
    }

    /// Removes the request's wait from the active set and returns it, or starts a new wait.
    fn resume(&mut self, request: &WaitPoll, is_listed: bool, now: Duration) -> Result<ActiveWait, WaitError> {
        self.active.retain(|_, wait| now < wait.last_polled + IDLE_TIMEOUT);
        let request = WaitPoll { was_seen: false, ..request.clone() };
        match self.active.remove(&request.id) {
            Some(wait) if wait.request == request => Ok(ActiveWait { last_polled: now, ..wait }),
            _ if self.active.len() >= WAITS_MAX => Err(WaitError::TooMany),
            _ => Ok(ActiveWait {
                request,
                last_polled: now,
                fresh_after: now,
                was_listed: is_listed,
                fresh_points: BTreeMap::new(),
                done_at: BTreeMap::new(),
            }),
        }
    }
}

impl ActiveWait {
    /// Returns the stage of a task whose source data is fresh and last changed at `changed_at`, or `None` if the task
    /// is irrelevant to the goal.
    fn evaluate(&mut self, task: &TaskWaitInfo<'_>, changed_at: Option<Duration>, now: Duration) -> Option<WaitStage> {
        let is_done = match self.request.goal {
            Goal::Applied => self.has_applied(task, changed_at, now) && !task.is_incomplete,
            _ if !has_instances(task.spec) => return None,
            Goal::Added(_) if task.listed.is_empty() => return (!self.was_listed).then_some(WaitStage::NotListed),
            Goal::Added(_) if task.listed.iter().any(|it| it.status != PASSING) => return Some(WaitStage::NotListed),
            Goal::Added(_) => task.presence == Presence::Present,
            Goal::Removed(_) if !task.listed.is_empty() => return Some(WaitStage::StillListed),
            Goal::Removed(_) => task.presence == Presence::Absent,
        };
        let pending_stage = if task.is_untriggered { WaitStage::Untriggered } else { WaitStage::Applying };
        Some(if is_done && !task.may_have_diverged { WaitStage::Done } else { pending_stage })
    }

    /// Whether a task has applied the first fresh responses, or newer ones.
    fn has_applied(&mut self, task: &TaskWaitInfo<'_>, changed_at: Option<Duration>, now: Duration) -> bool {
        let initial_point =
            FreshPoint { at: now, changed_at: changed_at.unwrap_or(now), inputs_captured_at: task.inputs_captured_at };
        let fresh_point = *self.fresh_points.entry(task.spec.name.clone()).or_insert(initial_point);
        let has_succeeded = task.inputs_captured_at != fresh_point.inputs_captured_at
            && task.inputs_captured_at >= Some(fresh_point.changed_at);
        let had_all_changes = task.deferred_since.is_none_or(|since| since > fresh_point.at);
        task.is_current || has_succeeded && had_all_changes || self.done_at.contains_key(&task.spec.name)
    }

    /// Returns the stage of a task that watches nothing. Such a task must run after the earlier tasks are done.
    fn evaluate_dependent(&self, task: &TaskWaitInfo<'_>, stages: &[(TaskName, WaitStage)]) -> Option<WaitStage> {
        let upstream_stages = || stages.iter().filter(|(name, _)| task.spec.run.rollout.after.contains(name));
        if upstream_stages().any(|(_, stage)| *stage != WaitStage::Done) {
            return Some(WaitStage::Following);
        }
        let due_at = match upstream_stages().filter_map(|(name, _)| self.done_at.get(name)).max() {
            Some(due_at) => *due_at,
            None if self.request.goal == Goal::Applied => self.fresh_after,
            None => return None,
        };
        let was_done = self.done_at.get(&task.spec.name).is_some_and(|at| *at >= due_at);
        let is_done = was_done || task.is_current || task.inputs_captured_at > Some(due_at);
        Some(if is_done && !task.may_have_diverged { WaitStage::Done } else { WaitStage::Applying })
    }
}
