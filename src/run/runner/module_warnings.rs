//! Reports the mistakes that Terraform accepts: an unlisted provider, and a service without instances.
//!
//! An unlisted provider fails a candidate. A valid revision only gets a warning, so that a new block stops no task.

use quorate_base::runtime;
use quorate_core::coordinator::OneOffResult;
use quorate_core::definition::spec::Work;
use quorate_core::rollout::preview::empty_service_warnings;
use quorate_core::task::{Outcome, RunKind};
use quorate_terraform::unlisted_providers;

use super::attempt_error::AttemptError;
use super::working_dir::WorkingDir;

/// Adds the warnings to an inspection's plan or error, or to the log of an apply. Call it after the run's steps, which
/// install the module.
pub(super) async fn report(
    result: &mut Result<(Outcome, Option<OneOffResult>), AttemptError>,
    workspace: &WorkingDir<'_>,
) {
    let (run, start) = (workspace.run, workspace.run.start);
    match result {
        Ok((_, Some(OneOffResult::Plan(plan)))) if start.kind == RunKind::Inspect => {
            // A later task of a chain may not have received its instances yet.
            if start.spec.run.rollout.after.is_empty() {
                plan.append(&empty_service_warnings(&start.spec, |query| {
                    Some(start.inputs.data.get(query)?.instances())
                }));
            }
            plan.append(&provider_warnings(workspace).await);
        }
        Err(AttemptError::Failed(error)) if start.kind == RunKind::Inspect => {
            error.extend(provider_warnings(workspace).await.iter().flat_map(|warning| ["\n\n", warning]));
        }
        Ok(_) | Err(AttemptError::Failed(_)) if start.kind.applies() => {
            for warning in provider_warnings(workspace).await {
                run.log_message(&warning);
            }
        }
        _ => {}
    }
}

/// Fails if the run validates a module that would use a provider without its block. Call it after `init`.
pub(super) async fn check_candidate(workspace: &WorkingDir<'_>) -> Result<(), AttemptError> {
    let check = async || {
        let errors = if workspace.is_candidate { find_unlisted(workspace).await? } else { Vec::new() };
        if errors.is_empty() { Ok(()) } else { Err(AttemptError::Failed(errors.join("\n\n"))) }
    };
    workspace.provider_check.get_or_init(check).await.clone()
}

async fn provider_warnings(workspace: &WorkingDir<'_>) -> Vec<String> {
    let warnings = if workspace.is_candidate { Vec::new() } else { find_unlisted(workspace).await.unwrap_or_default() };
    warnings.iter().map(|warning| format!("Warning: {warning}")).collect()
}

async fn find_unlisted(workspace: &WorkingDir<'_>) -> Result<Vec<String>, AttemptError> {
    let run = workspace.run;
    let settings = workspace.terraform.settings();
    let work = match &run.start.spec.work {
        Work::Terraform(work) if !settings.providers.is_empty() => work.clone(),
        _ => return Ok(Vec::new()),
    };
    let (dir, program) = (run.dir().to_owned(), workspace.program.clone());
    let scan = runtime::spawn_blocking(move || unlisted_providers::in_task_directory(&work, &settings, &dir, &program));
    run.wait_for(scan).await
}
