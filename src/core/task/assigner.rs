//! Chooses the executor of each run. Only the leader decides, from what the members report.
//!
//! A task stays on the member that ran it last, because its directory is there. It moves only when that member is gone
//! or drained, does not match any more, or has been full for longer than [`AFFINITY_WAIT`]. Other tasks go to the
//! matching member with free capacity that has the highest rendezvous hash (Thaler and Ravishankar 1996) of both names,
//! so that few tasks move when members come or go. With `spread` the member with the fewest current runs gets the run.
//! A member that refuses a run of a task gets no runs of that task for a while, and for twice as long after each
//! further refusal.
//!
//! A member that lacks something for a task is *unfit* for it, and is passed over while a fit member may run the task.
//! If none may, an unfit one tries, so that the run fails with its real cause, or succeeds after all.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use crate::definition::run_on::{Executor, RunOn};
use crate::task::speculative::task_of;
use crate::task::{RunId, TaskName};

/// How long a task waits for the member that ran it last while that one is full.
pub(super) const AFFINITY_WAIT: Duration = Duration::from_secs(10);
/// How long a new leader waits for members that are alive to say that they execute runs, before it gives their tasks to others.
const EXECUTORS_WAIT: Duration = Duration::from_secs(1);
/// How long a member gets no runs of a task after it has refused one: the first time, and at most.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
const REFUSAL_PAUSE_MAX: Duration = Duration::from_mins(1);
/// Within this time the regular reports of a member show what it lacks.
const REPORT_DELAY: Duration = Duration::from_secs(15);

/// Why a task has no executor now, for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoExecutor {
    /// No member that matches is present.
    #[error("waits for a member that may run it ({0}): none is here")]
    NoMember(String),
    /// All members that match are drained.
    #[error("waits for a member that may run it ({0}): all that match are drained")]
    Drained(String),
    /// The members that may run it have no free capacity.
    #[error("waits for free capacity: {0}")]
    Full(String),
    /// All members refuse the task; the text is the first one's reason.
    #[error("all members refuse the task: {0}")]
    Refused(String),
    /// The leadership is new, and not all members have reported yet that they execute runs.
    #[error("waits for {0} to report that it executes runs")]
    Arriving(MemberId),
}

impl NoExecutor {
    /// Whether no member would take the task even with free capacity.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::NoMember(_) | Self::Drained(_) | Self::Refused(_))
    }
}

/// A member as the assigner sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Its report.
    pub executor: Executor,
    /// It takes no new runs.
    pub drained: bool,
}

/// The refusal of a run by a member.
#[derive(Debug)]
struct RunRefusal {
    why: String,
    /// The member gets no run of the task before this time.
    until: Duration,
    /// The length of this pause.
    pause: Duration,
}

/// Knows the members, their runs and what they lack, and chooses among them.
#[derive(Debug)]
pub struct Assigner {
    me: MemberId,
    members: BTreeMap<MemberId, Candidate>,
    /// The drained members, present or not.
    drained: BTreeSet<MemberId>,
    /// The last executor of each task, its home.
    homes: BTreeMap<TaskName, MemberId>,
    /// The current runs, with their executors.
    runs: BTreeMap<RunId, MemberId>,
    /// Since when tasks wait for their full home.
    waiting: BTreeMap<TaskName, Duration>,
    /// Members that are alive and have not reported yet.
    arriving: BTreeSet<MemberId>,
    /// Until when the leader waits for them.
    arrival_deadline: Duration,
    /// The tasks for which each member lacks something, by its last report.
    unfit: BTreeMap<MemberId, BTreeSet<TaskName>>,
    /// The refusals, by task and member.
    refusals: BTreeMap<(TaskName, MemberId), RunRefusal>,
    /// The members have changed since all waiting tasks were last tried.
    has_changed: bool,
}

impl Assigner {
    /// Creates the assigner of this agent, which is a candidate itself.
    pub fn new(me: MemberId, own: Executor) -> Self {
        let members = BTreeMap::from([(me.clone(), Candidate { executor: own, drained: false })]);
        Self {
            me,
            members,
            drained: BTreeSet::new(),
            homes: BTreeMap::new(),
            runs: BTreeMap::new(),
            waiting: BTreeMap::new(),
            arriving: BTreeSet::new(),
            arrival_deadline: Duration::ZERO,
            unfit: BTreeMap::new(),
            refusals: BTreeMap::new(),
            has_changed: true,
        }
    }

    /// This agent.
    pub fn me(&self) -> &MemberId {
        &self.me
    }

    /// Starts afresh for a leadership. `homes`: the last executor of each task, from the journal. `alive`: the members that
    /// are here or may report soon. [`Assigner::handle_members`] adds those that have already reported.
    pub fn begin(
        &mut self,
        homes: BTreeMap<TaskName, MemberId>,
        drained: BTreeSet<MemberId>,
        mut alive: BTreeSet<MemberId>,
        now: Duration,
    ) {
        self.has_changed = true;
        alive.remove(&self.me);
        self.arriving = alive;
        self.arrival_deadline = now.saturating_add(EXECUTORS_WAIT);
        self.members.retain(|id, _| *id == self.me);
        // The runs that this agent executes itself have not ended.
        self.runs.retain(|_, member| *member == self.me);
        self.waiting.clear();
        self.refusals.clear();
        self.homes = homes;
        self.drained = drained;
        self.mark_drained();
    }

    /// Sets the list of other members that execute runs. Returns whether it has changed.
    pub fn handle_members(&mut self, here: BTreeMap<MemberId, Executor>) -> bool {
        self.has_changed = true;
        self.arriving.retain(|id| !here.contains_key(id));
        let own = self.members.remove(&self.me);
        let others = here.into_iter().filter(|(id, _)| *id != self.me);
        let candidates = others.map(|(id, executor)| {
            let drained = self.drained.contains(&id);
            (id, Candidate { executor, drained })
        });
        let members: BTreeMap<MemberId, Candidate> = candidates.collect_map();
        let is_news = members != self.members;
        self.members = members;
        self.members.extend(own.map(|own| (self.me.clone(), own)));
        is_news
    }

    /// Sets the tasks for which these members lack something. Returns whether that has changed. A member that has missed
    /// one report stays as it was.
    pub fn set_unfit(&mut self, mut unfit: BTreeMap<MemberId, BTreeSet<TaskName>>) -> bool {
        for (id, tasks) in self.unfit.iter().filter(|(id, _)| self.is_here(id)) {
            unfit.entry(id.clone()).or_insert_with(|| tasks.clone());
        }
        unfit.retain(|_, tasks| !tasks.is_empty());
        let is_news = unfit != self.unfit;
        self.unfit = unfit;
        self.has_changed |= is_news;
        is_news
    }

    fn is_fit(&self, task: &str, member: &MemberId) -> bool {
        self.unfit.get(member).is_none_or(|tasks| !tasks.contains(task_of(task)))
    }

    /// Whether another member than this one may run the task, and is not known to lack anything for it.
    pub fn has_substitute(&self, task: &str, run_on: &RunOn, member: &MemberId, now: Duration) -> bool {
        let has_refused = |id: &MemberId| {
            self.refusals.get(&(task.into(), id.clone())).is_some_and(|it| now < it.until + REPORT_DELAY)
        };
        let candidates = self.candidates(task, run_on, now).unwrap_or_default();
        candidates.into_iter().any(|id| id != member && self.is_fit(task, id) && !has_refused(id))
    }

    /// Passes over a member for this task for a while, because it has refused a run. The reason is for people.
    pub fn refused(&mut self, task: &str, member: &MemberId, why: String, now: Duration) {
        let key = (task.into(), member.clone());
        let pause = self.refusals.get(&key).map_or(REFUSAL_PAUSE, |before| (before.pause * 2).min(REFUSAL_PAUSE_MAX));
        self.refusals.insert(key, RunRefusal { why, until: now.saturating_add(pause), pause });
    }

    /// The reason if a member has refused this task lately.
    pub fn refusal(&self, task: &str, member: &MemberId, now: Duration) -> Option<&str> {
        let refusal = self.refusals.get(&(task.into(), member.clone()))?;
        (now < refusal.until).then_some(refusal.why.as_str())
    }

    /// Stops giving new runs to a member, or starts again.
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

    /// Whether a task's `run_on` allows this agent itself.
    pub(super) fn may_run_here(&self, run_on: &RunOn) -> bool {
        run_on.is_default()
            || self.members.get(&self.me).is_some_and(|own| run_on.allows(&self.me, &own.executor.labels))
    }

    /// The drained members, present or not.
    pub fn drained(&self) -> &BTreeSet<MemberId> {
        &self.drained
    }

    /// The members that are here, and how many runs each has under way.
    pub fn load(&self) -> impl Iterator<Item = (&MemberId, &Candidate, usize)> {
        self.members.iter().map(|(id, candidate)| (id, candidate, self.running(id)))
    }

    /// The member that runs this task or ran it last.
    pub fn home(&self, task: &str) -> Option<&MemberId> {
        self.homes.get(task)
    }

    /// Whether a member is known to be here.
    pub fn is_here(&self, id: &MemberId) -> bool {
        self.members.contains_key(id)
    }

    /// The executor of this run.
    pub fn of(&self, run: RunId) -> Option<&MemberId> {
        self.runs.get(&run)
    }

    fn running(&self, id: &MemberId) -> usize {
        self.runs.values().filter(|member| *member == id).count()
    }

    /// Whether no member can take another run, and the reasons why tasks wait are still right.
    pub(super) fn is_full(&self) -> bool {
        !self.has_changed && self.members.iter().all(|(id, it)| it.drained || self.running(id) >= it.executor.capacity)
    }

    /// Notes that all waiting tasks were tried, and that none found a member.
    pub(super) fn tried_all(&mut self) {
        self.has_changed = false;
    }

    /// The member on which a task would run now. Changes only since when the task waits for its full home.
    pub fn find(&mut self, task: &str, run_on: &RunOn, now: Duration) -> Result<MemberId, NoExecutor> {
        let found = self.choose(task, run_on, |id| self.running(id), now);
        match (&found, self.homes.get(task)) {
            (Err(NoExecutor::Full(_)), Some(_)) => {
                self.waiting.entry(task.into()).or_insert(now);
            }
            (_, _) => {
                self.waiting.remove(task);
            }
        }
        found
    }

    /// The member for an inspection. Its caller waits, so it needs no free capacity.
    pub(super) fn find_for_plan(&self, task: &str, run_on: &RunOn, now: Duration) -> Result<MemberId, NoExecutor> {
        self.choose(task, run_on, |_| 0, now)
    }

    /// The members that may get the next run of a task, whatever their load is. The list is never empty.
    fn candidates(&self, task: &str, run_on: &RunOn, now: Duration) -> Result<Vec<&MemberId>, NoExecutor> {
        let matching = self.members.iter().filter(|(id, it)| run_on.allows(id, &it.executor.labels));
        let mut ids: Vec<&MemberId> = matching.map(|(id, _)| id).collect();
        if ids.is_empty() {
            return Err(NoExecutor::NoMember(run_on.to_string()));
        }
        ids.retain(|id| !self.drained.contains(*id));
        let Some(&first) = ids.first() else { return Err(NoExecutor::Drained(run_on.to_string())) };
        ids.retain(|id| self.refusal(task, id, now).is_none());
        if ids.is_empty() {
            return Err(NoExecutor::Refused(self.refusal(task, first, now).unwrap_or_default().to_owned()));
        }
        if ids.iter().any(|id| self.is_fit(task, id)) {
            ids.retain(|id| self.is_fit(task, id));
        }
        Ok(ids)
    }

    /// Chooses the home of a task if possible, and otherwise the best candidate with free capacity. `used` gives the
    /// number of runs that count against the capacity of a member.
    fn choose(
        &self,
        task: &str,
        run_on: &RunOn,
        used: impl Fn(&MemberId) -> usize,
        now: Duration,
    ) -> Result<MemberId, NoExecutor> {
        let candidates = self.candidates(task, run_on, now);
        let has_capacity = |id: &&MemberId| self.members.get(*id).is_some_and(|it| it.executor.capacity > used(id));
        let is_candidate = |id: &&MemberId| candidates.as_ref().is_ok_and(|all| all.contains(id));
        let home = if run_on.spread { None } else { self.homes.get(task_of(task)).filter(is_candidate) };
        // A task whose home is present need not wait for other members.
        if let Some(home) = home.filter(has_capacity) {
            return Ok(home.clone());
        }
        if now < self.arrival_deadline
            && let Some(member) = self.arriving.first()
        {
            return Err(NoExecutor::Arriving(member.clone()));
        }
        let waited = self.waiting.get(task).map_or(Duration::ZERO, |since| now.saturating_sub(*since));
        if waited < AFFINITY_WAIT
            && let Some(home) = home
        {
            return Err(NoExecutor::Full(format!("{home} ran it last and has no free capacity")));
        }
        let best = candidates?.into_iter().filter(has_capacity).max_by_key(|id| {
            let load = if run_on.spread { self.running(id) } else { 0 };
            (Reverse(load), score(task_of(task), id), Reverse(*id))
        });
        best.cloned().ok_or_else(|| NoExecutor::Full("no member that may run it has free capacity".to_owned()))
    }

    /// The next time at which a waiting task may get a member without any event: the task may leave its full member, a
    /// silent member is not waited for any more, or a member that refused may be asked again.
    pub fn poll_timeout(&self, now: Duration) -> Option<Duration> {
        let full = self.waiting.values().map(|since| since.saturating_add(AFFINITY_WAIT));
        let arriving = (!self.arriving.is_empty()).then_some(self.arrival_deadline);
        let refused = self.refusals.values().map(|refusal| refusal.until);
        full.chain(arriving).chain(refused).filter(|at| *at > now).min()
    }

    /// Counts a run against the capacity of its member, which becomes the home of the task.
    pub fn assign(&mut self, task: &str, run: RunId, member: MemberId) {
        self.waiting.remove(task);
        self.homes.insert(task.into(), member.clone());
        self.runs.insert(run, member);
    }

    /// Frees the capacity that a run has used.
    pub fn finished(&mut self, run: RunId) {
        self.runs.remove(&run);
    }

    /// Forgets that a member has refused a task, because it has now executed this run of it.
    pub fn forget_refusals(&mut self, task: &str, run: RunId) {
        if let Some(member) = self.runs.get(&run) {
            self.refusals.remove(&(task.into(), member.clone()));
        }
    }

    /// Forgets the tasks that no longer exist.
    pub fn forget(&mut self, exists: impl Fn(&str) -> bool) {
        self.homes.retain(|task, _| exists(task));
        self.waiting.retain(|task, _| exists(task));
        self.refusals.retain(|(task, _), _| exists(task));
    }
}

/// Rendezvous: each pair of a task and a member has a number of its own; the highest wins.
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
