//! Decides when a task runs, and what the result of a run means. Pure.
//!
//! The inputs of [`Tasks`] are leases, changed data, the time and the ends of runs. Its outputs are [`Output`]s, most
//! importantly [`Start`]. The coordinator has each `Start` carried out, and reports its end
//! exactly once.
//!
//! # Invariants
//!
//! - Without a lease nothing starts.
//! - A task never runs twice at the same time. A run of an earlier lease that is still ending counts.
//! - After a trigger, a run starts with the newest inputs. Many triggers cause one run.
//! - A cancelled run is not retried, neither by this leader nor by the next. Later triggers run the task.
//!
//! # Not here
//!
//! Authority (the lease is checked where the effect happens), the journal, delegated runs (`delegation`).

mod accepted;
pub mod address;
mod applied;
mod assigner;
pub mod consul_query;
pub mod cron;
mod data;
mod document;
pub mod drift;
pub mod duration;
mod fingerprint;
mod history;
mod inherited;
mod input_changes;
mod log_bounds;
pub mod manual;
pub mod members;
pub mod obstacle;
pub mod output;
pub mod plan_filter;
mod query;
pub mod report;
pub mod resource_changes;
mod retry_later;
pub mod review;
pub mod run_data;
mod run_kind;
pub mod run_on;
mod run_options;
mod seen;
mod slot;
pub mod spec;
pub mod sync;
mod tasks;
#[cfg(test)]
mod tests;

pub use crate::ids::{RunId, TaskName};
pub use accepted::Accepted;
pub(crate) use applied::Desired;
pub use applied::{Applied, Difference, LastSuccess, Presence, RevisionKey};
pub use assigner::{Assigner, NoExecutor};
pub use cron::{Cron, CronError};
pub use data::{Attribute, Data, Instance};
pub use document::Document;
pub use fingerprint::{Fingerprint, MODULE_HASH};
pub use history::{CancelledRun, SavedHistory};
pub use input_changes::{Cause, Change, ChangedKind, InputChange, InputChanges, InputHashes};
pub use log_bounds::LogBounds;
pub use members::MemberInput;
pub use obstacle::{Ends, Obstacle, ObstacleKind};
pub use output::{Inputs, Leeway, Level, Log, Outcome, Output, Start, Trigger, TriggerTimes};
pub use query::{Fault, InventoryQuery, Query, Selector, SourceId};
pub use report::TaskReport;
pub use run_kind::RunKind;
pub use seen::Seen;
pub use slot::Moment;
pub use spec::TaskSpec;
pub(crate) use tasks::Answer;
pub use tasks::{AdoptedRun, Cancelling, Settings, TaskError, Tasks, Unfinished};
