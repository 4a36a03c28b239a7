//! Tracing for runs.
//!
//! Each run is one trace, whose ID is the run ID. The root span `run` lasts from the first trigger until a majority has
//! stored the result. Its children are `trigger` (until the run starts, containing `buffer`), `journal`, `prepare`, the
//! steps (`init`, `plan`, `apply` and so on, or `command`), and `event`. An `apply` that creates its own plan contains
//! a `plan` span. All attempts share the run's trace and are distinguished by `quorate.attempt`. A failover is a
//! separate trace, linked from the runs that it starts. The next leader adds an `interrupted` span to an interrupted
//! run's trace, and links the following run to it.
//!
//! With tracing disabled, the only cost is an `Option` check. With it enabled, nothing blocks: spans go into a bounded
//! queue ([`delivery`]), and are dropped and counted when it is full. Spans contain names, numbers and results, never
//! values.

mod delivery;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_cluster::text::{Keep, truncate};
use quorate_core::task::{Outcome, RunId, StartAttempt, TaskName, Trigger};
use quorate_proto::{Epoch, MemberId};
use quorate_report::metrics::Metrics;
use quorate_report::telemetry::{self, Exporter, Field, SpanContext, SpanId, SpanRecord, TraceId, traceparent};

use self::delivery::Queue;

/// Maximum number of open traces. If run results get lost, traces are evicted to stay within this limit.
const OPEN_MAX: usize = 1024;
/// Maximum length of an error message, in bytes.
const ERROR_MAX: usize = 512;

/// The traces of one agent. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Traces(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    me: MemberId,
    queue: Queue,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    open_traces: BTreeMap<RunId, OpenTrace>,
    /// For each task, the previous leader's interrupted run that the next run links to.
    interrupted_runs: BTreeMap<TaskName, RunId>,
    /// The failover that started this agent's leadership term.
    failover: Option<(Epoch, SpanContext)>,
}

/// A run whose trace is open.
#[derive(Debug, Clone)]
struct OpenTrace {
    context: RunContext,
    start_time: Duration,
    attempt: u32,
    links: Vec<SpanContext>,
    /// Number of spans so far, used to make span IDs unique.
    span_count: u64,
    /// The outcome of the latest attempt.
    outcome: Option<(Duration, Outcome)>,
}

/// The attributes shared by a run's spans, and their time reference.
#[derive(Debug, Clone)]
struct RunContext {
    run: RunId,
    task: TaskName,
    epoch: Epoch,
    trigger: Trigger,
    clocks: ClockPair,
}

/// A simultaneous reading of both clocks, which keeps a run's spans nested if the wall clock changes.
#[derive(Debug, Clone, Copy)]
struct ClockPair {
    mono: Duration,
    /// Unix time in nanoseconds.
    unix: i128,
}

impl ClockPair {
    fn now() -> Self {
        Self { mono: clock::now().mono, unix: clock::wall().as_nanosecond() }
    }

    fn to_unix_nanos(self, mono_time: Duration) -> u64 {
        let nanos = |duration: Duration| i128::try_from(duration.as_nanos()).unwrap_or_default();
        u64::try_from(self.unix + nanos(mono_time) - nanos(self.mono)).unwrap_or_default()
    }
}

fn trace_id(run: RunId) -> TraceId {
    TraceId(run.into_bytes())
}

/// Returns the root span of a run's trace, which is the same under every leader.
fn root_span(run: RunId) -> SpanContext {
    let trace = trace_id(run);
    SpanContext { trace, span: SpanId::derive(trace, "run", 0) }
}

impl Traces {
    /// Starts exporting traces. Fails if the settings are invalid.
    pub fn start(
        settings: Option<&telemetry::Settings>,
        me: &MemberId,
        cluster: &str,
        metrics: Arc<Metrics>,
    ) -> Result<Self, telemetry::ExporterSetupError> {
        let Some(settings) = settings else { return Ok(Self::default()) };
        let resource = [
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", me.as_str()),
            ("quorate.cluster", cluster),
        ];
        let resource = resource.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let queue = Queue::start(Exporter::new(settings, resource)?, metrics);
        Ok(Self(Some(Arc::new(Inner { me: me.clone(), queue, state: Mutex::default() }))))
    }

    fn with_state<T>(&self, action: impl FnOnce(&Inner, &mut State) -> Option<T>) -> Option<T> {
        let inner = self.0.as_deref()?;
        action(inner, &mut inner.state.lock())
    }

    /// Opens a run's trace, or continues it for another attempt. The trace starts at the run's start time
    /// `run_started_at`, or at the trigger if that was earlier.
    pub(crate) fn open(&self, start: &StartAttempt, run_started_at: Duration) {
        self.with_state(|inner, state| {
            if let Some(open_trace) = state.open_traces.get_mut(&start.run) {
                (open_trace.attempt, open_trace.outcome) = (start.attempt, None);
                return Some(());
            }
            let trigger_times = start.trigger_times;
            let start_time =
                trigger_times.map_or(run_started_at, |trigger_times| trigger_times.first_fired_at.min(run_started_at));
            let mut links: Vec<SpanContext> =
                state.interrupted_runs.remove(&start.task).map(root_span).into_iter().collect();
            if start.trigger == Trigger::Failover {
                let failover = state.failover.filter(|(epoch, _)| *epoch == start.epoch);
                links.extend(failover.map(|(_, failover_span)| failover_span));
            }
            let context = RunContext {
                run: start.run,
                task: start.task.clone(),
                epoch: start.epoch,
                trigger: start.trigger,
                clocks: ClockPair::now(),
            };
            let mut open_trace =
                OpenTrace { context, start_time, attempt: start.attempt, links, span_count: 0, outcome: None };
            let root = root_span(start.run).span;
            let trigger = open_trace.next_id("trigger");
            inner.queue.push(open_trace.record(
                inner,
                "trigger",
                trigger,
                Some(root),
                (start_time, run_started_at),
                None,
            ));
            if let Some(buffered_until) = trigger_times
                .map(|trigger_times| trigger_times.buffer_expired_at)
                .filter(|buffered_until| *buffered_until > start_time)
            {
                let buffer = open_trace.next_id("buffer");
                let buffer_end = buffered_until.min(run_started_at);
                inner.queue.push(open_trace.record(
                    inner,
                    "buffer",
                    buffer,
                    Some(trigger),
                    (start_time, buffer_end),
                    None,
                ));
            }
            while state.open_traces.len() >= OPEN_MAX {
                state.open_traces.pop_first();
            }
            state.open_traces.insert(start.run, open_trace);
            Some(())
        });
    }

    /// Starts a span for one phase of a run.
    pub fn span(&self, run: RunId, name: &'static str) -> Span {
        let active = self.with_state(|_, state| {
            let open_trace = state.open_traces.get_mut(&run)?;
            let id = open_trace.next_id(name);
            // This copy keeps the values from the beginning of the span.
            Some((id, OpenTrace { links: Vec::new(), outcome: None, ..open_trace.clone() }, clock::now().mono))
        });
        Span { traces: self.clone(), name, active }
    }

    /// Records an attempt's outcome. Another attempt may follow.
    pub(crate) fn record_outcome(&self, run: RunId, outcome: &Outcome) {
        self.with_state(|_, state| {
            state.open_traces.get_mut(&run)?.outcome = Some((clock::now().mono, outcome.clone()));
            Some(())
        });
    }

    /// Closes the traces of runs that have no further attempts.
    pub(crate) fn close(&self, is_active: impl Fn(RunId) -> bool) {
        self.with_state(|inner, state| {
            for (run, open_trace) in
                state.open_traces.extract_if(.., |run, open_trace| open_trace.outcome.is_some() && !is_active(*run))
            {
                let Some((end, outcome)) = &open_trace.outcome else { continue };
                let (result, reason) = result_label(outcome);
                let id = root_span(run).span;
                let mut record = open_trace.record(inner, "run", id, None, (open_trace.start_time, *end), reason);
                record.name = format!("run {}", open_trace.context.task);
                record.fields.push(("quorate.result", Field::Text(result.to_owned())));
                record.links.clone_from(&open_trace.links);
                inner.queue.push(record);
            }
            Some(())
        });
    }

    /// Adds an `interrupted` span to the trace of a previous leader's run.
    pub fn record_interrupted(&self, task: &TaskName, run: RunId, agent: &MemberId, epoch: Epoch) {
        self.with_state(|inner, state| {
            state.interrupted_runs.insert(task.clone(), run);
            let (trace, clocks) = (trace_id(run), ClockPair::now());
            let now = clocks.to_unix_nanos(clocks.mono);
            inner.queue.push(SpanRecord {
                id: SpanContext { trace, span: SpanId::derive(trace, "interrupted", epoch.0) },
                parent: Some(root_span(run).span),
                name: "interrupted".to_owned(),
                start: now,
                end: now,
                fields: vec![
                    ("quorate.task", Field::Text(task.to_string())),
                    ("quorate.run_id", Field::Text(run.to_string())),
                    ("quorate.epoch", Field::Number(epoch.0)),
                    ("quorate.agent", Field::Text(inner.me.to_string())),
                    ("quorate.interrupted_agent", Field::Text(agent.to_string())),
                    ("quorate.result", Field::Text("interrupted".to_owned())),
                ],
                links: Vec::new(),
                error: Some(format!("agent {agent} was the leader for this run, and its result is unknown")),
            });
            Some(())
        });
    }

    /// Exports a failover trace, from `start_time`, when this agent became the leader, until now, when it starts its
    /// tasks.
    pub fn record_failover(&self, cluster: &str, epoch: Epoch, start_time: Duration, tasks: usize, unfinished: usize) {
        self.with_state(|inner, state| {
            let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 take-over trace");
            hasher.update(cluster.as_bytes()).update(inner.me.as_str().as_bytes()).update(&epoch.0.to_le_bytes());
            let mut trace = [0; 16];
            trace.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
            let trace = TraceId(trace);
            let id = SpanContext { trace, span: SpanId::derive(trace, "take-over", epoch.0) };
            let count = |value: usize| Field::Number(value.try_into().unwrap_or(u64::MAX));
            let clocks = ClockPair::now();
            inner.queue.push(SpanRecord {
                id,
                parent: None,
                name: "take-over".to_owned(),
                start: clocks.to_unix_nanos(start_time),
                end: clocks.to_unix_nanos(clocks.mono),
                fields: vec![
                    ("quorate.epoch", Field::Number(epoch.0)),
                    ("quorate.agent", Field::Text(inner.me.to_string())),
                    ("quorate.tasks", count(tasks)),
                    ("quorate.unfinished_runs", count(unfinished)),
                ],
                links: Vec::new(),
                error: None,
            });
            state.failover = Some((epoch, id));
            Some(())
        });
    }

    /// Exports the remaining spans on shutdown, waiting at most half a second.
    pub async fn flush(&self) {
        if let Some(inner) = &self.0 {
            inner.queue.flush().await;
        }
    }
}

impl OpenTrace {
    fn next_id(&mut self, name: &str) -> SpanId {
        self.span_count += 1;
        // Another agent, or this one after a restart, may continue the same trace. The epoch keeps the IDs unique.
        SpanId::derive(trace_id(self.context.run), name, (self.context.epoch.0 << 20) + self.span_count)
    }

    fn record(
        &self,
        inner: &Inner,
        name: &str,
        span: SpanId,
        parent: Option<SpanId>,
        (start_time, end): (Duration, Duration),
        error: Option<&str>,
    ) -> SpanRecord {
        let RunContext { run, task, epoch, trigger, clocks } = &self.context;
        SpanRecord {
            id: SpanContext { trace: trace_id(*run), span },
            parent,
            name: name.to_owned(),
            start: clocks.to_unix_nanos(start_time),
            end: clocks.to_unix_nanos(end),
            fields: vec![
                ("quorate.task", Field::Text(task.to_string())),
                ("quorate.run_id", Field::Text(run.to_string())),
                ("quorate.epoch", Field::Number(epoch.0)),
                ("quorate.agent", Field::Text(inner.me.to_string())),
                ("quorate.trigger", Field::Text(trigger.as_str().to_owned())),
                ("quorate.attempt", Field::Number(self.attempt.into())),
            ],
            links: Vec::new(),
            error: error.map(|reason| truncate(reason, ERROR_MAX, Keep::Start).to_owned()),
        }
    }
}

/// Returns a run's result label, and the reason if it was not successful.
fn result_label(outcome: &Outcome) -> (&'static str, Option<&str>) {
    match outcome {
        Outcome::Success => ("success", None),
        Outcome::Unchanged => ("unchanged", None),
        Outcome::Planned(_) => ("planned", None),
        Outcome::Drifted(_) => ("drift", None),
        // The error ends with program output, which may contain secrets. It is available in the event and the log.
        Outcome::Failure(_) => ("failure", Some("the run failed; see its event and log for details")),
        Outcome::Interrupted(reason) => ("interrupted", Some(reason)),
        Outcome::Cancelled(cancelled_by) => ("cancelled", Some(cancelled_by)),
        Outcome::TimedOut(reason) => ("timed-out", Some(reason)),
    }
}

/// A span for one phase of a run. Only exported if it is explicitly ended.
#[derive(Debug)]
#[must_use = "a span that is not ended is never sent"]
pub struct Span {
    traces: Traces,
    name: &'static str,
    active: Option<(SpanId, OpenTrace, Duration)>,
}

impl Span {
    /// Returns the `TRACEPARENT` value for a program, or `None` if tracing is disabled.
    pub(crate) fn traceparent(&self) -> Option<String> {
        let (span, open_trace, _) = self.active.as_ref()?;
        Some(traceparent(SpanContext { trace: trace_id(open_trace.context.run), span: *span }))
    }

    /// Adds a child span from this span's start until `end` (by `Now::mono`), such as the plan phase of an apply.
    pub(crate) fn add_child(&self, name: &'static str, end: Duration) {
        let (Some(inner), Some((id, open_trace, start_time))) = (&self.traces.0, &self.active) else { return };
        // A span has at most one such child with each name.
        let number = u64::from_le_bytes(id.0);
        let child_id = SpanId::derive(trace_id(open_trace.context.run), name, number);
        inner.queue.push(open_trace.record(inner, name, child_id, Some(*id), (*start_time, end), None));
    }

    /// Ends the span. `error` is the failure reason, if any, and must not contain secrets.
    pub fn end(self, error: Option<&str>) {
        self.end_with(error, None);
    }

    /// Ends the span of a process with this exit code.
    pub(crate) fn end_with(self, error: Option<&str>, exit_code: Option<i32>) {
        let (Some(inner), Some((id, open_trace, start_time))) = (&self.traces.0, self.active) else { return };
        let parent = root_span(open_trace.context.run).span;
        let mut record = open_trace.record(inner, self.name, id, Some(parent), (start_time, clock::now().mono), error);
        if let Some(code) = exit_code.and_then(|code| u64::try_from(code).ok()) {
            record.fields.push(("process.exit.code", Field::Number(code)));
        }
        inner.queue.push(record);
    }
}

#[cfg(test)]
mod tests;
