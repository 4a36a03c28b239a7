//! Access control with real agents: who makes the first token, what each role may do on every agent, what happens to a
//! revoked token, and that secrets do not leak.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]
#![expect(clippy::print_stdout, reason = "times are printed for reading")]

mod chains;
mod cluster;
mod events;
mod logs;
mod single;
