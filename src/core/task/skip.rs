//! Decides whether a run can be skipped, based on the task's last success and the attempts since.
//!
//! The leader skips scheduled runs itself. Other runs are skipped by the executor, because only that agent reads the
//! module files.

use super::report::RunEvent;
use super::sources::Sources;
use super::task_state::TaskState;
use super::{SchedulerSettings, Trigger};
use crate::definition::Fingerprint;
use crate::rollout::RolloutOrder;

/// Whether a scheduled run has anything to do. As in CTS, a module that uses Consul data is skipped if none of its
/// inputs changed, unless the module was edited. A command runs at every scheduled time.
pub(super) fn tick_needs_run(task_state: &TaskState, sources: &Sources) -> bool {
    let spec = &task_state.definition.spec;
    let history = &task_state.history;
    let attempts = history.attempts();
    let runs_at_every_tick = spec.runs_only_on_schedule() || task_state.definition.queries.is_empty();
    let has_new_inputs = !attempts.latest.are_current(spec, sources.version(&spec.name));
    let is_state_uncertain = attempts.needs_repeat || attempts.includes_manual_edit || !history.latest_succeeded();
    // A task with a pending plan is also out of sync, but another run would only replace that plan.
    let is_out_of_sync =
        !history.latest_run_only_planned() && (attempts.has_run_since_success() || history.saved().sync.needs_run());
    let must_remove_kept = task_state.keeping.is_none() && sources.order.may_have_kept(&spec.name);
    runs_at_every_tick
        || has_new_inputs
        || task_state.definition.has_module_edit
        || must_remove_kept
        || is_state_uncertain
        || is_out_of_sync
}

/// Returns the fingerprint for which the starting attempt can be skipped, or `None` if it must run.
pub(super) fn fingerprint(
    task_state: &TaskState,
    order: &RolloutOrder,
    settings: SchedulerSettings,
) -> Option<Fingerprint> {
    let run = task_state.regular_run()?;
    // A retry or a repeat follows an attempt that may have done half of its work.
    let is_repeat = run.attempt.number > 0 || task_state.history.attempts().has_unknown_effects();
    let corrects_drift = run.corrects_drift || task_state.must_correct_drift();
    let is_required = !run.request.tickets.is_empty() || chain_needs_run(task_state, order) || corrects_drift;
    let may_skip = match run.trigger {
        // Without a fingerprint, a check reports only changes outside of Terraform.
        Trigger::DriftCheck => !task_state.history.saved().sync.needs_address_check,
        _ if is_repeat || is_required => false,
        trigger if trigger.is_condition_change() => may_skip_change(task_state),
        _ if task_state.has_report(order) => false,
        Trigger::Failover => !settings.run_all_on_failover,
        Trigger::Reload => true,
        Trigger::Schedule => {
            task_state.definition.spec.module().is_some()
                && task_state.kept_inputs().is_some_and(|it| it.are_applied)
                && !task_state.history.attempts().includes_manual_edit
        }
        _ => false,
    };
    if may_skip { task_state.history.latest_success_fingerprint() } else { None }
}

/// Returns the canceled run that a task would merely repeat: its trigger is a failover, and nothing has changed since
/// that run.
pub(super) fn active_cancellation<'a>(task_state: &'a TaskState, sources: &Sources) -> Option<&'a RunEvent> {
    if task_state.pending_trigger() != Some(Trigger::Failover) || task_state.run.is_some() {
        return None;
    }
    let cancelled = task_state.history.cancelled()?;
    let is_triggered = task_state.is_requested()
        || task_state.history.attempts().needs_repeat
        || cancelled.has_queued_trigger
        || sources.order.has_pending_trigger(task_state.name())
        || cancelled.watched_data_hash != sources.watched_data_fingerprint(&task_state.definition.spec);
    if is_triggered { None } else { Some(&cancelled.event) }
}

/// Whether the chain needs this task to run even with unchanged inputs. Missing outputs are no reason to replace a
/// pending plan, because applying it produces them.
fn chain_needs_run(task_state: &TaskState, order: &RolloutOrder) -> bool {
    if task_state.history.latest_run_only_planned() {
        order.has_pending_trigger(task_state.name())
    } else {
        order.must_run(task_state.name())
    }
}

/// Whether a run triggered by the condition may be skipped if its fingerprint matches the last success.
fn may_skip_change(task_state: &TaskState) -> bool {
    let history = &task_state.history;
    let is_state_uncertain =
        history.saved().sync.needs_run() || history.attempts().includes_manual_edit || history.has_drifted();
    task_state.definition.spec.skips_unchanged() && !is_state_uncertain
}
