//! Sends spans to the collector through a bounded queue, drained by one task.
//!
//! While the collector is unresponsive, a batch is retried until [`DELIVERY_TIMEOUT`]. Once the queue is full, further
//! spans are dropped and counted (`quorate_trace_spans_total{outcome="dropped"}`). One warning is logged per outage.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_report::metrics::{Metrics, SpanOutcome};
use quorate_report::telemetry::{Exporter, SendError, SpanRecord};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Maximum number of queued spans: about 1,000 runs, or at most 2 MiB.
const QUEUE_CAPACITY: usize = 4096;
/// Maximum number of spans per request.
const BATCH_MAX: usize = 512;
/// How long to wait for more spans, so that a run's spans are sent together.
const LINGER: Duration = Duration::from_secs(1);
/// The initial and maximum retry backoff.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// How long to retry a batch before dropping it.
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(2);
/// Timeout of the last batch when the agent stops.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The queue of spans.
#[derive(Debug)]
pub(super) struct Queue {
    spans: mpsc::Sender<SpanRecord>,
    shutdown: CancellationToken,
    /// Becomes `true` when the delivery task has exited.
    closed: watch::Receiver<bool>,
    pub(super) metrics: Arc<Metrics>,
}

impl Queue {
    /// Starts the delivery task.
    pub(super) fn start(exporter: Exporter, metrics: Arc<Metrics>) -> Self {
        let (spans, queue) = mpsc::channel(QUEUE_CAPACITY);
        let (closed_tx, closed) = watch::channel(false);
        let shutdown = CancellationToken::new();
        let delivery =
            Delivery { exporter, queue, shutdown: shutdown.clone(), metrics: metrics.clone(), is_unavailable: false };
        runtime::spawn(async move {
            delivery.run().await;
            closed_tx.send_replace(true);
        });
        Self { spans, shutdown, closed, metrics }
    }

    /// Creates a queue without a delivery task, for tests.
    #[cfg(test)]
    pub(super) fn for_tests(capacity: usize) -> (Self, mpsc::Receiver<SpanRecord>) {
        let (spans, queue) = mpsc::channel(capacity);
        let (shutdown, closed) = (CancellationToken::new(), watch::channel(true).1);
        (Self { spans, shutdown, closed, metrics: Arc::default() }, queue)
    }

    /// Adds a span without waiting. If the queue is full, the span is dropped.
    pub(super) fn push(&self, span: SpanRecord) {
        if self.spans.try_send(span).is_err() {
            self.metrics.record_spans(SpanOutcome::Dropped, 1);
        }
    }

    pub(super) async fn flush(&self) {
        self.shutdown.cancel();
        let mut closed = self.closed.clone();
        drop(tokio::time::timeout(FLUSH_TIMEOUT, closed.wait_for(|closed| *closed)).await);
    }
}

struct Delivery {
    exporter: Exporter,
    queue: mpsc::Receiver<SpanRecord>,
    shutdown: CancellationToken,
    metrics: Arc<Metrics>,
    /// Whether a warning was already logged for the current collector outage.
    is_unavailable: bool,
}

impl Delivery {
    async fn run(mut self) {
        loop {
            let mut batch = Vec::new();
            tokio::select! {
                count = self.queue.recv_many(&mut batch, BATCH_MAX) => if count == 0 { return },
                () = self.shutdown.cancelled() => break,
            }
            let mut linger = std::pin::pin!(tokio::time::sleep(LINGER));
            while batch.len() < BATCH_MAX {
                let capacity = BATCH_MAX - batch.len();
                tokio::select! {
                    count = self.queue.recv_many(&mut batch, capacity) => if count == 0 { break },
                    () = &mut linger => break,
                    () = self.shutdown.cancelled() => break,
                }
            }
            self.deliver(batch).await;
        }
        self.queue.close();
        let mut batch = Vec::new();
        while self.queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
            self.deliver(std::mem::take(&mut batch)).await;
        }
    }

    /// Tries to deliver a batch until that succeeds or takes too long.
    async fn deliver(&mut self, batch: Vec<SpanRecord>) {
        let count = batch.len() as u64;
        let (started_at, mut backoff) = (clock::now().mono, BACKOFF.0);
        let reason = loop {
            let (reason, retry_after) = match self.exporter.send(batch.clone()).await {
                Ok(rejected_count) => return self.record_accepted(count, rejected_count),
                Err(SendError::Permanent(reason)) => break reason,
                Err(SendError::Retryable(reason, retry_after)) => (reason, retry_after),
            };
            self.warn_unavailable(&reason);
            let has_timed_out = clock::now().mono.saturating_sub(started_at) >= DELIVERY_TIMEOUT;
            if has_timed_out || self.shutdown.is_cancelled() {
                break reason;
            }
            tokio::select! {
                () = tokio::time::sleep(retry_after.unwrap_or(backoff)) => {}
                () = self.shutdown.cancelled() => {}
            }
            backoff = (backoff * 2).min(BACKOFF.1);
        };
        self.warn_unavailable(&reason);
        self.metrics.record_spans(SpanOutcome::Dropped, count);
    }

    fn record_accepted(&mut self, count: u64, rejected_count: u64) {
        let rejected_count = rejected_count.min(count);
        self.metrics.record_spans(SpanOutcome::Sent, count - rejected_count);
        if rejected_count > 0 {
            self.metrics.record_spans(SpanOutcome::Dropped, rejected_count);
            self.warn_unavailable("the collector rejected some spans");
        } else if std::mem::take(&mut self.is_unavailable) {
            info!("the collector accepts traces again");
        }
    }

    fn warn_unavailable(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.is_unavailable, true) {
            warn!(reason = reason, "traces cannot be delivered; when the queue is full, spans are dropped and counted");
        }
    }
}
