//! The runs on this agent whose exit a leader may not know (docs/internals/protocol.md, "Exit reports").
//!
//! A run becomes *detached* when its leader loses the lease or stops confirming it. The agent then reports the run
//! until a leader acknowledges its exit. That leader can stop waiting for the run, have it killed, or rerun the task if
//! the run outlived a later apply.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::Epoch;
use quorate_proto::bincode_derive::{Decode, Encode};

use crate::cluster::{Now, RunSuccess};
use crate::task::{RunId, TaskName};

/// The interval between two reports.
pub const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// An agent's report to the leader about one detached run.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct DetachedRun {
    /// The task that the run belongs to.
    pub task: TaskName,
    /// The run ID.
    pub run: RunId,
    /// The epoch in which the run started.
    pub epoch: Epoch,
    /// `None` while the run may still have a live process, or Terraform state to deliver.
    pub exit: Option<Exit>,
}

/// How a detached run exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Exit {
    /// The time since the run's last process exited, or `None` if it never started one. A stopped clock makes this too
    /// short, which at worst repeats a run.
    pub time_since_exit: Option<Duration>,
    /// Whether the run is a scheduled command that succeeded (O16).
    pub has_succeeded: bool,
    /// The request that the scheduled command served.
    pub ticket: Option<u64>,
}

/// Whether an attempt's completion is recorded in the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// A majority has stored the completion.
    Stored,
    /// A leader may still be waiting for the attempt. Contains the success record of a scheduled command, if any.
    Missing(Option<RunSuccess>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExitStage {
    Attached,
    Detached,
    Ended(Option<RunSuccess>),
}

#[derive(Debug)]
struct TrackedAttempt {
    task: TaskName,
    attempt: u32,
    epoch: Epoch,
    stage: ExitStage,
    last_exit: Option<Now>,
    /// How many of the run's unsaved states and holds have not reached a leader.
    undelivered: usize,
    has_lost_nothing: bool,
}

/// Tracks local attempts from their start until a leader knows that they finished.
#[derive(Debug, Default)]
pub struct ExitTracker {
    runs: BTreeMap<RunId, TrackedAttempt>,
}

impl ExitTracker {
    /// Tracks an attempt that this agent is about to execute.
    pub fn begin(&mut self, task: &TaskName, run: RunId, attempt: u32, epoch: Epoch) {
        let tracked = TrackedAttempt {
            task: task.clone(),
            attempt,
            epoch,
            stage: ExitStage::Attached,
            last_exit: None,
            undelivered: 0,
            has_lost_nothing: false,
        };
        self.runs.insert(run, tracked);
    }

    /// Records when one of the run's processes exited.
    pub fn record_exit(&mut self, run: RunId, exited_at: Now) {
        self.runs.entry(run).and_modify(|it| it.last_exit = Some(exited_at));
    }

    /// Records that the attempt changed nothing or saved its state, which a leader that stopped waiting cannot know.
    pub fn record_nothing_lost(&mut self, run: RunId) {
        self.runs.entry(run).and_modify(|it| it.has_lost_nothing = true);
    }

    /// Starts to report the runs that have lost their leader.
    pub fn detach(&mut self, is_detached: impl Fn(RunId) -> bool) {
        for (run, tracked) in &mut self.runs {
            if tracked.stage == ExitStage::Attached && is_detached(*run) {
                tracked.stage = ExitStage::Detached;
            }
        }
    }

    /// Records that an attempt has finished and will start no more processes.
    pub fn end(&mut self, run: RunId, attempt: u32, receipt: Receipt) {
        // A retry can start before the previous attempt's result is committed.
        let Some(tracked) = self.runs.get_mut(&run).filter(|it| it.attempt == attempt) else { return };
        match receipt {
            Receipt::Stored => drop(self.runs.remove(&run)),
            Receipt::Missing(success) => tracked.stage = ExitStage::Ended(success),
        }
    }

    /// Delays reporting a run's exit until [`Self::end_delivery`], while its unsaved Terraform state or hold is sent to
    /// the leader. Otherwise, the next run would start without that state and create its resources again.
    pub fn begin_delivery(&mut self, run: RunId) {
        self.runs.entry(run).and_modify(|it| it.undelivered += 1);
    }

    /// Records that a leader responded to one of the run's unsaved states or holds.
    pub fn end_delivery(&mut self, run: RunId) {
        self.runs.entry(run).and_modify(|it| it.undelivered = it.undelivered.saturating_sub(1));
    }

    /// Returns the runs that still have an unsaved state or hold to send to a leader.
    pub fn runs_with_pending_delivery(&self) -> BTreeSet<RunId> {
        self.runs.iter().filter(|(_, it)| it.undelivered > 0).map(|(run, _)| *run).collect_set()
    }

    /// Returns the next report, which is empty if there is nothing to send.
    pub fn report(&self, now: Now) -> Vec<DetachedRun> {
        let detached = self.runs.iter().filter(|(_, it)| it.stage != ExitStage::Attached);
        detached
            .map(|(run, it)| DetachedRun { task: it.task.clone(), run: *run, epoch: it.epoch, exit: it.exit(now) })
            .collect()
    }

    /// Stops tracking the exits in a report that a leader acknowledged. Returns the runs whose lost-apply warning must be
    /// withdrawn, now that no leader can place one anymore.
    pub fn acknowledge(&mut self, report: &[DetachedRun]) -> Vec<(TaskName, RunId)> {
        let exited: BTreeSet<RunId> = report.iter().filter(|it| it.exit.is_some()).map(|it| it.run).collect_set();
        let ended = self.runs.extract_if(.., |run, it| exited.contains(run) && matches!(it.stage, ExitStage::Ended(_)));
        ended.filter(|(_, it)| it.has_lost_nothing).map(|(run, it)| (it.task, run)).collect()
    }
}

impl TrackedAttempt {
    fn exit(&self, now: Now) -> Option<Exit> {
        let ExitStage::Ended(success) = self.stage else { return None };
        (self.undelivered == 0).then(|| Exit {
            time_since_exit: self.last_exit.map(|exited_at| now.since(exited_at)),
            has_succeeded: success.is_some(),
            ticket: success.and_then(|it| it.ticket),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { mono: Duration::from_secs(seconds), boot: Duration::from_secs(seconds) }
    }

    fn running() -> (ExitTracker, RunId) {
        let (mut exits, run) = (ExitTracker::default(), RunId::from_u128(1));
        exits.begin(&"pool".into(), run, 0, Epoch(3));
        (exits, run)
    }

    #[test]
    fn a_run_whose_end_is_stored_is_never_reported() {
        let (mut exits, run) = running();
        assert_eq!(exits.report(at(1)), []);
        exits.end(run, 0, Receipt::Stored);
        exits.detach(|_| true);
        assert_eq!(exits.report(at(1)), []);
    }

    #[test]
    fn a_detached_run_is_reported_until_its_exit_is_acknowledged() {
        let (mut exits, run) = running();
        exits.detach(|_| true);
        let alive = exits.report(at(1));
        assert_eq!(alive[0].exit, None);
        exits.record_exit(run, at(2));
        exits.end(run, 0, Receipt::Missing(None));
        exits.acknowledge(&alive);

        let exited = exits.report(at(9));
        assert_eq!(exited[0].exit.unwrap().time_since_exit, Some(Duration::from_secs(7)));
        exits.acknowledge(&exited);
        assert_eq!(exits.report(at(9)), []);
    }

    #[test]
    fn a_warning_is_withdrawn_only_after_the_exit_of_an_attempt_that_lost_nothing() {
        for has_lost_nothing in [true, false] {
            let (mut exits, run) = running();
            exits.detach(|_| true);
            if has_lost_nothing {
                exits.record_nothing_lost(run);
            }
            assert_eq!(exits.acknowledge(&exits.report(at(1))), []);
            exits.end(run, 0, Receipt::Missing(None));
            assert_eq!(exits.acknowledge(&exits.report(at(1))).len(), usize::from(has_lost_nothing));
        }
    }

    #[test]
    fn an_exit_is_reported_after_the_unsaved_state() {
        let (mut exits, run) = running();
        exits.begin_delivery(run);
        exits.end(run, 0, Receipt::Missing(None));
        assert_eq!(exits.report(at(1))[0].exit, None);
        exits.end_delivery(run);
        assert!(exits.report(at(1))[0].exit.is_some());
    }
}
