//! The leader's side of delegation: which members execute which runs, and how long each run can stay alive.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::{BootNonce, MemberId};

use super::rules::{DelegationRule, DelegationRules};
use crate::task::{RunId, TaskName};

/// A run that another member executes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Assignment {
    /// The task that the run belongs to.
    pub task: TaskName,
    /// The run ID.
    pub run: RunId,
    /// The attempt number. All attempts share the run ID.
    pub attempt: u32,
    /// The member that executes the run.
    pub executor: MemberId,
    /// Identifies the executor's process.
    pub boot: BootNonce,
    /// The termination time: how long a run may take to exit after its deadline (W in docs/internals/protocol.md, "Runs
    /// and fencing").
    pub termination_time: Duration,
}

/// An attempt, as identified by the process that executes it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RemoteAttempt {
    /// The run ID.
    pub run: RunId,
    /// The attempt number.
    pub number: u32,
    /// The member that executes the attempt.
    pub executor: MemberId,
    /// Identifies the executor's process.
    pub boot: BootNonce,
}

/// The leader's decision on an executor's runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunsResponse {
    /// The runs that may continue. No other run in the request is extended.
    pub extended: Vec<RunId>,
    /// Runs whose journal entry is pending. They are neither extended nor stopped.
    pub undecided: Vec<RunId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum DelegationPhase {
    /// The run is not in the journal.
    Assigned,
    /// The journal write is in progress. The run has no lease yet.
    Journaling,
    /// The run may have live processes until this monotonic time plus its termination time (W).
    Running(Duration),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct TrackedAssignment {
    assignment: Assignment,
    phase: DelegationPhase,
    /// Whether the run's lease must no longer be extended.
    withdrawn: bool,
}

/// The delegated runs of one leadership term. Like a lease grantor, this uses the monotonic clock, because a slow clock
/// is safe (R12).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Delegations {
    rules: DelegationRules,
    assignments: BTreeMap<RunId, TrackedAssignment>,
}

impl Delegations {
    /// Creates an empty set.
    pub fn new(rules: DelegationRules) -> Self {
        Self { rules, assignments: BTreeMap::new() }
    }

    /// Delegates a run to a member. Returns `false` and changes nothing if the task still has an active run (D6).
    pub fn assign(&mut self, assignment: Assignment) -> bool {
        if self.rules.is_enabled(DelegationRule::OneAssignment) && self.has_task(&assignment.task) {
            return false;
        }
        self.assignments.insert(
            assignment.run,
            TrackedAssignment { assignment, phase: DelegationPhase::Assigned, withdrawn: false },
        );
        true
    }

    /// Marks the start of the journal write that must precede the attempt (D1). Returns `false` if the run was
    /// withdrawn, belongs to another process, or is already being written.
    pub fn start_journaling(&mut self, attempt: &RemoteAttempt) -> bool {
        let is_match = self
            .find_assignment(attempt)
            .is_some_and(|tracked| !tracked.withdrawn && tracked.phase == DelegationPhase::Assigned);
        if is_match && let Some(tracked) = self.assignments.get_mut(&attempt.run) {
            tracked.phase = DelegationPhase::Journaling;
        }
        is_match
    }

    /// Records that a majority stored the run's journal entry, and allows the run to continue for `duration` from
    /// `now`, which includes the extra time for a failover. Returns `false` and removes the run if it was withdrawn in
    /// the meantime.
    pub fn handle_journaled(&mut self, run: RunId, duration: Duration, now: Duration) -> bool {
        let Some(tracked) = self.assignments.get_mut(&run) else { return false };
        if tracked.withdrawn {
            self.assignments.remove(&run);
            return false;
        }
        tracked.phase = DelegationPhase::Running(now);
        self.extend(run, duration, now);
        true
    }

    /// Removes a run that never started because its journal write failed.
    pub fn handle_journal_failure(&mut self, run: RunId) {
        self.assignments.remove(&run);
    }

    /// Takes over a previous leader's run (D7). The executor learns of this from the response to its poll.
    pub fn adopt(&mut self, assignment: Assignment, duration: Duration, now: Duration) -> bool {
        let run = assignment.run;
        if !self.assign(assignment) {
            return false;
        }
        self.assignments.entry(run).and_modify(|tracked| tracked.phase = DelegationPhase::Running(now));
        self.extend(run, duration, now);
        true
    }

    /// Responds to an executor's poll. Runs that may continue are extended to `duration` from `now`, which includes the
    /// extra time for a failover (D5).
    pub fn respond<'a>(
        &mut self,
        attempts: impl IntoIterator<Item = &'a RemoteAttempt>,
        duration: Duration,
        now: Duration,
    ) -> RunsResponse {
        let mut response = RunsResponse::default();
        for attempt in attempts {
            match self.find_assignment(attempt) {
                Some(TrackedAssignment { phase: DelegationPhase::Running(_), withdrawn: false, .. }) => {
                    self.extend(attempt.run, duration, now);
                    response.extended.push(attempt.run);
                }
                Some(TrackedAssignment { phase: DelegationPhase::Assigned | DelegationPhase::Journaling, .. }) => {
                    response.undecided.push(attempt.run);
                }
                Some(TrackedAssignment { phase: DelegationPhase::Running(_), .. }) | None => {}
            }
        }
        response
    }

    fn extend(&mut self, run: RunId, duration: Duration, now: Duration) {
        if let Some(TrackedAssignment { phase: DelegationPhase::Running(deadline), .. }) =
            self.assignments.get_mut(&run)
        {
            *deadline = (*deadline).max(now.saturating_add(duration));
        }
    }

    fn find_assignment(&self, remote: &RemoteAttempt) -> Option<&TrackedAssignment> {
        self.assignments.get(&remote.run).filter(
            |TrackedAssignment { assignment: Assignment { attempt, executor, boot, .. }, .. }| {
                *attempt == remote.number && *executor == remote.executor && *boot == remote.boot
            },
        )
    }

    /// Stops extending a run's lease. Returns `true` and removes the run if its journal write has not started.
    pub fn withdraw(&mut self, run: RunId) -> bool {
        let Some(tracked) = self.assignments.get_mut(&run) else { return false };
        tracked.withdrawn = true;
        if tracked.phase == DelegationPhase::Assigned {
            self.assignments.remove(&run);
            return true;
        }
        false
    }

    /// Handles the executor's report that all processes of an attempt have exited (D6). Returns whether the run belongs
    /// to this leader.
    pub fn handle_attempt_exit(&mut self, attempt: &RemoteAttempt) -> bool {
        let is_match = self.find_assignment(attempt).is_some();
        if is_match {
            self.assignments.remove(&attempt.run);
        }
        is_match
    }

    /// Handles a guardian's report that an executor process and all its runs have exited (D6). Returns those runs.
    pub fn handle_process_exit(&mut self, executor: &MemberId, boot: BootNonce) -> Vec<Assignment> {
        self.remove_where(|tracked| tracked.assignment.executor == *executor && tracked.assignment.boot == boot)
    }

    /// Removes and returns the runs that are guaranteed to have exited, because their deadline and the time to
    /// terminate them have passed (D6).
    pub fn take_expired(&mut self, now: Duration) -> Vec<Assignment> {
        let rules = self.rules;
        self.remove_where(|tracked| exit_deadline(tracked, rules).is_some_and(|deadline| deadline <= now))
    }

    fn remove_where(&mut self, has_exited: impl Fn(&TrackedAssignment) -> bool) -> Vec<Assignment> {
        let exited_runs: Vec<RunId> =
            self.assignments.iter().filter(|(_, tracked)| has_exited(tracked)).map(|(run, _)| *run).collect();
        exited_runs.iter().filter_map(|run| self.assignments.remove(run)).map(|tracked| tracked.assignment).collect()
    }

    /// Returns the earliest time by which a run is guaranteed to have exited, unless it is extended.
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.assignments.values().filter_map(|tracked| exit_deadline(tracked, self.rules)).min()
    }

    /// Whether the task has an active run.
    pub fn has_task(&self, task: &str) -> bool {
        self.assignments.values().any(|tracked| tracked.assignment.task == task)
    }

    /// Returns a run's assignment.
    pub fn assignment(&self, run: RunId) -> Option<&Assignment> {
        self.assignments.get(&run).map(|tracked| &tracked.assignment)
    }

    /// Returns the assigned runs that are not allowed to start yet.
    pub fn not_started(&self) -> impl Iterator<Item = &Assignment> {
        self.assignments
            .values()
            .filter(|tracked| !matches!(tracked.phase, DelegationPhase::Running(_)))
            .map(|tracked| &tracked.assignment)
    }

    /// Returns all delegated runs.
    pub fn all(&self) -> impl Iterator<Item = &Assignment> {
        self.assignments.values().map(|tracked| &tracked.assignment)
    }

    /// Discards all assignments at the end of the leadership term.
    pub fn clear(&mut self) {
        self.assignments.clear();
    }
}

/// Returns the time by which the run is guaranteed to have exited, unless it is extended.
fn exit_deadline(tracked: &TrackedAssignment, rules: DelegationRules) -> Option<Duration> {
    let DelegationPhase::Running(deadline) = tracked.phase else { return None };
    let wait = if rules.is_enabled(DelegationRule::WaitForDeadline) {
        tracked.assignment.termination_time
    } else {
        Duration::ZERO
    };
    if !rules.is_enabled(DelegationRule::WaitForDeadline) && tracked.withdrawn {
        return Some(Duration::ZERO);
    }
    Some(deadline.saturating_add(wait))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LASTS: Duration = Duration::from_secs(3);
    const W: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn assignment(task: &str, run: u128, boot: u8) -> Assignment {
        let executor = MemberId::new("a2").unwrap();
        let (task, run, boot) = (task.into(), RunId::from_u128(run), BootNonce([boot; 16]));
        Assignment { task, run, attempt: 1, executor, boot, termination_time: W }
    }

    /// Returns the attempt as its executor identifies it.
    fn named(it: &Assignment) -> RemoteAttempt {
        RemoteAttempt { run: it.run, number: it.attempt, executor: it.executor.clone(), boot: it.boot }
    }

    fn renew(delegations: &mut Delegations, it: &RemoteAttempt, now: Duration) -> bool {
        delegations.respond([it], LASTS, now).extended == [it.run]
    }

    fn begun() -> (Delegations, RemoteAttempt) {
        let (mut delegations, fw) = (Delegations::default(), assignment("fw", 1, 1));
        let it = named(&fw);
        assert!(delegations.assign(fw) && delegations.start_journaling(&it));
        let waits = RunsResponse { undecided: vec![it.run], ..RunsResponse::default() };
        assert_eq!(delegations.respond([&it], LASTS, at(99)), waits, "no authority before the journal has it");
        assert!(delegations.handle_journaled(it.run, LASTS, at(100)));
        (delegations, it)
    }

    #[test]
    fn a_task_has_one_assignment_at_a_time() {
        let (mut delegations, it) = begun();
        assert!(!delegations.assign(assignment("fw", 2, 1)));
        assert!(delegations.assign(assignment("other", 3, 1)));
        let other = RemoteAttempt { boot: BootNonce([9; 16]), ..it.clone() };
        assert!(!delegations.handle_attempt_exit(&other), "another process does not speak for it");
        let before = RemoteAttempt { number: 0, ..it.clone() };
        assert!(!delegations.handle_attempt_exit(&before), "a word about the attempt before comes late");
        assert!(delegations.has_task("fw") && delegations.handle_attempt_exit(&it));
        assert!(!delegations.handle_attempt_exit(&it) && !delegations.has_task("fw"));
        assert!(delegations.assign(assignment("fw", 2, 1)));
    }

    #[test]
    fn an_unresponsive_executor_times_out_after_its_lease_and_the_exit_wait() {
        let (mut delegations, it) = begun();
        assert!(renew(&mut delegations, &it, at(102)));
        assert_eq!(delegations.poll_timeout(), Some(at(115)));
        assert!(delegations.take_expired(at(114)).is_empty());
        assert_eq!(delegations.take_expired(at(115)).len(), 1);
        assert!(!renew(&mut delegations, &it, at(115)), "it comes back too late");
    }

    #[test]
    fn a_withdrawn_run_gets_no_further_lease() {
        let (mut delegations, it) = begun();
        assert!(!delegations.withdraw(it.run), "something of it may live");
        assert!(!renew(&mut delegations, &it, at(101)));
        assert_eq!(delegations.poll_timeout(), Some(at(113)));
        let other = assignment("other", 2, 1);
        assert!(delegations.assign(other.clone()) && delegations.withdraw(other.run), "nothing of it ever was");
        assert!(!delegations.start_journaling(&named(&other)));
        let third = assignment("third", 3, 1);
        assert!(delegations.assign(third.clone()) && delegations.start_journaling(&named(&third)));
        assert!(!delegations.withdraw(third.run), "it may be in the journal by now");
        assert!(!delegations.handle_journaled(third.run, LASTS, at(102)), "and gets no authority");
    }

    #[test]
    fn an_exit_notification_ends_only_the_runs_of_that_process() {
        let (mut delegations, _) = begun();
        let later = assignment("other", 2, 2);
        assert!(delegations.assign(later));
        let executor = MemberId::new("a2").unwrap();
        let over = delegations.handle_process_exit(&executor, BootNonce([1; 16]));
        assert_eq!(over.iter().map(|it| it.task.as_str()).collect::<Vec<_>>(), ["fw"]);
        assert_eq!(delegations.all().count(), 1);
    }
}
