//! Reads services and keys from Consul with blocking queries.

mod acl;
pub mod client;
pub mod error;
mod gzip;
mod key_listing;
mod lookup;
mod node_dump;
mod permissions;
mod plan;
mod probe;
mod query_schedule;
pub mod register;
pub mod registration;
mod request;
mod response;
mod revocation;
pub mod settings;
mod socket_budget;
mod source;
mod watch_faults;
pub mod watcher;
mod watches;

pub use client::Client;
pub use error::ConsulError;
pub use permissions::explain_empty_result;
pub use registration::Registrar;
pub use settings::Settings;
pub use source::Consul;
pub use watcher::{Event, Health, Update, Watcher};
