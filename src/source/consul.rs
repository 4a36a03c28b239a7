//! Reads services and keys from Consul with blocking queries.

mod answer;
pub mod client;
pub mod error;
mod node_dump;
mod plan;
pub mod probe;
mod query_schedule;
pub mod register;
pub mod registration;
mod request;
mod rights;
pub mod settings;
pub mod watcher;
mod watches;

pub use client::Client;
pub use error::ConsulError;
pub use registration::Registrar;
pub use settings::Settings;
pub use watcher::{Health, Update, Watcher};

use crate::task::Query;
use crate::task::consul_query::ConsulQuery;

/// The query, if it is one to Consul.
pub fn own(query: &Query) -> Option<ConsulQuery> {
    if let Query::Consul(query) = query { Some(query.clone()) } else { None }
}
