//! Spans, and the IDs of a run's spans.

use std::fmt;

/// A trace ID. A run's trace ID is its UUID, so either can be used to find the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TraceId(pub [u8; 16]);

/// Identifies a span within its trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpanId(pub [u8; 8]);

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quorate_proto::hex(&self.0))
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quorate_proto::hex(&self.0))
    }
}

impl SpanId {
    /// Derives a span ID from the trace, name and number alone, so another agent can refer to a span that it has never
    /// seen.
    pub fn derive(trace: TraceId, name: &str, number: u64) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 span id");
        hasher.update(&trace.0).update(&number.to_le_bytes()).update(name.as_bytes());
        let mut id = [0; 8];
        id.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        // An all-zero span ID is invalid.
        if id == [0; 8] { Self([1; 8]) } else { Self(id) }
    }
}

/// The position of a span in a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpanContext {
    /// The trace that contains the span.
    pub trace: TraceId,
    /// The span.
    pub span: SpanId,
}

/// Formats a W3C `traceparent` header (version 00, sampled), with which programs can create child spans.
pub fn traceparent(SpanContext { trace, span }: SpanContext) -> String {
    format!("00-{trace}-{span}-01")
}

/// The value of an attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Field {
    /// Text.
    Text(String),
    /// A number.
    Number(u64),
}

/// A finished span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpanRecord {
    /// The trace and span IDs.
    pub id: SpanContext,
    /// The parent span, or `None` if it is the root of its trace.
    pub parent: Option<SpanId>,
    /// The operation name.
    pub name: String,
    /// The start time, in nanoseconds since the Unix epoch.
    pub start: u64,
    /// The end time, in nanoseconds since the Unix epoch. Never less than `start`.
    pub end: u64,
    /// The span attributes.
    pub fields: Vec<(&'static str, Field)>,
    /// Related spans in other traces.
    pub links: Vec<SpanContext>,
    /// The error message, or `None` on success.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traceparent_follows_the_w3c_format() {
        let id = SpanContext { trace: TraceId([0xab; 16]), span: SpanId([1, 2, 3, 4, 5, 6, 7, 8]) };
        assert_eq!(traceparent(id), "00-abababababababababababababababab-0102030405060708-01");
    }

    #[test]
    fn span_ids_are_derived_from_trace_id_name_and_number() {
        let trace = TraceId([7; 16]);
        assert_eq!(SpanId::derive(trace, "run", 0), SpanId::derive(trace, "run", 0));
        let others = [
            SpanId::derive(trace, "plan", 0),
            SpanId::derive(trace, "run", 1),
            SpanId::derive(TraceId([8; 16]), "run", 0),
        ];
        assert!(!others.contains(&SpanId::derive(trace, "run", 0)));
    }
}
