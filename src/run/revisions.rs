//! Reads the module files that revisions are created from: on this agent's disk, on other agents, and in the replicated
//! store. The rules are in [`quorate_core::registry`].
//!
//! Every module run requests a [`quorate_core::revision::RevisionAssignment`] from its leader. If the revision is
//! unchanged, the leader only checks the module's file timestamps, and the run only checks its directory.

mod contents;
mod copies;
mod state_writers;

pub use self::contents::RevisionFileLoader;
pub use self::copies::{ConfigOnDisk, LocalFilesReport, LocalModuleReader};
pub use self::state_writers::StateWriters;
