//! Secrets, with real agents. The secret of a run is in that run and nowhere else. A run sees only the environment that
//! it should see, and has the configured rights and limits. Stored state cannot be read from a disk.
//!
//! Needs Terraform on the PATH; `users` and `bounds` need root.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]

#[expect(dead_code, reason = "shared with other tests")]
#[path = "../daemon/agent.rs"]
mod agent;
mod agent_ext;
mod at_rest;
mod bounds;
mod diagnostics;
mod environment;
mod everywhere;
#[expect(dead_code, unused_imports, reason = "shared with other tests")]
#[path = "../cluster/harness/mod.rs"]
mod harness;
mod planted;
#[path = "../polling/mod.rs"]
mod polling;
mod search;
mod users;
mod values;
mod vault;

use harness::client;
