//! The Terraform and OpenTofu driver: generates a task's workspace and determines the steps that apply it.
//!
//! This module decides *what* to run and what an exit code means, but starts no process. The runner starts each step
//! through the guardian, which terminates the step when the agent loses its authority to run it.
//!
//! From the runner's point of view, a run works like this:
//!
//! 1. Call [`binary::find`] once, at startup.
//! 2. Write the task's files into its directory with [`workspace::write`].
//! 3. Check whether `init` can be skipped with [`initialized::is_initialized`].
//! 4. Call [`Run::new`]. While [`Run::next`] returns [`Action::Exec`], start that step in the task directory with the
//!    environment from [`env::env_for`], and pass its exit to [`Run::handle_exit`]. On [`Action::MarkInitialized`],
//!    call [`initialized::mark_initialized`].
//! 5. [`Action::Done`] holds the result of the run.
//!
//! # Interrupting Terraform
//!
//! On the first SIGINT, Terraform starts nothing new, waits for operations in progress, writes its state, releases its
//! lock and exits with 1. On the second it exits immediately, and the state is lost. A step therefore gets **one**
//! SIGINT, then its grace period, then SIGKILL for all its processes. SIGINT is sent to the process group: provider
//! plugins ignore it, and `local-exec` commands normally exit.

pub mod apply_effects;
pub mod backend;
pub mod backend_http;
pub mod binary;
pub mod cache;
pub mod drift;
pub mod durable;
pub mod env;
pub mod events;
pub mod fingerprint;
#[cfg(feature = "testing")]
pub mod fuzzing;
pub mod handler;
pub mod hcl;
pub mod initialized;
pub mod inputs;
pub mod install;
pub mod last_backend;
pub mod literal;
pub mod location;
pub mod module_syntax;
pub mod module_variables;
pub mod outputs;
pub mod private_files;
pub mod resource_changes;
pub mod revision;
pub mod run;
pub mod sensitive;
pub mod settings;
pub mod state_lock;
pub mod steps;
pub mod template;
pub mod trace_log;
pub mod unlisted_providers;
pub mod unsaved_file;
pub mod version;
pub mod workspace;

mod arguments;
mod diagnostics;
pub mod directory;
#[cfg(test)]
mod testing;

pub use backend::{ConsulAccess, ConsulTls, DefaultBackend, SelectedBackend};
pub use binary::{Binary, BinaryError};
pub use cache::Caches;
pub use diagnostics::is_key_name_rejected;
pub use inputs::Inputs;
pub use run::{Action, Exit, Plan, Run};
pub use settings::{Backend, Provider, RequiredProvider, Settings};
pub use steps::{PLAN_FILE, Step, StepKind};
pub use workspace::{WorkspaceError, WriteOutcome};
