//! Decides which ready task starts next and on which agent, and starts it. All runs start in this module.
//!
//! Tasks start in the order of `task_state/queue.rs`. The scheduler allocates the resources that runs compete for: this
//! agent's slots, member capacity, and targets. The [`gate`](super::gate) decides whether a task is
//! ready.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::{Epoch, MemberId};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::applied::AttemptBasis;
use super::extra_attempts::UnreachableTasks;
use super::input_changes::AttemptInputs;
use super::slots::Slots;
use super::sources::Sources;
use super::task_state::{Moment, PendingOneOff, PendingTrigger, Run, TaskState};
use super::task_states::{TaskStateId, TaskStates};
use super::{
    Assigner, ExecutorOptions, Inputs, ObstacleKind, Outcome, RunId, RunKind, StartAttempt, TaskName, Trigger,
    incremental, skip,
};
use crate::cluster::version::VersionTooOld;
use crate::cluster::{ClusterVersion, Feature};
use crate::definition::TaskSpec;
use crate::definition::run_on::RunOn;
use crate::definition::spec::Retry;
use crate::rollout::{RolloutBlocks, Targets, WaitingSince};

/// Settings of the scheduler.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SchedulerSettings {
    /// The configured maximum of concurrent processes, which replaces the default limits. 0 is treated as 1.
    pub max_parallel: Option<usize>,
    /// Whether a new leader runs every task even if nothing changed, as CTS does.
    pub run_all_on_failover: bool,
}

/// The lease that is needed to start runs, and the capacity for them.
#[derive(Debug)]
pub(super) struct Scheduler {
    pub(super) settings: SchedulerSettings,
    /// The epoch of the current lease. No run starts without a lease.
    pub(super) lease: Option<Epoch>,
    /// Whether only one-off runs may start, as with `-once` and `-inspect`.
    pub(super) only_one_offs: bool,
    /// Whether `-once` has `-override-guard`.
    pub(super) overrides_guards: bool,
    pub(super) version: ClusterVersion,
    /// The targets and windows from this agent's configuration files.
    pub(super) blocks: RolloutBlocks,
    /// Which runs use these targets, and which tasks wait for them.
    pub(super) targets: Targets,
    /// Limits the processes if everything runs locally.
    pub(super) slots: Slots,
    /// The tasks that failed to connect to their device.
    pub(super) unreachable: UnreachableTasks,
    /// Chooses executors. If `None`, everything runs locally.
    pub(super) assigner: Option<Assigner>,
    rng: StdRng,
}

/// Returns the features that an agent must support to read and run this definition.
pub fn definition_features(spec: &TaskSpec) -> impl Iterator<Item = Feature> {
    let features = [
        (spec.run.rollout.order_only, Feature::OrderOnly),
        (spec.run.per_service, Feature::PerService),
        (spec.has_templates(), Feature::Templates),
    ];
    features.into_iter().filter_map(|(is_used, feature)| is_used.then_some(feature))
}

impl Scheduler {
    pub(super) fn new(settings: SchedulerSettings, seed: [u8; 32]) -> Self {
        Self {
            settings,
            lease: None,
            only_one_offs: false,
            overrides_guards: false,
            version: ClusterVersion::default(),
            blocks: RolloutBlocks::default(),
            targets: Targets::default(),
            slots: Slots::new(settings.max_parallel),
            unreachable: UnreachableTasks::default(),
            assigner: None,
            rng: StdRng::from_seed(seed),
        }
    }

    /// Whether this agent has a lease.
    pub(super) fn is_leader(&self) -> bool {
        self.lease.is_some()
    }

    /// Checks that the cluster version allows the runs of this task.
    pub(super) fn check_version(&self, spec: &TaskSpec) -> Result<(), VersionTooOld> {
        definition_features(spec).try_for_each(|feature| self.version.require(feature))
    }

    /// Returns the assigner, if delegation is enabled.
    pub(super) fn assigner(&self) -> Option<&Assigner> {
        self.assigner.as_ref()
    }

    /// Generates a random run ID.
    pub(super) fn new_run_id(&mut self) -> RunId {
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        uuid::Builder::from_random_bytes(bytes).into_uuid().into()
    }

    /// Returns CTS's backoff before retry `n` (zero-based): an exponential step plus up to 50% jitter, limited by the
    /// cap.
    pub(super) fn backoff(&mut self, retry: Retry, n: u32) -> Duration {
        let step = retry.base.saturating_mul(2_u32.saturating_pow(n));
        if step >= retry.cap {
            return retry.cap;
        }
        (step + (step / 2).mul_f64(self.rng.random::<f64>())).min(retry.cap)
    }

    // Capacity.

    /// Releases the member capacity of a finished attempt. `task` is `None` if the task no longer exists.
    pub(super) fn release_executor(&mut self, run: RunId, task: Option<&TaskName>, outcome: &Outcome) {
        let Some(assigner) = &mut self.assigner else { return };
        if let Some(task) = task
            && !matches!(outcome, Outcome::Interrupted(_))
        {
            assigner.clear_rejections(task, run);
        }
        assigner.release_run(run);
    }

    /// Enqueues a due task for its targets, unless it has another obstacle. Returns whether the queues changed.
    pub(super) fn queue_for_targets(&mut self, task_state: &TaskState) -> bool {
        let targets = &task_state.next_spec().run.rollout.targets;
        let may_start =
            task_state.missing_executor().is_none() && (task_state.one_off.is_some() || !self.only_one_offs);
        if may_start
            && !targets.is_empty()
            && let Some((kind, due_at)) = task_state.due_run()
            && ObstacleKind::Target.blocks(kind)
            && task_state.blocking_obstacles(kind).all(|it| it.kind == ObstacleKind::Target)
        {
            let out_of_sync_since =
                task_state.history.saved().sync.differs_since.map_or(i64::MAX, |since| since.time().as_microsecond());
            let queued_at = task_state.queued_at(due_at);
            let since = WaitingSince { goes_last: task_state.goes_last(), queued_at, out_of_sync_since };
            self.targets.join_queue(task_state.name(), targets, since)
        } else {
            self.targets.leave_queue(task_state.name())
        }
    }

    /// Returns the next deadline at which a task may get a slot, executor, target or extra attempt, and the reason.
    pub(super) fn poll_timeout(&self, now: Duration) -> Option<(Duration, &'static str)> {
        let executor = match &self.assigner {
            Some(assigner) => assigner.poll_timeout(now).map(|at| (at, "executor wait expired")),
            None => self.slots.poll_timeout().filter(|at| *at > now).map(|at| (at, "another run may start")),
        };
        let target = self.targets.poll_timeout().map(|at| (at, "min_interval elapsed"));
        let extra_attempt = self.unreachable.poll_timeout().map(|at| (at, "extra attempt"));
        [executor, target, extra_attempt].into_iter().flatten().min()
    }

    // Starting runs.

    /// The next task to start, and its executor if the assigner has chosen one.
    pub(super) fn next_to_start(
        &mut self,
        task_states: &mut TaskStates,
        at: Moment,
    ) -> Option<(TaskStateId, Option<MemberId>)> {
        if let Some(id) = self.next_local_one_off(task_states) {
            return Some((id, None));
        }
        if self.only_one_offs {
            return None;
        }
        match &mut self.assigner {
            Some(assigner) => next_with_executor(assigner, task_states, at),
            None => self.slots.next_to_start(task_states, at.mono).map(|id| (id, None)),
        }
    }

    /// Returns a ready one-off run that needs no executor. A caller is waiting for it, so it needs no
    /// slot.
    fn next_local_one_off(&self, task_states: &TaskStates) -> Option<TaskStateId> {
        let is_local = |one_off: &PendingOneOff| !self.needs_executor(one_off);
        task_states.one_off_ids().find(|id| {
            task_states[*id].one_off.as_deref().is_some_and(is_local) && task_states[*id].ready_since().is_some()
        })
    }

    /// Whether a one-off run needs an executor from the assigner. Applies do. So do plans of modules and templates that
    /// may not run on the leader, which may be missing the providers, the files or network access to the devices.
    fn needs_executor(&self, one_off: &PendingOneOff) -> bool {
        let Some(assigner) = &self.assigner else { return false };
        if self.only_one_offs {
            return false;
        }
        let has_plan = one_off.spec.module().is_some() || one_off.spec.has_templates();
        let is_plan = one_off.kind == RunKind::Inspect && one_off.manual.is_none() && has_plan;
        one_off.kind.applies() || is_plan && !assigner.may_run_locally(&one_off.spec.run.run_on)
    }

    /// Starts a task's next attempt with the latest inputs: a one-off run, a retry, or a new run for its trigger.
    /// `basis` identifies the inputs and revision that the attempt applies. Returns `None` without a lease.
    pub(super) fn start(
        &mut self,
        task_state: &mut TaskState,
        basis: AttemptBasis,
        mut inputs: Inputs,
        executor: Option<MemberId>,
        sources: &Sources,
        at: Moment,
    ) -> Option<StartAttempt> {
        let epoch = self.lease?;
        let mut one_off = task_state.one_off.take();
        let manual = one_off.as_mut().and_then(|one_off| one_off.manual.take());
        let spec = one_off.as_ref().map_or(&task_state.definition.spec, |one_off| &one_off.spec).clone();
        // Each attempt has the latest inputs, so it covers all pending triggers, unless it is a one-off run that does
        // not apply.
        let covers_triggers = one_off.as_ref().is_none_or(|one_off| one_off.kind.applies());
        let pending = if covers_triggers { task_state.pending.take() } else { None };
        let run = match (task_state.run.take(), one_off) {
            (Some(retried_run), _) => *retried_run,
            (None, Some(one_off)) => one_off.into_run(epoch, at),
            (None, None) => {
                let trigger = pending.as_ref().map_or(Trigger::Request, |pending| pending.trigger);
                let run = Run::new(self.new_run_id(), trigger, epoch, task_state.schedule.start_time(trigger, at));
                Run { is_extra: pending.as_ref().is_some_and(|pending| pending.is_extra), ..run }
            }
        };
        if run.kind == RunKind::Terraform {
            inputs.own_outputs = sources.order.outputs(&spec.name).cloned();
        }
        self.targets.acquire(task_state.name(), run.id);
        let executor = executor.and_then(|member| self.assign(task_state, run.id, member));
        let run_inputs = AttemptInputs { spec: spec.clone(), inputs: inputs.clone() };
        task_state.begin_attempt(run, basis, run_inputs, sources, at);
        if let Some(trigger) =
            pending.as_ref().filter(|it| it.trigger == Trigger::DriftCheck).and_then(|it| it.deferred_noise)
        {
            task_state.add_change(trigger, None, false, at);
        }
        let run = task_state.run.as_ref()?;
        let kept = task_state.kept_instances().filter(|_| !run.kind.is_one_off());
        let instance_changes = sources.instance_changes(task_state, kept).filter(|_| run.kind.applies()).map(Arc::new);
        // The fingerprint does not cover the lists. The entries of failed services are left to their retry.
        let may_skip = instance_changes.as_ref().is_none_or(|changes| changes.is_empty())
            || sources.order.service_failures(&spec.name).is_some();
        // `-once` has no history. Its executor finds the notes of earlier attempts beside the files.
        let forces_command = !self.only_one_offs && incremental::forces_command(task_state);
        Some(StartAttempt {
            task: spec.name.clone(),
            run_name: task_state.name().clone(),
            run: run.id,
            epoch,
            trigger: run.trigger,
            causes: run.input_changes.as_ref().and_then(|changes| changes.describe_causes()),
            kind: run.kind,
            manual,
            tick: None,
            workspace: None,
            attempt: run.attempt.number,
            spec,
            inputs,
            instance_changes,
            skips_refresh: incremental::skips_refresh(task_state, epoch),
            forces_command,
            stops_if_search_denied: false,
            suspect_targets_after: (!run.kind.is_one_off()).then(|| task_state.stall_limit_for_executor()),
            skip_if_fingerprint: skip::fingerprint(task_state, &sources.order, self.settings).filter(|_| may_skip),
            executor,
            executor_options: ExecutorOptions::default(),
            trigger_times: pending.as_ref().map(PendingTrigger::times),
            tickets: run.request.tickets.clone(),
        })
    }

    /// Assigns a run to a member. Returns that member, unless it is the local agent.
    fn assign(&mut self, task_state: &mut TaskState, run: RunId, member: MemberId) -> Option<MemberId> {
        let assigner = self.assigner.as_mut()?;
        // A speculative plan takes no capacity away from applies.
        if !task_state.is_speculative() {
            assigner.assign(task_state.name(), run, member.clone());
        }
        task_state.last_run.executor = Some(member.clone());
        (member != *assigner.local_id()).then_some(member)
    }
}

/// Returns the first ready task that a member can accept. Tasks ahead of it record why they have no executor, and do
/// not block the queue.
fn next_with_executor(
    assigner: &mut Assigner,
    task_states: &mut TaskStates,
    at: Moment,
) -> Option<(TaskStateId, Option<MemberId>)> {
    let skip_waiting = !assigner.must_retry_waiting(at.mono);
    let mut cursor = None;
    while let Some(ready_key) = task_states.next_ready(cursor, skip_waiting) {
        cursor = Some(ready_key);
        let task_state = &task_states[ready_key.id];
        let run_on = &task_state.next_spec().run.run_on;
        let placement = if task_state.one_off.as_ref().is_some_and(|one_off| !one_off.kind.applies()) {
            match assigner.find_for_plan(task_state.name(), run_on, at.mono) {
                // If no member can run a plan, the leader tries it locally.
                Err(reason) if reason.is_permanent() => return Some((ready_key.id, None)),
                placement => placement,
            }
        } else if run_on.spread && task_state.is_skip_due() {
            // Only the member that ran a command last can skip it.
            assigner.find(task_state.name(), &RunOn { spread: false, ..run_on.clone() }, at.mono)
        } else {
            assigner.find(task_state.name(), run_on, at.mono)
        };
        let no_executor_reason = placement.clone().err();
        if no_executor_reason != task_state.no_executor_reason {
            // The task's targets may now be free for other tasks.
            if !task_state.next_spec().run.rollout.targets.is_empty() {
                task_states.request_scheduling();
            }
            task_states[ready_key.id].no_executor_reason = no_executor_reason;
            task_states.reindex(ready_key.id);
        }
        if let Ok(member) = placement {
            return Some((ready_key.id, Some(member)));
        }
    }
    assigner.mark_all_tried(at.mono);
    None
}
