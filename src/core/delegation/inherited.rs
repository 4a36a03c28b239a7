//! A run that a member executes for a former leader, as the next leader finds it.

use std::time::Duration;

use quorate_proto::{BootNonce, MemberId};

use super::rules::{DelegationRule, DelegationRules};
use crate::task::RunId;

/// A run in the journal whose end nobody has seen, so its task waits.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct InheritedRun {
    /// The id of the run.
    pub run: RunId,
    /// The executor.
    pub executor: MemberId,
    /// The process of the executor.
    pub boot: BootNonce,
    /// The time when the run is certainly over, by the monotonic clock.
    pub until: Duration,
}

impl InheritedRun {
    /// Whether this leader may take over the run when this process asks about it (D7). The task must still wait for
    /// exactly this run.
    pub fn may_be_adopted(
        &self,
        rules: DelegationRules,
        run: RunId,
        executor: &MemberId,
        boot: BootNonce,
        now: Duration,
    ) -> bool {
        let is_it = self.run == run && self.executor == *executor && self.boot == boot;
        is_it && self.until > now || !rules.keep(DelegationRule::AdoptWhileWaiting)
    }
}
