//! Tests the spans of runs without a collector.

use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::task::{Inputs, TriggerTimes};

use super::*;

/// Traces whose spans stay in the queue.
fn kept(room: usize) -> (Traces, tokio::sync::mpsc::Receiver<SpanRecord>) {
    let (queue, spans) = Queue::for_tests(room);
    let inner = Inner { me: MemberId::new("a1").unwrap(), queue, state: Mutex::default() };
    (Traces(Some(Arc::new(inner))), spans)
}

fn start(trigger: Trigger, attempt: u32, asked: Option<TriggerTimes>) -> StartAttempt {
    StartAttempt {
        executor: None,
        task: "edge".into(),
        run_name: "edge".into(),
        run: RunId::from_u128(7),
        epoch: Epoch(3),
        trigger,
        causes: None,
        kind: quorate_core::task::RunKind::from_trigger(trigger),
        manual: None,
        tick: None,
        workspace: None,
        attempt,
        spec: Arc::new(TaskSpec::new("edge", Work::Command { argv: vec!["true".to_owned()] })),
        inputs: Inputs::default(),
        skip_if_fingerprint: None,
        executor_options: quorate_core::task::ExecutorOptions::default(),
        suspect_targets_after: None,
        trigger_times: asked,
        instance_changes: None,
        skips_refresh: false,
        forces_command: false,
        stops_if_search_denied: false,
        tickets: Vec::new(),
    }
}

fn all(spans: &mut tokio::sync::mpsc::Receiver<SpanRecord>) -> Vec<SpanRecord> {
    std::iter::from_fn(|| spans.try_recv().ok()).collect()
}

fn ago(millis: u64) -> Duration {
    clock::now().mono.saturating_sub(Duration::from_millis(millis))
}

#[test]
fn the_root_span_covers_the_trigger_and_buffer_spans() {
    let (traces, mut spans) = kept(16);
    let asked = TriggerTimes { first_fired_at: ago(900), buffer_expired_at: ago(400) };
    let start = start(Trigger::Services, 0, Some(asked));
    traces.open(&start, ago(100));
    let step = traces.span(start.run, "plan");
    assert!(step.traceparent().unwrap().starts_with("00-00000000000000000000000000000007-"));
    step.end_with(Some("process failed with exit code 1"), Some(1));
    traces.record_outcome(start.run, &Outcome::Failure("failed with exit code 1: what it printed".to_owned()));
    traces.close(|_| true);
    assert_eq!(all(&mut spans).len(), 3, "the root waits for the other attempts");
    traces.close(|_| false);
    let root = all(&mut spans).remove(0);
    assert_eq!((root.name.as_str(), root.parent), ("run edge", None));
    assert!(root.error.is_some_and(|error| !error.contains("printed")), "it may have printed a secret");
    let millis = (root.end - root.start) / 1_000_000;
    assert!((900..60_000).contains(&millis), "{millis}");
    assert!(root.fields.contains(&("quorate.result", Field::Text("failure".to_owned()))));
}

#[test]
fn attempts_share_a_trace_and_their_spans_differ() {
    let (traces, mut spans) = kept(16);
    for attempt in 0..2 {
        let start = start(Trigger::Schedule, attempt, None);
        traces.open(&start, ago(10));
        traces.span(start.run, "command").end(None);
        traces.record_outcome(start.run, &Outcome::Success);
    }
    traces.close(|_| false);
    let spans = all(&mut spans);
    let names: Vec<&str> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["trigger", "command", "command", "run edge"]);
    assert_ne!(spans[1].id, spans[2].id);
    assert!(spans[2].fields.contains(&("quorate.attempt", Field::Number(1))));
    assert!(spans.iter().all(|span| span.id.trace == spans[0].id.trace));
}

#[test]
fn a_run_span_links_to_the_failover_and_the_interrupted_run() {
    let (traces, mut spans) = kept(16);
    let before = RunId::from_u128(6);
    traces.record_interrupted(&"edge".into(), before, &MemberId::new("a0").unwrap(), Epoch(3));
    traces.record_failover("lab", Epoch(3), ago(5), 2, 1);
    let start = start(Trigger::Failover, 0, None);
    traces.open(&start, ago(0));
    traces.record_outcome(start.run, &Outcome::Success);
    traces.close(|_| false);
    let spans = all(&mut spans);
    let [interrupted, take_over, _, root] = &spans[..] else { panic!("{spans:#?}") };
    assert_eq!((interrupted.id.trace, interrupted.parent), (trace_id(before), Some(root_span(before).span)));
    assert_eq!(root.links, [root_span(before), take_over.id]);
}

#[test]
fn spans_that_do_not_fit_are_counted_without_blocking() {
    let (traces, mut spans) = kept(1);
    let start = start(Trigger::Request, 0, None);
    traces.open(&start, ago(0));
    traces.span(start.run, "command").end(None);
    assert_eq!(all(&mut spans).len(), 1);
    let Some(inner) = &traces.0 else { panic!("on") };
    let text = quorate_report::metrics::text::MetricsText::text(&*inner.queue.metrics);
    assert!(text.contains("quorate_trace_spans_total{outcome=\"dropped\"} 1"), "{text}");
}

#[test]
fn disabled_tracing_records_nothing() {
    let traces = Traces::default();
    let start = start(Trigger::Request, 0, None);
    traces.open(&start, ago(0));
    let span = traces.span(start.run, "command");
    assert_eq!(span.traceparent(), None);
    span.end(None);
}
