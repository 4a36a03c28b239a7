//! Pure logic that decides when a task runs and interprets run results.
//!
//! The inputs of [`Tasks`] are leases, data changes, the time and run results. Its outputs are [`TaskOutput`]s, most
//! importantly [`StartAttempt`]. The coordinator dispatches each `StartAttempt` and reports its result exactly once.
//!
//! | module | responsibility |
//! |---|---|
//! | [`task_state`], [`task_states`] | one task with its definition, trigger, run and [`history`]; the indexed set of all tasks |
//! | [`applied`], [`attempts`] | the two values in a history that record what the task has applied |
//! | [`sources`] | the latest inputs |
//! | [`holds`] | restrictions that the coordinator has placed on tasks |
//! | [`gate`] | all obstacles of a task |
//! | [`next`], [`successors`] | what happens next to a task, and who acts; when to advise a leadership transfer |
//! | [`guards`], [`skip`], [`comparison`] | compare the inputs with those two values: whether a run is blocked or unnecessary, and whether the task is in sync |
//! | [`failing`] | which failing instances a task has, and so may keep |
//! | [`default_guard`] | whether a task lost its last instances, keys or catalog services on purpose |
//! | [`removal`] | what an override of a guard would remove |
//! | [`keep`] | whether a task runs with its missing instances while its guard trips |
//! | [`incremental`] | which runs apply only a difference |
//! | [`early_runs`] | which instance changes run before the default buffer period ends |
//! | [`retry_policy`], [`extra_attempts`] | when and how a failed task runs again |
//! | [`device`] | whether two tasks use different devices |
//! | [`retention`], [`run_search`] | which events a history keeps, and which of them concern a period or an instance |
//! | [`explain`] | why a task has an instance or not |
//! | [`timers`] | which timers and scheduled runs are due |
//! | [`outages`] | when the end of a device's or Vault's outage makes tasks run |
//! | [`scheduler`], [`slots`] | which ready task starts, and where; the backoff between the attempts of a run |
//! | [`tasks`] | owns these parts, with one read-only view and one handler per kind of input |
//!
//! Other modules own the rest of a task's data: `registry` its revisions, `rollout` its progress in a chain, and the
//! coordinator's `LeaderState` its pending plan, waiting callers and Terraform state location. This module neither
//! writes the journal nor enforces the lease, which is checked where each side effect happens.
//!
//! # Invariants
//!
//! - No run starts without a lease.
//! - A task never has two concurrent runs. This includes a run from an earlier lease that is still exiting, but not a
//!   [`speculative`] plan.
//! - After a trigger, a run starts with the latest inputs. Multiple triggers are coalesced into one run.
//! - A canceled run is not retried by this leader or the next. Later triggers still run the task.
//!
//! # Cost per task
//!
//! A run, a source update or a changed definition does no work for unrelated tasks: snapshots share their unchanged
//! parts (`list.rs`), [`task_states`] and `registry/index.rs` keep indexes, and only changed tasks are decoded again
//! (`records/tasks/decoder.rs`). The exceptions are:
//!
//! - Failovers, reloads, periodic checks, deployments, `task wait` and requests with a restricted token scan all tasks.
//! - A change in a chain visits the tasks that it affects (`rollout/order/affected.rs`), and a task's first success
//!   visits all that follow it. Redefining a task in a chain or pool recomputes all chains.
//! - Adding the first user of a query may scan all watches, and removing the last one rebuilds them.
//! - Each scheduling pass checks every task that reads outputs.

mod accepted;
mod applied;
mod assigner;
mod attempts;
mod comparison;
mod conflicts;
pub(crate) mod default_guard;
mod device;
mod document;
pub mod drift;
mod early_runs;
mod executor_view;
pub mod explain;
mod extra_attempts;
mod failing;
mod gate;
mod guards;
mod history;
mod holds;
mod incremental;
mod input_changes;
mod keep;
mod list;
mod log_limits;
pub mod manual;
pub mod members;
pub mod next;
pub mod obstacle;
mod outages;
mod outbox;
pub mod output;
pub(crate) mod preemption;
mod removal;
pub mod report;
pub(crate) mod retention;
mod retry_policy;
mod run_kind;
pub mod run_search;
mod scheduler;
pub mod seen_names;
mod shared_address;
mod skip;
mod slots;
mod sources;
pub mod speculative;
pub(crate) mod stale_runs;
mod successors;
pub mod sync;
mod task_state;
mod task_states;
mod tasks;
#[cfg(test)]
mod tests;
mod timers;

pub use crate::ids::{RunId, TaskName};
pub use accepted::AcceptedLoss;
pub(crate) use applied::DesiredState;
pub use applied::{AppliedState, LastSuccess, RevisionKey, SyncDifference};
pub use assigner::{Assigner, NoExecutor};
pub use attempts::Attempts;
pub use conflicts::KeyConflict;
pub use document::{InputsDocument, SerializedFields};
pub(crate) use early_runs::has_early_runs;
pub use executor_view::ExecutorView;
pub use history::{CancelledRun, SavedHistory};
pub(crate) use holds::PushProgress;
pub use input_changes::{ChangeAction, ChangedItem, ChangedKind, InputChange, InputChanges, InputHashes};
pub use list::{TaskItem, TaskList};
pub use log_limits::LogLimits;
pub use members::MemberInput;
pub use next::Next;
pub use obstacle::{ClearsWhen, FailureNotes, Obstacle, ObstacleKind, RELOAD_COMMAND, Tag, retry_command};
pub use output::{
    CancelReason, ExecutorOptions, Inputs, Level, Log, Outcome, StartAttempt, TaskOutput, Trigger, TriggerTimes,
};
pub use removal::GuardedRemoval;
pub use report::TaskReport;
pub use retry_policy::{Backoff, RetryPolicy};
pub use run_kind::RunKind;
pub use scheduler::{SchedulerSettings, definition_features};
pub use seen_names::{NewQueries, SeenNames, SeenNamesByQuery};
pub(crate) use successors::Successors;
pub use task_state::Moment;
pub use tasks::{AdoptedRun, PendingCancellation, PreviousRunWait, TaskError, Tasks};
