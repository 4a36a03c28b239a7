//! Terraform and OpenTofu: generates the workspace of a task, and decides the steps that apply it.
//!
//! This module decides *what* to run and what an exit code means, but starts no process. The runner starts each step
//! through the guardian, which ends it when the agent's authority ends.
//!
//! One run, from the runner's side:
//!
//! 1. at start, once: [`binary::find`];
//! 2. [`workspace::write`] the files of the task into its directory;
//! 3. [`initialised::is_initialised`] says whether `init` can be skipped;
//! 4. [`Run::new`], then as long as [`Run::next`] says [`Action::Exec`]: start that step in the task's directory with
//!    the environment of [`env::env_for`], and give its exit to [`Run::handle_exit`]; at [`Action::Remember`] call
//!    [`initialised::remember`];
//! 5. [`Action::Done`] has the result of the run.
//!
//! # Interrupting Terraform
//!
//! At the first SIGINT, Terraform starts nothing new, waits for current operations, writes its state, releases its lock
//! and exits with 1. At the second it ends at once, and the state is lost. So a step gets **one** SIGINT, then its
//! grace, then SIGKILL for all its processes. SIGINT goes to the process group: provider plugins ignore it, programs of
//! `local-exec` normally end.

pub mod backend;
pub mod backend_http;
pub mod binary;
pub mod cache;
pub mod drift;
pub mod env;
pub mod events;
pub mod fingerprint;
pub mod fuzzing;
pub mod handler;
pub mod hcl;
pub mod initialised;
pub mod inputs;
pub mod install;
pub mod last_backend;
pub mod literal;
pub mod location;
pub mod module_syntax;
pub mod module_variables;
pub mod outputs;
pub mod resource_changes;
pub mod revision;
pub mod run;
pub mod settings;
pub mod state_lock;
pub mod steps;
pub mod template;
pub mod version;
pub mod workspace;

mod arguments;
mod diagnostics;
pub mod directory;
#[cfg(test)]
mod testing;

pub use backend::{Chosen, ConsulAccess, ConsulTls, DefaultBackend};
pub use binary::{Binary, BinaryError};
pub use cache::Caches;
pub use inputs::Inputs;
pub use run::{Action, Exit, Plan, Run};
pub use settings::{Backend, Provider, RequiredProvider, Settings};
pub use steps::{PLAN_FILE, Step, StepKind};
pub use workspace::{WorkspaceError, Written};
