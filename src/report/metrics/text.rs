//! The metrics that the API shows and counts.

use std::time::Duration;

use quorate_core::health::CertificateValidity;

/// Renders the metrics of the process as Prometheus text.
pub trait MetricsText: std::fmt::Debug + Send + Sync {
    /// Renders the metrics in the OpenMetrics format.
    fn text(&self) -> String;

    /// Renders the metrics in the classic Prometheus text format.
    fn classic_text(&self) -> String {
        self.text()
    }

    /// Sets the API certificate's validity period.
    fn set_api_certificate(&self, validity: CertificateValidity) {
        let _ = validity;
    }

    /// Returns the API certificate's validity period, or `None` without a certificate.
    fn api_certificate(&self) -> Option<CertificateValidity> {
        None
    }

    /// Returns the remaining lease of this agent, or `None` if it has none.
    fn lease_remaining(&self) -> Option<Duration> {
        None
    }

    /// Returns the local health score: 0 is healthy, 8 is the worst.
    fn health_score(&self) -> u8 {
        0
    }

    /// Counts a served request. `endpoint` is a route pattern such as `/v1/status/tasks/{name}`, not the requested
    /// path.
    fn http_request(&self, endpoint: &'static str, status: u16) {
        let _ = (endpoint, status);
    }

    /// Counts a written audit trail line.
    fn audit_written(&self) {}

    /// Counts a failed write to one audit sink.
    fn audit_failed(&self, sink: &'static str) {
        let _ = sink;
    }

    /// Counts an audit trail line that no sink wrote.
    fn audit_lost(&self) {}

    /// Counts a rejection that has no line of its own in the audit trail.
    fn audit_suppressed(&self) {}

    /// Adjusts the number of open API connections.
    fn add_http_connections(&self, delta: i64) {
        let _ = delta;
    }

    /// Counts a rejected connection; `reason` is a short fixed word.
    fn http_connection_refused(&self, reason: &'static str) {
        let _ = reason;
    }

    /// Counts a connection that this agent closed before its client did; `reason` is a short fixed word.
    fn http_connection_ended(&self, reason: &'static str) {
        let _ = reason;
    }
}
