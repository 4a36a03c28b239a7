//! Chooses the executor of each run. Only the leader decides, from what the members report.
//!
//! A task stays on the member that ran it last, because its directory is there. It moves only when that member is gone
//! or drained, does not match any more, or has been full for longer than [`AFFINITY_WAIT`]. Other tasks go to the
//! matching member with free capacity that has the highest rendezvous hash (Thaler and Ravishankar 1996) of both names,
//! so that few tasks move when members come or go. With `spread` the member with the fewest current runs gets the run.
//! A member that refuses a run of a task gets no runs of that task for a while, and for twice as long after each
//! further refusal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::MemberId;

use super::run_on::{Executor, RunOn};
use crate::task::{RunId, TaskName};

/// How long a task waits for the member that ran it last while that one is full.
pub(super) const AFFINITY_WAIT: Duration = Duration::from_secs(10);
/// How long a new leader waits for members that are alive to say that they execute runs, before it gives their tasks to others.
const EXECUTORS_WAIT: Duration = Duration::from_secs(1);
/// How long a member gets no runs of a task after it has refused one: the first time, and at most.
const REFUSAL_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(1));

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
    pub fn is_for_good(&self) -> bool {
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
struct Refusal {
    why: String,
    /// The member gets no run of the task before this time.
    until: Duration,
    /// The length of this pause.
    pause: Duration,
}

/// See the module.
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
    /// Members that are alive and have not reported yet, and until when the leader waits for them.
    arriving: (BTreeSet<MemberId>, Duration),
    /// The refusals, by task and member.
    refusals: BTreeMap<(TaskName, MemberId), Refusal>,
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
            arriving: (BTreeSet::new(), Duration::ZERO),
            refusals: BTreeMap::new(),
            has_changed: true,
        }
    }

    /// This agent.
    pub fn me(&self) -> &MemberId {
        &self.me
    }

    /// A new leadership begins. `homes`: the last executor of each task, from the journal. `alive`: the members that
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
        self.arriving = (alive, now.saturating_add(EXECUTORS_WAIT));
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
        self.arriving.0.retain(|id| !here.contains_key(id));
        let own = self.members.remove(&self.me);
        let others = here.into_iter().filter(|(id, _)| *id != self.me);
        let candidates = others.map(|(id, executor)| {
            let drained = self.drained.contains(&id);
            (id, Candidate { executor, drained })
        });
        let members: BTreeMap<MemberId, Candidate> = candidates.collect();
        let is_news = members != self.members;
        self.members = members;
        self.members.extend(own.map(|own| (self.me.clone(), own)));
        is_news
    }

    /// A member refuses a run of this task; the reason is for people.
    pub fn refused(&mut self, task: &str, member: &MemberId, why: String, now: Duration) {
        let key = (task.into(), member.clone());
        let pause =
            self.refusals.get(&key).map_or(REFUSAL_BACKOFF.0, |before| (before.pause * 2).min(REFUSAL_BACKOFF.1));
        self.refusals.insert(key, Refusal { why, until: now.saturating_add(pause), pause });
    }

    /// The reason if a member has refused this task lately.
    pub fn refusal(&self, task: &str, member: &MemberId, now: Duration) -> Option<&str> {
        let refusal = self.refusals.get(&(task.into(), member.clone()))?;
        Some(refusal.why.as_str()).filter(|_| now < refusal.until)
    }

    /// A member takes no new runs, or takes them again.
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

    /// Whether this agent itself matches.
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

    /// All waiting tasks were tried, and none found a member.
    pub(super) fn tried_all(&mut self) {
        self.has_changed = false;
    }

    /// The member on which a task would run now. Changes only since when the task waits for its full home.
    pub fn find(&mut self, task: &str, run_on: &RunOn, now: Duration) -> Result<MemberId, NoExecutor> {
        let found = self.choose(task, run_on, true, now);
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
        self.choose(task, run_on, false, now)
    }

    fn choose(&self, task: &str, run_on: &RunOn, counts_runs: bool, now: Duration) -> Result<MemberId, NoExecutor> {
        let matching = self.members.iter().filter(|(id, it)| run_on.allows(id, &it.executor.labels));
        let matching: Vec<(&MemberId, &Candidate)> = matching.collect();
        let open: Vec<(&MemberId, &Candidate)> = matching.iter().copied().filter(|(_, it)| !it.drained).collect();
        let willing = open.iter().copied().filter(|(id, _)| self.refusal(task, id, now).is_none());
        let willing: Vec<(&MemberId, &Candidate)> = willing.collect();
        let has_capacity =
            |id: &MemberId, it: &Candidate| it.executor.capacity > if counts_runs { self.running(id) } else { 0 };
        let home = self.homes.get(task).and_then(|home| willing.iter().find(|(id, _)| *id == home));
        let at_home = home.is_some_and(|(id, it)| !run_on.spread && has_capacity(id, it));
        // A task whose home is present need not wait for other members.
        if let (Some(member), false) = (self.arriving.0.first().filter(|_| now < self.arriving.1), at_home) {
            return Err(NoExecutor::Arriving(member.clone()));
        }
        if open.is_empty() {
            let pending = run_on.to_string();
            return Err(if matching.is_empty() { NoExecutor::NoMember(pending) } else { NoExecutor::Drained(pending) });
        }
        if let (true, Some((id, _))) = (willing.is_empty(), open.first()) {
            return Err(NoExecutor::Refused(self.refusal(task, id, now).unwrap_or_default().to_owned()));
        }
        if let Some((id, candidate)) = home.filter(|_| !run_on.spread) {
            if has_capacity(id, candidate) {
                return Ok((*id).clone());
            }
            let since = self.waiting.get(task).copied().unwrap_or(now);
            if now.saturating_sub(since) < AFFINITY_WAIT {
                return Err(NoExecutor::Full(format!("{id} ran it last and has no free capacity")));
            }
        }
        let free = willing.iter().filter(|(id, it)| has_capacity(id, it));
        let best = free.max_by_key(|(id, _)| {
            let fewest = if run_on.spread { usize::MAX - self.running(id) } else { 0 };
            (fewest, score(task, id), std::cmp::Reverse(*id))
        });
        best.map(|(id, _)| (*id).clone())
            .ok_or_else(|| NoExecutor::Full("no member that may run it has free capacity".to_owned()))
    }

    /// The next time at which a waiting task may get a member without any event: the task may leave its full member, a
    /// silent member is not waited for any more, or a member that refused may be asked again.
    pub fn poll_timeout(&self, now: Duration) -> Option<Duration> {
        let full = self.waiting.values().map(|since| since.saturating_add(AFFINITY_WAIT));
        let arriving = Some(self.arriving.1).filter(|_| !self.arriving.0.is_empty());
        let refused = self.refusals.values().map(|refusal| refusal.until);
        full.chain(arriving).chain(refused).filter(|at| *at > now).min()
    }

    /// This member executes this run.
    pub fn assign(&mut self, task: &str, run: RunId, member: MemberId) {
        self.waiting.remove(task);
        self.homes.insert(task.into(), member.clone());
        self.runs.insert(run, member);
    }

    /// The run is over.
    pub fn finished(&mut self, run: RunId) {
        self.runs.remove(&run);
    }

    /// The member has executed this run of the task, so its refusals are forgotten.
    pub fn taken(&mut self, task: &str, run: RunId) {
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
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn id(name: &str) -> MemberId {
        MemberId::new(name).unwrap()
    }

    fn executor(capacity: usize, labels: &[(&str, &str)]) -> Executor {
        let labels = labels.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect();
        Executor { labels, capacity }
    }

    fn shared(capacity: usize, others: &[&str]) -> Assigner {
        let mut assigner = Assigner::new(id("a1"), executor(capacity, &[]));
        assigner.handle_members(others.iter().map(|other| (id(other), executor(capacity, &[]))).collect());
        assigner
    }

    fn run(n: u128) -> RunId {
        RunId::from_u128(n)
    }

    #[test]
    fn tasks_are_shared_and_few_move_when_a_member_goes() {
        let mut three = shared(1000, &["a2", "a3"]);
        let tasks: Vec<String> = (0..300).map(|n| format!("task-{n}")).collect();
        let place = |assigner: &mut Assigner, task: &str| assigner.find(task, &RunOn::default(), NOW).unwrap();
        let before: Vec<MemberId> = tasks.iter().map(|task| place(&mut three, task)).collect();
        for member in ["a1", "a2", "a3"] {
            let share = before.iter().filter(|place| **place == id(member)).count();
            assert!((70..=130).contains(&share), "{member} has {share} of 300");
        }
        three.handle_members(BTreeMap::from([(id("a2"), executor(1000, &[]))]));
        for (task, before) in tasks.iter().zip(&before) {
            let after = place(&mut three, task);
            assert!(after == *before || *before == id("a3"), "{task} moved without need");
        }
    }

    #[test]
    fn a_task_stays_where_it_ran_last_until_it_cannot() {
        let mut three = shared(1, &["a2", "a3"]);
        let other = |place: &MemberId| ["a1", "a2", "a3"].map(id).into_iter().find(|member| member != place).unwrap();
        let first = three.find("t", &RunOn::default(), NOW).unwrap();
        let home = other(&first);
        three.assign("t", run(1), home.clone());
        three.finished(run(1));
        assert_eq!(three.find("t", &RunOn::default(), NOW), Ok(home.clone()), "warm beats the hash");
        three.assign("u", run(2), home.clone());
        assert!(
            matches!(three.find("t", &RunOn::default(), NOW), Err(NoExecutor::Full(why)) if why.contains("ran it last"))
        );
        assert_eq!(three.poll_timeout(NOW), Some(NOW + AFFINITY_WAIT));
        assert_ne!(three.find("t", &RunOn::default(), NOW + AFFINITY_WAIT), Ok(home.clone()), "full for too long");
        three.finished(run(2));
        three.drain(&home, true);
        assert_ne!(three.find("t", &RunOn::default(), NOW).unwrap(), home);
        three.drain(&home, false);
        assert_eq!(three.find("t", &RunOn::default(), NOW), Ok(home));
    }

    #[test]
    fn a_new_leader_waits_a_moment_for_members_that_are_alive() {
        let mut three = shared(8, &["a2", "a3"]);
        let homes = BTreeMap::from([("here".into(), id("a1")), ("there".into(), id("a3"))]);
        three.begin(homes, BTreeSet::new(), ["a1", "a2", "a3"].map(id).into(), NOW);
        assert_eq!(three.find("here", &RunOn::default(), NOW), Ok(id("a1")), "its place is here");
        assert!(matches!(three.find("there", &RunOn::default(), NOW), Err(NoExecutor::Arriving(_))));
        assert!(matches!(three.find("new", &RunOn::default(), NOW), Err(NoExecutor::Arriving(_))));
        assert_eq!(three.poll_timeout(NOW), Some(NOW + EXECUTORS_WAIT));
        assert!(three.handle_members(BTreeMap::from([(id("a3"), executor(8, &[]))])));
        assert_eq!(three.find("there", &RunOn::default(), NOW), Ok(id("a3")));
        assert!(three.find("new", &RunOn::default(), NOW).is_err());
        assert!(three.find("new", &RunOn::default(), NOW + EXECUTORS_WAIT).is_ok(), "a2 executes no runs");
        assert_eq!(three.poll_timeout(NOW + EXECUTORS_WAIT), None, "nobody waits for it any more");
    }

    #[test]
    fn an_ineligible_member_is_not_asked_and_the_reason_is_reported() {
        let mut three = shared(1, &[]);
        let others = BTreeMap::from([(id("a2"), executor(1, &[])), (id("a3"), executor(1, &[("site", "fra")]))]);
        three.handle_members(others.clone());
        let fra = RunOn { labels: BTreeMap::from([("site".to_owned(), "fra".to_owned())]), ..RunOn::default() };
        assert_eq!(three.find("t", &fra, NOW), Ok(id("a3")));
        three.drain(&id("a3"), true);
        assert_eq!(three.find("t", &fra, NOW), Err(NoExecutor::Drained("labels site=fra".to_owned())));
        three.handle_members(BTreeMap::new());
        let why = three.find("t", &fra, NOW).unwrap_err();
        assert_eq!(why.to_string(), "waits for a member that may run it (labels site=fra): none is here");
        assert!(why.is_for_good());
        three.handle_members(others);
        assert_eq!(
            three.find("t", &fra, NOW),
            Err(NoExecutor::Drained("labels site=fra".to_owned())),
            "it is drained still"
        );
    }

    #[test]
    fn spread_picks_the_least_loaded_member() {
        let mut three = shared(10, &["a2", "a3"]);
        let spread = RunOn { spread: true, ..RunOn::default() };
        let mut counts = BTreeMap::new();
        for n in 0..9 {
            let place = three.find("t", &spread, NOW).unwrap();
            *counts.entry(place.clone()).or_insert(0) += 1;
            three.assign("t", run(n), place);
        }
        assert!(counts.values().all(|count| *count == 3), "{counts:?}");
    }

    #[test]
    fn a_member_that_refuses_a_task_is_skipped_for_a_while() {
        let mut two = shared(4, &["a2"]);
        let first = two.find("t", &RunOn::default(), NOW).unwrap();
        let why = "a9 refuses the run: it has no provider";
        two.refused("t", &first, why.to_owned(), NOW);
        let second = two.find("t", &RunOn::default(), NOW).unwrap();
        assert_ne!(second, first);
        assert_eq!(two.find("u", &RunOn::default(), NOW), shared(4, &["a2"]).find("u", &RunOn::default(), NOW));
        let only = RunOn { ids: [first.to_string()].into(), ..RunOn::default() };
        assert_eq!(two.find("t", &only, NOW), Err(NoExecutor::Refused(why.to_owned())));
        assert_eq!(two.poll_timeout(NOW), Some(NOW + REFUSAL_BACKOFF.0));
        assert_eq!(two.find("t", &only, NOW + REFUSAL_BACKOFF.0), Ok(first.clone()));
        two.refused("t", &first, why.to_owned(), NOW + REFUSAL_BACKOFF.0);
        assert!(two.find("t", &only, NOW + REFUSAL_BACKOFF.0 * 2).is_err(), "longer each time");
        two.assign("t", run(1), first.clone());
        two.taken("t", run(1));
        assert!(two.refusal("t", &first, NOW).is_none());
    }

    #[test]
    fn a_full_cluster_takes_nothing_more() {
        let mut two = shared(1, &["a2"]);
        for (n, task) in ["t", "u"].into_iter().enumerate() {
            let place = two.find(task, &RunOn::default(), NOW).unwrap();
            two.assign(task, run(n as u128), place);
        }
        assert!(matches!(two.find("v", &RunOn::default(), NOW), Err(NoExecutor::Full(_))));
        two.finished(run(0));
        assert!(two.find("v", &RunOn::default(), NOW).is_ok());
    }

    #[test]
    fn after_a_change_of_the_members_all_waiting_tasks_are_tried_again() {
        let mut two = shared(1, &["a2"]);
        for (n, task) in ["t", "u"].into_iter().enumerate() {
            let place = two.find(task, &RunOn::default(), NOW).unwrap();
            two.assign(task, run(n as u128), place);
        }
        assert!(!two.is_full());
        two.tried_all();
        assert!(two.is_full());
        two.drain(&id("a2"), true);
        assert!(!two.is_full(), "the reason is another one now");
    }
}
