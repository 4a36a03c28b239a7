//! Secrets, with real agents. A run's secret appears nowhere else. A run sees only its intended environment, and has
//! the configured permissions and limits. Stored state cannot be read from disk.
//!
//! Needs Terraform on the PATH; `users` and `bounds` need root.

mod at_rest;
mod bounds;
mod diagnostics;
mod environment;
mod everywhere;
mod inherited;
mod planted;
mod runs;
mod users;
mod values;
mod vault;
