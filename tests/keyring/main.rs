//! Gossip encryption keys, with real agents: keys rotate while a task runs, members miss a rotation, and attackers
//! connect and flood.
//!
//! `QUORATE_FLOOD_SECONDS` and `QUORATE_FLOOD_RATE` (datagrams per second) make the flood longer and steady.
#![expect(clippy::disallowed_methods, reason = "tests measure on the real clocks and read their own settings")]
#![expect(clippy::print_stdout, reason = "the tests print their measurements")]

mod control_port;
mod flood;
mod missed_rotation;
mod plain;
mod rotation;
mod support;
