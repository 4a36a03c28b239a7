//! Keeps a task that has left the configuration files for a day, so that a briefly empty or missing file changes nothing.
//!
//! Such a task is deleted, also for a leader of an earlier release. Its revisions stay in their registers, and its record
//! moves into an [`Absence`]. If the files define the name again, the task gets both back before its files are compared.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Task, TaskOrigin, TaskRecord, TaskRegistry};
use crate::extensible::is_default;
use crate::task::TaskName;

/// How long a task can return, in seconds.
const RETENTION: i64 = 24 * 60 * 60;

/// What a name had when it left the configuration files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// When the name left the files, in Unix seconds.
    since: i64,
    /// The record at that time. If it is that of an API-created task, that task had replaced the one in the files.
    record: TaskRecord,
    /// What the task had applied, as `records::applied` encodes it.
    #[serde(default, skip_serializing_if = "is_default")]
    applied: String,
}

impl TaskRecord {
    /// Keeps this record for a return, if files have defined the name.
    pub(super) fn begin_absence(&mut self, at: i64) {
        if self.ownership.files_in_effect().definition.is_some() {
            let record = Self { absence: None, ..self.clone() };
            self.absence = Some(Arc::new(Absence { since: at, record, applied: String::new() }));
        }
    }
}

impl Task {
    /// Deletes the task because the files no longer define it. `at` is in Unix seconds.
    pub(super) fn leave_files(&mut self, at: i64) {
        self.record.begin_absence(at);
        let revisions = self.revisions.clone();
        self.delete();
        if self.record.absence.is_some() {
            self.revisions = revisions;
        }
    }

    /// Returns the task that left the files. A leader of an earlier release may have replaced its revisions since.
    fn absent_task(&self, name: &str) -> Option<Self> {
        let Absence { since, record, .. } = self.record.absence.as_deref()?;
        let task = Self { record: record.clone(), revisions: self.revisions.clone() };
        let has_own_revision =
            task.current().is_some_and(|current| current.spec.name == name && current.created_at <= *since);
        (self.record.deleted && task.is_file_defined() && (record.deleted || has_own_revision)).then_some(task)
    }

    /// Discards what was kept for a return, and leaves what any deleted task has.
    pub(crate) fn end_absence(&mut self, name: &str) {
        if let Some(mut task) = self.absent_task(name) {
            task.delete();
            self.revisions = task.revisions;
        }
        self.record.absence = None;
    }

    /// Returns what this task had applied, if it has returned since `before`.
    pub(crate) fn applied_before_absence<'a>(&self, before: &'a Self) -> Option<&'a str> {
        let absence = before.record.absence.as_deref()?;
        (absence.record.id == self.record.id).then_some(&absence.applied)
    }
}

impl TaskRegistry {
    /// Gives a name that the files define again what it had when it left them. Returns whether that was kept.
    pub(super) fn restore_absent(&mut self, name: &TaskName, now: i64) -> bool {
        self.expire_absence(name, now);
        let task = self.entry(name);
        let Some(Absence { record, .. }) = task.record.absence.as_deref() else { return false };
        let restored = match &record.origin {
            TaskOrigin::Files { .. } => task.absent_task(name),
            TaskOrigin::Api { .. } => Some(Task::clone(&task)),
        };
        let Some(mut restored) = restored else {
            self.edit(name, now, |task| task.end_absence(name));
            return false;
        };
        if let (TaskOrigin::Api { shadow, .. }, TaskOrigin::Api { shadow: kept, .. }) =
            (&mut restored.record.origin, &record.origin)
        {
            shadow.clone_from(kept);
        }
        if task.record.deleted {
            // The scheduled times during the absence are not caught up.
            restored.record.schedule = None;
        }
        restored.record.absence = None;
        restored.record.ownership = task.record.ownership.clone();
        restored.record.ownership.resume(&record.ownership);
        if let Some(latest) = restored.latest().cloned() {
            // A run may have validated it after the task left.
            restored.replace(Arc::unwrap_or_clone(latest));
        }
        self.edit(name, now, |task| *task = restored);
        true
    }

    /// Discards what was kept of the tasks that have not returned in time. `now` is in Unix seconds.
    pub fn expire_absences(&mut self, now: i64) {
        for (name, _) in self.tasks.clone().iter().filter(|(_, task)| task.record.absence.is_some()) {
            self.expire_absence(name, now);
        }
    }

    fn expire_absence(&mut self, name: &TaskName, now: i64) {
        if self.entry(name).record.absence.as_ref().is_some_and(|absence| now >= absence.since + RETENTION) {
            self.edit(name, now, |task| task.end_absence(name));
        }
    }

    /// Adds what a task has applied to its queued removal, if that keeps the task for a return.
    pub(crate) fn keep_applied(&mut self, name: &TaskName, applied: String) {
        let mut task = Arc::unwrap_or_clone(self.entry(name));
        let Some(absence) = &mut task.record.absence else { return };
        Arc::make_mut(absence).applied = applied;
        self.set_stored(name, task);
    }
}
