//! The stored forms of cluster versions 1 to 6. Every agent reads them, and a leader writes them until the version rises.
//!
//! Their binary encoding cannot gain a field, so one list of events and one journal entry lie in several registers. A task
//! moves to the present forms with its next write. Only `records` names this module.

pub(super) mod history;
pub(super) mod journal;
pub(super) mod tasks;

use super::{Register, joined};

/// The registers that only these versions write.
pub(super) const ALL: &[Register] = &joined::<{ OF_RUNS.len() + tasks::REGISTERS.len() }>(OF_RUNS, tasks::REGISTERS);
const OF_RUNS: &[Register] =
    &joined::<{ history::REGISTERS.len() + journal::REGISTERS.len() }>(history::REGISTERS, journal::REGISTERS);
