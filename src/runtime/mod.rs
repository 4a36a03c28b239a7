//! Connects the pure core with the drivers: clocks, sockets, loops, and the handle for the layers above.
//!
//! [`Agent::start`] starts everything: the gossip thread ([`core`]), the disk thread ([`persist`]), the control
//! connections ([`control`]), the guardian, and the loop that passes leases to tasks and runs to the guardian
//! ([`agent`]).

pub mod access;
pub mod address;
pub mod agent;
pub mod api_request;
pub mod at_rest;
pub mod blobs;
pub mod caller;
pub mod check;
pub mod clock;
pub mod control;
pub mod core;
mod delegation;
pub mod epochs;
mod event_log;
pub mod event_stream;
pub mod fail_stop;
pub mod fetch;
pub mod handle;
pub mod health;
mod history;
pub mod keepalive;
pub mod keyring;
pub mod leadership;
pub mod logs;
pub mod member_health;
pub mod metrics;
mod notices;
pub mod persist;
pub mod plans;
pub mod replica;
pub mod request;
mod resolve;
mod runs;
pub mod settings;
mod snapshot;
pub mod state;
pub mod tasks_snapshot;
pub mod tiebreaker;
mod traces;
pub mod traffic_keys;
mod udp_queue;
mod unknown_senders;
mod watchdog;

pub use agent::{Agent, StartError};
pub use handle::Handle;
pub use settings::Settings;
pub use watchdog::Watchdog;
