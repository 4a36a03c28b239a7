//! Chooses the executor for each run. Only the leader decides, based on what the members report.
//!
//! A task stays on the member that ran it last, because the task directory is there. It moves only if that member is
//! gone, is drained, no longer matches, or has been at capacity for longer than [`AFFINITY_WAIT`]. Other tasks go to
//! the matching member with free capacity that has the highest rendezvous hash (Thaler and Ravishankar 1996) of the two
//! names, so that few tasks move when members join or leave. With `spread`, the member with the fewest active runs is
//! chosen. A member that rejects a run is skipped for that task for a backoff period, which doubles with each
//! rejection.
//!
//! A member that is missing a prerequisite of a task is *ineligible* for it, and is skipped while an eligible member
//! may run the task. If there is none, an ineligible member tries anyway, so that the run either fails with the real
//! cause or succeeds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use crate::definition::run_on::{Executor, RunOn};
use crate::task::speculative::base_task_name;
use crate::task::{RunId, TaskName};

/// How long a task waits for its last executor while that member is at capacity.
pub(super) const AFFINITY_WAIT: Duration = Duration::from_secs(10);
/// How long a new leader waits for live members to report as executors before it reassigns their tasks.
const EXECUTORS_WAIT: Duration = Duration::from_secs(1);
/// The initial and maximum backoff after a member rejects a run of a task.
const REJECTION_BACKOFF: Duration = Duration::from_secs(1);
const REJECTION_BACKOFF_MAX: Duration = Duration::from_mins(1);
/// The maximum time until a member's periodic reports show a missing prerequisite.
const REPORT_DELAY: Duration = Duration::from_secs(15);

/// Why a task currently has no executor, as shown to users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoExecutor {
    /// No matching member is available.
    #[error("waiting for a matching member ({0}): none is available")]
    NoMember(String),
    /// All matching members are drained.
    #[error("waiting for a matching member ({0}): all that match are drained")]
    Drained(String),
    /// No matching member has free capacity.
    #[error("waiting for free capacity: {0}")]
    AtCapacity(String),
    /// All members rejected the task. Contains the first member's reason.
    #[error("all members rejected the task: {0}")]
    Rejected(String),
    /// The leader is new, and some members have not yet reported as executors.
    #[error("waiting for {0} to report as an executor")]
    NotReported(MemberId),
}

impl NoExecutor {
    /// Whether no member would accept the task even with free capacity.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::NoMember(_) | Self::Drained(_) | Self::Rejected(_))
    }
}

/// A member as the assigner sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The labels and capacity that the member reported.
    pub executor: Executor,
    /// Whether the member is drained and receives no new runs.
    pub drained: bool,
}

/// A member's rejection of a run.
#[derive(Debug)]
struct RunRejection {
    reason: String,
    /// The member receives no runs of the task before this time.
    until: Duration,
    /// The current backoff.
    backoff: Duration,
}

/// Tracks the members, their runs and their eligibility, and chooses executors.
#[derive(Debug)]
pub struct Assigner {
    local_id: MemberId,
    members: BTreeMap<MemberId, Candidate>,
    /// The drained members, including unavailable ones.
    drained: BTreeSet<MemberId>,
    /// The last executor of each task.
    last_executors: BTreeMap<TaskName, MemberId>,
    /// The current runs, with their executors.
    runs: BTreeMap<RunId, MemberId>,
    /// The previous leader's runs that have not been adopted yet. They use capacity until `report_deadline`.
    inherited_runs: BTreeMap<RunId, MemberId>,
    /// When each task started waiting for capacity on its last executor.
    waiting_since: BTreeMap<TaskName, Duration>,
    /// The tasks in `waiting_since`, by when their [`AFFINITY_WAIT`] expires.
    affinity_deadlines: BTreeSet<(Duration, TaskName)>,
    /// Members that are alive and have not reported yet.
    unreported_members: BTreeSet<MemberId>,
    /// When the leader stops waiting for the members that have not reported.
    report_deadline: Duration,
    /// The tasks that each member is ineligible for, according to its last report.
    ineligible: BTreeMap<MemberId, BTreeSet<TaskName>>,
    /// The rejections, by task and member.
    rejections: BTreeMap<(TaskName, MemberId), RunRejection>,
    /// Whether the members or rejections changed since all waiting tasks were last tried.
    has_changed: bool,
    /// The members on which a run has finished since then.
    freed_members: BTreeSet<MemberId>,
    /// When all waiting tasks were last tried.
    tried_at: Duration,
}

impl Assigner {
    /// Creates an assigner with the local agent as its only candidate.
    pub fn new(local_id: MemberId, local_executor: Executor) -> Self {
        let members = BTreeMap::from([(local_id.clone(), Candidate { executor: local_executor, drained: false })]);
        Self {
            local_id,
            members,
            drained: BTreeSet::new(),
            last_executors: BTreeMap::new(),
            runs: BTreeMap::new(),
            inherited_runs: BTreeMap::new(),
            waiting_since: BTreeMap::new(),
            affinity_deadlines: BTreeSet::new(),
            unreported_members: BTreeSet::new(),
            report_deadline: Duration::ZERO,
            ineligible: BTreeMap::new(),
            rejections: BTreeMap::new(),
            has_changed: true,
            freed_members: BTreeSet::new(),
            tried_at: Duration::ZERO,
        }
    }

    /// Returns the local agent's ID.
    pub fn local_id(&self) -> &MemberId {
        &self.local_id
    }

    /// Resets the assigner for a new leadership term. The first map has the last executor of each task, from the
    /// journal. `live_members` lists the members that are available or may report soon. [`Assigner::handle_members`]
    /// adds those that have already reported.
    pub fn start_term(
        &mut self,
        last_executors: BTreeMap<TaskName, MemberId>,
        drained: BTreeSet<MemberId>,
        mut live_members: BTreeSet<MemberId>,
        now: Duration,
    ) {
        self.has_changed = true;
        live_members.remove(&self.local_id);
        self.unreported_members = live_members;
        self.report_deadline = now.saturating_add(EXECUTORS_WAIT);
        self.members.retain(|id, _| *id == self.local_id);
        // Local runs are still in progress.
        self.runs.retain(|_, member| *member == self.local_id);
        self.waiting_since.clear();
        self.affinity_deadlines.clear();
        self.rejections.clear();
        self.last_executors = last_executors;
        self.drained = drained;
        self.mark_drained();
    }

    /// Reserves capacity for the previous leader's runs while their executors have time to report them.
    pub(super) fn set_inherited_runs(&mut self, runs: BTreeMap<RunId, MemberId>) {
        self.inherited_runs = runs;
    }

    /// Sets the list of remote executors. Returns whether it changed.
    pub fn handle_members(&mut self, available: BTreeMap<MemberId, Executor>) -> bool {
        self.has_changed = true;
        self.unreported_members.retain(|id| !available.contains_key(id));
        let local_candidate = self.members.remove(&self.local_id);
        let remote_executors = available.into_iter().filter(|(id, _)| *id != self.local_id);
        let candidates = remote_executors.map(|(id, executor)| {
            let drained = self.drained.contains(&id);
            (id, Candidate { executor, drained })
        });
        let members: BTreeMap<MemberId, Candidate> = candidates.collect_map();
        let is_changed = members != self.members;
        self.members = members;
        self.members.extend(local_candidate.map(|candidate| (self.local_id.clone(), candidate)));
        is_changed
    }

    /// Sets the tasks that each member is ineligible for, and returns whether anything changed. A member that missed a
    /// report retains its previous entry.
    pub fn set_ineligible(&mut self, mut ineligible: BTreeMap<MemberId, BTreeSet<TaskName>>) -> bool {
        for (id, tasks) in self.ineligible.iter().filter(|(id, _)| self.is_available(id)) {
            ineligible.entry(id.clone()).or_insert_with(|| tasks.clone());
        }
        ineligible.retain(|_, tasks| !tasks.is_empty());
        let is_changed = ineligible != self.ineligible;
        self.ineligible = ineligible;
        self.has_changed |= is_changed;
        is_changed
    }

    /// Returns each member with each task that it is ineligible for.
    pub(super) fn ineligible(&self) -> impl Iterator<Item = (&MemberId, &TaskName)> {
        self.ineligible.iter().flat_map(|(member, tasks)| tasks.iter().map(move |task| (member, task)))
    }

    fn is_eligible(&self, task: &str, member: &MemberId) -> bool {
        self.ineligible.get(member).is_none_or(|tasks| !tasks.contains(base_task_name(task)))
    }

    /// Whether a member other than `member` may run the task and is not known to be ineligible.
    pub fn has_other_executor(&self, task: &str, run_on: &RunOn, member: &MemberId, now: Duration) -> bool {
        let has_rejected = |id: &MemberId| {
            self.rejections.get(&(task.into(), id.clone())).is_some_and(|it| now < it.until + REPORT_DELAY)
        };
        let candidates = self.candidates(task, run_on, now).unwrap_or_default();
        candidates.into_iter().any(|id| id != member && self.is_eligible(task, id) && !has_rejected(id))
    }

    /// Backs off from assigning this task to a member that rejected a run. `reason` is shown to users.
    pub fn record_rejection(&mut self, task: &str, member: &MemberId, reason: String, now: Duration) {
        self.has_changed = true;
        let key = (task.into(), member.clone());
        let backoff = self
            .rejections
            .get(&key)
            .map_or(REJECTION_BACKOFF, |previous| (previous.backoff * 2).min(REJECTION_BACKOFF_MAX));
        self.rejections.insert(key, RunRejection { reason, until: now.saturating_add(backoff), backoff });
    }

    /// Returns the reason if a member recently rejected this task.
    pub fn rejection(&self, task: &str, member: &MemberId, now: Duration) -> Option<&str> {
        let rejection = self.rejections.get(&(task.into(), member.clone()))?;
        (now < rejection.until).then_some(rejection.reason.as_str())
    }

    /// Stops or resumes assigning new runs to a member.
    pub fn drain(&mut self, id: &MemberId, drained: bool) {
        self.has_changed = true;
        if drained {
            self.drained.insert(id.clone());
        } else {
            self.drained.remove(id);
        }
        self.mark_drained();
    }

    fn mark_drained(&mut self) {
        for (id, candidate) in &mut self.members {
            candidate.drained = self.drained.contains(id);
        }
    }

    /// Whether a task's `run_on` allows it to run locally.
    pub(super) fn may_run_locally(&self, run_on: &RunOn) -> bool {
        run_on.is_default()
            || self
                .members
                .get(&self.local_id)
                .is_some_and(|candidate| run_on.allows(&self.local_id, &candidate.executor.labels))
    }

    /// Returns the drained members, including unavailable ones.
    pub fn drained(&self) -> &BTreeSet<MemberId> {
        &self.drained
    }

    /// Returns the available members, each with its number of active runs.
    pub fn load(&self) -> impl Iterator<Item = (&MemberId, &Candidate, usize)> {
        self.members.iter().map(|(id, candidate)| (id, candidate, self.active_run_count(id)))
    }

    /// The member that runs this task or ran it last.
    pub fn last_executor(&self, task: &str) -> Option<&MemberId> {
        self.last_executors.get(task)
    }

    /// Whether a member is known to be available.
    pub fn is_available(&self, id: &MemberId) -> bool {
        self.members.contains_key(id)
    }

    fn active_run_count(&self, id: &MemberId) -> usize {
        self.runs.values().filter(|member| *member == id).count()
    }

    fn used_capacity(&self, id: &MemberId, now: Duration) -> usize {
        let reserved = self.inherited_runs.values().filter(|member| now < self.report_deadline && *member == id);
        self.active_run_count(id) + reserved.count()
    }

    /// Whether the tasks that wait for capacity must be tried again. A member that already had free capacity when they
    /// were last tried is of no use to them until a timer expires.
    pub(super) fn must_retry_waiting(&self, now: Duration) -> bool {
        let has_expired_timer = self.poll_timeout(self.tried_at).is_some_and(|at| at <= now);
        let mut candidates =
            self.members.iter().filter(|(id, _)| has_expired_timer || self.freed_members.contains(*id));
        self.has_changed || candidates.any(|(id, it)| !it.drained && self.active_run_count(id) < it.executor.capacity)
    }

    /// Records that none of the waiting tasks can be placed.
    pub(super) fn mark_all_tried(&mut self, now: Duration) {
        self.has_changed = false;
        self.freed_members.clear();
        self.tried_at = now;
    }

    /// Has the waiting tasks tried again if any member has free capacity.
    #[cfg(test)]
    pub(super) fn mark_all_freed(&mut self) {
        self.freed_members.extend(self.members.keys().cloned());
    }

    /// Returns the member on which a task would run now. The only side effect is tracking how long the task has waited
    /// for its last executor.
    pub fn find(&mut self, task: &str, run_on: &RunOn, now: Duration) -> Result<MemberId, NoExecutor> {
        let result = self.choose(task, run_on, |id| self.used_capacity(id, now), now);
        match (&result, self.last_executors.get(task)) {
            (Err(NoExecutor::AtCapacity(_)), Some(_)) => {
                if !self.waiting_since.contains_key(task) {
                    self.waiting_since.insert(task.into(), now);
                    self.affinity_deadlines.insert((now.saturating_add(AFFINITY_WAIT), task.into()));
                }
            }
            (_, _) => self.end_affinity_wait(task),
        }
        result
    }

    fn end_affinity_wait(&mut self, task: &str) {
        if let Some((task, since)) = self.waiting_since.remove_entry(task) {
            self.affinity_deadlines.remove(&(since.saturating_add(AFFINITY_WAIT), task));
        }
    }

    /// Returns the member for an inspection. Capacity is ignored because a caller is waiting.
    pub(super) fn find_for_plan(&self, task: &str, run_on: &RunOn, now: Duration) -> Result<MemberId, NoExecutor> {
        self.choose(task, run_on, |_| 0, now)
    }

    /// Whether a member may receive a task's next run, but has no free capacity.
    pub(super) fn is_full_candidate(&self, task: &str, run_on: &RunOn, member: &MemberId, now: Duration) -> bool {
        self.members.get(member).is_some_and(|it| it.executor.capacity <= self.used_capacity(member, now))
            && self.candidates(task, run_on, now).is_ok_and(|ids| ids.contains(&member))
    }

    /// Returns the members that may receive a task's next run, regardless of load. The list is never empty.
    fn candidates(&self, task: &str, run_on: &RunOn, now: Duration) -> Result<Vec<&MemberId>, NoExecutor> {
        let matching = self.members.iter().filter(|(id, it)| run_on.allows(id, &it.executor.labels));
        let mut ids: Vec<&MemberId> = matching.map(|(id, _)| id).collect();
        if ids.is_empty() {
            return Err(NoExecutor::NoMember(run_on.to_string()));
        }
        ids.retain(|id| !self.drained.contains(*id));
        let Some(&first) = ids.first() else { return Err(NoExecutor::Drained(run_on.to_string())) };
        ids.retain(|id| self.rejection(task, id, now).is_none());
        if ids.is_empty() {
            return Err(NoExecutor::Rejected(self.rejection(task, first, now).unwrap_or_default().to_owned()));
        }
        if ids.iter().any(|id| self.is_eligible(task, id)) {
            ids.retain(|id| self.is_eligible(task, id));
        }
        Ok(ids)
    }

    /// Chooses the task's last executor if possible, and otherwise the best candidate with free capacity.
    /// `used_capacity` returns the number of runs that count against a member's capacity.
    fn choose(
        &self,
        task: &str,
        run_on: &RunOn,
        used_capacity: impl Fn(&MemberId) -> usize,
        now: Duration,
    ) -> Result<MemberId, NoExecutor> {
        let candidates = self.candidates(task, run_on, now);
        let has_capacity =
            |id: &&MemberId| self.members.get(*id).is_some_and(|it| it.executor.capacity > used_capacity(id));
        let is_candidate = |id: &&MemberId| candidates.as_ref().is_ok_and(|ids| ids.contains(id));
        let last_executor =
            if run_on.spread { None } else { self.last_executors.get(base_task_name(task)).filter(is_candidate) };
        // A task whose last executor is available does not need to wait for other members.
        if let Some(last_executor) = last_executor.filter(has_capacity) {
            return Ok(last_executor.clone());
        }
        if now < self.report_deadline
            && let Some(member) = self.unreported_members.first()
        {
            return Err(NoExecutor::NotReported(member.clone()));
        }
        let wait_time = self.waiting_since.get(task).map_or(Duration::ZERO, |since| now.saturating_sub(*since));
        if wait_time < AFFINITY_WAIT
            && let Some(last_executor) = last_executor
        {
            return Err(NoExecutor::AtCapacity(format!("{last_executor} ran it last and has no free capacity")));
        }
        let best = candidates?.into_iter().filter(has_capacity).max_by_key(|id| {
            let load = if run_on.spread { self.active_run_count(id) } else { 0 };
            (Reverse(load), score(base_task_name(task), id), Reverse(*id))
        });
        best.cloned().ok_or_else(|| NoExecutor::AtCapacity("no matching member has free capacity".to_owned()))
    }

    /// Returns the next deadline at which a waiting task may become placeable: its affinity wait, the wait for members
    /// to report, or a rejection backoff expires.
    pub fn poll_timeout(&self, now: Duration) -> Option<Duration> {
        let after_now = (now.saturating_add(Duration::from_nanos(1)), TaskName::default());
        let affinity_deadlines = self.affinity_deadlines.range(after_now..).take(1).map(|(at, _)| *at);
        let expects_reports = !self.unreported_members.is_empty() || !self.inherited_runs.is_empty();
        let report_deadline = expects_reports.then_some(self.report_deadline);
        let backoff_deadlines = self.rejections.values().map(|rejection| rejection.until);
        affinity_deadlines.chain(report_deadline).chain(backoff_deadlines).filter(|at| *at > now).min()
    }

    /// Counts a run against its member's capacity, and makes that member the task's last executor.
    pub fn assign(&mut self, task: &str, run: RunId, member: MemberId) {
        self.end_affinity_wait(task);
        self.last_executors.insert(task.into(), member.clone());
        self.inherited_runs.remove(&run);
        self.runs.insert(run, member);
    }

    /// Releases the capacity that a run used.
    pub fn release_run(&mut self, run: RunId) {
        self.freed_members.extend(self.runs.remove(&run));
    }

    /// Resets the rejection backoff of the member that executed this run of the task.
    pub fn clear_rejections(&mut self, task: &str, run: RunId) {
        if let Some(member) = self.runs.get(&run) {
            self.rejections.remove(&(task.into(), member.clone()));
        }
    }

    /// Drops a removed task.
    pub(super) fn remove_task(&mut self, task: &str) {
        self.last_executors.remove(task);
        self.end_affinity_wait(task);
        self.forget_rejections(task);
    }

    /// Resets the rejection backoff of all members for this task.
    pub(super) fn forget_rejections(&mut self, task: &str) {
        let count = self.rejections.len();
        self.rejections.retain(|(name, _), _| name != task);
        self.has_changed |= self.rejections.len() != count;
    }

    /// Prunes the tasks that no longer exist.
    pub fn retain_tasks(&mut self, exists: impl Fn(&str) -> bool) {
        self.last_executors.retain(|task, _| exists(task));
        self.waiting_since.retain(|task, _| exists(task));
        self.affinity_deadlines.retain(|(_, task)| exists(task));
        self.rejections.retain(|(task, _), _| exists(task));
    }
}

/// Returns the rendezvous hash of a task and a member. The member with the highest score is chosen.
fn score(task: &str, id: &MemberId) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(task.len() as u64).to_le_bytes());
    hasher.update(task.as_bytes());
    hasher.update(id.as_str().as_bytes());
    let mut score = [0; 8];
    score.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    score
}

#[cfg(test)]
mod tests;
