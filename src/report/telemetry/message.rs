//! Encodes spans as an OTLP request.

use prost::Message as _;

use super::otlp::{
    AnyValue, ExportTraceServiceRequest, InstrumentationScope, KeyValue, Link, Resource, ResourceSpans,
    SPAN_KIND_INTERNAL, STATUS_CODE_ERROR, ScopeSpans, Span, Status, Value,
};
use super::span::{Field, SpanRecord};

/// The span flags: sampled, and `CONTEXT_HAS_IS_REMOTE` (it is known whether the parent span is remote).
const FLAGS: u32 = 0x101;

/// Returns the body of a request with these spans.
pub(super) fn body(resource: &[(String, String)], spans: Vec<SpanRecord>) -> Vec<u8> {
    let attributes = resource.iter().map(|(key, value)| string_attribute(key, value.clone())).collect();
    let scope = InstrumentationScope { name: "quorate".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
    let request = ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            resource: Some(Resource { attributes }),
            scope_spans: vec![ScopeSpans { scope: Some(scope), spans: spans.into_iter().map(span).collect() }],
        }],
    };
    request.encode_to_vec()
}

fn span(record: SpanRecord) -> Span {
    let SpanRecord { id, parent, name, start, end, fields, links, error } = record;
    let links = links.into_iter().map(|target| Link {
        trace_id: target.trace.0.to_vec(),
        span_id: target.span.0.to_vec(),
        flags: FLAGS,
    });
    let status = match error {
        Some(message) => Status { code: STATUS_CODE_ERROR, message },
        None => Status::default(),
    };
    Span {
        trace_id: id.trace.0.to_vec(),
        id: id.span.0.to_vec(),
        parent_id: parent.map_or_default(|parent| parent.0.to_vec()),
        flags: FLAGS,
        name,
        kind: SPAN_KIND_INTERNAL,
        start_time_unix_nano: start,
        end_time_unix_nano: end.max(start),
        attributes: fields.into_iter().map(attribute).collect(),
        links: links.collect(),
        status: Some(status),
    }
}

fn attribute((key, field): (&'static str, Field)) -> KeyValue {
    match field {
        Field::Text(value) => string_attribute(key, value),
        Field::Number(value) => key_value(key, Value::Int(i64::try_from(value).unwrap_or(i64::MAX))),
    }
}

fn string_attribute(key: &str, value: String) -> KeyValue {
    key_value(key, Value::String(value))
}

fn key_value(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
    use opentelemetry_proto::tonic::common::v1::any_value::Value;
    use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
    use opentelemetry_proto::tonic::trace::v1::status::StatusCode;

    use super::super::span::{SpanContext, SpanId, TraceId};
    use super::*;

    #[test]
    fn a_sent_message_decodes_to_its_spans() {
        let trace = TraceId([7; 16]);
        let (root, other) = (SpanId::derive(trace, "run", 0), SpanId([9; 8]));
        let record = SpanRecord {
            id: SpanContext { trace, span: SpanId::derive(trace, "plan", 3) },
            parent: Some(root),
            name: "plan".to_owned(),
            start: 100,
            end: 90,
            fields: vec![("quorate.task", Field::Text("edge".to_owned())), ("quorate.epoch", Field::Number(u64::MAX))],
            links: vec![SpanContext { trace: TraceId([8; 16]), span: other }],
            error: Some("no".to_owned()),
        };
        let body = body(&[("service.name".to_owned(), "quorate".to_owned())], vec![record]);
        let request = ExportTraceServiceRequest::decode(body.as_slice()).unwrap();
        assert_eq!(request.encode_to_vec(), body, "the reference knows every field");
        let resource = &request.resource_spans[0];
        assert_eq!(resource.resource.as_ref().unwrap().attributes[0].key, "service.name");
        let span = &resource.scope_spans[0].spans[0];
        assert_eq!((span.trace_id.as_slice(), span.parent_span_id.as_slice()), (&[7; 16][..], &root.0[..]));
        assert_eq!((span.start_time_unix_nano, span.end_time_unix_nano), (100, 100), "it never ends before it begins");
        assert_eq!(span.attributes[1].value.as_ref().unwrap().value, Some(Value::IntValue(i64::MAX)));
        assert_eq!((span.links[0].span_id.as_slice(), span.links.len()), (&[9; 8][..], 1));
        assert_eq!((span.kind(), span.flags, span.links[0].flags), (SpanKind::Internal, FLAGS, FLAGS));
        let status = span.status.as_ref().unwrap();
        assert_eq!((status.code(), status.message.as_str()), (StatusCode::Error, "no"));
    }
}
