//! A running agent: the loop that drives the core ([`driver`]), its services, and the [`Handle`] for the layers above.
//!
//! [`Agent::start`] starts everything: the threads and connections of [`quorate_peer`], the guardian, and the loop.

pub mod access;
pub mod backup;
pub mod check;
pub mod driver;
pub mod epochs;
mod event_log;
pub mod event_stream;
pub mod fail_stop;
pub mod handle;
pub mod keyring;
pub mod member_health;
mod notifications;
pub mod past_leader;
pub mod request;
pub mod settings;
pub mod snapshot;
mod watchdog;

pub use driver::{Agent, FatalError, StartError};
pub use handle::Handle;
pub use settings::Settings;
pub use watchdog::Watchdog;
