//! The leader's side: which runs are delegated to which members, and how long each can go on at most.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::{BootNonce, MemberId};

use super::rules::{DelegationRule, DelegationRules};
use crate::task::{RunId, TaskName};

/// A run that another member executes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Assignment {
    /// The task.
    pub task: TaskName,
    /// The id of the run.
    pub run: RunId,
    /// The number of the attempt; all attempts of a run have the same id.
    pub attempt: u32,
    /// The executor.
    pub executor: MemberId,
    /// The process of the executor.
    pub boot: BootNonce,
    /// W: how long a run may outlive its authority (docs/protocol.md, "Runs and fencing").
    pub wait: Duration,
}

/// One attempt of a run, as named by the process that executes it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RemoteAttempt {
    /// The id of the run.
    pub run: RunId,
    /// The number of the attempt.
    pub number: u32,
    /// The executor.
    pub executor: MemberId,
    /// The process of the executor.
    pub boot: BootNonce,
}

/// The leader's answer about the runs of an executor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunsAnswer {
    /// These may go on. Other runs in the question may not.
    pub go_on: Vec<RunId>,
    /// These are being written to the journal: they are neither extended nor stopped.
    pub undecided: Vec<RunId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum DelegationPhase {
    /// Nothing of it is in the journal.
    Assigned,
    /// It is being written to the journal. It has no authority yet.
    Entering,
    /// Processes of it may be alive, at most until this time plus W, by the monotonic clock.
    Begun(Duration),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct TrackedAssignment {
    assignment: Assignment,
    step: DelegationPhase,
    /// It gets no more authority.
    withdrawn: bool,
}

/// The delegated runs of one leadership. Times are on the monotonic clock, as for a grantor (R12): slow is safe.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Delegations {
    rules: DelegationRules,
    held: BTreeMap<RunId, TrackedAssignment>,
}

impl Delegations {
    /// Without any runs.
    pub fn new(rules: DelegationRules) -> Self {
        Self { rules, held: BTreeMap::new() }
    }

    /// Delegates a run to a member. Returns false, and changes nothing, while another run of the task is not over (D6).
    pub fn assign(&mut self, assignment: Assignment) -> bool {
        if self.rules.keep(DelegationRule::OneAssignment) && self.has_task(&assignment.task) {
            return false;
        }
        self.held.insert(
            assignment.run,
            TrackedAssignment { assignment, step: DelegationPhase::Assigned, withdrawn: false },
        );
        true
    }

    /// Whether this attempt may now be written to the journal (D1). False: the run was withdrawn, is another process's,
    /// or is being written already.
    pub fn enter(&mut self, it: &RemoteAttempt) -> bool {
        let is_it = self.of(it).is_some_and(|held| !held.withdrawn && held.step == DelegationPhase::Assigned);
        if is_it && let Some(held) = self.held.get_mut(&it.run) {
            held.step = DelegationPhase::Entering;
        }
        is_it
    }

    /// The run is in the journal on a majority. Its executor gets authority and keep, which last for `lasts` from
    /// `now`. False: the run was withdrawn in the meantime, gets no authority, and is over.
    pub fn entered(&mut self, run: RunId, lasts: Duration, now: Duration) -> bool {
        let Some(held) = self.held.get_mut(&run) else { return false };
        if held.withdrawn {
            self.held.remove(&run);
            return false;
        }
        held.step = DelegationPhase::Begun(now);
        self.extend(run, lasts, now);
        true
    }

    /// The run gets no authority, because it could not be written to the journal. Nothing of it has begun.
    pub fn not_entered(&mut self, run: RunId) {
        self.held.remove(&run);
    }

    /// Takes over a run of a former leader (D7). The executor learns this from the answer to its question.
    pub fn adopt(&mut self, assignment: Assignment, lasts: Duration, now: Duration) -> bool {
        let run = assignment.run;
        if !self.assign(assignment) {
            return false;
        }
        self.held.entry(run).and_modify(|held| held.step = DelegationPhase::Begun(now));
        self.extend(run, lasts, now);
        true
    }

    /// Answers a process that asks about its runs. Runs that may go on have `lasts` (authority and keep) from `now`
    /// (D5).
    pub fn answer<'a>(
        &mut self,
        asked: impl IntoIterator<Item = &'a RemoteAttempt>,
        lasts: Duration,
        now: Duration,
    ) -> RunsAnswer {
        let mut answer = RunsAnswer::default();
        for it in asked {
            match self.of(it) {
                Some(TrackedAssignment { step: DelegationPhase::Begun(_), withdrawn: false, .. }) => {
                    self.extend(it.run, lasts, now);
                    answer.go_on.push(it.run);
                }
                Some(TrackedAssignment { step: DelegationPhase::Assigned | DelegationPhase::Entering, .. }) => {
                    answer.undecided.push(it.run);
                }
                Some(TrackedAssignment { step: DelegationPhase::Begun(_), .. }) | None => {}
            }
        }
        answer
    }

    fn extend(&mut self, run: RunId, lasts: Duration, now: Duration) {
        if let Some(TrackedAssignment { step: DelegationPhase::Begun(until), .. }) = self.held.get_mut(&run) {
            *until = (*until).max(now.saturating_add(lasts));
        }
    }

    fn of(&self, it: &RemoteAttempt) -> Option<&TrackedAssignment> {
        self.held.get(&it.run).filter(
            |TrackedAssignment { assignment: Assignment { attempt, executor, boot, .. }, .. }| {
                *attempt == it.number && *executor == it.executor && *boot == it.boot
            },
        )
    }

    /// The run gets no more authority. Returns true if nothing of it is in the journal or on the way there. Then it is
    /// over now.
    pub fn withdraw(&mut self, run: RunId) -> bool {
        let Some(held) = self.held.get_mut(&run) else { return false };
        held.withdrawn = true;
        if held.step == DelegationPhase::Assigned {
            self.held.remove(&run);
            return true;
        }
        false
    }

    /// The executor reports that nothing of this attempt is left (D6). Returns whether the run belongs to this leader.
    pub fn ended(&mut self, it: &RemoteAttempt) -> bool {
        let is_it = self.of(it).is_some();
        if is_it {
            self.held.remove(&it.run);
        }
        is_it
    }

    /// Nothing of this process and its runs is left, its guardian says (D6). Returns the runs that are over now.
    pub fn process_ended(&mut self, executor: &MemberId, boot: BootNonce) -> Vec<Assignment> {
        self.take(|held| held.assignment.executor == *executor && held.assignment.boot == boot)
    }

    /// Removes and returns the runs that are over because their authority and W have passed (D6).
    pub fn take_over(&mut self, now: Duration) -> Vec<Assignment> {
        let rules = self.rules;
        self.take(|held| surely_over(held, rules).is_some_and(|over| over <= now))
    }

    fn take(&mut self, is_over: impl Fn(&TrackedAssignment) -> bool) -> Vec<Assignment> {
        let over: Vec<RunId> = self.held.iter().filter(|(_, held)| is_over(held)).map(|(run, _)| *run).collect();
        over.iter().filter_map(|run| self.held.remove(run)).map(|held| held.assignment).collect()
    }

    /// When the next run is over in this way.
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.held.values().filter_map(|held| surely_over(held, self.rules)).min()
    }

    /// Whether a run of this task is not over.
    pub fn has_task(&self, task: &str) -> bool {
        self.held.values().any(|held| held.assignment.task == task)
    }

    /// The executor of a run.
    pub fn executor(&self, run: RunId) -> Option<&Assignment> {
        self.held.get(&run).map(|held| &held.assignment)
    }

    /// Runs that have no authority yet.
    pub fn not_begun(&self) -> impl Iterator<Item = &Assignment> {
        self.held.values().filter(|held| !matches!(held.step, DelegationPhase::Begun(_))).map(|held| &held.assignment)
    }

    /// All delegated runs.
    pub fn all(&self) -> impl Iterator<Item = &Assignment> {
        self.held.values().map(|held| &held.assignment)
    }

    /// The leadership is over: nothing here counts any more.
    pub fn clear(&mut self) {
        self.held.clear();
    }
}

/// When nothing of the run can be alive any more, if no answer extends it.
fn surely_over(held: &TrackedAssignment, rules: DelegationRules) -> Option<Duration> {
    let DelegationPhase::Begun(until) = held.step else { return None };
    let wait = if rules.keep(DelegationRule::WaitForAuthority) { held.assignment.wait } else { Duration::ZERO };
    if !rules.keep(DelegationRule::WaitForAuthority) && held.withdrawn {
        return Some(Duration::ZERO);
    }
    Some(until.saturating_add(wait))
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
        Assignment { task, run, attempt: 1, executor, boot, wait: W }
    }

    /// The attempt, as its executor names it.
    fn named(it: &Assignment) -> RemoteAttempt {
        RemoteAttempt { run: it.run, number: it.attempt, executor: it.executor.clone(), boot: it.boot }
    }

    fn renew(delegations: &mut Delegations, it: &RemoteAttempt, now: Duration) -> bool {
        delegations.answer([it], LASTS, now).go_on == [it.run]
    }

    fn begun() -> (Delegations, RemoteAttempt) {
        let (mut delegations, fw) = (Delegations::default(), assignment("fw", 1, 1));
        let it = named(&fw);
        assert!(delegations.assign(fw) && delegations.enter(&it));
        let waits = RunsAnswer { undecided: vec![it.run], ..RunsAnswer::default() };
        assert_eq!(delegations.answer([&it], LASTS, at(99)), waits, "no authority before the journal has it");
        assert!(delegations.entered(it.run, LASTS, at(100)));
        (delegations, it)
    }

    #[test]
    fn a_task_has_one_assignment_at_a_time() {
        let (mut delegations, it) = begun();
        assert!(!delegations.assign(assignment("fw", 2, 1)));
        assert!(delegations.assign(assignment("other", 3, 1)));
        let other = RemoteAttempt { boot: BootNonce([9; 16]), ..it.clone() };
        assert!(!delegations.ended(&other), "another process does not speak for it");
        let before = RemoteAttempt { number: 0, ..it.clone() };
        assert!(!delegations.ended(&before), "a word about the attempt before comes late");
        assert!(delegations.has_task("fw") && delegations.ended(&it));
        assert!(!delegations.ended(&it) && !delegations.has_task("fw"));
        assert!(delegations.assign(assignment("fw", 2, 1)));
    }

    #[test]
    fn a_silent_executor_is_waited_for_until_its_authority_and_w_have_passed() {
        let (mut delegations, it) = begun();
        assert!(renew(&mut delegations, &it, at(102)));
        assert_eq!(delegations.poll_timeout(), Some(at(115)));
        assert!(delegations.take_over(at(114)).is_empty());
        assert_eq!(delegations.take_over(at(115)).len(), 1);
        assert!(!renew(&mut delegations, &it, at(115)), "it comes back too late");
    }

    #[test]
    fn a_withdrawn_run_gets_no_more_authority() {
        let (mut delegations, it) = begun();
        assert!(!delegations.withdraw(it.run), "something of it may live");
        assert!(!renew(&mut delegations, &it, at(101)));
        assert_eq!(delegations.poll_timeout(), Some(at(113)));
        let other = assignment("other", 2, 1);
        assert!(delegations.assign(other.clone()) && delegations.withdraw(other.run), "nothing of it ever was");
        assert!(!delegations.enter(&named(&other)));
        let third = assignment("third", 3, 1);
        assert!(delegations.assign(third.clone()) && delegations.enter(&named(&third)));
        assert!(!delegations.withdraw(third.run), "it may be in the journal by now");
        assert!(!delegations.entered(third.run, LASTS, at(102)), "and gets no authority");
    }

    #[test]
    fn a_death_notice_ends_only_the_runs_of_its_process() {
        let (mut delegations, _) = begun();
        let later = assignment("other", 2, 2);
        assert!(delegations.assign(later));
        let executor = MemberId::new("a2").unwrap();
        let over = delegations.process_ended(&executor, BootNonce([1; 16]));
        assert_eq!(over.iter().map(|it| it.task.as_str()).collect::<Vec<_>>(), ["fw"]);
        assert_eq!(delegations.all().count(), 1);
    }
}
