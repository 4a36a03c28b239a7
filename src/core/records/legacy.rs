//! The storage formats of cluster versions 1 to 6. They are only read.
//!
//! Their binary encoding cannot be extended, so an event list or journal entry spans several registers. A task migrates
//! to the current formats on its next write. Only `records` uses this module.
//!
//! | Key | Content | Format | Encrypted |
//! |---|---|---|---|
//! | `begun/<task>` | trigger and start time of the latest run, and whether it is read-only. The trigger is `deleted` if a new task has reused the name | binary | no |
//! | `placed/<task>` | for a delegated run: the executor process, and how long the run can outlive its leader | binary | no |
//! | `history-<0..2>/<task>` | older events, 30 each | binary | yes |
//! | `history-old/<task>` | older events under cluster version 1 | binary | yes |
//! | `outcomes/<task>` | under cluster version 1: the outcomes other than success and failure | binary | yes |
//! | `made/<task>` | executors and exit codes of the latest runs | binary | yes |
//! | `changed/<task>` | which inputs had changed for the latest runs | binary | yes |
//! | `drift/<task>` | time and result of the latest drift check | JSON | yes |
//! | `drifted/<task>` | the resources that the latest drift check found | binary | yes |
//! | `counts/<task>`, `resources/<task>` | counts and addresses of the resources that the latest runs changed | binary | yes |
//! | `watched/<task>` | hashes of conditions and module inputs, which are not read | JSON | yes |
//! | `revision/<task>` | the task's module: sources, hashes, commits and versions, and the hashes of replaced parts | JSON | yes |
//! | `run-revisions/<task>` | the revisions of the latest runs | binary | yes |

pub(super) mod history;
pub(super) mod journal;
pub(super) mod tasks;

use super::{Register, concat_registers};

/// The registers that only cluster versions 1 to 6 write.
pub(super) const ALL: &[Register] =
    &concat_registers::<{ RUN_REGISTERS.len() + tasks::REGISTERS.len() }>(RUN_REGISTERS, tasks::REGISTERS);
const RUN_REGISTERS: &[Register] = &concat_registers::<{ history::REGISTERS.len() + journal::REGISTERS.len() }>(
    history::REGISTERS,
    journal::REGISTERS,
);

/// Returns the registers of the task `t` in one case of `recorded.txt`, which the encoders of release 0.8.0 wrote.
#[cfg(test)]
pub(super) fn recorded(case: &str) -> super::Values {
    let decode = |line: &str| {
        let (key, hex) = line.strip_prefix(case)?.strip_prefix(' ')?.split_once(' ')?;
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        Some((key.to_owned(), bytes.collect()))
    };
    include_str!("legacy/recorded.txt").lines().filter_map(decode).collect()
}
