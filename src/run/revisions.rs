//! Reads the files that decisions about revisions need: this agent's copies, those of other agents, and the stored
//! content. The rules are in [`quorate_core::roster`].
//!
//! Every run of a module asks its leader for an [`quorate_core::revision::RevisionOrder`]. With an unchanged revision that costs the
//! leader a look at the times of the module's files, and the run a look at its directory.

mod contents;
mod copies;
mod state_writers;

pub use self::contents::Contents;
pub use self::copies::{ConfigOnDisk, Survey};
pub use self::copies::{Copies, providers};
pub use self::state_writers::StateWriters;
