//! Installs a revision into a task directory, and reads back what `init` installed there.
//!
//! Terraform stores each package in `.terraform/modules/<key>` (a local one as a symlink) and lists the packages in a
//! manifest. It downloads nothing that the manifest lists with the same source, and uses the providers in the lock
//! file. A revision is therefore installed by writing these three things, without changing the task's generated files.
//!
//! A local package remains a symlink while the agent's own directory matches the revision. Otherwise it is a copy.
//!
//! | module | what it does |
//! |---|---|
//! | `tree`, `ignore`, `path_uses`, `selection`, `outputs`, `unused` | list a package and classify its files |
//! | `files`, `pack`, `sources` | hash, compare and pack the files |
//! | `install`, `installed`, `placement`, `manifest`, `lock` | write the task directory |
//! | `upload` | packs a module and the modules that it calls, for a deployment |
//! | `capture` | reads the task directory back |
//! | `scratch` | copies the task directory for a speculative plan |
//! | `code_in_place` | detects when a symlinked package is overwritten during a run |
//! | `scan` | searches the installed modules, for example for action triggers |
//! | `data_sources` | finds data sources that query a server |
//! | `providers` | shares one copy of each provider among all tasks |
//! | `releases` | lists and removes installed providers |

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
pub mod releases;
mod scan;
pub mod scratch;
mod selection;
mod sources;
#[cfg(test)]
mod tests;
mod tree;
mod unused;
mod upload;

pub use self::code_in_place::{CHECK_FILE, GuardScope, LinkedCodeSnapshot};
pub use self::data_sources::{installed_modules_query_server, stored_modules_query_server};
pub use self::files::{PackError, PackageDigests, list_archive};
pub use self::install::{InstallError, Installation, TerraformCli};
pub use self::lock::{LockFile, unlock_outdated};
pub use self::placement::{ModuleLayout, MovedModule};
pub use self::providers::{ProviderStore, Providers, remove_all};
pub(crate) use self::scan::installed_configuration;
pub use self::scan::installed_modules_trigger_actions;
pub use self::sources::{LocalModules, VariableFiles, WriteGuard};
pub use self::unused::{have_same_code, unused_private_files};
pub use self::upload::{ModuleUpload, packed_configuration};
