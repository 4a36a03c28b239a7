//! Drift checks: whether the real resources still match what the module applied.

use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::report::RunEvent;
use super::sync::StoredTime;
use crate::extensible;
use crate::resource_changes::ResourceChanges;
use crate::task::RunId;

/// The result of the last drift check, persisted for the next leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriftState {
    /// When the check finished.
    #[serde(with = "extensible::time")]
    #[serde(rename = "checked")]
    pub checked_at: Timestamp,
    /// The detected drift, if any.
    #[serde(rename = "found")]
    pub detected: Option<DetectedDrift>,
    /// The error, if the check failed. In that case, `detected` is from the previous check.
    pub error: Option<String>,
    /// The run that corrected the drift that the check had detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corrected: Option<Correction>,
}

/// A run that corrected drift.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Correction {
    /// The run.
    pub run: RunId,
    /// When it finished.
    #[serde(with = "extensible::time")]
    pub at: Timestamp,
}

/// Drift that a check detected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetectedDrift {
    /// When the drift was first detected.
    #[serde(with = "extensible::time")]
    pub since: Timestamp,
    /// The last check that detected the drift. Its log contains the full plan.
    pub run: RunId,
    /// A human-readable description.
    pub text: String,
    /// The resources that drifted, or `None` if unknown.
    pub resources: Option<Arc<ResourceChanges>>,
}

impl DriftState {
    /// Returns the state after a check, given the drift that it detected or its error.
    pub(super) fn after_check(
        previous: Option<&Self>,
        check_result: Result<Option<String>, String>,
        run: RunId,
        at: Timestamp,
    ) -> Self {
        // Truncate to the stored precision, so that the next leader reports the same time.
        let at = StoredTime::from_time(at).time();
        let previous_drift = previous.and_then(|previous| previous.detected.clone());
        let (detected, error) = match check_result {
            Ok(None) => (None, None),
            Ok(Some(text)) => {
                let since = previous_drift.map_or(at, |drift| drift.since);
                (Some(DetectedDrift { since, run, text, resources: None }), None)
            }
            Err(error) => (previous_drift, Some(error)),
        };
        Self { checked_at: at, detected, error, corrected: None }
    }

    /// Records that the resources match their definition after this run, which corrects any detected drift.
    pub(super) fn record_correction(&mut self, run: &RunEvent) {
        if self.detected.take().is_some() {
            self.corrected = Some(Correction { run: run.id, at: StoredTime::from_time(run.end_time).time() });
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::{SignedDuration, Timestamp};

    use super::*;

    #[test]
    fn drift_keeps_its_first_detection_time_until_it_clears() {
        let at = |seconds| Timestamp::UNIX_EPOCH + SignedDuration::from_secs(seconds);
        let run = RunId::from_u128;
        let first = DriftState::after_check(None, Ok(Some("one".to_owned())), run(1), at(1));
        let second = DriftState::after_check(Some(&first), Ok(Some("two".to_owned())), run(2), at(2));
        let found = second.detected.clone().unwrap();
        assert_eq!((found.since, found.run, found.text.as_str()), (at(1), run(2), "two"));
        let failed = DriftState::after_check(Some(&second), Err("no".to_owned()), run(3), at(3));
        assert_eq!((failed.detected.as_ref(), failed.error.as_deref()), (Some(&found), Some("no")));
        let gone = DriftState::after_check(Some(&failed), Ok(None), run(4), at(4));
        assert_eq!(gone, DriftState { checked_at: at(4), detected: None, error: None, corrected: None });
    }
}
