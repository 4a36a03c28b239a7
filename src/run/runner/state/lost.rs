//! Tracks what a run may have lost: the changes of an apply that saved no state, and creations without a response.

use quorate_cluster::collections::Collect as _;
use std::sync::atomic::Ordering;

use quorate_core::resource_changes::{ResourceChange, ResourcesToCheck};
use quorate_core::workspace::usage::OpenApply;
use quorate_guardian::Exit;
use quorate_terraform::apply_effects::{ApplyEffects, ApplyEnd};
use tokio::sync::oneshot;
use tracing::debug;

use crate::runner::attempt_error::AttemptError;
use crate::runner::processes::ProcessResult;
use crate::runner::working_dir::WorkingDir;

/// Stores an apply's planned changes once they arrive, for a warning that may never be needed. The apply does not wait.
pub(in crate::runner) async fn record_plan(workspace: &WorkingDir<'_>, plan: oneshot::Receiver<Vec<ResourceChange>>) {
    let run = workspace.run;
    let Ok(mut changes) = plan.await else { return };
    if changes.is_empty() {
        // Some versions do not repeat a saved plan.
        changes = run.resources.planned().unwrap_or_default();
    }
    for change in &mut changes {
        change.address = run.mask().redact_text(&change.address);
    }
    let apply =
        OpenApply { run: run.start.run, agent: run.me.to_string(), resources: ResourcesToCheck::new(changes, 0) };
    if !apply.resources.changes.is_empty()
        && let Err(error) = Box::pin(workspace.record.update_usage(run, |usage| usage.record_plan(apply))).await
    {
        debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the planned changes");
    }
}

/// Notes what an apply process reported, and whether it may have lost a change.
pub(in crate::runner) fn record_end(
    workspace: &WorkingDir<'_>,
    mut effects: ApplyEffects,
    result: &Result<ProcessResult, AttemptError>,
) {
    let was_killed = workspace.run.was_killed.load(Ordering::Relaxed);
    let end = match result {
        Err(AttemptError::GuardianLost(_)) => {
            effects.handle_gap();
            ApplyEnd::Killed
        }
        _ if was_killed => ApplyEnd::Killed,
        Ok(ProcessResult { exit: Exit::Code(code), .. }) => ApplyEnd::Exited(Some(*code)),
        _ => ApplyEnd::Exited(None),
    };
    workspace.run.may_have_changed.fetch_or(!effects.has_changed_nothing(), Ordering::Relaxed);
    workspace.was_apply_killed.store(was_killed, Ordering::Relaxed);
    workspace.run.may_have_lost_changes.store(effects.may_have_lost_changes(end), Ordering::Relaxed);
    *workspace.effects() = effects;
}

/// Stores which creations of the latest apply process got no response, and which earlier ones it has settled.
pub(in crate::runner) async fn record_creations(workspace: &WorkingDir<'_>) {
    let run = workspace.run;
    let redact = |address: &String| run.mask().redact_text(address);
    let unanswered = workspace.effects().unanswered_creations().map(redact).collect_set();
    if unanswered.is_empty() && workspace.record.usage().unanswered_creations.changes.is_empty() {
        return;
    }
    let settled = workspace.effects().settled_resources().map(redact).collect_set();
    if let Err(error) = workspace.record.update_usage(run, |usage| usage.record_creations(&settled, &unanswered)).await
    {
        debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the unanswered creations");
    }
}
