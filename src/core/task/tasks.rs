//! The state machine for all tasks: inputs and the time go in, [`Output`]s come out.
//!
//! - **A lease begins**: every enabled task gets a trigger, in the order of the configuration. A command with a schedule
//!   gets one only if it was due while there was no leader, or if its run was interrupted. If a run of a former leader may
//!   still be alive, only its task waits for it. Unlike in CTS, a failed first run is retried like any
//!   other, because a failure never ends the process.
//! - **A lease ends**: pending triggers, timers and retries are dropped, because the next leader starts the tasks.
//!   Running processes are remembered until their end, so that a regained lease does not start a second one.
//! - **An interrupted run** is no failure, and has an event only if it had begun. If this agent leads, the task runs
//!   again.
//! - **Order**: tasks start in the order in which they become due, at most `max_parallel` at a time.
//! - **A trial run** is for one caller, who decides afterwards what its result means. It inspects a task, or checks it
//!   before it is created or enabled. It starts like any other run and has no retries. A task that is tried before its
//!   creation is *provisional*: nobody sees it, but it is triggered like any task, so no change during its first run is lost.
//!
//! Inputs only change [`slots`] and [`sources`], so several of them make one change. Then [`settle`] starts the runs. [`gate`] finds
//! what is in their way, [`comparison`] whether a task is in sync, and [`ending`] what the end of an attempt means.
//!
//! # Steps of the wall clock
//!
//! Each moment of a schedule comes once. The clock is checked every [`CLOCK_CHECK_INTERVAL`], so after a step forward
//! over such a moment the task runs once, late by at most that. After a step back, past moments do not come again, and
//! the task waits for the next new one. Only a step back of more than three hours counts as the correction of a wrong
//! clock, and the schedule starts again from the corrected time. If the clock then returns, its last moment is not repeated.

mod attempts;
mod comparison;
mod definitions;
mod ending;
mod executors;
mod gate;
mod inputs;
mod lease;
mod requests;
mod rollout;
mod settle;
mod trials;
mod turns;
mod views;
mod wait;

use std::time::Duration;

pub use self::executors::AdoptedRun;
use self::inputs::InputHandler;
pub use self::lease::Unfinished;
pub use self::requests::Cancelling;
use self::wait::WaitHandler;
use super::gate::Gate;
use super::holds::Holds;
use super::outbox::Outbox;
use super::scheduler::Scheduler;
use super::slot::Moment;
use super::slots::Slots;
use super::sources::Sources;
use super::{Output, Settings, TaskName};
use crate::cluster::ClusterVersion;
use crate::definition::TaskSpec;
use crate::rules::Rules;

/// How often the wall clock is checked while a schedule waits. Timers do not notice when somebody sets it.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Why a command to the tasks was refused. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// No such task.
    #[error("a task with name '{0}' does not exist or has not been initialized yet")]
    Unknown(TaskName),
    /// The task has a current process; try again when that has ended.
    #[error("task '{0}' is active and cannot be updated at this time")]
    Active(TaskName),
    /// The task is disabled; enable it first.
    #[error("task '{0}' is disabled, enable it to run it: quorate task enable {0}")]
    Disabled(TaskName),
    /// The task has no run.
    #[error("task '{0}' is not running: there is nothing to cancel{1}")]
    Idle(TaskName, String),
    /// This agent does not lead; ask the leader.
    #[error("this agent does not lead")]
    NotLeading,
}

/// All tasks of the configuration.
#[derive(Debug)]
pub struct Tasks {
    pub(crate) rules: Rules,
    pub(crate) slots: Slots,
    pub(crate) sources: Sources,
    pub(crate) holds: Holds,
    pub(crate) scheduler: Scheduler,
    pub(crate) outbox: Outbox,
    /// The last ticket that was given out.
    tickets: u64,
    /// The last reading of the clocks.
    last: Option<Moment>,
}

impl Tasks {
    /// Takes the tasks in order of configuration. `seed` makes run ids and jitter: it must differ between processes.
    pub fn new(specs: Vec<TaskSpec>, settings: Settings, seed: [u8; 32]) -> Self {
        let mut tasks = Self {
            rules: Rules::default(),
            slots: Slots::default(),
            sources: Sources::default(),
            holds: Holds::default(),
            scheduler: Scheduler::new(settings, seed),
            outbox: Outbox::default(),
            tickets: 0,
            last: None,
        };
        tasks.define_all(specs);
        tasks
    }

    /// Answers what is in the way of a run.
    pub(crate) fn gate(&self) -> Gate<'_> {
        Gate { slots: &self.slots, sources: &self.sources, holds: &self.holds, scheduler: &self.scheduler }
    }

    /// Takes new inputs from the cluster and the sources.
    pub(crate) fn inputs(&mut self) -> InputHandler<'_> {
        InputHandler { slots: &mut self.slots, sources: &mut self.sources, scheduler: &self.scheduler }
    }

    /// Answers the callers that wait for tasks.
    pub(crate) fn waits(&mut self) -> WaitHandler<'_> {
        WaitHandler { slots: &self.slots, sources: &mut self.sources }
    }

    /// Sets the cluster version, whether this agent leads or not. Tasks that waited for it keep their triggers.
    pub fn handle_version(&mut self, version: &ClusterVersion) {
        if self.scheduler.version != *version {
            self.scheduler.version = version.clone();
            self.slots.touch_all();
            self.slots.request_review();
        }
    }

    /// Handles the timers and ticks that are due.
    pub fn handle_timeout(&mut self, at: Moment) {
        self.review(at);
    }

    /// When `handle_timeout` is due, and why.
    pub fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.scheduler.lease?;
        let last = self.last?;
        let ticks = self.slots.next_tick().map(|next| {
            let wait = (next - last.wall).to_std().unwrap_or_default();
            if wait > CLOCK_CHECK_INTERVAL {
                (CLOCK_CHECK_INTERVAL, "look at the wall clock")
            } else {
                (wait, "schedule")
            }
        });
        let ticks = ticks.map(|(wait, why)| (last.mono.saturating_add(wait), why));
        let capacity = self.scheduler.poll_timeout(last.mono);
        let order = self.sources.order.poll_timeout().map(|at| (at, "all answers have come"));
        self.slots.next_timer().into_iter().chain(ticks).chain(capacity).chain(order).min()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.pop()
    }
}
