//! Runs on other members than the leader: who executes them, how long they may go on, when they are over. Pure.
//!
//! Only the leader decides and writes the journal. A member that executes a run for it (the *executor*) has no
//! authority of its own. It asks the leader regularly, and each answer names the runs that may go on, and for how long.
//! The rules, in the words of docs/protocol.md:
//!
//! | rule | says |
//! |---|---|
//! | D1 | A run begins at an executor only after the leader's journal has (epoch, run, executor) on a majority. |
//! | D2 | The executor counts the authority from the moment at which it *asked*, on the faster of its clocks, less the margin for clock rates (R13). |
//! | D3 | The leader answers out of its live lease only: the authority to *start* something ends with the lease. |
//! | D4 | A run under way may *go on* for [`DelegationTiming::keep`] longer, so that the next leader can adopt it. A leader may end its lease early. Then the next one leads while answers of the first still count. So the leader after that waits for [`DelegationTiming::outlives`], a whole lease and the keep. |
//! | D5 | An answer extends only the runs that it names. A run that it does not name is stopped. |
//! | D6 | A task has at most one assignment. The next one is made when the former run is over: its executor says so after reaping everything, or the guardian of its dead executor says so, or the last authority and W have passed. |
//! | D7 | A new leader adopts a run only while its task waits for exactly that run, and by a journal entry of the new epoch. An answer of an older epoch changes nothing at the executor. |
//!
//! | invariant | because |
//! |---|---|
//! | I13: two runs of one task are never alive at the same time, on any member | D1, D2, D5, D6; I6, I9 |
//! | I14: no run is alive at an executor beyond the last authority given for it, its keep and its grace | D2, D4, D5, the guardian |
//! | I15: a task whose executor is gone is assigned again | D6: every wait has an end |
//!
//! # Not here
//!
//! The leader's answers (`coordinator`), the executor's messages and waiting (`run/delegation`), which member takes a task (`task`: the assigner), ending processes (`guardian`).

pub mod calls;
mod executor;
pub mod exits;
mod inherited;
mod leader;
mod rules;

use std::time::Duration;

pub use executor::{AssignmentDecision, DelegatedRuns, LeaderAnswer, RunDecision};
pub use inherited::InheritedRun;
pub use leader::{Assignment, Delegations, RemoteAttempt, RunsAnswer};
#[cfg(any(test, feature = "testing"))]
pub use rules::DelegationRule;
pub use rules::DelegationRules;

use crate::cluster::settings::LeaseTiming;

/// How long an executor's runs may go on without an answer, the same on all members of a profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DelegationTiming {
    /// How much longer a current run may go on than the executor may start something (D4).
    pub keep: Duration,
    /// The longest lease of an answer, plus the keep. A run may go on this long after its leader has stopped acting.
    pub outlives: Duration,
    /// How often an executor asks while it has runs.
    pub ask: Duration,
}

impl DelegationTiming {
    /// Derives the times from those of the leases. After the death of a leader's machine the next one leads when that
    /// lease is over, about one D later. The run must still exist then. Three times D are enough, also on a busy
    /// machine.
    pub fn of(timing: &LeaseTiming) -> Self {
        let keep = timing.grant * 3;
        Self { keep, outlives: timing.grant + keep, ask: timing.renew }
    }
}
