//! Exports a module's outputs during a run and sends them to the leader.

use quorate_guardian::Exit;
use quorate_terraform::directory::Directory;
use quorate_terraform::{StepKind, outputs, steps};

use super::attempt_error::{AttemptError, blocking};
use super::run_context::RunContext;
use super::working_dir::WorkingDir;

/// Enables or disables the export of module outputs in the task directory.
pub(super) async fn configure_export(run: &RunContext<'_>) -> Result<(), AttemptError> {
    let (dir, exports) = (run.dir().to_owned(), run.start.inputs.exports_outputs);
    blocking(move || outputs::set_enabled(&Directory::open(&dir)?, exports)).await
}

/// Exports the installed module's outputs.
pub(super) async fn export(workspace: &WorkingDir<'_>) -> Result<(), AttemptError> {
    let run = workspace.run;
    let (dir, task, binary) = (run.dir().to_owned(), run.start.task.clone(), workspace.binary.clone());
    let data_dir = workspace.env.iter().find(|(name, _)| name == "TF_DATA_DIR").map(|(_, dir)| dir.clone());
    blocking(move || outputs::export(&dir, data_dir.as_deref(), &task, &binary)).await?;
    run.chown_directory().await
}

/// Reads and reports the outputs after an apply. The run only succeeds if the leader receives them.
pub(super) async fn report(workspace: &WorkingDir<'_>) -> Result<(), AttemptError> {
    let (run, task, mut json) = (workspace.run, &workspace.run.start.task, Vec::new());
    let step = steps::step(&workspace.binary, task, StepKind::Output);
    let result = workspace.step(step, &workspace.env, &mut json).await?;
    if result.exit != Exit::Code(0) {
        let message = String::from_utf8_lossy(&result.stderr);
        return Err(AttemptError::Failed(format!("error tf-output for '{task}': {}\n\n{message}", result.exit)));
    }
    let outputs = outputs::read(&json, |text| run.secrets.data_mask.find(text)).map_err(AttemptError::failed)?;
    run.authority.delegated_leases.report_outputs(run.start.run, &outputs).await.map_err(AttemptError::Interrupted)
}
