//! Traces of runs, sent to a collector by OTLP over HTTP (protobuf).
//!
//! Only [`Exporter::send`] does I/O. `run/traces.rs` decides which spans there are, when they are sent, and what
//! happens when the collector does not answer. The messages are those of the crate `opentelemetry-proto`, encoded by
//! `prost`. The SDK's tracer and batching thread are not used: the spans of a run are created afterwards, with ids that
//! are derived from that of the run ([`SpanId::of`]), and the agent's runtime sends them.
//!
//! # Invariants
//!
//! - This module never reads the environment; `config/resolve/telemetry.rs` does.
//! - Error texts never contain a header or the user in an address.

mod exporter;
mod message;
mod span;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

pub use self::exporter::{Exporter, SendError};
pub use self::span::{Field, SpanId, SpanRecord, TraceId, Traced, traceparent};

/// Default timeout of a request, as in OpenTelemetry's specification.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Where spans are sent.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    /// The whole address, path included.
    pub endpoint: String,
    /// Sent with every request; their values are secrets.
    pub headers: Vec<(String, String)>,
    /// `service.name` of the resource.
    pub service_name: String,
    /// More attributes of the resource.
    pub resource: Vec<(String, String)>,
    /// Timeout of one request.
    pub timeout: Duration,
    /// Authorities that are trusted instead of the system's.
    pub ca_cert: Option<PathBuf>,
}

impl fmt::Debug for Settings {
    /// Without the values of headers, and without the address, which may hold a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headers: Vec<&String> = self.headers.iter().map(|(name, _)| name).collect();
        f.debug_struct("Settings")
            .field("headers", &headers)
            .field("service_name", &self.service_name)
            .finish_non_exhaustive()
    }
}
