//! The known inputs of a task.

use crate::definition::Query;
use crate::task::input_changes::{InputChanges, InputHashes, RunInputs};

/// The data that a task needs, and the inputs of its last runs.
#[derive(Debug)]
pub(in crate::task) struct KnownInputs {
    /// The queries that it needs.
    pub(in crate::task) queries: Vec<Query>,
    /// The data has changed since its last start.
    pub(in crate::task) stale: bool,
    /// The inputs of its newest run, if this leader knows them.
    newest: Option<RunInputs>,
    /// The inputs of the run before that.
    before: Option<RunInputs>,
}

impl KnownInputs {
    pub(super) fn new(queries: Vec<Query>) -> Self {
        Self { queries, stale: false, newest: None, before: None }
    }

    /// Notes the inputs of an attempt. Returns their changes since the run before, of which a former leader may have
    /// `kept` the hashes. `None`: unknown.
    pub(in crate::task) fn note(
        &mut self,
        now: RunInputs,
        is_first_attempt: bool,
        kept: Option<&InputHashes>,
    ) -> Option<InputChanges> {
        if is_first_attempt {
            self.before = self.newest.take();
        }
        let changes = match &self.before {
            Some(before) => Some(now.since(before)),
            None => kept.and_then(|before| now.since_kept(before)),
        };
        self.newest = Some(now);
        changes
    }

    /// The newest run has no further attempt to compare with the run before.
    pub(super) fn end_run(&mut self) {
        self.before = None;
    }

    /// Another leader may run the task with other inputs in the meantime.
    pub(super) fn forget_runs(&mut self) {
        self.newest = None;
        self.before = None;
    }
}
