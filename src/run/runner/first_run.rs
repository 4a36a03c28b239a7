//! Checks a revision's first apply in a new location: from a stored copy, or on another agent if the module depends on
//! its path.
//!
//! A module may read files that are not part of the revision. Such a run therefore begins with a *baseline*: a plan of
//! the last applied inputs that reads no resource. If that is empty, the module behaves as it did, and the run continues
//! as usual. Otherwise its real plan needs approval if both delete a resource of the last successful apply.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::text::list;
use quorate_core::plan::first_run::{changed_by_module_path, deleted_resources};
use quorate_core::records::{LAST_APPLY, LastApply};
use quorate_core::task::Inputs;
use quorate_guardian::Exit;
use quorate_terraform::revision::ModuleLayout;
use quorate_terraform::run::has_not_begun;
use quorate_terraform::{StepKind, steps, workspace};
use tracing::{debug, warn};

use super::attempt_error::{AttemptError, blocking};
use super::fingerprint::module_inputs;
use super::processes::ProcessResult;
use super::review::read_plan;
use super::working_dir::WorkingDir;

/// Maximum number of resources listed in a message. The plan lists them all.
const LISTED_RESOURCES_MAX: usize = 3;

/// The result of planning the last applied inputs.
enum Baseline {
    /// The plan is empty.
    Unchanged,
    /// The plan has changes, and deletes these resources.
    Changed(BTreeSet<String>),
}

/// Checks the plan for a revision's first apply in a new location.
pub(super) struct FirstRunCheck<'a> {
    workspace: &'a WorkingDir<'a>,
    last_apply: LastApply,
    /// See [`ModuleLayout::exposed_paths`].
    paths: Vec<(String, String)>,
    baseline: OnceLock<Baseline>,
}

impl<'a> FirstRunCheck<'a> {
    /// Creates the safety check for a revision's first apply in this directory, or returns `None` if this run needs
    /// none.
    pub(super) async fn if_needed(workspace: &'a WorkingDir<'a>) -> Result<Option<Self>, AttemptError> {
        let run = workspace.run;
        let Some(revision) = run.revision.as_ref().filter(|it| run.start.kind.applies() && it.id().is_some()) else {
            return Ok(None);
        };
        let inspect = |placement: &ModuleLayout| {
            let (applied_by, paths) = (placement.last_applied_run(), placement.exposed_paths());
            let is_new_copy = applied_by.is_none() && placement.copied_packages().next().is_some();
            (is_new_copy || !paths.is_empty() || placement.uses_external_paths()).then_some((applied_by, paths))
        };
        let Some((applied_by, paths)) = revision.with_placement(&workspace.program, inspect).await? else {
            return Ok(None);
        };
        let key = LAST_APPLY.register.key(&run.start.task);
        let stored_bytes =
            run.wait_for(workspace.terraform.revisions.replica.get(&key)).await?.map_err(AttemptError::failed)?;
        let last_apply = runtime::spawn_blocking(move || LAST_APPLY.decode(&stored_bytes?)).await;
        let last_apply = last_apply.filter(|last_apply| {
            Some(last_apply.revision) == revision.id() && applied_by != Some(last_apply.run.to_string())
        });
        Ok(last_apply.map(|last_apply| Self { workspace, last_apply, paths, baseline: OnceLock::new() }))
    }

    /// Whether the baseline must be planned before the real plan. With unchanged inputs, they are the same.
    pub(super) fn needs_baseline(&self) -> bool {
        self.baseline.get().is_none() && self.last_apply.inputs() != self.workspace.run.start.inputs
    }

    /// Whether the baseline shows that the module behaves here as it did in its last apply.
    pub(super) fn has_passed(&self) -> bool {
        matches!(self.baseline.get(), Some(Baseline::Unchanged))
    }

    /// Returns why a JSON plan needs approval, if it changes or deletes resources only because the module now runs in a
    /// different location.
    pub(super) fn approval_reason(&self, json: &[u8]) -> Result<Option<String>, AttemptError> {
        let plan = read_plan(json)?;
        let moved_resources = changed_by_module_path(&plan, &self.paths);
        if !moved_resources.is_empty() {
            let reason = "because a nested module has a different path there";
            return Ok(Some(self.require_approval("change", &moved_resources, reason)));
        }
        let mut deletions = deleted_resources(&plan, self.last_apply.resources.as_ref());
        deletions.retain(|address| match self.baseline.get() {
            Some(Baseline::Unchanged) => false,
            Some(Baseline::Changed(deleted)) => deleted.contains(*address),
            None => true,
        });
        let reason = "even with the last applied inputs: the module may read files that are missing on this agent";
        Ok((!deletions.is_empty()).then(|| self.require_approval("delete", &deletions, reason)))
    }

    fn require_approval(&self, verb: &str, resources: &BTreeSet<&str>, reason: &str) -> String {
        let run = self.workspace.run;
        let resource_list = list(resources, LISTED_RESOURCES_MAX);
        let text =
            run.mask().redact_text(&format!("the first run on {} would {verb} {resource_list} {reason}", run.me));
        warn!(task = run.start.task.as_str(), "{text}");
        run.log_message(&text);
        text
    }

    /// Plans the baseline. If that plan could not begin, returns its result: the real plan would have met the same lock or
    /// directory. Any other failure deletes nothing, because the module may look up an instance that no longer exists.
    pub(super) async fn plan_baseline(&self) -> Result<Option<ProcessResult>, AttemptError> {
        let run = self.workspace.run;
        run.log_message("first run on this agent: checking with the last applied inputs; that plan is not applied");
        let result = self.plan_last_inputs().await;
        self.write_inputs(&run.start.inputs).await?;
        let baseline = match result {
            Ok(Ok(baseline)) => baseline,
            Ok(Err(not_begun)) => return Ok(Some(not_begun)),
            Err(AttemptError::Failed(reason)) => {
                warn!(task = run.start.task.as_str(), reason = reason, "failed to check the deletions of a first run");
                run.log_message("failed to plan with the last applied inputs; continuing without that check");
                Baseline::Changed(BTreeSet::new())
            }
            Err(error) => return Err(error),
        };
        self.baseline.get_or_init(|| baseline);
        Ok(None)
    }

    async fn plan_last_inputs(&self) -> Result<Result<Baseline, ProcessResult>, AttemptError> {
        let (workspace, mut json) = (self.workspace, Vec::new());
        self.write_inputs(&self.last_apply.inputs()).await?;
        for kind in [StepKind::SavePlan, StepKind::ShowPlan] {
            let mut step = steps::step(&workspace.binary, &workspace.run.start.task, kind);
            step.skip_refresh();
            let result = workspace.step(step, &workspace.env, &mut json).await?;
            match (kind, result.exit) {
                (StepKind::SavePlan, Exit::Code(0)) => return Ok(Ok(Baseline::Unchanged)),
                (_, Exit::Code(0)) => {}
                (StepKind::SavePlan, _) if result.is_plan_with_changes() => {}
                (StepKind::SavePlan, _) if has_not_begun(&String::from_utf8_lossy(&result.stderr)) => {
                    return Ok(Err(result));
                }
                _ => return Err(AttemptError::Failed(result.with_tail(kind.as_str()))),
            }
        }
        let plan = read_plan(&json)?;
        Ok(Ok(Baseline::Changed(deleted_resources(&plan, None).into_iter().map(str::to_owned).collect_set())))
    }

    async fn write_inputs(&self, inputs: &Inputs) -> Result<(), AttemptError> {
        let (run, inputs) = (self.workspace.run, module_inputs(inputs));
        let secrets = run.secrets.clone();
        blocking(move || workspace::write_inputs(&secrets.spec.working_dir, &secrets.spec, &inputs)).await?;
        run.chown_directory().await
    }
}

/// Records that this run applied the revision, so that later runs in this directory skip the check for unexpected
/// deletions.
pub(super) async fn record_applied(workspace: &WorkingDir<'_>) {
    let (Some(revision), run) = (&workspace.run.revision, workspace.run.start.run) else { return };
    let result = revision.with_placement(&workspace.program, move |it| it.record_applied(&run.to_string())).await;
    if !matches!(result, Ok(Ok(()))) {
        debug!(
            task = workspace.run.start.task.as_str(),
            noted = ?result,
            "failed to record the apply: the next run is checked as a first run"
        );
    }
}
