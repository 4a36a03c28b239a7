//! Access control with real agents: who makes the first token, what each role may do on every agent, what happens to a
//! revoked token, and that secrets do not leak.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]
#![expect(clippy::print_stdout, reason = "times are printed for reading")]

#[path = "../certificates/mod.rs"]
#[expect(dead_code, reason = "shared with others that use all of it")]
mod certificates;
mod cluster;
mod events;
mod harness;
mod logs;
#[path = "../polling/mod.rs"]
mod polling;
#[path = "../ports/mod.rs"]
mod ports;
mod single;
