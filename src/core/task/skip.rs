//! Decides from a task's last success and its attempts since whether a tick or a run has nothing to do.
//!
//! The leader skips a tick itself. A run is skipped by its executor, because only that agent reads the module's files.

use super::report::RunEvent;
use super::slot::Slot;
use super::sources::Sources;
use super::{SchedulerSettings, Trigger};
use crate::definition::Fingerprint;
use crate::rollout::Order;

/// Whether a tick has something to do. As in CTS, a module with data from Consul does not run if none of its inputs has
/// changed. A command runs at every tick.
pub(super) fn tick_needs_run(slot: &Slot, sources: &Sources) -> bool {
    let spec = &slot.definition.spec;
    let history = &slot.history;
    let attempts = history.attempts();
    let runs_at_every_tick = spec.runs_only_on_schedule() || slot.definition.queries.is_empty();
    let has_new_inputs = !attempts.newest.are_current(spec, sources.version(&spec.name));
    let is_in_doubt = attempts.needs_repeat || attempts.includes_manual_edit || !history.newest_has_succeeded();
    // A task whose plan waits is behind too, but another run would only replace that plan.
    let is_behind = !history.has_only_planned() && (attempts.include_a_run() || history.saved().sync.needs_run());
    runs_at_every_tick || has_new_inputs || is_in_doubt || is_behind
}

/// The fingerprint with which the starting attempt of a task has nothing to do. `None`: it runs in any case.
pub(super) fn fingerprint(slot: &Slot, order: &Order, settings: SchedulerSettings) -> Option<Fingerprint> {
    let run = slot.own_run()?;
    // A retry or a repeat follows an attempt that may have done half of its work.
    let is_repeat = run.attempt.number > 0 || slot.history.attempts().have_unknown_effects();
    let is_demanded = !run.request.tickets.is_empty() || chain_needs_run(slot, order) || slot.must_correct_drift();
    let may_skip = match run.trigger {
        Trigger::DriftCheck => true,
        _ if is_repeat || is_demanded => false,
        Trigger::TakeOver => !settings.take_over_all,
        Trigger::Reload => true,
        trigger => trigger.is_of_condition() && may_skip_change(slot),
    };
    if may_skip { slot.history.fingerprint_of_newest_success() } else { None }
}

/// The cancelled run that a task would only repeat: its trigger is the take-over, and nothing has happened since that run.
pub(super) fn cancellation_in_force<'a>(slot: &'a Slot, sources: &Sources) -> Option<&'a RunEvent> {
    if slot.pending_trigger() != Some(Trigger::TakeOver) || slot.run.is_some() {
        return None;
    }
    let cancelled = slot.history.cancelled()?;
    let is_triggered = slot.is_requested()
        || slot.history.attempts().needs_repeat
        || cancelled.queued
        || sources.order.is_owed(slot.name())
        || cancelled.watched != sources.watched(&slot.definition.spec);
    if is_triggered { None } else { Some(&cancelled.event) }
}

/// Whether the chain needs a run of this task even with unchanged inputs. A plan that waits brings the first outputs when
/// it is applied, so they are no reason to replace it.
fn chain_needs_run(slot: &Slot, order: &Order) -> bool {
    if slot.history.has_only_planned() { order.is_owed(slot.name()) } else { order.must_run(slot.name()) }
}

/// Whether the last success still counts for a trigger of the condition, if the run turns out to have the same fingerprint.
fn may_skip_change(slot: &Slot) -> bool {
    let history = &slot.history;
    let is_in_doubt =
        history.saved().sync.needs_run() || history.attempts().includes_manual_edit || history.has_drifted();
    slot.definition.spec.skips_unchanged() && !is_in_doubt
}
