//! The API of real agents under attack (floods, slow clients), and the audit trail of changes.
#![expect(clippy::disallowed_methods, reason = "tests measure on the real clocks")]
#![expect(clippy::print_stdout, reason = "the tests print their measurements")]

mod audit;
mod audit_failover;
mod flood;
mod slow;
mod sockets;
