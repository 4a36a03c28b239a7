//! Handles membership changes and source responses, and triggers the affected tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::definition::spec::{Buffer, Condition};
use crate::definition::{Data, Query, QueryFault, ResponseInfo, TaskSpec};
use crate::rollout::ChangedInputs;
use crate::rollout::failing::FailingInstances;
use crate::task::scheduler::Scheduler;
use crate::task::sources::{Sources, Update};
use crate::task::task_state::{ChangeKind, Moment, TaskState};
use crate::task::task_states::{TaskStateId, TaskStates};
use crate::task::{MemberInput, Trigger, default_guard, failing, guards};

/// How long a catalog trigger waits for related responses.
///
/// A new service appears in two responses on separate connections: one for the catalog and one for its instances. The
/// run triggered by the first should also see the second. CTS sleeps for a second before each catalog response. This
/// delay exceeds the minimum interval between two responses to a query.
const INPUTS_DELAY: Duration = Duration::from_millis(500);

/// The data that a task had for each query before the latest responses, with its digest.
type ReplacedResults = BTreeMap<Query, (Arc<Data>, u64)>;

/// Stores new inputs, and turns their changes into triggers.
pub(crate) struct InputHandler<'a> {
    pub(super) task_states: &'a mut TaskStates,
    pub(super) sources: &'a mut Sources,
    pub(super) scheduler: &'a Scheduler,
}

/// The origin of a change to a chain's inputs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeOrigin {
    /// A new source response. Buffer periods apply.
    Source,
    /// Another task propagated the change, so it was already buffered.
    Chain,
}

impl InputHandler<'_> {
    /// Sets the current members. Must be called before a lease starts. A change triggers the tasks with a `members`
    /// condition. Other tasks that use the members receive the latest list on their next run.
    pub(crate) fn handle_members(&mut self, members: &[MemberInput], at: Moment) {
        let has_changed = match self.sources.set_members(members) {
            Update::Unchanged => return,
            Update::First => false,
            Update::Changed(_) => true,
        };
        for id in self.task_states.ids() {
            if !self.task_states[id].definition.spec.uses_members() {
                continue;
            }
            self.task_states.mark_dirty(id);
            if has_changed {
                let watches_members = self.task_states[id].definition.spec.condition.watches_members();
                self.record_change(id, watches_members.then_some(Trigger::Members), true, at);
            }
        }
        self.task_states.request_scheduling();
    }

    /// Handles the complete responses that have arrived. A host that leaves changes hundreds of queries at once, and a task
    /// that uses them all is evaluated only once.
    pub(crate) fn handle_data(
        &mut self,
        responses: impl IntoIterator<Item = (Query, Arc<Data>, ResponseInfo)>,
        at: Moment,
    ) {
        self.define_chains(at);
        let mut affected = BTreeMap::new();
        for (query, data, info) in responses {
            self.store_response(&query, &data, info, &mut affected, at);
        }
        if affected.is_empty() {
            return;
        }
        let ids: Vec<_> = affected.keys().copied().collect();
        for (id, replaced) in affected {
            self.update_task_inputs(id, replaced, at);
        }
        self.update_chain_inputs(ChangeOrigin::Source, at);
        for id in ids {
            guards::note_release(&mut self.task_states[id], self.sources, at);
        }
    }

    /// Stores a response, and adds the tasks that use its query to `affected`. A first response replaces nothing, so it only
    /// unblocks the tasks that were waiting for it.
    fn store_response(
        &mut self,
        query: &Query,
        data: &Arc<Data>,
        info: ResponseInfo,
        affected: &mut BTreeMap<TaskStateId, ReplacedResults>,
        at: Moment,
    ) {
        let has_same_info = self.sources.response_info(query) == Some(&info);
        let is_continuous = self.sources.set_response_info(query, info);
        let before = match self.sources.set_result(query, data, at.mono) {
            Update::Unchanged if has_same_info && is_continuous.is_none() => return,
            Update::Unchanged | Update::First => None,
            Update::Changed(before) => Some(before),
        };
        self.mark_one_offs_dirty();
        for id in self.mark_query_users_dirty(query) {
            let task_state = &mut self.task_states[id];
            if let Some(is_continuous) = is_continuous
                && task_state.definition.input_queries.binary_search(query).is_ok()
            {
                task_state.input_view.set_continuous(query, is_continuous);
            }
            let replaced = affected.entry(id).or_default();
            if let Some(before) = &before {
                replaced
                    .entry(query.clone())
                    .or_insert_with(|| (Arc::clone(&before.data), before.digest_for(&task_state.definition.spec)));
            }
        }
        self.task_states.request_scheduling();
    }

    /// Decides again which failing instances the dirty tasks keep, because their runs, requests and timers affect that too.
    pub(super) fn update_kept_instances(&mut self, at: Moment) {
        self.define_chains(at);
        self.task_states.mark_due_dirty(at);
        for id in self.task_states.dirty_ids() {
            self.update_task_inputs(id, ReplacedResults::new(), at);
        }
    }

    /// Decides which failing instances a task keeps, and records the changes to its inputs. A change triggers the task if
    /// its condition watches the query. Otherwise the next run receives it.
    fn update_task_inputs(&mut self, id: TaskStateId, mut replaced: ReplacedResults, at: Moment) {
        let task_state = &mut self.task_states[id];
        let spec = Arc::clone(&task_state.definition.spec);
        // Responses do not reach a removed task.
        let decision =
            failing::decide(task_state, self.sources, at.mono).filter(|_| !task_state.definition.is_removed());
        let has_same_kept = decision.as_ref().is_none_or(|next| next.by_query() == task_state.failing.by_query());
        if let Some(previous) = self.sources.set_kept(&spec.name, decision.as_ref().map(FailingInstances::by_query)) {
            for query in decision.iter().flat_map(|next| next.by_query().keys()) {
                if let Some(response) = self.sources.response(query) {
                    replaced.entry(query.clone()).or_insert_with(|| (Arc::clone(&response.data), response.digest));
                }
            }
            replaced.extend(previous.into_iter().map(|(query, result)| (query, (result.data, result.digest))));
        }
        match decision {
            Some(next) => task_state.failing = next,
            None => task_state.failing.suspend(),
        }
        default_guard::observe(task_state, self.sources);
        for (query, (old_data, old_digest)) in replaced {
            // A chained task is triggered by changes to its chosen instances instead.
            let is_chained = self.sources.order.result(&spec.name, &query).is_some();
            let Some(new) = self.sources.result(&spec, &query).filter(|_| !is_chained) else { continue };
            let alters_inputs = new.digest_for(&spec) != old_digest;
            // The check output of an instance changes when it starts or stops failing.
            if alters_inputs || has_same_kept && new.data != old_data {
                let trigger = trigger_for_change(&spec, &query, &old_data, &new.data);
                self.record_change(id, trigger, alters_inputs, at);
            }
        }
    }

    /// Returns those of a task's queries that wait for lost entries. The caller must have their sources end the wait.
    pub(crate) fn end_waits(&mut self, task: &str) -> BTreeSet<Query> {
        self.task_states.get(task).map_or_default(|task_state| self.sources.end_waits(&task_state.definition.queries))
    }

    /// Handles the response to [`TaskOutput::CheckState`](crate::task::TaskOutput::CheckState).
    pub(crate) fn handle_state_check(&mut self, task: &str, may_have_resources: bool) {
        if let Some(task_state) = self.task_states.get_mut(task).filter(|it| it.input_view.is_checking_state()) {
            task_state.input_view.record_state_check(may_have_resources);
            self.task_states.request_scheduling();
        }
    }

    /// Lets the default guard pass the instances that the next responses to these queries hide.
    pub(crate) fn accept_hidden(&mut self, queries: &[Query]) {
        self.sources.accept_hidden(queries);
    }

    /// Sets the queries that are currently failing, with human-readable reasons. Their last responses remain valid.
    pub(crate) fn handle_faults(&mut self, faults: BTreeMap<Query, QueryFault>) {
        for query in self.sources.set_faults(faults) {
            self.mark_query_users_dirty(&query);
        }
        self.mark_one_offs_dirty();
        self.task_states.request_scheduling();
    }

    /// Sets whether the source of a query is withholding a loss until it has confirmed it.
    pub(crate) fn handle_confirming(&mut self, query: &Query, is_confirming: bool) {
        self.sources.set_confirming(query, is_confirming);
        for id in self.task_states.ids_using(query) {
            if self.task_states[id].has_early_trigger() {
                self.task_states.mark_dirty(id);
                self.task_states.request_scheduling();
            }
        }
    }

    /// Drops all responses. Their watches stopped, so the responses would silently become stale.
    pub(crate) fn clear_results(&mut self) {
        self.sources.clear_results();
        self.task_states.mark_all_dirty();
    }

    /// Chooses the inputs of the tasks in chains, and triggers them. Returns the tasks that it marked as dirty.
    pub(super) fn update_chain_inputs(&mut self, origin: ChangeOrigin, at: Moment) -> Vec<TaskStateId> {
        if !self.scheduler.is_leader() {
            return Vec::new();
        }
        self.define_chains(at);
        let mut dirty_ids = Vec::new();
        for change in self.sources.update_chain_inputs(self.task_states, at.mono) {
            let Some(id) = self.task_states.id_by_name(&change.task) else { continue };
            let task_state = &mut self.task_states[id];
            trigger_in_chain(task_state, &change, origin, at);
            // A new task's guard only waited for its upstream task.
            if task_state.history.saved().last_success.baseline().is_some() {
                guards::note_release(task_state, self.sources, at);
            }
            if !self.scheduler.settings.run_all_on_failover && is_watched(task_state, &change) {
                replace_skippable_trigger(task_state, Trigger::Services);
            }
            dirty_ids.push(id);
            if change.fallbacks_changed {
                self.mark_one_offs_dirty();
                self.update_task_inputs(id, ReplacedResults::new(), at);
            }
        }
        dirty_ids
    }

    /// Marks all tasks with a one-off run as dirty, because such a run may have different queries than its task.
    fn mark_one_offs_dirty(&mut self) {
        for id in self.task_states.one_off_ids().collect::<Vec<_>>() {
            self.task_states.mark_dirty(id);
        }
    }

    /// Marks the tasks that use this query as dirty, and invalidates the inputs of their chains. Returns those tasks.
    fn mark_query_users_dirty(&mut self, query: &Query) -> Vec<TaskStateId> {
        let task_ids = self.task_states.ids_using(query);
        for &id in &task_ids {
            self.task_states.mark_dirty(id);
            self.sources.order.record_result(self.task_states[id].name());
        }
        task_ids
    }

    /// Records a change to a task's inputs. With a trigger, the task runs after its buffer period.
    fn record_change(&mut self, id: TaskStateId, trigger: Option<Trigger>, alters_inputs: bool, at: Moment) {
        let task_state = &mut self.task_states[id];
        self.sources.increment_version(task_state.name());
        if let Some(trigger) = trigger
            && task_state.definition.enabled
            && self.scheduler.is_leader()
        {
            let spec = &task_state.definition.spec;
            let buffer = spec.buffer.or_else(|| buffer_for_related_results(spec, trigger));
            task_state.add_change(trigger, buffer, alters_inputs, at);
            if !self.scheduler.settings.run_all_on_failover {
                replace_skippable_trigger(task_state, trigger);
            }
        }
    }

    /// Builds the chains again if their tasks changed, and triggers each task whose outputs or instances another task now
    /// needs.
    fn define_chains(&mut self, at: Moment) {
        if !self.scheduler.is_leader() || self.sources.order.has_current_positions() {
            return;
        }
        // The inspection of a task that does not exist yet must not run another task.
        let is_read_only = |task_state: &TaskState| {
            let kind =
                task_state.one_off.as_ref().map(|one_off| one_off.kind).or(task_state.run.as_ref().map(|run| run.kind));
            task_state.is_speculative() || task_state.definition.is_hidden() && kind.is_some_and(|kind| !kind.applies())
        };
        let chainable_tasks = self
            .task_states
            .iter()
            .filter(|task_state| !task_state.definition.is_removed() && !is_read_only(task_state));
        let order = &mut self.sources.order;
        let specs = chainable_tasks.map(|task_state| &*task_state.definition.spec).collect::<Vec<_>>();
        let previously_needed = order.tasks_needed_by_dependents();
        order.compute_positions(&specs);
        for task_state in self.task_states.iter() {
            let spec = &task_state.definition.spec;
            if spec.run.lists_changes || spec.run.per_service {
                order.start_record(spec, task_state.applied().instances());
            }
            order.set_kept_failing(&spec.name, task_state.failing.by_query());
        }
        if self.scheduler.only_one_offs {
            return order.disable_fallbacks();
        }
        for task in order.tasks_needed_by_dependents().difference(&previously_needed) {
            if let Some(id) = self.task_states.id_by_name_if(task, |task_state| task_state.definition.runs_on_reload())
            {
                self.task_states[id].add_trigger(Trigger::Reload, None, at);
            }
        }
    }
}

/// Triggers a chained task whose chosen inputs changed, or whose predecessor succeeded.
fn trigger_in_chain(task_state: &mut TaskState, change: &ChangedInputs, origin: ChangeOrigin, at: Moment) {
    if !task_state.definition.enabled || task_state.definition.is_removed() {
        return;
    }
    let is_scheduled = matches!(task_state.definition.spec.condition, Condition::Schedule { .. });
    // A change that was deferred keeps its original timestamp.
    if change.instances_changed
        && origin == ChangeOrigin::Chain
        && !is_scheduled
        && let Some(since) = task_state.history.saved().sync.blocked_since
    {
        task_state.history.sync_mut().differs_since.get_or_insert(since);
    }
    let spec = &task_state.definition.spec;
    let after_guard = spec.buffer.filter(|_| task_state.pending_change() == ChangeKind::GuardRelease);
    let buffer = if origin == ChangeOrigin::Source { spec.buffer } else { after_guard };
    if change.is_due {
        task_state.add_trigger(Trigger::After, after_guard, at);
    } else if is_watched(task_state, change) {
        task_state.add_change(Trigger::Services, buffer, change.alters_inputs, at);
    } else if change.instances_changed && !is_scheduled {
        // The task's instances are only a `module_input`, but other tasks wait until it has applied them.
        task_state.add_change(Trigger::After, buffer, true, at);
    }
}

/// Whether a condition of the task watches one of the changed queries.
fn is_watched(task_state: &TaskState, change: &ChangedInputs) -> bool {
    !change.queries.is_empty()
        && task_state.definition.spec.condition.queries().iter().any(|query| change.queries.contains(query))
}

/// Returns how long a task without a buffer period waits for related data.
fn buffer_for_related_results(spec: &TaskSpec, trigger: Trigger) -> Option<Buffer> {
    let should_wait = trigger == Trigger::CatalogServices && spec.queries().len() > 1;
    should_wait.then_some(Buffer { min: INPUTS_DELAY, max: INPUTS_DELAY })
}

/// Returns the trigger that this change fires for this task's condition, if any.
fn trigger_for_change(spec: &TaskSpec, query: &Query, before: &Data, after: &Data) -> Option<Trigger> {
    if !spec.condition.queries().contains(query) {
        return None;
    }
    match (before, after) {
        // CTS compares only the service names. A template may select services by their tags.
        (Data::Catalog(before), Data::Catalog(after)) => {
            (spec.has_templates() || !before.keys().eq(after.keys())).then_some(Trigger::CatalogServices)
        }
        (_, Data::Kv(_)) => Some(Trigger::ConsulKv),
        _ => Some(Trigger::Services),
    }
}

/// Replaces a waiting failover or reload trigger with a condition trigger. Failover and reload runs skip every unchanged
/// task, so a change would be lost for one that reads more than its inputs.
fn replace_skippable_trigger(task_state: &mut TaskState, trigger: Trigger) {
    if task_state.applied().difference().is_none()
        && let Some(pending) = &mut task_state.pending
        && matches!(pending.trigger, Trigger::Failover | Trigger::Reload)
    {
        pending.trigger = trigger;
    }
}
