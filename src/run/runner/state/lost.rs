//! Tracks what a run may have lost: the changes of an apply that saved no state, or a whole local state.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use quorate_core::hold::{Hold, Reason};
use quorate_core::resource_changes::{ResourceChange, ResourcesToCheck};
use quorate_core::workspace::usage::OpenApply;
use quorate_guardian::Exit;
use quorate_terraform::apply_effects::{ApplyEffects, ApplyEnd};
use quorate_terraform::durable;
use tokio::sync::oneshot;
use tracing::debug;

use super::migration::StateMigration;
use super::unsaved::StateGuard;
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
    workspace.was_apply_killed.store(was_killed, Ordering::Relaxed);
    workspace.run.may_have_lost_changes.store(effects.may_have_lost_changes(end), Ordering::Relaxed);
    *workspace.effects() = effects;
}

/// Warns if the task had resources in a local state that is gone. The run continues, as it does under CTS.
pub(in crate::runner) async fn check_local_state(migrator: StateMigration<'_>) {
    let StateMigration { run, workspace, access } = migrator;
    let Some(path) = durable::local_state_path(run.dir(), &workspace.state.backend, &run.start.task) else { return };
    if !workspace.record.current().has_resources_at(&migrator.backend_access()) {
        return;
    }
    let metadata = tokio::fs::metadata(&path).await;
    if !metadata.map_or_else(|error| error.kind() == ErrorKind::NotFound, |metadata| metadata.len() == 0) {
        return;
    }
    let text = format!(
        "the local state {} on {} had resources and is gone, so an apply creates them again. Look for duplicates, and \
         delete those that no state has. Keep `working_dir`, or configure a backend",
        path.display(),
        run.me
    );
    run.log_message(&text);
    workspace.state_warning.get_or_init(|| format!("Warning: {text}"));
    if run.start.kind.applies() {
        // Without a run, it is no lost apply that a policy would hold or an agent withdraw.
        let warning = Hold { blocks: false, ..Hold::new(&run.start.task, Reason::LostApply, text) };
        StateGuard { run, workspace, service: &access.service }.place(&run.start.task, warning, async {}).await;
    }
}
