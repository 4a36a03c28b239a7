//! The metrics that the API shows and counts.

use std::time::Duration;

/// Renders the metrics of the process as Prometheus text.
pub trait MetricsText: std::fmt::Debug + Send + Sync {
    /// The text, OpenMetrics.
    fn text(&self) -> String;

    /// The same in the older text format of Prometheus.
    fn classic_text(&self) -> String {
        self.text()
    }

    /// Sets the end of the API's certificate, in seconds since 1970.
    fn api_certificate(&self, ends: i64) {
        let _ = ends;
    }

    /// That end; `None`: the API has no certificate.
    fn api_certificate_expiry(&self) -> Option<i64> {
        None
    }

    /// The remaining lease of this agent; `None`: it has none.
    fn lease_left(&self) -> Option<Duration> {
        None
    }

    /// How slow this agent is by its own measurement: 0 is good, 8 the worst.
    fn health_score(&self) -> u8 {
        0
    }

    /// Counts an answered request. `endpoint` is a pattern such as `/v1/status/tasks/{name}`, not the requested path.
    fn http_request(&self, endpoint: &'static str, status: u16) {
        let _ = (endpoint, status);
    }

    /// Counts a written line of the audit trail.
    fn audit_written(&self) {}

    /// Counts a failure of one sink of the audit trail to write a line.
    fn audit_failed(&self, sink: &'static str) {
        let _ = sink;
    }

    /// Counts a line of the audit trail that no sink wrote.
    fn audit_lost(&self) {}

    /// Counts a refusal that has no line of its own in the audit trail.
    fn audit_counted(&self) {}

    /// Changes the number of open connections to the API by `more`.
    fn http_connections(&self, more: i64) {
        let _ = more;
    }

    /// Counts a refused connection; `reason` is a short fixed word.
    fn http_connection_refused(&self, reason: &'static str) {
        let _ = reason;
    }

    /// Counts a connection that this agent closed before its client did; `reason` is a short fixed word.
    fn http_connection_ended(&self, reason: &'static str) {
        let _ = reason;
    }
}
