//! Stores events on a majority. Each task has at most one write at a time, so a later event never overtakes an earlier
//! one.

use std::collections::{BTreeMap, BTreeSet};

use super::run_end::Written;
use super::writer::Writer;
use super::{Internal, Loop};
use crate::run::history;

/// The records that this leader is storing on a majority.
pub(super) struct Recording {
    /// Stores changes of the tasks.
    pub(super) writer: Writer,
    /// Tasks whose newest event is being written. `true`: there is a newer event already.
    in_flight: BTreeMap<String, bool>,
    /// Tasks whose newest event was stored before the end of the run was reported.
    written: BTreeMap<String, Written>,
    /// Tasks with an event that came while the lease was suspended.
    late: BTreeSet<String>,
}

impl Recording {
    pub(super) fn new(writer: Writer) -> Self {
        Self { writer, in_flight: BTreeMap::new(), written: BTreeMap::new(), late: BTreeSet::new() }
    }

    /// Whether no change and no event is being written.
    pub(super) fn is_idle(&self) -> bool {
        self.writer.is_idle() && self.in_flight.is_empty()
    }

    /// Whether the newest event of this task is being written.
    pub(super) fn is_in_flight(&self, task: &str) -> bool {
        self.in_flight.contains_key(task)
    }

    /// The newest event of this task is stored, and the end of its run can be reported.
    pub(super) fn set_written(&mut self, task: &str, written: Written) {
        self.written.insert(task.to_owned(), written);
    }

    /// Takes the events that were stored before the end of the run was reported.
    pub(super) fn take_written(&mut self, task: &str) -> Option<Written> {
        self.written.remove(task)
    }

    /// The next leader reports what a majority has. Writes that are under way still end.
    pub(super) fn leadership_lost(&mut self) {
        self.late.clear();
        self.written.clear();
    }
}

impl Loop {
    /// Stores the changed history of a task.
    pub(super) fn record(&mut self, task: &str) {
        if self.is_written(task) {
            return;
        }
        if let Some(newer) = self.recording.in_flight.get_mut(task) {
            *newer = true;
            return;
        }
        let Some(epoch) = self.leadership.lease_epoch() else {
            // The lease is suspended, or the leadership is over.
            self.recording.late.insert(task.to_owned());
            return;
        };
        // There is nothing to store: the task is gone, or has never run.
        let Some(kept) = self.tasks.kept(task).filter(|kept| kept.count > 0) else {
            self.runs.requested.answer(task, true);
            return self.delete_fulfilled(task);
        };
        let entries = history::entries(task, kept);
        self.recording.in_flight.insert(task.to_owned(), false);
        let (replica, internal, task) = (self.cluster.replica.clone(), self.internal.clone(), task.to_owned());
        tokio::spawn(async move {
            // If this is refused or lost, the leadership is over. The next leader reports what a majority has.
            let is_kept = replica.propose(epoch, entries).await.is_ok();
            drop(internal.send(Internal::Kept(task, is_kept)));
        });
    }

    /// The lease continues, so the events that came meanwhile are stored now.
    pub(super) fn record_late(&mut self) {
        for task in std::mem::take(&mut self.recording.late) {
            self.record(&task);
        }
    }

    /// The write of a task's history has ended.
    pub(super) fn kept_on_majority(&mut self, task: &str, is_kept: bool) {
        if self.recording.in_flight.remove(task) == Some(true) {
            self.record(task);
        } else {
            self.runs.requested.answer(task, is_kept);
            if is_kept {
                self.delete_fulfilled(task);
            }
        }
        // The task was deleted during this write. So the data that arrived after the deletion is deleted too.
        if let Some(epoch) = self.leadership.epoch().filter(|_| !self.sources.roster.has(task)) {
            self.recording.writer.write(epoch, history::forget(task), None);
        }
        self.publish_later();
    }
}
