//! The API of real agents under attack (floods, slow clients), and the audit trail of changes.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "tests measure on the real clocks")]
#![expect(clippy::print_stdout, reason = "the tests print their measurements")]

mod audit;
mod flood;
#[path = "../cluster/harness/mod.rs"]
#[expect(dead_code, unused_imports, reason = "the harness of the cluster tests, of which a part is needed")]
mod harness;
#[path = "../polling/mod.rs"]
mod polling;
mod slow;
mod sockets;
