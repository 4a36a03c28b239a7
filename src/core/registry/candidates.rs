//! Accepts, rejects and retries candidates: new revisions whose module no run has validated yet.

use super::{LeaderInfo, Rejection, TaskRegistry, TaskRevision};
use crate::task::TaskName;

/// The ages, in seconds, at which a rejected revision is retried, in case the cause was a failed download.
const RETRY_AGES: [i64; 3] = [120, 900, 3600];

impl TaskRegistry {
    /// Replaces a revision with the form that a run has fetched and validated. If it was awaiting validation, it
    /// becomes the current revision.
    pub fn validate(&mut self, revision: TaskRevision, now: i64) {
        self.edit(&revision.spec.name.clone(), now, |task| {
            if task.latest().is_some_and(|latest| latest.number == revision.number) {
                task.record.pending_changes.add_parts(revision.files().parts);
            }
            task.replace(revision);
        });
    }

    /// Rejects the revision with this number if it is awaiting validation, so that the current revision stays in use.
    /// If the current revision can no longer run on this agent, runs keep trying the new revision and fail with its
    /// error.
    pub fn reject(&mut self, name: &TaskName, number: u64, reason: String, now: i64) {
        let task = self.entry(name);
        let local_scan = self.task(name).and_then(|spec| self.local_config.module_scan(&spec));
        let has_candidate_on_disk = local_scan.is_some_and(|module_scan| !module_scan.differs_from(&task));
        if has_candidate_on_disk && task.has_lost_current_files() {
            return;
        }
        self.edit(name, now, |task| {
            if number > task.record.current
                && let Some(candidate) = task.revision_by_number(number)
            {
                let retry_at = RETRY_AGES.iter().map(|age| candidate.created_at + age).find(|time| *time > now);
                let rejection = Some(Rejection { reason, retry_at });
                task.replace(TaskRevision { rejection, ..TaskRevision::clone(candidate) });
            }
        });
    }

    /// Makes a task's next run retry its rejected revision.
    pub fn retry(&mut self, name: &TaskName, leader: &LeaderInfo) {
        if let Some(rejected) = self.entry(name).latest().filter(|it| it.rejection.is_some() && it.needs_validation()) {
            let mut candidate = TaskRevision::clone(rejected);
            candidate.retried_rejection = candidate.rejection.take();
            self.edit(name, leader.origin.at, |task| task.replace(candidate));
        }
    }

    /// Retries each rejected revision that is due.
    pub fn retry_due(&mut self, leader: &LeaderInfo) {
        for (name, task) in &self.tasks.clone() {
            let retry_at = task.latest().and_then(|latest| latest.rejection.as_ref()?.retry_at);
            if retry_at.is_some_and(|at| at <= leader.origin.at) {
                self.retry(name, leader);
            }
        }
    }
}
