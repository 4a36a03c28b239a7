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
                task.record.ownership.add_parts(revision.files().parts);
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

    /// Like [`Self::retry`], but while the task keeps instances, a retry that [may wait](super::Task::retry_may_wait) only becomes due.
    /// A pending retry would end `guard_mode = "keep"`, and the guard would block the run that could reject it again.
    pub fn retry_or_defer(&mut self, name: &TaskName, leader: &LeaderInfo, keeps_instances: bool) {
        let task = self.entry(name);
        let now = leader.origin.at;
        match task.latest().and_then(|latest| Some((latest, latest.last_rejection()?))) {
            Some((latest, rejection)) if keeps_instances && task.retry_may_wait() => {
                let retry_at = Some(rejection.retry_at.map_or(now, |at| at.min(now)));
                let rejection = Some(Rejection { retry_at, ..rejection.clone() });
                let deferred = TaskRevision { rejection, retried_rejection: None, ..TaskRevision::clone(latest) };
                self.edit(name, now, |task| task.replace(deferred));
            }
            _ => self.retry(name, leader),
        }
    }

    /// Retries each rejected revision that is due, unless that retry [is deferred](Self::retry_or_defer).
    pub fn retry_due(&mut self, leader: &LeaderInfo, keeps_instances: impl Fn(&str) -> bool) {
        for (name, task) in &self.tasks.clone() {
            let retry_at = task.latest().and_then(|latest| latest.rejection.as_ref()?.retry_at);
            if retry_at.is_some_and(|at| at <= leader.origin.at) {
                self.retry_or_defer(name, leader, keeps_instances(name));
            }
        }
    }

    /// Returns the tasks whose next run retries a rejected revision.
    pub fn pending_retries(&self) -> impl Iterator<Item = &TaskName> {
        let is_pending = |latest: &TaskRevision| latest.rejection.is_none() && latest.retried_rejection.is_some();
        self.tasks
            .iter()
            .filter(move |(_, task)| task.latest().is_some_and(|latest| is_pending(latest)))
            .map(|(name, _)| name)
    }
}
