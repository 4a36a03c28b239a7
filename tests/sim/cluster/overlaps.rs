//! Checks that two runs of one task never overlap (I9), and that the journal's epoch never decreases (I8).

use std::collections::BTreeMap;

use quorate_proto::Epoch;

use super::host::RunNumber;
use crate::leadership::facts::ProcessId;

/// A violated invariant and a description of the violation.
pub(super) type CheckFailure = (&'static str, String);

/// The active runs, as an external resource would see them.
#[derive(Debug, Default)]
pub(super) struct Overlaps {
    active_runs: BTreeMap<RunNumber, (usize, Epoch, ProcessId)>,
    /// The number of overlaps tolerated because a machine was frozen.
    pub(super) excused: u64,
}

impl Overlaps {
    /// Checks and records the start of a run. `excused` returns whether a host is currently exempt from the guarantees.
    pub(super) fn begin(
        &mut self,
        run: RunNumber,
        task: usize,
        epoch: Epoch,
        who: ProcessId,
        excused: impl Fn(usize) -> bool,
    ) -> Result<(), CheckFailure> {
        let mut result = Ok(());
        for (other, (_, under, by)) in self.active_runs.iter().filter(|(_, (t, ..))| *t == task) {
            if excused(who.host) || excused(by.host) {
                self.excused += 1;
            } else {
                let text = format!(
                    "run {run} of task {task} by {who} under {epoch} begins while run {other} by {by} under {under} lives"
                );
                result = Err(("I9", text));
            }
        }
        self.active_runs.insert(run, (task, epoch, who));
        result
    }

    pub(super) fn end(&mut self, run: RunNumber) {
        self.active_runs.remove(&run);
    }
}

/// The acknowledged entries in the journal of each task.
#[derive(Debug, Default)]
pub(super) struct Journal(BTreeMap<usize, BTreeMap<Epoch, RunNumber>>);

impl Journal {
    /// Records that a run's start was acknowledged.
    pub(super) fn record_ack(&mut self, task: usize, epoch: Epoch, run: RunNumber) {
        let newest = self.0.entry(task).or_default().entry(epoch).or_default();
        *newest = (*newest).max(run);
    }

    /// Checks the journal that the leader of `epoch` has when it becomes active.
    pub(super) fn found(
        &self,
        epoch: Epoch,
        journal: &BTreeMap<usize, (Epoch, RunNumber)>,
    ) -> Result<(), CheckFailure> {
        for (task, entries) in &self.0 {
            let Some((under, run)) = entries.range(..epoch).next_back() else { continue };
            let found = journal.get(task).copied().unwrap_or_default();
            if found < (*under, *run) {
                let text = format!(
                    "the leader of epoch {epoch} finds {found:?} in the journal of task {task}, \
                     but the start of run {run} under {under} was acknowledged"
                );
                return Err(("I8", text));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ProcessId = ProcessId { host: 0, disk: 1, life: 1 };
    const B: ProcessId = ProcessId { host: 1, disk: 2, life: 2 };

    #[test]
    fn overlapping_runs_of_one_task_are_detected() {
        let mut fine = Overlaps::default();
        assert_eq!(fine.begin(1, 0, Epoch(1), A, |_| false), Ok(()));
        assert_eq!(fine.begin(2, 1, Epoch(1), A, |_| false), Ok(()));
        fine.end(1);
        assert_eq!(fine.begin(3, 0, Epoch(2), B, |_| false), Ok(()));
        assert_eq!(fine.begin(4, 0, Epoch(2), A, |_| false).unwrap_err().0, "I9");
    }

    #[test]
    fn an_overlap_on_a_frozen_machine_is_counted() {
        let mut overlaps = Overlaps::default();
        assert_eq!(overlaps.begin(1, 0, Epoch(1), A, |_| false), Ok(()));
        assert_eq!(overlaps.begin(2, 0, Epoch(2), B, |host| host == 0), Ok(()));
        assert_eq!(overlaps.excused, 1);
    }

    #[test]
    fn a_missing_journal_entry_is_detected() {
        let mut journal = Journal::default();
        journal.record_ack(0, Epoch(1), 5);
        let has = |run| BTreeMap::from([(0, (Epoch(1), run))]);
        assert_eq!(journal.found(Epoch(2), &has(5)), Ok(()));
        assert_eq!(journal.found(Epoch(2), &has(4)).unwrap_err().0, "I8");
        assert_eq!(journal.found(Epoch(2), &BTreeMap::new()).unwrap_err().0, "I8");
        assert_eq!(journal.found(Epoch(1), &BTreeMap::new()), Ok(()), "its own epoch is not before it");
    }
}
