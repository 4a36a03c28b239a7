//! Access control with real agents: token bootstrap, role permissions on every agent, revocation and secret leaks.
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]
#![expect(clippy::print_stdout, reason = "times are printed for reading")]

mod chains;
mod cluster;
mod events;
mod explain;
mod local_users;
mod logs;
mod shortfalls;
mod single;
