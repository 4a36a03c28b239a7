//! The stored runs of Terraform's own commands on a task.
//!
//! They are kept apart from the task's events: they say nothing about its status or its inputs, and many of them must not
//! displace the event of its last apply.

use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};

use super::{TERRAFORM_RUNS, legacy};
use crate::cluster::{ClusterVersion, Feature};
use crate::task::report::RunEvent;

/// The number of stored runs of a task.
const RUNS_MAX: usize = 20;
/// The stored part of an error, in bytes. The log has all of it.
const ERROR_MAX: usize = 512;

/// The newest runs of one task, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerraformRuns(pub(super) Vec<RunEvent>);

impl TerraformRuns {
    /// Adds a run that is over. Returns whether it is new.
    pub fn add(&mut self, mut event: RunEvent) -> bool {
        if self.events().any(|known| known.id == event.id) {
            return false;
        }
        if let Some(error) = &mut event.error {
            error.truncate(error.floor_char_boundary(ERROR_MAX));
        }
        self.0.insert(0, event);
        self.0.truncate(RUNS_MAX);
        true
    }

    /// The runs as events.
    pub fn events(&self) -> impl Iterator<Item = RunEvent> {
        self.0.iter().cloned()
    }

    /// The write of the runs.
    pub fn entry(&self, task: &str, version: &ClusterVersion) -> Entry {
        if version.allows(Feature::ExtensibleRecords) {
            TERRAFORM_RUNS.put(task, self)
        } else {
            legacy::history::terraform_runs_entry(task, self)
        }
    }
}
