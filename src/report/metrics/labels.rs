//! The labels of the metrics and their values.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::family::MetricConstructor;
use prometheus_client::metrics::histogram::Histogram;

/// A label value from our own enums or literals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LabelValue(pub(super) &'static str);

impl EncodeLabelValue for LabelValue {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        EncodeLabelValue::encode(&self.0, encoder)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByState {
    pub(super) state: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByStatus {
    pub(super) status: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByDirection {
    pub(super) direction: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByReason {
    pub(super) reason: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct BySink {
    pub(super) sink: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByKind {
    pub(super) kind: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByNotifyAndOutcome {
    /// Names from the configuration, so their number is limited.
    pub(super) notify: String,
    pub(super) outcome: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByPath {
    pub(super) member: String,
    pub(super) address: String,
    pub(super) peer: String,
    pub(super) protocol: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByOutcome {
    pub(super) outcome: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByTask {
    pub(super) task: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByTaskAndOutcome {
    pub(super) task: String,
    pub(super) outcome: LabelValue,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ByEndpointAndStatus {
    pub(super) endpoint: LabelValue,
    pub(super) status: u16,
}

/// Which way a packet went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// To this agent.
    In,
    /// From this agent.
    Out,
}

impl Direction {
    pub(super) fn label(self) -> LabelValue {
        LabelValue(match self {
            Self::In => "in",
            Self::Out => "out",
        })
    }
}

/// The outcomes of spans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanOutcome {
    /// The collector accepted the spans.
    Sent,
    /// The queue was full, or the collector did not accept the spans.
    Dropped,
}

impl SpanOutcome {
    pub(super) fn label(self) -> LabelValue {
        LabelValue(match self {
            Self::Sent => "sent",
            Self::Dropped => "dropped",
        })
    }
}

/// The outcome of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The run succeeded.
    Success,
    /// The run created a plan that needs approval.
    Planned,
    /// The run failed.
    Failure,
    /// The run was stopped by lease expiry, a leadership transfer or shutdown.
    Interrupted,
    /// The run was canceled.
    Cancelled,
    /// The run exceeded its `timeout`.
    TimedOut,
}

impl Outcome {
    pub(super) const ALL: [Self; 6] =
        [Self::Success, Self::Planned, Self::Failure, Self::Interrupted, Self::Cancelled, Self::TimedOut];

    pub(super) fn label(self) -> LabelValue {
        LabelValue(match self {
            Self::Success => "success",
            Self::Planned => "planned",
            Self::Failure => "failure",
            Self::Interrupted => "interrupted",
            Self::Cancelled => "cancelled",
            Self::TimedOut => "timed-out",
        })
    }
}

#[derive(Debug, Clone)]
pub(super) struct RunSeconds;

impl MetricConstructor<Histogram> for RunSeconds {
    /// Buckets range from a 50 ms script to a one-hour apply. Do not remove any, because queries reference them. Do not
    /// add any, because each costs a series per task.
    fn new_metric(&self) -> Histogram {
        Histogram::new([0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 1800.0, 3600.0])
    }
}
