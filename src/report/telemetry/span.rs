//! Spans, and the ids of a run's spans.

use std::fmt;

/// Names a trace. That of a run is the run's UUID, so that one leads to the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TraceId(pub [u8; 16]);

/// Names a span within its trace.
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
    /// The span of this name and number in this trace. Its id depends on these alone, so another agent can refer to a
    /// span that it has never seen.
    pub fn of(trace: TraceId, name: &str, number: u64) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 span id");
        hasher.update(&trace.0).update(&number.to_le_bytes()).update(name.as_bytes());
        let mut id = [0; 8];
        id.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        // Zero means that there is none.
        if id == [0; 8] { Self([1; 8]) } else { Self(id) }
    }
}

/// The position of a span in a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traced {
    /// Its trace.
    pub trace: TraceId,
    /// The span.
    pub span: SpanId,
}

/// The W3C header of the same name, version 00, sampled. A program that knows it makes its own spans below this one.
pub fn traceparent(Traced { trace, span }: Traced) -> String {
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

/// A span that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpanRecord {
    /// Which it is.
    pub id: Traced,
    /// The parent span; `None`: it is the root of its trace.
    pub parent: Option<SpanId>,
    /// Its name.
    pub name: String,
    /// Nanoseconds since 1970.
    pub begin: u64,
    /// The same; never less than `begin`.
    pub end: u64,
    /// Its attributes.
    pub fields: Vec<(&'static str, Field)>,
    /// Spans of other traces that it has to do with.
    pub links: Vec<Traced>,
    /// The error, for people; `None`: there was none.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_traceparent_is_what_the_recommendation_says() {
        let id = Traced { trace: TraceId([0xab; 16]), span: SpanId([1, 2, 3, 4, 5, 6, 7, 8]) };
        assert_eq!(traceparent(id), "00-abababababababababababababababab-0102030405060708-01");
    }

    #[test]
    fn ids_of_spans_follow_from_trace_name_and_number_alone() {
        let trace = TraceId([7; 16]);
        assert_eq!(SpanId::of(trace, "run", 0), SpanId::of(trace, "run", 0));
        let others =
            [SpanId::of(trace, "plan", 0), SpanId::of(trace, "run", 1), SpanId::of(TraceId([8; 16]), "run", 0)];
        assert!(!others.contains(&SpanId::of(trace, "run", 0)));
    }
}
