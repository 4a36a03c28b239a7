//! The journal of runs: a majority has the start of a run before it starts, and its end afterwards.
//!
//! Each task has one register, `run/<task>`. It is also the task's fence: its epoch never falls (I8), because only
//! leaders write it, each under a newer epoch. A new leader reads it to learn which runs were active
//! (docs/protocol.md, "Runs and fencing").

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use quorate_proto::{BootNonce, Epoch, MemberId};
use serde::{Deserialize, Serialize};

use crate::cluster::leadership::Released;
use crate::extensible::{self, UnknownFields, is_default};
use crate::records::{self, Undecodable, Values};
use crate::task::{Outcome, RunId, TaskName, Trigger};

/// Clock bound ρ, as in `cluster::leadership`.
const RATE_BOUND: f64 = 0.01;
/// Time for killing and reaping processes after the grace.
const KILL_LATENCY: Duration = Duration::from_secs(1);

/// Stands for the trigger of a run whose task was deleted.
const OF_DELETED_TASK: &str = "deleted";

/// The newest run of a task. The record is [`extensible`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// The fencing token: epoch and run.
    pub epoch: Epoch,
    /// The run.
    pub run: RunId,
    /// The agent that runs it.
    pub agent: MemberId,
    /// SIGINT to SIGKILL, in milliseconds.
    pub grace_ms: u64,
    /// The run is over.
    pub finished: bool,
    /// It was stopped before its own end, so it is unknown what it did.
    pub interrupted: bool,
    /// Its process, if it was delegated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub placed: Option<Placed>,
    /// Its start, if its leader stored that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub begun: Option<Begun>,
    /// The number of its revision. Earlier releases store it only for a delegated run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Option<u64>,
    /// The targets that it holds until it is over.
    #[serde(default, skip_serializing_if = "is_default")]
    pub targets: BTreeSet<String>,
    /// Its inputs, if it was delegated. They are in a register of their own, because the entry is not encrypted.
    #[serde(skip)]
    pub inputs: Option<RunInputs>,
    /// The fields of a later release.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl JournalEntry {
    /// A run that has not ended.
    pub fn new(epoch: Epoch, run: RunId, agent: MemberId, grace_ms: u64) -> Self {
        Self {
            epoch,
            run,
            agent,
            grace_ms,
            finished: false,
            interrupted: false,
            placed: None,
            begun: None,
            revision: None,
            targets: BTreeSet::new(),
            inputs: None,
            unknown: UnknownFields::default(),
        }
    }

    /// The entry after the end of its run.
    #[must_use]
    pub fn ended(self, interrupted: bool) -> Self {
        Self { finished: true, interrupted, ..self }
    }

    /// Whether it was stopped, or nobody saw its end.
    pub fn is_interrupted(&self) -> bool {
        !self.finished || self.interrupted
    }

    /// A new task gets the name of this run's deleted task. No leader repeats or adopts the run.
    pub fn disown(&mut self) {
        self.begun = Some(Begun { trigger: OF_DELETED_TASK.to_owned(), at: 0, only_looks: true });
    }

    /// See [`Self::disown`].
    pub fn is_of_deleted_task(&self) -> bool {
        self.begun.as_ref().is_some_and(|begun| begun.trigger == OF_DELETED_TASK)
    }

    /// Whether the run applies or destroys.
    pub fn changes_resources(&self) -> bool {
        self.begun.as_ref().is_none_or(|it| !it.only_looks || Trigger::parse(&it.trigger) == Some(Trigger::Destroy))
    }

    /// Whether it only checks or plans.
    pub fn only_looks(&self) -> bool {
        self.begun.as_ref().is_some_and(|begun| begun.only_looks)
    }
}

/// Where a delegated run is executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placed {
    /// The process of the member.
    pub boot: BootNonce,
    /// How long the run can continue after its leader has stopped acting, in milliseconds (`delegation`, D4).
    pub outlives_ms: u64,
}

/// The start of a run, for a leader that finds the run interrupted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begun {
    /// The trigger, as in the event of the run.
    pub trigger: String,
    /// The start, in microseconds since 1970.
    pub at: i64,
    /// The run does not apply the inputs, so the next leader does not run the task because of it.
    pub only_looks: bool,
}

/// The inputs of a run, for a leader that adopts it. The record is [`extensible`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunInputs {
    /// The run. If the journal has another one, this record is outdated.
    pub run: RunId,
    /// 0, or the number of the retry. Each attempt has the newest inputs.
    pub attempt: u32,
    /// [`Inputs::hash`](crate::task::Inputs::hash)
    #[serde(with = "extensible::bytes")]
    pub hash: [u8; 32],
    /// The hashed names of its instances, for the guards of a leader that adopts the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<BTreeSet<u64>>,
    /// The fields of a later release.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl RunInputs {
    /// The record of one attempt.
    pub fn new(run: RunId, attempt: u32, hash: [u8; 32]) -> Self {
        Self { run, attempt, hash, instances: None, unknown: UnknownFields::default() }
    }
}

/// Processes whose guardian has said that nothing of their runs is left.
pub type EndedProcesses = BTreeSet<(MemberId, BootNonce)>;

/// The journal as a new leader finds it, by task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Journal(pub BTreeMap<TaskName, JournalEntry>);

impl Journal {
    /// The entries among these values that can be decoded.
    pub fn read(values: &Values) -> Self {
        records::journal::read(values, &mut Undecodable::new())
    }
}

/// A run of a former leader that may still be alive: its task waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfinished {
    /// The task.
    pub task: TaskName,
    /// The longest time that it may still be alive: W (docs/protocol.md, "Runs and fencing").
    pub wait: Duration,
    /// A text for people.
    pub text: String,
}

/// The outcome to report, after the end of a run was journalled or could not be.
pub fn outcome(outcome: Outcome, journalled: Result<(), impl Display>) -> Outcome {
    match (journalled, outcome) {
        (Ok(()), outcome) => outcome,
        // No majority knows that the run is done. The next leader will run it again, so it is not reported as done.
        (Err(error), stopped) => match stopped {
            Outcome::Interrupted(_) | Outcome::Cancelled(_) => stopped,
            _ => Outcome::Interrupted(error.to_string()),
        },
    }
}

/// W: how long a run with this grace may outlive its authority (docs/protocol.md, "Runs and fencing").
pub fn wait(grace: Duration) -> Duration {
    grace.mul_f64((1.0 + RATE_BOUND) / (1.0 - RATE_BOUND)) + KILL_LATENCY
}

/// Whether a run was probably killed, if its guardian reports its end so long after it was told to stop. The leader hears of
/// that stop a little late.
pub fn has_used_up(grace: Duration, took: Duration) -> bool {
    took + (grace / 4).min(KILL_LATENCY) >= grace
}

/// The runs that may still be alive at the start of the leadership `epoch`.
///
/// A run is over if its agent (or the guardian) released its epoch, because a release is sent only when nothing runs. A
/// release of the same epoch by another agent says nothing, because that agent only claimed the epoch in vain. So a
/// release says nothing about a delegated run either. Such a run is over when its process is among the `ended`.
///
/// `over_for`: how long the authority of an epoch has been over. This time counts as part of the wait, also if it
/// passed under other leaders. Otherwise interrupted tasks would never run again while the leader changes often.
pub fn unfinished(
    journal: &Journal,
    released: &Released,
    ended: &EndedProcesses,
    epoch: Epoch,
    over_for: impl Fn(Epoch) -> Duration,
) -> Vec<Unfinished> {
    let open = journal.0.iter().filter(|(_, run)| !run.finished && run.epoch < epoch);
    let unfinished = open.filter_map(|(task, e)| {
        let wait = wait(Duration::from_millis(e.grace_ms));
        let (wait, what) = match &e.placed {
            Some(placed) if ended.contains(&(e.agent.clone(), placed.boot)) => return None,
            Some(placed) => (wait + Duration::from_millis(placed.outlives_ms), "run"),
            None if released.contains(&(e.epoch, e.agent.clone())) => return None,
            None => (wait, "interrupted run"),
        };
        let wait = wait.checked_sub(over_for(e.epoch)).filter(|left| !left.is_zero())?;
        let text = format!("waiting for the {what} of {} (epoch {})", e.agent, e.epoch);
        Some(Unfinished { task: task.clone(), wait, text })
    });
    unfinished.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::RUN;

    fn entered(epoch: u64, finished: bool) -> JournalEntry {
        let agent = MemberId::new("a1").unwrap();
        JournalEntry { finished, ..JournalEntry::new(Epoch(epoch), RunId::from_bytes([7; 16]), agent, 10_000) }
    }

    fn read<const N: usize>(entries: [quorate_proto::message::Entry; N]) -> Journal {
        Journal::read(&entries.into_iter().map(|entry| (entry.key, entry.value.unwrap())).collect())
    }

    fn journal(epoch: u64, finished: bool) -> Journal {
        read([RUN.put("fw", &entered(epoch, finished))])
    }

    fn placed() -> Journal {
        let placed = Placed { boot: BootNonce([3; 16]), outlives_ms: 2_500 };
        read([RUN.put("fw", &JournalEntry { placed: Some(placed), ..entered(6, false) })])
    }

    fn released(by: &[(u64, &str)]) -> Released {
        by.iter().map(|(epoch, agent)| (Epoch(*epoch), MemberId::new(*agent).unwrap())).collect()
    }

    fn found(journal: &Journal, by: &[(u64, &str)], ended: &[u8]) -> Vec<Unfinished> {
        let ended = ended.iter().map(|boot| (MemberId::new("a1").unwrap(), BootNonce([*boot; 16]))).collect();
        unfinished(journal, &released(by), &ended, Epoch(7), |_| Duration::ZERO)
    }

    #[test]
    fn the_time_that_passed_under_other_leaders_counts() {
        let waits = |seconds| {
            let over_for = |epoch| if epoch == Epoch(6) { Duration::from_secs(seconds) } else { Duration::ZERO };
            let found = unfinished(&journal(6, false), &Released::new(), &EndedProcesses::new(), Epoch(9), over_for);
            found.first().map(|unfinished| unfinished.wait.as_secs())
        };
        assert_eq!((waits(0), waits(8), waits(11), waits(12)), (Some(11), Some(3), Some(0), None));
    }

    #[test]
    fn a_run_in_flight_is_waited_for_until_it_is_surely_over() {
        let found = found(&journal(6, false), &[], &[]);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].task, "fw");
        assert!(found[0].wait > Duration::from_secs(11) && found[0].wait < Duration::from_secs(12));
        assert_eq!(found[0].text, "waiting for the interrupted run of a1 (epoch 6)");
    }

    #[test]
    fn a_finished_or_released_run_is_not_waited_for() {
        assert!(found(&journal(6, true), &[], &[]).is_empty());
        assert!(found(&journal(6, false), &[(6, "a1")], &[]).is_empty());
        assert_eq!(found(&journal(6, false), &[(5, "a1"), (9, "a1")], &[3]).len(), 1);
    }

    #[test]
    fn a_losing_claimant_does_not_release_the_runs_of_its_epoch() {
        assert_eq!(found(&journal(6, false), &[(6, "a2")], &[]).len(), 1);
        // The executor may be the loser. It released its claim, not the run that it executes for the winner.
        assert_eq!(found(&placed(), &[(6, "a1")], &[]).len(), 1);
    }

    #[test]
    fn a_run_made_for_another_leader_may_live_longer_and_is_over_when_its_process_is() {
        let waits = found(&placed(), &[], &[4]);
        assert!(waits[0].wait > Duration::from_millis(13_500) && waits[0].wait < Duration::from_secs(15), "{waits:?}");
        assert!(found(&placed(), &[], &[3]).is_empty());
    }

    #[test]
    fn an_unreadable_entry_is_no_run() {
        let odd = Journal::read(&Values::from([("run/x".to_owned(), vec![1, 2])]));
        assert!(found(&odd, &[], &[]).is_empty());
    }
}
