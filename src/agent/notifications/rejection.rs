//! Groups the events caused by one rejected revision into a single notification.
//!
//! The revision's run fails, the task goes out of sync, and the previous revision succeeds. Each retry repeats all
//! three events.

use quorate_core::coordinator::TaskEventKind;
use quorate_core::task::ObstacleKind;
use quorate_report::tasks_snapshot::TasksSnapshot;

use crate::event_stream::{ClusterEvent, Entry};

/// A revision that failed validation while an earlier one remains active.
pub(super) struct Rejection {
    /// The ID that is marked as delivered once the rejection has been reported.
    pub(super) id: String,
    /// The notification's summary.
    pub(super) text: String,
}

impl Rejection {
    /// Returns the rejection that this entry reports, or would wrongly report as resolved.
    pub(super) fn for_entry(entry: &Entry, tasks: &TasksSnapshot) -> Option<Self> {
        let ClusterEvent::Task(event) = &entry.event else { return None };
        let name = &event.task;
        let task = tasks.revisions.get(name)?;
        let latest_revision = task.latest()?;
        let current_number = task.current()?.number;
        let is_related = match &event.kind {
            // A run gets the ID of its module only after the validation.
            TaskEventKind::Ended { event, .. } if event.is_failure() => {
                event.revision.is_none() && event.end_time.as_second() >= latest_revision.created_at
            }
            TaskEventKind::Ended { .. } | TaskEventKind::InSync => true,
            TaskEventKind::Behind(behind, _) => behind.reason.kind == ObstacleKind::RevisionRejected,
            _ => false,
        };
        let latest_number = latest_revision.number;
        let is_current_usable = latest_revision.last_rejection().is_some() || !task.has_lost_current_files();
        (is_related && latest_number != current_number && is_current_usable).then(|| Self {
            id: format!("rejected-{name}-{latest_number}-{}", latest_revision.created_at),
            text: format!("task {name} failed: revision {latest_number} was rejected, and revision {current_number} remains active"),
        })
    }
}
