//! Collects a task's triggers and compares them with what the task has applied.

use jiff::Timestamp;

use super::applied::{AttemptBasis, InstanceResults, Triggers};
use super::obstacle::WaitKind;
use super::sources::Sources;
use super::sync::StoredTime;
use super::task_state::{Moment, TaskState};
use super::{DesiredState, SyncDifference, Trigger, guards};
use crate::definition::spec::Condition;
use crate::definition::{Query, TaskSpec};
use crate::rollout::KeptInstances;
use crate::rules::{Rule, Rules};

/// Derives the desired state of tasks from the current inputs.
#[derive(Clone, Copy)]
pub(super) struct SyncCheck<'a> {
    pub(super) sources: &'a Sources,
    pub(super) rules: Rules,
}

impl SyncCheck<'_> {
    /// Determines whether a task is in sync and, if not, since when.
    pub(super) fn update(self, task_state: &mut TaskState, at: Moment) {
        if task_state.is_schedule_blocked()
            && let Some(tick) = task_state.schedule.missed_tick(&task_state.history, at)
        {
            task_state.record_tick(tick);
        }
        let triggers = Triggers {
            desired: self.desired_state(task_state, &task_state.definition.spec),
            runs_only_on_schedule: task_state.definition.spec.runs_only_on_schedule(),
            forced_run_reason: self.forced_run_reason(task_state),
            may_have_kept: self.may_have_kept(task_state),
        };
        if !triggers.may_have_kept
            && let Some(results) = self.recover_applied_instances(task_state, triggers.desired)
        {
            task_state.history.last_success_mut().results = Some(results);
        }
        let has_upstream_trigger = self.sources.order.has_pending_trigger(task_state.name());
        if let Some(run) = &mut task_state.run {
            let basis = &mut run.attempt.basis;
            if self.sources.order.kept_attempt(&task_state.definition.spec.name, run.id).is_some() {
                basis.outdated_since = task_state.history.saved().sync.differs_since;
            } else if has_upstream_trigger || triggers.changed_since(basis.desired).is_some() {
                basis.outdated_since.get_or_insert(StoredTime::from_time(at.wall));
            } else {
                basis.outdated_since = None;
            }
        }
        let was_in_sync = task_state.history.saved().sync.differs_since.is_none();
        record_difference(task_state, &triggers, at.wall);
        if was_in_sync != task_state.history.saved().sync.differs_since.is_none() {
            guards::update_advice(task_state, self.sources);
        }
    }

    /// Compares the inputs of a run inherited from the previous leader with the current inputs, once those are known.
    /// If they match, that run satisfies the failover trigger regardless of its result. Otherwise the task runs again.
    /// Returns whether the failover trigger was dropped.
    pub(super) fn compare_inherited_run(self, task_state: &mut TaskState, at: Moment) -> bool {
        let Some(inherited_hash) = task_state.last_run.inherited_run_inputs else { return false };
        if self.sources.missing_input(task_state).is_some() {
            return false;
        }
        let spec = &task_state.definition.spec;
        let has_kept = self.sources.order.latest_has_kept(task_state.name());
        let kept = has_kept.then(|| self.sources.order.kept_instances(task_state.name())).flatten();
        let is_same =
            has_kept == kept.is_some() && self.sources.run_inputs(spec, kept.as_ref()).hash(spec) == inherited_hash;
        let needs_run =
            self.sources.order.has_pending_trigger(task_state.name()) || task_state.history.attempts().has_stale_run();
        // The guard may no longer trip, and then only another run removes the kept instances.
        let is_trigger_satisfied = is_same && !has_kept && task_state.requests.tickets.is_empty() && !needs_run;
        if is_same {
            let basis = self.attempt_basis(task_state, spec, kept.as_ref(), at);
            match &mut task_state.run {
                Some(run) => run.attempt.basis = basis,
                None => task_state.history.confirm_applied(basis),
            }
        }
        task_state.last_run.inherited_run_inputs = None;
        task_state.pending.take_if(|pending| is_trigger_satisfied && pending.trigger == Trigger::Failover).is_some()
    }

    /// Returns what an attempt with this definition would apply if it started now. With `kept`, its success neither
    /// moves the guard's baseline nor puts the task in sync.
    pub(super) fn attempt_basis(
        self,
        task_state: &TaskState,
        spec: &TaskSpec,
        kept: Option<&KeptInstances>,
        at: Moment,
    ) -> AttemptBasis {
        let history = task_state.history.saved();
        let instances = match kept {
            Some(_) => history.last_success.instances.clone(),
            None => spec.queries().iter().any(Query::lists_instances).then(|| self.sources.instances(spec)),
        };
        AttemptBasis {
            desired: Some(self.desired_state(task_state, spec)),
            instances,
            results: Some(self.results_with_instances(spec, kept)),
            outdated_since: kept.and(history.sync.differs_since),
            inputs_taken_at: Some(at.mono),
            ..AttemptBasis::default()
        }
    }

    /// Returns the current desired state of a task with this definition.
    fn desired_state(self, task_state: &TaskState, spec: &TaskSpec) -> DesiredState {
        let mut desired = DesiredState { tick: task_state.history.saved().sync.tick, ..DesiredState::default() };
        if self.rules.is_enabled(Rule::CompareRevision) {
            desired.revision = task_state.definition.revision;
        }
        if self.sources.missing_input(task_state).is_none() {
            desired.watched_data_hash =
                Some(if self.rules.is_enabled(Rule::CompareInputs) { self.sources.digest(spec) } else { 0 });
        }
        if !matches!(spec.condition, Condition::Schedule { .. }) {
            desired.chain_instances = self.sources.order.shared_instances_digest(&spec.name);
        }
        desired
    }

    /// Whether a task's device may have kept instances. Those that its chain retains too make no input differ.
    fn may_have_kept(self, task_state: &TaskState) -> bool {
        let (task, order) = (task_state.name(), &self.sources.order);
        order.may_have_kept(task) || task_state.kept_inputs().is_some() && !order.deferred(task).is_empty()
    }

    /// Returns the reason that a task must run regardless of its desired state, if any.
    fn forced_run_reason(self, task_state: &TaskState) -> Option<SyncDifference> {
        if task_state.must_correct_drift() || task_state.has_stalled_repeat() {
            Some(SyncDifference::Drift)
        } else if self.sources.order.must_run(task_state.name()) {
            Some(SyncDifference::Chain)
        } else if task_state.has_confirmed_plan() {
            Some(SyncDifference::ConfirmedPlan)
        } else {
            None
        }
    }

    /// Recovers the unknown instances of a previous leader's successful run, if the hashes show that they match the
    /// current ones.
    fn recover_applied_instances(self, task_state: &TaskState, current: DesiredState) -> Option<InstanceResults> {
        let success = &task_state.history.saved().last_success;
        if success.results.is_some() || current.watched_data_hash.is_none() {
            return None;
        }
        let applied = success.desired?;
        let spec = &task_state.definition.spec;
        let watched_queries = spec.condition.queries();
        let watches_all = task_state
            .definition
            .queries
            .iter()
            .all(|query| !query.lists_instances() || watched_queries.contains(query));
        let is_same = applied.watched_data_hash == current.watched_data_hash && applied.revision == current.revision;
        (watches_all && is_same).then(|| self.results_with_instances(spec, None))
    }

    fn results_with_instances(self, spec: &TaskSpec, kept: Option<&KeptInstances>) -> InstanceResults {
        let results = self.sources.run_inputs(spec, kept).data.into_iter();
        results.filter(|(query, _)| query.lists_instances()).map(|(_, data)| data).collect()
    }
}

/// Compares the task with what it has applied, and records when a difference or an obstacle first put it out of sync.
fn record_difference(task_state: &mut TaskState, triggers: &Triggers, now: Timestamp) {
    let difference = task_state.applied().compare(triggers);
    let started_at = match difference {
        Some(SyncDifference::Attempt) => task_state.history.attempts().first_started_at().map(StoredTime::from_time),
        Some(SyncDifference::Tick) => triggers.desired.tick,
        _ => None,
    };
    let now = StoredTime::from_time(now);
    let is_blocked = task_state.obstacles.iter().any(|it| it.kind.wait_kind() == WaitKind::OutOfSync);
    // Until the sources respond, a new leader cannot tell whether a difference or a source failure has cleared.
    let has_results = triggers.desired.watched_data_hash.is_some();
    let sync = task_state.history.sync_mut();
    if difference.is_some() {
        sync.difference = difference;
        sync.differs_since.get_or_insert(started_at.unwrap_or(now));
    } else if has_results {
        sync.difference = None;
        sync.differs_since = None;
    }
    if is_blocked {
        sync.blocked_since.get_or_insert(sync.differs_since.unwrap_or(now));
    } else if has_results {
        sync.blocked_since = None;
    }
}
