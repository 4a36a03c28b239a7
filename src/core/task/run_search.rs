//! Searches a task's events by time and by instance, and tells what such a search can miss.
//!
//! A run lists the changes since the previous run, whatever the outcome of that run was. A failed run therefore names an
//! instance, while the retry that applies the change does not.

use jiff::Timestamp;

use super::report::{EVENTS_MAX, RunEvent, RunResult};
use super::{ChangeAction, ChangedItem, Trigger};

/// A period of time that includes its ends. Each end may be open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Period {
    /// The start of the period.
    pub since: Option<Timestamp>,
    /// The end of the period.
    pub until: Option<Timestamp>,
}

impl Period {
    /// Whether any part of the time from `start` to `end` is in the period.
    pub fn overlaps(self, start: Timestamp, end: Timestamp) -> bool {
        self.since.is_none_or(|since| since <= end) && self.until.is_none_or(|until| start <= until)
    }
}

/// The runs of one task that concern an instance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InstanceRuns<'a> {
    /// The runs that name the instance, and the successes that applied what such a run did not. Oldest first.
    pub runs: Vec<&'a RunEvent>,
    /// The latest successful run that added the instance.
    pub added: Option<&'a RunEvent>,
    /// The latest successful run that removed the instance.
    pub removed: Option<&'a RunEvent>,
}

/// The stored events of one task, latest first.
#[derive(Debug, Clone)]
pub struct TaskRuns<'a>(Vec<&'a RunEvent>);

impl<'a> TaskRuns<'a> {
    /// Takes events that are ordered latest first. Manual Terraform commands are ignored: they are stored separately, and
    /// do not apply the task's inputs.
    pub fn new(events: impl IntoIterator<Item = &'a RunEvent>) -> Self {
        Self(events.into_iter().filter(|event| !event.has_trigger(Trigger::Terraform)).collect())
    }

    /// Returns the changes that the runs name, latest first.
    pub fn causes(&self) -> impl Iterator<Item = &'a ChangedItem> {
        self.0.iter().flat_map(|event| causes(event))
    }

    /// Finds the runs that concern the instance whose changes `matches` selects.
    pub fn of_instance(&self, matches: impl Fn(&ChangedItem) -> bool) -> InstanceRuns<'a> {
        let mut found = InstanceRuns::default();
        let mut unapplied = None;
        let mut unconfirmed_ids: &[String] = &[];
        for &event in self.0.iter().rev() {
            if !event.is_skipped {
                unconfirmed_ids = &event.unconfirmed_ids;
            }
            let mut is_relevant = false;
            for cause in causes(event).filter(|cause| matches(cause)) {
                is_relevant = true;
                if cause.change != ChangeAction::Changed || unapplied.is_none() {
                    unapplied = Some(cause);
                }
            }
            if event.result == RunResult::Success
                && let Some(cause) = unapplied.take_if(|cause| !unconfirmed_ids.iter().any(|id| cause.has_id(id)))
            {
                is_relevant = true;
                match cause.change {
                    ChangeAction::Added => found.added = Some(event),
                    ChangeAction::Removed => found.removed = Some(event),
                    ChangeAction::Changed => {}
                }
            }
            if is_relevant {
                found.runs.push(event);
            }
        }
        found
    }

    /// Returns when the history starts, if that is after the start of the period.
    pub fn late_start(&self, period: Period) -> Option<Timestamp> {
        self.0.last().map(|oldest| oldest.start_time).filter(|start| period.since.is_none_or(|since| since < *start))
    }

    /// Whether the history may have dropped runs in the period that repeated an earlier one with such a result.
    pub fn may_omit(&self, has_result: impl Fn(RunResult) -> bool, period: Period) -> bool {
        let mut older_pairs = self.0.windows(2).skip(EVENTS_MAX - 1);
        older_pairs.any(|pair| has_result(pair[1].result) && period.overlaps(pair[1].end_time, pair[0].start_time))
    }

    /// Counts the runs in the period that do not name all of their changes.
    pub fn count_unnamed(&self, period: Period) -> usize {
        self.0.iter().filter(|event| period.overlaps(event.start_time, event.end_time) && has_unnamed(event)).count()
    }

    /// Returns the latest run that does not name all of its changes, except the oldest, which has nothing to compare with.
    pub fn latest_unnamed(&self) -> Option<&'a RunEvent> {
        self.0.split_last()?.1.iter().copied().find(|event| has_unnamed(event))
    }
}

fn has_unnamed(event: &RunEvent) -> bool {
    match &event.input_changes {
        Some(changes) => changes.omitted_causes > 0,
        None => !event.is_skipped,
    }
}

fn causes(event: &RunEvent) -> impl Iterator<Item = &ChangedItem> {
    event.input_changes.iter().flat_map(|changes| &changes.causes)
}

#[cfg(test)]
mod tests;
