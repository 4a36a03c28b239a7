//! Delegated runs that a new leader inherits from a previous one.

use std::time::Duration;

use quorate_proto::{BootNonce, MemberId};

use super::rules::{DelegationRule, DelegationRules};
use crate::task::RunId;

/// A journaled run with no recorded completion, which blocks its task.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct InheritedRun {
    /// The run ID.
    pub run: RunId,
    /// The member that executes the run.
    pub executor: MemberId,
    /// Identifies the executor's process.
    pub boot: BootNonce,
    /// The monotonic time by which the run is guaranteed to have exited.
    pub exit_deadline: Duration,
}

impl InheritedRun {
    /// Whether this leader may take over a previous leader's run that an executor reports. The task must still be
    /// waiting for exactly this run (D7).
    pub fn may_be_adopted(
        &self,
        rules: DelegationRules,
        run: RunId,
        executor: &MemberId,
        boot: BootNonce,
        now: Duration,
    ) -> bool {
        let is_match = self.run == run && self.executor == *executor && self.boot == boot;
        is_match && self.exit_deadline > now || !rules.is_enabled(DelegationRule::AdoptWhileWaiting)
    }
}
