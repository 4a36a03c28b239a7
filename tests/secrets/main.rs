//! Secrets, with real agents. The secret of a run is in that run and nowhere else. A run sees only the environment that
//! it should see, and has the configured rights and limits. Stored state cannot be read from a disk.
//!
//! Needs Terraform on the PATH; `users` and `bounds` need root.
#![expect(clippy::unwrap_used, reason = "tests")]

mod at_rest;
mod bounds;
mod diagnostics;
mod environment;
mod everywhere;
mod planted;
mod runs;
mod users;
mod values;
mod vault;
