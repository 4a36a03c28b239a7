//! The stored runs of Terraform's own commands on a task.
//!
//! They are kept apart from the task's events: they say nothing about its status or its inputs, and many of them must not
//! displace the event of its last apply.

use quorate_proto::MemberId;
use quorate_proto::bincode_derive::{Decode, Encode};

use super::history::Stored;
use crate::task::report::RunEvent;

/// The number of stored runs of a task.
const RUNS_MAX: usize = 20;
/// The stored part of an error, in bytes. The log has all of it.
const ERROR_MAX: usize = 512;

/// The newest runs of one task, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct TerraformRuns(Vec<(Stored, Option<MemberId>, Option<i32>)>);

impl TerraformRuns {
    /// Adds a run that is over. Returns whether it is new.
    pub fn add(&mut self, mut event: RunEvent) -> bool {
        if self.events().any(|known| known.id == event.id) {
            return false;
        }
        if let Some(error) = &mut event.error {
            error.truncate(error.floor_char_boundary(ERROR_MAX));
        }
        self.0.insert(0, (Stored::from(&event), event.agent, event.exit_code));
        self.0.truncate(RUNS_MAX);
        true
    }

    /// The runs as events.
    pub fn events(&self) -> impl Iterator<Item = RunEvent> {
        self.0.iter().cloned().map(|(stored, agent, exit_code)| RunEvent { agent, exit_code, ..stored.into() })
    }
}
