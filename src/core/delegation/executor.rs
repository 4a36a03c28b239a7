//! The executor's side of delegation: its runs, and how long each may continue.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::Epoch;

use super::rules::{DelegationRule, DelegationRules};
use crate::cluster::Lease;
use crate::cluster::Now;
use crate::task::{RunId, TaskName};

/// The leader's response to an executor's poll.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LeaderResponse {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The time remaining on the leader's lease, during which the executor may start processes.
    pub lease_remaining: Duration,
    /// How much longer an active run may continue after the lease expires, so that the next leader can take it over.
    pub adoption_window: Duration,
    /// The runs that may continue.
    pub runs: Vec<RunId>,
    /// Runs that the leader has not decided on yet. They are neither extended nor stopped.
    pub undecided: Vec<RunId>,
}

/// The effect of a leader's response on a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunDecision {
    /// The run may continue under this lease.
    Extended {
        /// The delegated lease, including the extra time for a failover.
        lease: Lease,
        /// Whether a new leader took over the run.
        adopted: bool,
    },
    /// The run is unknown to the leader and must be stopped.
    Stop,
}

/// The executor's decision about a run that a leader delegates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AssignmentDecision {
    /// The run is new and will be executed.
    New,
    /// The assignment is a duplicate, because the earlier response was lost.
    Duplicate,
    /// Temporarily rejected: this other run of the same task has not finished locally.
    Busy(RunId),
    /// Permanently rejected: the assignment is from a previous leader (D7).
    Stale,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct DelegatedRun {
    task: TaskName,
    attempt: u32,
    /// The run's current epoch.
    epoch: Epoch,
    /// The latest delegated lease, if any was granted.
    lease: Option<Lease>,
    /// Whether the run must be stopped.
    stopped: bool,
}

/// The delegated runs of this executor.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DelegatedRuns {
    rules: DelegationRules,
    adoption_window: Duration,
    /// The highest epoch that this member has seen.
    highest_epoch: Epoch,
    by_id: BTreeMap<RunId, DelegatedRun>,
}

impl DelegatedRuns {
    /// Creates an empty set. `adoption_window` is how long a run may outlive its lease (see
    /// [`super::DelegationTiming`]); a leader may specify less.
    pub fn new(rules: DelegationRules, adoption_window: Duration) -> Self {
        Self { rules, adoption_window, highest_epoch: Epoch::default(), by_id: BTreeMap::new() }
    }

    /// Handles the assignment of an attempt. The attempt must not start until the leader grants it a lease.
    pub fn handle_assignment(&mut self, task: &str, run: RunId, attempt: u32, epoch: Epoch) -> AssignmentDecision {
        if self.is_stale(epoch, self.highest_epoch) {
            return AssignmentDecision::Stale;
        }
        self.highest_epoch = self.highest_epoch.max(epoch);
        if self.by_id.get(&run).is_some_and(|tracked| tracked.attempt == attempt) {
            return AssignmentDecision::Duplicate;
        }
        if let Some(other) = self.run_for_task(task) {
            return AssignmentDecision::Busy(other);
        }
        self.by_id.insert(run, DelegatedRun { task: task.into(), attempt, epoch, lease: None, stopped: false });
        AssignmentDecision::New
    }

    /// Returns the task's run, if any.
    pub fn run_for_task(&self, task: &str) -> Option<RunId> {
        self.by_id.iter().find(|(_, tracked)| tracked.task == task).map(|(run, _)| *run)
    }

    /// Whether `epoch` belongs to a previous leader, which no longer has authority (D7).
    fn is_stale(&self, epoch: Epoch, highest_epoch: Epoch) -> bool {
        epoch < highest_epoch && self.rules.is_enabled(DelegationRule::NewestLeaderOnly)
    }

    /// Records that a leader was elected in `epoch`. Returns the unstarted runs of previous leaders, which must not
    /// start because no leader waits for them.
    pub fn handle_leader(&mut self, epoch: Epoch) -> Vec<RunId> {
        self.highest_epoch = self.highest_epoch.max(epoch);
        let stale_runs = self.by_id.iter_mut().filter(|(_, it)| it.lease.is_none() && !it.stopped && it.epoch < epoch);
        stale_runs
            .map(|(run, tracked)| {
                tracked.stopped = true;
                *run
            })
            .collect()
    }

    /// Handles a response received at `now` to a request sent at `sent_at`. `attempts` lists the attempts in the
    /// request. Attempts assigned later are unaffected, even if they belong to the same runs.
    pub fn handle_response(
        &mut self,
        response: &LeaderResponse,
        attempts: &[(RunId, u32)],
        sent_at: Now,
        now: Now,
    ) -> Vec<(RunId, RunDecision)> {
        let lease_start = if self.rules.is_enabled(DelegationRule::MeasureFromSend) { sent_at } else { now };
        let mut decisions = Vec::new();
        if self.is_stale(response.epoch, self.highest_epoch) {
            return decisions;
        }
        self.highest_epoch = self.highest_epoch.max(response.epoch);
        for (run, attempt) in attempts.iter().filter(|(run, _)| !response.undecided.contains(run)) {
            let tracked = self.by_id.get_mut(run).filter(|tracked| !tracked.stopped && tracked.attempt == *attempt);
            let Some(tracked) = tracked else { continue };
            if response.runs.contains(run) || !self.rules.is_enabled(DelegationRule::ListedRunsOnly) {
                let lease = Lease::delegated(
                    response.epoch,
                    lease_start,
                    response.lease_remaining,
                    self.adoption_window.min(response.adoption_window),
                );
                let adopted = response.epoch > tracked.epoch;
                tracked.epoch = response.epoch;
                let longer_lease = tracked.lease.filter(|existing| {
                    existing.epoch() == lease.epoch() && existing.expiry_boot() > lease.expiry_boot()
                });
                tracked.lease = Some(longer_lease.unwrap_or(lease));
                decisions.push((*run, RunDecision::Extended { lease, adopted }));
            } else if tracked.lease.is_some() || response.epoch > tracked.epoch {
                tracked.stopped = true;
                decisions.push((*run, RunDecision::Stop));
            }
        }
        decisions
    }

    /// Returns a run's latest delegated lease, which may have expired.
    pub fn lease(&self, run: RunId) -> Option<Lease> {
        self.by_id.get(&run).and_then(|tracked| tracked.lease)
    }

    /// Returns a run's current epoch.
    pub fn epoch(&self, run: RunId) -> Option<Epoch> {
        self.by_id.get(&run).map(|tracked| tracked.epoch)
    }

    /// Whether a run must be stopped, or may no longer start.
    pub fn is_stopped(&self, run: RunId) -> bool {
        self.by_id.get(&run).is_none_or(|tracked| tracked.stopped)
    }

    /// Marks a run as stopped, so that it cannot start any more processes.
    pub fn stop(&mut self, run: RunId) {
        if let Some(tracked) = self.by_id.get_mut(&run) {
            tracked.stopped = true;
        }
    }

    /// Removes a run once the leader knows that it has finished.
    pub fn remove(&mut self, run: RunId) {
        self.by_id.remove(&run);
    }

    /// Returns the IDs of all runs.
    pub fn runs(&self) -> impl Iterator<Item = RunId> {
        self.by_id.keys().copied()
    }

    /// Whether there are no runs.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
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

    fn answer(epoch: u64, left_ms: u64, runs: &[RunId]) -> LeaderResponse {
        let left = Duration::from_millis(left_ms);
        LeaderResponse {
            epoch: Epoch(epoch),
            lease_remaining: left,
            adoption_window: KEEP,
            runs: runs.to_vec(),
            undecided: Vec::new(),
        }
    }

    fn holding() -> DelegatedRuns {
        let mut delegated = DelegatedRuns::new(DelegationRules::default(), KEEP);
        assert_eq!(delegated.handle_assignment("fw", RUN, 0, Epoch(5)), AssignmentDecision::New);
        delegated
    }

    #[test]
    fn a_delegated_lease_starts_at_request_time_and_expires_before_the_leader_lease() {
        let mut delegated = holding();
        assert_eq!(delegated.lease(RUN), None);
        let verdicts = delegated.handle_response(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(100), at(900));
        let [(RUN, RunDecision::Extended { lease, adopted: false })] = verdicts[..] else { panic!("{verdicts:?}") };
        assert!(lease.is_live(Duration::ZERO, at(1_079)) && !lease.is_live(Duration::ZERO, at(1_081)));
        assert!(lease.run_deadline().mono > at(1_081).mono + KEEP.mul_f64(0.97));
        assert!(lease.run_deadline().mono < at(1_100).mono + KEEP);
        delegated.handle_response(&answer(5, 10, &[RUN]), &[(RUN, 0)], at(200), at(201));
        assert_eq!(delegated.lease(RUN), Some(lease), "it never shrinks");
    }

    #[test]
    fn an_assignment_of_a_former_leader_does_not_start() {
        let mut delegated = holding();
        let begun = RunId::from_u128(2);
        assert_eq!(delegated.handle_assignment("other", begun, 0, Epoch(5)), AssignmentDecision::New);
        delegated.handle_response(&answer(5, 1000, &[begun]), &[(begun, 0)], at(0), at(1));
        assert!(delegated.handle_leader(Epoch(5)).is_empty());
        assert_eq!(delegated.handle_leader(Epoch(6)), [RUN], "a started run may be taken over");
        assert!(delegated.is_stopped(RUN) && !delegated.is_stopped(begun));
        let third = RunId::from_u128(3);
        assert_eq!(delegated.handle_assignment("third", third, 0, Epoch(5)), AssignmentDecision::Stale);
        assert_eq!(delegated.handle_assignment("third", third, 0, Epoch(6)), AssignmentDecision::New);
    }

    #[test]
    fn an_attempt_is_accepted_once_and_the_next_only_after_it_finishes() {
        let mut delegated = holding();
        assert_eq!(delegated.handle_assignment("fw", RUN, 0, Epoch(5)), AssignmentDecision::Duplicate);
        assert_eq!(delegated.handle_assignment("fw", RUN, 1, Epoch(5)), AssignmentDecision::Busy(RUN));
        assert_eq!(delegated.handle_assignment("fw", RunId::from_u128(9), 0, Epoch(5)), AssignmentDecision::Busy(RUN));
        delegated.remove(RUN);
        assert_eq!(delegated.handle_assignment("fw", RUN, 1, Epoch(5)), AssignmentDecision::New);
        delegated.handle_response(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(0), at(1));
        assert_eq!(delegated.lease(RUN), None, "a late answer was about the attempt before");
    }

    #[test]
    fn the_shorter_adoption_window_applies() {
        for (leader, expected) in [(KEEP / 2, KEEP / 2), (KEEP * 2, KEEP)] {
            let mut delegated = holding();
            let response = LeaderResponse { adoption_window: leader, ..answer(5, 1000, &[RUN]) };
            delegated.handle_response(&response, &[(RUN, 0)], at(0), at(1));
            let until = delegated.lease(RUN).unwrap().run_deadline().mono;
            assert!(until <= at(1000).mono + expected && until > at(900).mono + expected.mul_f64(0.9), "{until:?}");
        }
    }

    #[test]
    fn a_run_missing_from_an_answer_is_stopped_permanently() {
        let mut delegated = holding();
        assert!(
            delegated.handle_response(&answer(5, 1000, &[]), &[(RUN, 0)], at(0), at(1)).is_empty(),
            "it has not begun"
        );
        delegated.handle_response(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(0), at(1));
        let later = LeaderResponse { undecided: vec![RUN], ..answer(5, 1000, &[]) };
        assert_eq!(delegated.handle_response(&later, &[(RUN, 0)], at(2), at(3)), [], "nor before it is decided");
        assert_eq!(
            delegated.handle_response(&answer(5, 1000, &[]), &[(RUN, 0)], at(2), at(3)),
            [(RUN, RunDecision::Stop)]
        );
        assert!(delegated.handle_response(&answer(6, 1000, &[RUN]), &[(RUN, 0)], at(4), at(5)).is_empty());
        assert!(delegated.is_stopped(RUN));
    }

    #[test]
    fn responses_from_the_old_leader_are_ignored_after_adoption() {
        let mut delegated = holding();
        delegated.handle_response(&answer(5, 1000, &[RUN]), &[(RUN, 0)], at(0), at(1));
        let verdicts = delegated.handle_response(&answer(6, 1000, &[RUN]), &[(RUN, 0)], at(2), at(3));
        assert!(matches!(verdicts[..], [(RUN, RunDecision::Extended { adopted: true, .. })]));
        assert!(delegated.handle_response(&answer(5, 1000, &[]), &[(RUN, 0)], at(4), at(5)).is_empty());
        assert_eq!((delegated.epoch(RUN), delegated.is_stopped(RUN)), (Some(Epoch(6)), false));
        assert!(
            delegated.handle_response(&answer(6, 1000, &[]), &[], at(4), at(5)).is_empty(),
            "it was not asked about"
        );
    }
}
