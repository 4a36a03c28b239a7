//! The executor's side: its delegated runs, and how long each may go on.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::Epoch;

use super::rules::{DelegationRule, DelegationRules};
use crate::cluster::Lease;
use crate::cluster::Now;
use crate::task::{RunId, TaskName};

/// The answer of a leader to an executor.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LeaderAnswer {
    /// The epoch of the leader.
    pub epoch: Epoch,
    /// The rest of its lease. The executor may start something within this time.
    pub left: Duration,
    /// How much longer a current run may go on, as calculated by the leader.
    pub keep: Duration,
    /// The runs that may go on.
    pub runs: Vec<RunId>,
    /// Runs that the leader has not decided about yet: they stay as they are.
    pub undecided: Vec<RunId>,
}

/// The effect of an answer on a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunDecision {
    /// It may go on with this authority.
    Extended {
        /// The authority, with its keep.
        lease: Lease,
        /// A new leader has taken it over.
        adopted: bool,
    },
    /// The leader does not know it: it is to be stopped.
    Stop,
}

/// The executor's decision about a run that a leader delegates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AssignmentDecision {
    /// The run is new and will be executed.
    New,
    /// The run is already known: only the answer was lost.
    Known,
    /// Refused for now: this run of the same task has not ended here.
    Busy(RunId),
    /// Refused for good: another agent has led since (D7).
    Late,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct DelegatedRun {
    task: TaskName,
    attempt: u32,
    /// The epoch under which it may run now.
    epoch: Epoch,
    /// The newest authority, if there was one.
    lease: Option<Lease>,
    /// It is to be stopped.
    stopped: bool,
}

/// The delegated runs of this executor.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DelegatedRuns {
    rules: DelegationRules,
    keep: Duration,
    /// The newest epoch that this member has heard of.
    newest: Epoch,
    held: BTreeMap<RunId, DelegatedRun>,
}

impl DelegatedRuns {
    /// Without any runs. `keep`: see [`super::DelegationTiming`]; a leader may use a shorter time.
    pub fn new(rules: DelegationRules, keep: Duration) -> Self {
        Self { rules, keep, newest: Epoch::default(), held: BTreeMap::new() }
    }

    /// A leader delegates this attempt of a run. Nothing of it may start before the first answer to a question about
    /// it.
    pub fn assigned(&mut self, task: &str, run: RunId, attempt: u32, epoch: Epoch) -> AssignmentDecision {
        if self.is_late(epoch, self.newest) {
            return AssignmentDecision::Late;
        }
        self.newest = self.newest.max(epoch);
        if self.held.get(&run).is_some_and(|held| held.attempt == attempt) {
            return AssignmentDecision::Known;
        }
        if let Some(other) = self.of_task(task) {
            return AssignmentDecision::Busy(other);
        }
        self.held.insert(run, DelegatedRun { task: task.into(), attempt, epoch, lease: None, stopped: false });
        AssignmentDecision::New
    }

    /// The run of this task, if there is one.
    pub fn of_task(&self, task: &str) -> Option<RunId> {
        self.held.iter().find(|(_, held)| held.task == task).map(|(run, _)| *run)
    }

    /// D7: former leaders have no authority any more.
    fn is_late(&self, epoch: Epoch, newest: Epoch) -> bool {
        epoch < newest && self.rules.keep(DelegationRule::NewestLeaderOnly)
    }

    /// An agent leads under this epoch. Returns the runs of earlier leaders that have not begun. Nobody waits for them
    /// any more, so they must not begin.
    pub fn handle_leader(&mut self, epoch: Epoch) -> Vec<RunId> {
        self.newest = self.newest.max(epoch);
        let late = self.held.iter_mut().filter(|(_, it)| it.lease.is_none() && !it.stopped && it.epoch < epoch);
        late.map(|(run, held)| {
            held.stopped = true;
            *run
        })
        .collect()
    }

    /// Handles an answer that was received at `now` to a question that was sent at `asked`. `about`: the attempts in
    /// the question. Attempts that were assigned later, also of the same runs, stay as they are.
    pub fn handle_answer(
        &mut self,
        answer: &LeaderAnswer,
        about: &[(RunId, u32)],
        asked: Now,
        now: Now,
    ) -> Vec<(RunId, RunDecision)> {
        let from = if self.rules.keep(DelegationRule::CountFromAsking) { asked } else { now };
        let mut verdicts = Vec::new();
        if self.is_late(answer.epoch, self.newest) {
            return verdicts;
        }
        self.newest = self.newest.max(answer.epoch);
        for (run, attempt) in about.iter().filter(|(run, _)| !answer.undecided.contains(run)) {
            let held = self.held.get_mut(run).filter(|held| !held.stopped && held.attempt == *attempt);
            let Some(held) = held else { continue };
            if answer.runs.contains(run) || !self.rules.keep(DelegationRule::NamedRunsOnly) {
                let lease = Lease::delegated(answer.epoch, from, answer.left, self.keep.min(answer.keep));
                let adopted = answer.epoch > held.epoch;
                held.epoch = answer.epoch;
                let older =
                    held.lease.filter(|held| held.epoch() == lease.epoch() && held.ends_boot() > lease.ends_boot());
                held.lease = Some(older.unwrap_or(lease));
                verdicts.push((*run, RunDecision::Extended { lease, adopted }));
            } else if held.lease.is_some() || answer.epoch > held.epoch {
                held.stopped = true;
                verdicts.push((*run, RunDecision::Stop));
            }
        }
        verdicts
    }

    /// The newest authority of a run, which may have expired.
    pub fn lease(&self, run: RunId) -> Option<Lease> {
        self.held.get(&run).and_then(|held| held.lease)
    }

    /// The epoch under which a run is executed now.
    pub fn epoch(&self, run: RunId) -> Option<Epoch> {
        self.held.get(&run).map(|held| held.epoch)
    }

    /// Whether a run is to be stopped, or may not begin any more.
    pub fn is_stopped(&self, run: RunId) -> bool {
        self.held.get(&run).is_none_or(|held| held.stopped)
    }

    /// Marks a run as stopped. Nothing of it may begin any more.
    pub fn stop(&mut self, run: RunId) {
        if let Some(held) = self.held.get_mut(&run) {
            held.stopped = true;
        }
    }

    /// Forgets a run, because the leader knows that it is over.
    pub fn forget(&mut self, run: RunId) {
        self.held.remove(&run);
    }

    /// The ids of all runs.
    pub fn runs(&self) -> impl Iterator<Item = RunId> {
        self.held.keys().copied()
    }

    /// Whether there are no runs.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Duration = Duration::from_secs(2);
    const RUN: RunId = RunId::from_u128(1);

    fn at(ms: u64) -> Now {
        Now { mono: Duration::from_millis(ms), boot: Duration::from_millis(ms) }
    }

    fn answer(epoch: u64, left_ms: u64, runs: &[RunId]) -> LeaderAnswer {
        let left = Duration::from_millis(left_ms);
        LeaderAnswer { epoch: Epoch(epoch), left, keep: KEEP, runs: runs.to_vec(), undecided: Vec::new() }
    }

    fn holding() -> DelegatedRuns {
        let mut delegated = DelegatedRuns::new(DelegationRules::default(), KEEP);
        assert_eq!(delegated.assigned("fw", RUN, 0, Epoch(5)), AssignmentDecision::New);
        delegated
    }

    #[test]
    fn authority_is_counted_from_asking_and_less_than_the_leader_has() {
        let mut delegated = holding();
        assert_eq!(delegated.lease(RUN), None);
        let verdicts = delegated.handle_answer(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(100), at(900));
        let [(RUN, RunDecision::Extended { lease, adopted: false })] = verdicts[..] else { panic!("{verdicts:?}") };
        assert!(lease.is_live(Duration::ZERO, at(1_079)) && !lease.is_live(Duration::ZERO, at(1_081)));
        assert!(lease.keeps_until().mono > at(1_081).mono + KEEP.mul_f64(0.97));
        assert!(lease.keeps_until().mono < at(1_100).mono + KEEP);
        delegated.handle_answer(&answer(5, 10, &[RUN]), &[(RUN, 0)], at(200), at(201));
        assert_eq!(delegated.lease(RUN), Some(lease), "it never shrinks");
    }

    #[test]
    fn an_assignment_of_a_former_leader_does_not_start() {
        let mut delegated = holding();
        let begun = RunId::from_u128(2);
        assert_eq!(delegated.assigned("other", begun, 0, Epoch(5)), AssignmentDecision::New);
        delegated.handle_answer(&answer(5, 1000, &[begun]), &[(begun, 0)], at(0), at(1));
        assert!(delegated.handle_leader(Epoch(5)).is_empty());
        assert_eq!(delegated.handle_leader(Epoch(6)), [RUN], "a started run may be taken over");
        assert!(delegated.is_stopped(RUN) && !delegated.is_stopped(begun));
        let third = RunId::from_u128(3);
        assert_eq!(delegated.assigned("third", third, 0, Epoch(5)), AssignmentDecision::Late);
        assert_eq!(delegated.assigned("third", third, 0, Epoch(6)), AssignmentDecision::New);
    }

    #[test]
    fn a_run_is_taken_once_and_its_next_attempt_after_its_end() {
        let mut delegated = holding();
        assert_eq!(delegated.assigned("fw", RUN, 0, Epoch(5)), AssignmentDecision::Known);
        assert_eq!(delegated.assigned("fw", RUN, 1, Epoch(5)), AssignmentDecision::Busy(RUN));
        assert_eq!(delegated.assigned("fw", RunId::from_u128(9), 0, Epoch(5)), AssignmentDecision::Busy(RUN));
        delegated.forget(RUN);
        assert_eq!(delegated.assigned("fw", RUN, 1, Epoch(5)), AssignmentDecision::New);
        delegated.handle_answer(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(0), at(1));
        assert_eq!(delegated.lease(RUN), None, "a late answer was about the attempt before");
    }

    #[test]
    fn the_shorter_keep_counts() {
        for (leader, expected) in [(KEEP / 2, KEEP / 2), (KEEP * 2, KEEP)] {
            let mut delegated = holding();
            let answer = LeaderAnswer { keep: leader, ..answer(5, 1000, &[RUN]) };
            delegated.handle_answer(&answer, &[(RUN, 0)], at(0), at(1));
            let until = delegated.lease(RUN).unwrap().keeps_until().mono;
            assert!(until <= at(1000).mono + expected && until > at(900).mono + expected.mul_f64(0.9), "{until:?}");
        }
    }

    #[test]
    fn a_run_missing_from_an_answer_is_stopped_permanently() {
        let mut delegated = holding();
        assert!(
            delegated.handle_answer(&answer(5, 1000, &[]), &[(RUN, 0)], at(0), at(1)).is_empty(),
            "it has not begun"
        );
        delegated.handle_answer(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(0), at(1));
        let later = LeaderAnswer { undecided: vec![RUN], ..answer(5, 1000, &[]) };
        assert_eq!(delegated.handle_answer(&later, &[(RUN, 0)], at(2), at(3)), [], "nor before it is decided");
        assert_eq!(
            delegated.handle_answer(&answer(5, 1000, &[]), &[(RUN, 0)], at(2), at(3)),
            [(RUN, RunDecision::Stop)]
        );
        assert!(delegated.handle_answer(&answer(6, 1000, &[RUN]), &[(RUN, 0)], at(4), at(5)).is_empty());
        assert!(delegated.is_stopped(RUN));
    }

    #[test]
    fn a_new_leader_adopts_and_the_old_one_has_nothing_to_say_any_more() {
        let mut delegated = holding();
        delegated.handle_answer(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(0), at(1));
        let verdicts = delegated.handle_answer(&answer(6, 1000, &[RUN]), &[(RUN, 0)], at(2), at(3));
        assert!(matches!(verdicts[..], [(RUN, RunDecision::Extended { adopted: true, .. })]));
        assert!(delegated.handle_answer(&answer(5, 1000, &[]), &[(RUN, 0)], at(4), at(5)).is_empty());
        assert_eq!((delegated.epoch(RUN), delegated.is_stopped(RUN)), (Some(Epoch(6)), false));
        assert!(delegated.handle_answer(&answer(6, 1000, &[]), &[], at(4), at(5)).is_empty(), "it was not asked about");
    }
}
