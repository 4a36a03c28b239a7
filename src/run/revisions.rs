//! Reads the files that decisions about revisions need: this agent's copies, those of other agents, and the stored
//! content. The rules are in [`crate::revision`].
//!
//! Every run of a module asks its leader for an [`crate::revision::Order`]. With an unchanged revision that costs the
//! leader a look at the times of the module's files, and the run a look at its directory.

mod copies;
mod drafter;
mod state_writers;

pub use self::copies::Survey;
pub(crate) use self::copies::{Copies, definition, plain_variables};
pub(crate) use self::drafter::Drafter;
pub(crate) use self::state_writers::StateWriters;
