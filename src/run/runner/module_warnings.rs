//! Reports the mistakes that Terraform accepts: an unlisted provider, and a service without instances.

use quorate_base::runtime;
use quorate_core::coordinator::OneOffResult;
use quorate_core::definition::spec::TerraformWork;
use quorate_core::rollout::preview::empty_service_warnings;
use quorate_core::task::{Outcome, RunKind};
use quorate_terraform::unlisted_providers;

use super::attempt_error::AttemptError;
use super::working_dir::WorkingDir;

/// Adds the warnings to an inspection's plan or error, or to the log of an apply. Call it after the run's steps, which
/// install the module.
pub(super) async fn report(
    result: &mut Result<(Outcome, Option<OneOffResult>), AttemptError>,
    work: &TerraformWork,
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
            plan.append(&provider_warnings(work, workspace).await);
        }
        Err(AttemptError::Failed(error)) if start.kind == RunKind::Inspect => {
            error.extend(provider_warnings(work, workspace).await.iter().flat_map(|warning| ["\n\n", warning]));
        }
        Ok(_) | Err(AttemptError::Failed(_)) if start.kind.applies() => {
            for warning in provider_warnings(work, workspace).await {
                run.log_message(&warning);
            }
        }
        _ => {}
    }
}

async fn provider_warnings(work: &TerraformWork, workspace: &WorkingDir<'_>) -> Vec<String> {
    let run = workspace.run;
    let settings = workspace.terraform.settings();
    if settings.providers.is_empty() {
        return Vec::new();
    }
    let (work, dir, program) = (work.clone(), run.dir().to_owned(), workspace.program.clone());
    let scan = runtime::spawn_blocking(move || unlisted_providers::in_task_directory(&work, &settings, &dir, &program));
    let Ok(Ok(warnings)) = run.wait_for(scan).await else { return Vec::new() };
    warnings.iter().map(|warning| format!("Warning: {warning}")).collect()
}
