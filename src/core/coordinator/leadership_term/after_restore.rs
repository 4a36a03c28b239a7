//! Corrects data that was restored from a snapshot, so that a leader does not treat it as current
//! (docs/internals/protocol.md, W2 to W4).
//!
//! The lost cluster kept running after the snapshot was taken. It may have executed any scheduled run up to the
//! restore, and applied any change.

use std::collections::BTreeMap;

use crate::coordinator::state::State;
use crate::hold::{Hold, HoldChange};
use crate::journal::{Journal, JournalEntry};
use crate::records::{self, RESTORE_POINT, RestorePoint};
use crate::rules::Rule;
use crate::task::{SavedHistory, TaskName};

/// The latest restore point, as loaded by a new leader.
#[derive(Debug)]
pub(super) struct AfterRestore(pub(super) Option<RestorePoint>);

impl AfterRestore {
    /// Completes the restore if this is the first leader after it, and returns the holds.
    ///
    /// The time of the restore advances to now, because this cluster kept running tasks while the snapshot was staged.
    /// The snapshot's holds are merged with the cluster's holds for outdated Terraform state. A restore retains the
    /// cluster's registers, so `stored` contains every hold that was committed before it.
    pub(super) fn complete(
        &mut self,
        stored: BTreeMap<TaskName, Vec<Hold>>,
        state: &mut State,
    ) -> BTreeMap<TaskName, Vec<Hold>> {
        let Some(restore_point) = &mut self.0 else { return stored };
        let Some(mut merged) = restore_point.holds.take() else { return stored };
        restore_point.at = restore_point.at.max(state.time.wall.as_second());
        for (task, cluster_holds) in stored {
            let holds = merged.entry(task.clone()).or_default();
            for hold in cluster_holds.into_iter().filter(|hold| hold.reason.implies_stale_state()) {
                if state.settings.rules.is_enabled(Rule::RestoreKeepsHolds) {
                    let since = hold.since_ms;
                    HoldChange::Place(hold).apply(holds, since);
                }
            }
            state.recorder.write([records::holds_entry(&task, holds)]);
        }
        state.recorder.write([RESTORE_POINT.put("", restore_point)]);
        merged.retain(|_, holds| !holds.is_empty());
        merged
    }

    /// Whether a run started before the restore, in which case it is not repeated for its scheduled time.
    pub(super) fn started_before_restore(&self, run: &JournalEntry, state: &State) -> bool {
        self.0.as_ref().is_some_and(|restore_point| run.epoch < restore_point.epoch)
            && state.settings.rules.is_enabled(Rule::RestoreSkipsMissedTicks)
    }

    /// Treats the scheduled runs before the restore as done, and discards the record of what earlier runs applied.
    pub(super) fn correct_histories(
        &self,
        histories: &mut BTreeMap<TaskName, SavedHistory>,
        journal: &Journal,
        state: &State,
    ) {
        let Some(restore_point) = &self.0 else { return };
        let rules = state.settings.rules;
        for (task, history) in histories {
            if rules.is_enabled(Rule::RestoreSkipsMissedTicks) {
                // The clock of the leader that started the latest run may have been ahead.
                let run = journal.0.get(task).filter(|run| run.epoch < restore_point.epoch);
                let run_start =
                    run.and_then(|run| run.start.as_ref()).map(|run_start| run_start.at.div_euclid(1_000_000));
                history.due_since = history.due_since.max(Some(restore_point.at)).max(run_start);
                history.sync.tick.take_if(|tick| tick.time().as_second() <= restore_point.at);
            }
            let has_run_since = history.events.front().is_some_and(|event| event.epoch >= restore_point.epoch.0);
            if !has_run_since && rules.is_enabled(Rule::NoSkipAfterRestore) {
                history.last_success.fingerprint = None;
                history.last_success.desired = None;
            }
        }
    }
}
