//! Traces of runs, sent to a collector by OTLP over HTTP (protobuf).
//!
//! Only [`Exporter::send`] does I/O. `run/traces.rs` decides which spans there are, when they are sent, and what
//! happens when the collector does not respond. The messages are declared in `otlp` and encoded by `prost`. The SDK's
//! tracer and batching thread are not used: the spans of a run are created afterward, with IDs that are derived from
//! that of the run ([`SpanId::derive`]), and the agent's runtime sends them.
//!
//! # Invariants
//!
//! - This module never reads the environment; `config/resolve/telemetry.rs` does.
//! - Error texts never contain a header or the user in an address.

mod exporter;
mod message;
mod otlp;
mod span;

use std::path::PathBuf;
use std::time::Duration;

use quorate_base::credential::Credential;
use quorate_base::secret::SecretString;

pub use self::exporter::{Exporter, ExporterSetupError, SendError};
pub use self::span::{Field, SpanContext, SpanId, SpanRecord, TraceId, traceparent};

/// Default timeout of a request, as in OpenTelemetry's specification.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Where spans are sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The full URL, including the path. It may contain a password.
    pub endpoint: SecretString,
    /// Sent with every request.
    pub headers: Vec<(String, Credential)>,
    /// `service.name` of the resource.
    pub service_name: String,
    /// More attributes of the resource.
    pub resource: Vec<(String, String)>,
    /// Timeout of one request.
    pub timeout: Duration,
    /// CA certificates to trust instead of the system's.
    pub ca_cert: Option<PathBuf>,
}
