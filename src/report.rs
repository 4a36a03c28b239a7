//! Tells the outside what happens: the audit trail, notices, metrics and traces.

pub mod audit;
pub mod metrics;
pub mod notify;
pub mod telemetry;
mod udp_queue;
