//! Puts a revision into the directory of a task, and reads back what `init` has installed there.
//!
//! Terraform keeps each package in `.terraform/modules/<key>`, a local one as a link, and lists them in a manifest. It
//! downloads nothing that the manifest lists with the same source, and takes the providers that the lock file names. So
//! a revision is installed by writing these three things, and the generated files of a task stay as they are.
//!
//! A local package stays a link while the agent's own directory has the files of the revision. Otherwise it is a copy.

mod install;
mod lock;
mod manifest;
mod sources;
#[cfg(test)]
mod tests;
mod tree;

pub use self::install::{InstallError, Installation};
pub use self::lock::unlock_outdated;
pub use self::sources::Sources;
pub use self::tree::list_packed;
