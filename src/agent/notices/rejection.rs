//! Recognises the events that one rejected revision causes, so that they make one notice.
//!
//! Its run fails, the task falls behind, and the revision before succeeds. Each new try repeats all three.

use quorate_core::coordinator::Happened;
use quorate_core::task::ObstacleKind;
use quorate_report::tasks_snapshot::TasksSnapshot;

use crate::event_stream::{ClusterEvent, Entry};

/// A revision that has not passed its validation, while an earlier one serves.
pub(super) struct Rejection {
    /// Is among the delivered ids once a notice has told of it.
    pub(super) id: String,
    /// The sentence of that notice.
    pub(super) text: String,
}

impl Rejection {
    /// The rejection that this entry reports, or of which it would wrongly report the end.
    pub(super) fn cause_of(entry: &Entry, tasks: &TasksSnapshot) -> Option<Self> {
        let ClusterEvent::Task(event) = &entry.happened else { return None };
        let name = &event.task;
        let task = tasks.revisions.get(name)?;
        let newest = task.newest()?;
        let current = task.current()?.number;
        let is_related = match &event.what {
            // A run gets the id of its module only after the validation.
            Happened::Ended { event, .. } if event.is_failure() => {
                event.revision.is_none() && event.end_time.timestamp() >= newest.at
            }
            Happened::Ended { .. } | Happened::InSync => true,
            Happened::Behind(behind) => behind.reason.kind == ObstacleKind::RevisionRejected,
            _ => false,
        };
        let number = newest.number;
        let current_serves = newest.last_rejection().is_some() || !task.has_lost_current_files();
        (is_related && number != current && current_serves).then(|| Self {
            id: format!("rejected-{name}-{number}-{}", newest.at),
            text: format!("task {name} failed: revision {number} is rejected, and revision {current} goes on serving"),
        })
    }
}
