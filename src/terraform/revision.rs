//! Puts a revision into the directory of a task, and reads back what `init` has installed there.
//!
//! Terraform keeps each package in `.terraform/modules/<key>`, a local one as a link, and lists them in a manifest. It
//! downloads nothing that the manifest lists with the same source, and takes the providers that the lock file names. So
//! a revision is installed by writing these three things, and the generated files of a task stay as they are.
//!
//! A local package stays a link while the agent's own directory has the files of the revision. Otherwise it is a copy.
//!
//! | module | what it does |
//! |---|---|
//! | `tree`, `ignore`, `path_uses`, `selection`, `outputs`, `unused` | list a package, and decide which of its files count |
//! | `files`, `pack`, `sources` | hash, compare and pack them |
//! | `install`, `installed`, `placement`, `manifest`, `lock` | write the directory of a task |
//! | `sending` | packs a module with those that it calls, for a deployment |
//! | `capture` | reads it back |
//! | `scratch` | copies it for a speculative plan |
//! | `code_in_place` | notices when a linked package is overwritten during a run |
//! | `data_sources` | finds those that ask a server |
//! | `providers` | keeps one copy of each provider for all tasks |

mod capture;
mod code_in_place;
mod data_sources;
mod files;
mod ignore;
mod install;
mod installed;
mod lock;
mod manifest;
mod outputs;
mod pack;
mod path_uses;
mod placement;
mod providers;
pub mod scratch;
mod selection;
mod sending;
mod sources;
#[cfg(test)]
mod tests;
mod tree;
mod unused;

pub use self::code_in_place::{CHECK_FILE, CodeInPlace, Guarded};
pub use self::data_sources::{installed_modules_ask_server, stored_modules_ask_server};
pub use self::files::{PackError, PackageDigests, list_packed};
pub use self::install::{InstallError, Installation, Program};
pub use self::lock::unlock_outdated;
pub use self::placement::{MovedModule, Placement};
pub use self::providers::{ProviderStore, Providers, remove_all};
pub use self::sending::{ModuleToSend, packed_configuration};
pub use self::sources::{Sources, VariableFiles, Writing};
pub use self::unused::have_same_code;
