//! Delegated runs: which member executes them, how long they may continue, and when they are guaranteed to have exited.
//! Performs no I/O.
//!
//! Only the leader makes decisions and writes the journal. A member that executes a run for the leader (the *executor*)
//! has no authority of its own. It polls the leader, and each response lists the runs that may continue, and for how
//! long. The rules, from docs/internals/protocol.md:
//!
//! | rule | statement |
//! |---|---|
//! | D1 | A run starts on an executor only after a majority has stored (epoch, run, executor) in the leader's journal. |
//! | D2 | The executor measures its authority from the time it *sent the request*, on the faster of its clocks, minus the clock rate margin (R13). |
//! | D3 | The leader grants authority only from a valid lease: the authority to *start* anything expires with the lease. |
//! | D4 | A run in progress may *continue* for an additional [`DelegationTiming::adoption_window`], so that the next leader can adopt it. If a leader releases its lease early, its successor is elected while the earlier responses are still valid. The leader after that therefore waits for [`DelegationTiming::max_overrun`]: a full lease plus the adoption window. |
//! | D5 | A response extends only the runs that it lists. Any other run is stopped. |
//! | D6 | A task has at most one assignment. It is reassigned only after the previous run has exited: the executor reports this after reaping all processes, or the dead executor's guardian reports it, or the last authority and W have elapsed. |
//! | D7 | A new leader adopts a run only while the task is waiting for exactly that run, by writing a journal entry in the new epoch. The executor ignores responses from older epochs. |
//!
//! | invariant | follows from |
//! |---|---|
//! | I13: two runs of the same task are never alive at the same time, on any member | D1, D2, D5, D6; I6, I9 |
//! | I14: no run on an executor outlives its last authority plus the adoption window and grace period | D2, D4, D5, the guardian |
//! | I15: a task whose executor is gone is reassigned | D6: every wait is bounded |
//!
//! The leader's responses are built in `coordinator`, and the executor's messaging and timers are in `run/delegation`.
//! The assigner in `task` chooses the executor, and `guardian` terminates processes.

pub mod calls;
mod executor;
pub mod exits;
mod inherited;
mod leader;
mod rules;

use std::time::Duration;

pub use executor::{AssignmentDecision, DelegatedRuns, LeaderResponse, RunDecision};
pub use inherited::InheritedRun;
pub use leader::{Assignment, Delegations, RemoteAttempt, RunsResponse};
#[cfg(any(test, feature = "testing"))]
pub use rules::DelegationRule;
pub use rules::DelegationRules;

use crate::cluster::settings::LeaseTiming;

/// How long an executor's runs may continue without a response from the leader. Identical on all members with the same
/// profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DelegationTiming {
    /// How long an active run may continue after its delegated lease expires, so that the next leader can take it over
    /// (D4).
    pub adoption_window: Duration,
    /// How long a run may continue after its leader stops acting: the maximum lease plus the adoption window.
    pub max_overrun: Duration,
    /// How often an executor polls the leader while it has runs.
    pub poll_interval: Duration,
}

impl DelegationTiming {
    /// Derives the delegation timing from the lease timing. If the leader's machine fails, a new leader is elected
    /// about one lease duration later, and the run must still be alive then. Three lease durations are enough, even on
    /// a busy machine.
    pub fn from_lease_timing(timing: &LeaseTiming) -> Self {
        let adoption_window = timing.grant * 3;
        Self { adoption_window, max_overrun: timing.grant + adoption_window, poll_interval: timing.renew }
    }
}
