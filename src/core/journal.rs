//! The run journal. A majority records each run before it starts, and again after it finishes.
//!
//! Each task has one register, `run/<task>`, which also fences the task: only leaders write it, each in a higher epoch,
//! so its epoch never decreases (I8). A new leader reads the journal to find the runs that were active
//! (docs/internals/protocol.md, "Runs and fencing").

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use quorate_proto::{BootNonce, Epoch, MemberId};
use serde::{Deserialize, Serialize};

use crate::cluster::leadership::ReleasedEpochs;
use crate::extensible::{self, UnknownFields, is_default};
use crate::records::{self, Undecodable, Values};
use crate::task::{Outcome, RunId, TaskName, Trigger};

/// The maximum relative clock drift, ρ, as in `cluster::leadership`.
const CLOCK_DRIFT_BOUND: f64 = 0.01;
/// Time allowed for killing and reaping processes after the grace period.
const KILL_LATENCY: Duration = Duration::from_secs(1);

/// The placeholder trigger for a run whose task was deleted.
const DELETED_TASK_TRIGGER: &str = "deleted";

/// A task's latest run. The record is [`extensible`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// The run's epoch, which forms the fencing token together with the run ID.
    pub epoch: Epoch,
    /// The run ID.
    pub run: RunId,
    /// The agent that executes the run.
    pub agent: MemberId,
    /// The grace period between SIGINT and SIGKILL, in milliseconds.
    pub grace_ms: u64,
    /// Whether the run has finished.
    pub finished: bool,
    /// Whether the run was stopped early, which leaves its effect unknown.
    pub interrupted: bool,
    /// The executor process, if the run was delegated.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "placed")]
    pub placement: Option<RunPlacement>,
    /// When and why the run started, if the leader recorded it.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "begun")]
    pub start: Option<JournalStart>,
    /// The run's revision number. Earlier releases store it only for delegated runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Option<u64>,
    /// The targets that the run holds until it finishes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub targets: BTreeSet<String>,
    /// The inputs of a delegated run. Stored in a separate register, because the journal entry is not encrypted.
    #[serde(skip)]
    pub inputs: Option<RunInputs>,
    /// Fields written by a later release.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl JournalEntry {
    /// Creates the entry for an unfinished run.
    pub fn new(epoch: Epoch, run: RunId, agent: MemberId, grace_ms: u64) -> Self {
        Self {
            epoch,
            run,
            agent,
            grace_ms,
            finished: false,
            interrupted: false,
            placement: None,
            start: None,
            revision: None,
            targets: BTreeSet::new(),
            inputs: None,
            unknown: UnknownFields::default(),
        }
    }

    /// Marks the run as finished.
    #[must_use]
    pub fn into_finished(self, interrupted: bool) -> Self {
        Self { finished: true, interrupted, ..self }
    }

    /// Whether the run was stopped early or has no recorded completion.
    pub fn is_interrupted(&self) -> bool {
        !self.finished || self.interrupted
    }

    /// Detaches the run from its task name, so that no leader repeats or continues it. Used when a new task reuses a
    /// deleted task's name.
    pub fn mark_task_deleted(&mut self) {
        self.start = Some(JournalStart { trigger: DELETED_TASK_TRIGGER.to_owned(), at: 0, is_non_applying: true });
    }

    /// Whether the run belongs to a deleted task. See [`Self::mark_task_deleted`].
    pub fn belongs_to_deleted_task(&self) -> bool {
        self.start.as_ref().is_some_and(|start| start.trigger == DELETED_TASK_TRIGGER)
    }

    /// Whether the run applies or destroys.
    pub fn changes_resources(&self) -> bool {
        self.start
            .as_ref()
            .is_none_or(|it| !it.is_non_applying || Trigger::parse(&it.trigger) == Some(Trigger::Destroy))
    }

    /// Whether the run only checks or plans.
    pub fn is_non_applying(&self) -> bool {
        self.start.as_ref().is_some_and(|start| start.is_non_applying)
    }
}

/// Where a delegated run is executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPlacement {
    /// Identifies the executor's process.
    pub boot: BootNonce,
    /// How long the run can continue after its leader has stopped acting, in milliseconds (`delegation`, D4).
    #[serde(rename = "outlives_ms")]
    pub max_overrun_ms: u64,
}

/// When and why a run started, for use by a leader that finds it interrupted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalStart {
    /// The trigger, as in the run's event.
    pub trigger: String,
    /// The start time, in Unix microseconds.
    pub at: i64,
    /// Whether the run does not apply the inputs, in which case the next leader does not rerun the task for it.
    #[serde(rename = "only_looks")]
    pub is_non_applying: bool,
}

/// The inputs of a run, for a new leader that takes it over. The record is [`extensible`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunInputs {
    /// The run ID. This record is stale if the journal has a different run.
    pub run: RunId,
    /// The retry number, or 0 for the first attempt. Each attempt uses the latest inputs.
    pub attempt: u32,
    /// [`Inputs::hash`](crate::task::Inputs::hash)
    #[serde(with = "extensible::bytes")]
    pub hash: [u8; 32],
    /// The hashed instance names, which a new leader needs to evaluate guards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<BTreeSet<u64>>,
    /// Fields written by a later release.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl RunInputs {
    /// Creates the record for one attempt.
    pub fn new(run: RunId, attempt: u32, hash: [u8; 32]) -> Self {
        Self { run, attempt, hash, instances: None, unknown: UnknownFields::default() }
    }
}

/// Agent processes whose guardian reported that all their runs have exited.
pub type ExitedProcesses = BTreeSet<(MemberId, BootNonce)>;

/// The journal entries that a new leader loads, keyed by task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Journal(pub BTreeMap<TaskName, JournalEntry>);

impl Journal {
    /// Reads the journal from `values`, skipping entries that cannot be decoded.
    pub fn read(values: &Values) -> Self {
        records::journal::read(values, &mut Undecodable::new())
    }
}

/// A previous leader's run that may still be alive, and therefore blocks its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedRun {
    /// The blocked task.
    pub task: TaskName,
    /// The maximum time that the run may still be alive: W (docs/internals/protocol.md, "Runs and fencing").
    pub wait: Duration,
    /// A human-readable reason for the wait.
    pub text: String,
}

/// Returns the outcome to report, given the result of journaling the run's completion.
pub fn outcome(outcome: Outcome, journal_result: Result<(), impl Display>) -> Outcome {
    match (journal_result, outcome) {
        (Ok(()), outcome) => outcome,
        // The completion did not reach a majority. The next leader will repeat the run, so it is not reported as done.
        (Err(error), unjournaled) => match unjournaled {
            Outcome::Interrupted(_) | Outcome::Cancelled(_) => unjournaled,
            _ => Outcome::Interrupted(error.to_string()),
        },
    }
}

/// Returns how long a run with this grace period may take to exit after its deadline (W in docs/internals/protocol.md,
/// "Runs and fencing").
pub fn termination_time(grace: Duration) -> Duration {
    grace.mul_f64((1.0 + CLOCK_DRIFT_BOUND) / (1.0 - CLOCK_DRIFT_BOUND)) + KILL_LATENCY
}

/// Whether a run was probably killed, given that its guardian reported the exit `elapsed` after the stop signal. Allows
/// for the leader learning of the signal slightly late.
pub fn exhausted_grace(grace: Duration, elapsed: Duration) -> bool {
    elapsed + (grace / 4).min(KILL_LATENCY) >= grace
}

/// Returns the runs that may still be alive when the leadership term of `epoch` starts.
///
/// A run has exited if its agent or guardian released the run's epoch, because a release is sent only when nothing is
/// running. A release of the same epoch by another agent proves nothing, because that agent's claim merely failed. For
/// the same reason, a release proves nothing about a delegated run, which has exited once its process is in
/// `exited_processes`.
///
/// `time_since_superseded` returns how long ago an epoch's authority expired. That time is deducted from the wait, even
/// if it elapsed under other leaders. Otherwise, frequent leader changes could block interrupted tasks forever.
pub fn unfinished_runs(
    journal: &Journal,
    released: &ReleasedEpochs,
    exited_processes: &ExitedProcesses,
    epoch: Epoch,
    time_since_superseded: impl Fn(Epoch) -> Duration,
) -> Vec<UnfinishedRun> {
    let open_entries = journal.0.iter().filter(|(_, run)| !run.finished && run.epoch < epoch);
    let unfinished = open_entries.filter_map(|(task, entry)| {
        let wait = termination_time(Duration::from_millis(entry.grace_ms));
        let (wait, label) = match &entry.placement {
            Some(placement) if exited_processes.contains(&(entry.agent.clone(), placement.boot)) => return None,
            Some(placement) => (wait + Duration::from_millis(placement.max_overrun_ms), "run"),
            None if released.contains(&(entry.epoch, entry.agent.clone())) => return None,
            None => (wait, "interrupted run"),
        };
        let wait = wait.checked_sub(time_since_superseded(entry.epoch)).filter(|remaining| !remaining.is_zero())?;
        let text = format!("waiting for the {label} of {} (epoch {})", entry.agent, entry.epoch);
        Some(UnfinishedRun { task: task.clone(), wait, text })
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
        let placement = RunPlacement { boot: BootNonce([3; 16]), max_overrun_ms: 2_500 };
        read([RUN.put("fw", &JournalEntry { placement: Some(placement), ..entered(6, false) })])
    }

    fn released(by: &[(u64, &str)]) -> ReleasedEpochs {
        by.iter().map(|(epoch, agent)| (Epoch(*epoch), MemberId::new(*agent).unwrap())).collect()
    }

    fn found(journal: &Journal, by: &[(u64, &str)], ended: &[u8]) -> Vec<UnfinishedRun> {
        let ended = ended.iter().map(|boot| (MemberId::new("a1").unwrap(), BootNonce([*boot; 16]))).collect();
        unfinished_runs(journal, &released(by), &ended, Epoch(7), |_| Duration::ZERO)
    }

    #[test]
    fn time_elapsed_under_other_leaders_reduces_the_wait() {
        let waits = |seconds| {
            let over_for = |epoch| if epoch == Epoch(6) { Duration::from_secs(seconds) } else { Duration::ZERO };
            let found = unfinished_runs(
                &journal(6, false),
                &ReleasedEpochs::new(),
                &ExitedProcesses::new(),
                Epoch(9),
                over_for,
            );
            found.first().map(|unfinished| unfinished.wait.as_secs())
        };
        assert_eq!((waits(0), waits(8), waits(11), waits(12)), (Some(11), Some(3), Some(0), None));
    }

    #[test]
    fn the_wait_for_an_in_flight_run_lasts_until_it_is_guaranteed_to_have_exited() {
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
        // The executor may have lost the election. It released its claim, not the run that it executes for the winner.
        assert_eq!(found(&placed(), &[(6, "a1")], &[]).len(), 1);
    }

    #[test]
    fn a_delegated_run_has_a_longer_wait_that_ends_when_its_executor_exits() {
        let waits = found(&placed(), &[], &[4]);
        assert!(waits[0].wait > Duration::from_millis(13_500) && waits[0].wait < Duration::from_secs(15), "{waits:?}");
        assert!(found(&placed(), &[], &[3]).is_empty());
    }

    #[test]
    fn an_unreadable_journal_entry_is_ignored() {
        let odd = Journal::read(&Values::from([("run/x".to_owned(), vec![1, 2])]));
        assert!(found(&odd, &[], &[]).is_empty());
    }
}
